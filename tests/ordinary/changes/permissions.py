"""Changes of the role of a host's group, after which its agent must still follow its keys."""

from dataclasses import replace

from tests.ordinary.model import Change, Setup

GRANT, REVOKE = "role grant-permission group-<group>", "role revoke-permission group-<group>"
POOL = {"/pool": "20"}
SHOP = Setup(
    "/shop",
    {"/pool": "10"},
    resource="""
[resource]
keys = ["/shop"]
[[template]]
contents = "{{ getv('/shop/pool') }}"
dest     = "<files>/pool"
""",
    grants="--read /shop/ --write /shop/ --read /blog/",
)
ONE_KEY = replace(SHOP, settings={"resource.keys": ["/shop/pool"]})

# fmt: off
CHANGES = (
    Change(SHOP, "grant a further prefix", POOL, commands=["grant <group> --read /prices/"]),
    Change(SHOP, "revoke another prefix", POOL, commands=[f"{REVOKE} --prefix /blog/"]),
    Change(SHOP, "grant a prefix again for reading", POOL, commands=[f"{GRANT} read --prefix /shop/"]),
    Change(SHOP, "revoke a prefix and grant it for reading", POOL,
           commands=[f"{REVOKE} --prefix /shop/", f"{GRANT} read --prefix /shop/"]),
    Change(SHOP, "revoke a prefix and grant it to the group", POOL,
           commands=[f"{REVOKE} --prefix /shop/", "grant <group> --read /shop/"]),
    Change(SHOP, "widen a prefix", POOL,
           commands=[f"{GRANT} read --prefix /sh", f"{REVOKE} --prefix /shop/"]),
    Change(ONE_KEY, "narrow a prefix", POOL,
           commands=[f"{GRANT} read --prefix /shop/pool", f"{REVOKE} --prefix /shop/"]),
    Change(SHOP, "move a prefix to a second role", POOL,
           commands=["role add <group>-shop", "role grant-permission <group>-shop read --prefix /shop/",
                     "user grant-role <group> <group>-shop", f"{REVOKE} --prefix /shop/"]),
)
