"""Changes of keys with a lease: registered instances, Patroni's keys, and settings that a program writes."""

from dataclasses import replace

from tests.ordinary.model import EXPIRED, Change, Keys, Leased, Setup
from tests.ordinary.setups import (
    ADOPTED_NGINX,
    CHECKED_POOL,
    HAPROXY,
    HOSTS,
    NGINX,
    OWN_TEMPLATE,
    PROMETHEUS,
    in_a_group,
    settings_file,
)

SERVERS = "/upstreams/app/servers"
TEN_INSTANCES = [f"/servers/n{number}" for number in range(10)]


def instance(address: str, **metadata: str) -> Leased:
    """A registration in etcd's format."""
    return Leased({"Op": 0, "Addr": address, "Metadata": metadata or None})


def member(name: str, port: str, role: str) -> Keys:
    value = {"conn_url": f"postgres://127.0.0.1:{port}/postgres", "state": "running", "role": role}
    return {f"/main/members/{name}": Leased(value)}


PATRONI = Setup(
    "/service",
    {
        "/databases/shop": {"patroni": "/main", "user": "blue", "password": "blue-secret"},
        "/main/leader": Leased("pg1"),
        **member("pg1", "<postgres>", "primary"),
        **member("pg2", "<postgres2>", "replica"),
    },
    resource="""
[resource]
prefix = "/service"
keys   = ["/databases", "/main/leader", "/main/members"]
[probe]
[[template]]
src       = "database:libpq.uri.j2"
dest      = "<files>/dsn"
mode      = "0640"
sensitive = true
[plugins.database]
""",
)
LEASED_POOL = replace(CHECKED_POOL, keys={"/pool": Leased("10")})

# fmt: off
CHANGES = (
    Change(NGINX, "an instance registers with nginx", {f"{SERVERS}/c": instance("<web3>")}),
    Change(NGINX, "an instance of nginx expires", {f"{SERVERS}/c": EXPIRED},
           before={f"{SERVERS}/c": instance("<web3>")}),
    Change(in_a_group(ADOPTED_NGINX), "an instance registers in a group",
           {f"{SERVERS}/c": instance("<web3>")}),
    Change(HAPROXY, "an instance registers with a weight",
           {"/backends/app/servers/c": instance("<web3>", weight="10")}),
    Change(PROMETHEUS, "an instance registers with metadata",
           {"/targets/node/c": instance("<web3>", version="1.2")}),
    Change(HOSTS, "an instance registers under a host name", {"/hosts/api.example/a": instance("<web3>")}),
    Change(OWN_TEMPLATE, "ten instances expire at once", dict.fromkeys(TEN_INSTANCES, EXPIRED),
           before=dict.fromkeys(TEN_INSTANCES, Leased("<web3>"))),
    Change(PATRONI, "Patroni switches over",
           {"/main/leader": Leased("pg2"), **member("pg1", "<postgres>", "replica"),
            **member("pg2", "<postgres2>", "primary")}),
    Change(PATRONI, "Patroni fails over",
           {"/main/members/pg1": EXPIRED, "/main/leader": Leased("pg2"),
            **member("pg2", "<postgres2>", "primary")}),
    Change(settings_file("app.json"), "a temporary setting expires", {"/maintenance": EXPIRED},
           before={"/maintenance": Leased("true")}),
    Change(LEASED_POOL, "a leased value changes", {"/pool": Leased("20")}),
    Change(in_a_group(LEASED_POOL), "a leased value changes in a group", {"/pool": Leased("20")}),
    Change(LEASED_POOL, "a value loses its lease", {"/pool": "20"}),
    Change(LEASED_POOL, "a leased value fails the health check", {"/pool": Leased("many")}, fails=True),
    Change(CHECKED_POOL, "a value fails the health check beside a leased key", {"/pool": "many"},
           before={"/peer": Leased("a")}, fails=True),
)
