"""Deletions of keys that are no longer needed."""

from tests.ordinary.model import DELETED, Change, Setup
from tests.ordinary.setups import (
    ADOPTED_NGINX,
    ENVIRONMENT,
    HAPROXY,
    HOSTS,
    NGINX,
    OWN_TEMPLATE,
    PROMETHEUS,
    ZONES,
    in_a_group,
    settings_file,
)

JSON = settings_file("app.json")
A_FILE_EACH = Setup(
    "/tenants",
    {"/a": "first", "/b": "second", "/c": "third"},
    resource="""
[resource]
prefix = "/tenants"
keys   = ["/"]
[[template]]
contents = "{{ item.value }}"
for_each = "/*"
dest     = "<files>/{{ item.name }}.conf"
prune    = true
""",
)

# fmt: off
CHANGES = (
    Change(NGINX, "a server of nginx", {"/upstreams/app/servers/b": DELETED}),
    Change(ADOPTED_NGINX, "an adopted server", {"/upstreams/app/servers/2": DELETED}),
    Change(NGINX, "an upstream with its location",
           {"/upstreams/api/": DELETED, "/servers/web/locations/api": DELETED},
           before={"/upstreams/api/servers/a": "<web3>",
                   "/servers/web/locations/api": {"path": "/api", "upstream": "api"}}),
    Change(NGINX, "a site", {"/servers/old/": DELETED},
           before={"/servers/old/listen": "127.0.0.1:<port2>",
            "/servers/old/locations/root": {"upstream": "app"}}),
    Change(HAPROXY, "a server of HAProxy", {"/backends/app/servers/b": DELETED}),
    Change(HAPROXY, "a frontend with its backend", {"/frontends/old/": DELETED, "/backends/old/": DELETED},
           before={"/frontends/old/bind": "127.0.0.1:<port2>", "/frontends/old/backend": "old",
                   "/backends/old/servers/a": "<web3>"}),
    Change(JSON, "a setting", {"/debug": DELETED}),
    Change(in_a_group(JSON), "a directory of settings in a group", {"/log/": DELETED}),
    Change(JSON, "all settings under their old names",
           {"/": DELETED, **{f"/shop{key}": value for key, value in JSON.keys.items()}}),
    Change(OWN_TEMPLATE, "a key that has a default", {"/port": DELETED}, before={"/port": "9090"}),
    Change(OWN_TEMPLATE, "the last items of a list", {"/servers/": DELETED}),
    Change(A_FILE_EACH, "a key with a file of its own", {"/b": DELETED}),
    Change(ENVIRONMENT, "a variable", {"/Environment/REGION": DELETED}),
    Change(HOSTS, "a host", {"/hosts/db1.example": DELETED}),
    Change(PROMETHEUS, "a job", {"/targets/old/": DELETED}, before={"/targets/old/a": "<web3>"}),
    Change(ZONES, "an alias in favour of an address",
           {"/zones/corp.example/records/www/CNAME": DELETED,
            "/zones/corp.example/records/www/A": "127.0.1.9"}),
)
