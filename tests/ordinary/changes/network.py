"""Changes for the plugins hosts, zones and keepalived. Their real checks run, but no daemon."""

from tests.ordinary.model import Change, Setup
from tests.ordinary.setups import HOSTS, ZONES, initialised

RECORDS, WEB = "/zones/corp.example/records", "/instances/web"
UNBOUND = Setup(
    ZONES.prefix,
    ZONES.keys,
    resource="""
[resource]
prefix = "/dns"
keys   = ["/zones"]
[[template]]
src      = "zones:zone.j2"
for_each = "/zones/*"
dest     = "<files>/db.{{ item.name }}"
mode     = "0644"
prune    = true
[[template]]
src  = "zones:unbound.conf.j2"
dest = "<files>/etcd.conf"
mode = "0644"
[plugins.zones]
""",
)
KEEPALIVED = initialised(
    "keepalived", "keepalived.conf", "/keepalived",
    {f"{WEB}/interface": "<interface>", f"{WEB}/virtual_router_id": 51,
     f"{WEB}/virtual_ipaddress": "127.0.3.1/24"},
    settings={"plugins.keepalived.marker": False},
)  # fmt: skip

# fmt: off
CHANGES = (
    Change(HOSTS, "add a host", {"/hosts/db2.example": "127.0.1.7"}),
    Change(HOSTS, "give a host two other addresses", {"/hosts/db1.example": "127.0.1.8 ::1"}),
    Change(HOSTS, "give a host aliases",
           {"/hosts/web1.example": {"addresses": ["127.0.1.6"], "aliases": ["web"]}}),
    Change(ZONES, "give a name two addresses", {f"{RECORDS}/web/A": ["127.0.1.6", "127.0.1.7"]}),
    Change(ZONES, "add records for mail",
           {f"{RECORDS}/@/MX": "10 web", f"{RECORDS}/_dmarc/TXT": "v=DMARC1; p=reject"}),
    Change(ZONES, "add a wildcard", {f"{RECORDS}/*.apps/A": {"values": ["127.0.1.8"], "ttl": 30}}),
    Change(UNBOUND, "lower the TTL of a zone", {"/zones/corp.example/ttl": "60"}),
    Change(UNBOUND, "add a reverse zone", {"/zones/1.0.127.in-addr.arpa/records/6/PTR": "web.corp.example."}),
    Change(KEEPALIVED, "lower a priority", {f"{WEB}/priority": 50}),
    Change(KEEPALIVED, "add a virtual address", {f"{WEB}/virtual_ipaddress": "127.0.3.1/24 127.0.3.2/24"}),
    Change(KEEPALIVED, "add a virtual server",
           {"/services/web/address": "127.0.3.1:80", "/services/web/servers/a/address": "<web1>"}),
)
