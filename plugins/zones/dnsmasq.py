"""Adapts zones to dnsmasq, so that it answers as a name server does. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache

from etcd_agent import View, syntax, warn

from ..common.records import Records
from . import model
from .model import Record

# dnsmasq takes the rest of a longer line for another option.
_LINE_BYTES = 1024
_NAME_BYTES = 254
_ADDRESSES = ("A", "AAAA")


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


SYNTAX = replace(syntax.DNSMASQ, quote=_quoted)


@lru_cache(maxsize=1)
def _zones(view: View) -> dict[str, list[Record]]:
    """The records of all zones, read once for a rendering."""
    return {name: model.zone(view, name) for name in model.names(view)}


def zone(view: View, name: str) -> list[Record]:
    """The records of a zone. RenderError names the key of one that dnsmasq cannot serve."""
    records = _zones(view).get(name) or model.zone(view, name)
    for record in records:
        owner = record.name.removesuffix(f"{name}.").removesuffix(".") or "@"
        key = f"/zones/{name}" if record.type == "SOA" else f"/zones/{name}/records/{owner}/{record.type}"
        is_wildcard = owner.startswith("*") and record.type not in _ADDRESSES
        if is_wildcard or (record.type == "NS" and owner != "@"):
            Records(view).fail(key, "dnsmasq has no delegations, and wildcards only for addresses")
        if not _fits(record):
            Records(view).fail(key, f"too long for dnsmasq, whose lines have at most {_LINE_BYTES} bytes")
    return records


def long_text(record: Record) -> syntax.Quoted | None:
    """The text of a TXT record that is too long for hexadecimal digits; otherwise None."""
    if record.type != "TXT" or _fits_as_digits(record):
        return None
    text = bytearray.fromhex(record.wire)
    del text[::256]  # the length before each string of 255 bytes; dnsmasq splits the text in the same way
    return syntax.Quoted(text.decode())


def _fits_as_digits(record: Record) -> bool:
    return len(f"dns-rr={record.name[:-1]},{record.number},{record.wire}") <= _LINE_BYTES


def _fits(record: Record) -> bool:
    if text := long_text(record):
        return len(f"txt-record={record.name[:-1]},{_quoted(text)}".encode()) <= _LINE_BYTES
    return _fits_as_digits(record)


def cname_targets(view: View) -> list[Record]:
    """The addresses of CNAME targets that only a wildcard has, where dnsmasq does not look for them.

    Warns of targets that are in no zone.
    """
    by_name: dict[str, list[Record]] = {}
    for record in _records(view):
        by_name.setdefault(record.name, []).append(record)
    existing = {domain for name in by_name for domain in _with_parents(name)}
    addresses: list[Record] = []
    for target in sorted(
        {record.data.lower() for record in _records(view) if record.type == "CNAME"} - existing
    ):
        closest = next((domain for domain in _with_parents(target) if domain in existing), "")
        if wildcards := by_name.get(f"*.{closest}"):
            addresses += (replace(record, name=target) for record in wildcards)
        else:
            warn(f"no zone has {target}, so dnsmasq may answer a CNAME to it without an address")
    return addresses


def placeholders(view: View) -> list[str]:
    """A name below each name for which dnsmasq would answer NXDOMAIN, although it exists.

    Neither ``dns-rr`` nor a wildcard below it makes a name exist there, but a ``txt-record`` below does.
    """
    known = {
        domain
        for record in _records(view)
        if record.type in (*_ADDRESSES, "CNAME", "PTR") and not record.name.startswith("*.")
        for domain in _with_parents(record.name)
    }
    unknown = {record.name.removeprefix("*.") for record in _records(view)} - known
    return [f"_.{name}" for name in sorted(unknown) if len(f"_.{name}") <= _NAME_BYTES]


def _records(view: View) -> Iterator[Record]:
    for records in _zones(view).values():
        yield from records


def _with_parents(name: str) -> Iterator[str]:
    while name:
        yield name
        name = name.partition(".")[2]
