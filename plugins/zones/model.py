"""DNS zones below ``/zones``, read from keys. dnspython parses each record and writes it again. Pure."""

from __future__ import annotations

import json
import re
import zlib
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from etcd_agent import View

from ..common.extra_lines import Extra
from ..common.key_reader import integer, shown
from ..common.records import Fields, Records, pattern

PLUGIN = "zones"
LEVELS = ("/zones/*", "/unbound", "/unbound/*", "/dnsmasq")
TYPES = (
    "A", "AAAA", "CAA", "CNAME", "DS", "HTTPS", "MX", "NAPTR", "NS", "PTR", "SRV", "SSHFP", "SVCB", "TLSA",
    "TXT",
)  # fmt: skip
_DOMAIN = r"(?=.{1,200}\Z)[a-z0-9_][a-z0-9_-]{0,62}(?:\.[a-z0-9_][a-z0-9_-]{0,62})*"
_OWNER = re.compile(rf"@|\*|(?:\*\.)?{_DOMAIN}")
_SECONDS = integer(0, 2**31 - 1)
_TIMES = {"refresh": 7200, "retry": 900, "expire": 1_209_600, "minimum": 60}
_ZONE: Fields = {
    "ttl": _SECONDS, "serial": integer(1, 2**32 - 1), **dict.fromkeys(_TIMES, _SECONDS),
    "contact": pattern(rf"{_DOMAIN}\.?", "a mailbox as a name, such as hostmaster.example.com."),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Record:
    """Names end in a dot. ``number`` and ``wire`` (hexadecimal) are the type and the data as sent."""

    name: str
    ttl_s: int
    type: str
    data: str
    number: int
    wire: str


def names(view: View) -> list[str]:
    """The names of the watched zones; ``zone`` checks each."""
    return view.ls("/zones")


@lru_cache(maxsize=1)
def extra(view: View) -> Extra:
    """The lines of all zones, read once for a rendering: each zone has a file that asks."""
    return Extra(view, PLUGIN, LEVELS, keys_of={"/unbound": "/zones"})


def zone(view: View, name: str) -> list[Record]:
    """The records of a zone, the SOA first. RenderError names the first wrong key."""
    reader, top = _Reader(view), f"/zones/{name}"
    if not re.fullmatch(_DOMAIN, name):
        reader.fail(top, "expected a domain in lower case, without a dot at its end")
    fields = {"ttl": 300, "contact": "hostmaster", **_TIMES, **reader.record(top, _ZONE, below=("records",))}
    if reader.exists(f"{top}/records"):
        reader.fail(f"{top}/records", "expected keys NAME/TYPE below it, and no value")
    records = [
        record
        for owner in view.ls(f"{top}/records")
        for record in reader.records(f"{top}/records/{owner}", name, fields["ttl"])
    ]
    servers = [each.data for each in records if each.type == "NS" and each.name == f"{name}."]
    if not servers:
        servers = ["localhost."]
        records.insert(0, _record(name, "@", fields["ttl"], "NS", servers[0]))
    # Health checks tell zones apart by it. Where it must grow, ``serials.py`` replaces it.
    serial = fields.get("serial") or zlib.crc32(repr((fields, records, extra(view).at(top))).encode())
    soa = " ".join(map(str, (servers[0], fields["contact"], serial, *(fields[time] for time in _TIMES))))
    return [_record(name, "@", fields["ttl"], "SOA", soa), *records]


def has_serial(view: View, name: str) -> bool:
    """Whether the keys of the DNS zone ``name`` set its serial number explicitly."""
    return "serial" in _Reader(view).record(f"/zones/{name}", _ZONE, below=("records",))


def to_resolve(view: View) -> list[str]:
    """The zones with a CNAME into another zone, which Unbound follows only as a resolver.

    A zone is left out if its extra lines say whom Unbound serves it for.
    """
    zones = names(view)

    def zone_of(domain: str) -> str:
        return max(
            (name for name in zones if f".{domain.lower()}".endswith(f".{name}.")), key=len, default=""
        )

    return [
        name
        for name in zones
        if not any(line.lstrip().startswith("for-") for line in extra(view).at(f"/unbound/{name}"))
        and any(record.type == "CNAME" and zone_of(record.data) != name for record in zone(view, name))
    ]


class _Reader(Records):
    def records(self, top: str, origin: str, default_ttl_s: int) -> list[Record]:
        owner = top.rpartition("/")[2]
        if not _OWNER.fullmatch(owner) or len(f"{owner}.{origin}") > 253:
            self.fail(top, "expected @, or a name in lower case that is relative to the zone")
        self.known(top, TYPES)
        found = []
        for kind in self.children(top):
            key = f"{top}/{kind}"
            self.leaf(key)
            fields = self.fields(key, "values")
            self.names(key, fields, ("values", "ttl"))
            ttl_s = self.field(key, fields, "ttl", _SECONDS, default_ttl_s)
            for text in self.field(key, fields, "values", _values):
                try:
                    found.append(_record(origin, owner, ttl_s, kind, text))
                except ValueError:
                    self.fail(key, f"expected the data of a record of type {kind}, not {shown(text)}")
        if any(each.type == "CNAME" for each in found) and (len(found) > 1 or owner == "@"):
            self.fail(top, "a name with a CNAME can have no other record")
        return list(dict.fromkeys(found))


def _values(value: Any) -> list[str]:
    """A list, as JSON or with one record in each line."""
    if isinstance(value, str):
        value = json.loads(value) if value.startswith('["') else value.split("\n")
    if not isinstance(value, list) or not all(isinstance(each, str) and each.isprintable() for each in value):
        raise ValueError("expected one record in each line, or a list of texts")
    return value


def _record(origin: str, owner: str, ttl_s: int, kind: str, text: str) -> Record:
    from . import rdata  # slow to import

    name, data = rdata.parse(origin, owner, kind, text)
    return Record(name, ttl_s, kind, data.to_text(), int(data.rdtype), data.to_digestable().hex())
