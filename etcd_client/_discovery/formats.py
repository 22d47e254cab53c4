"""Reads the value of a registration, in the formats of etcd and of the common frameworks. Pure.

A service may keep settings beside its registrations, such as the host and port of its database. A value is
such a setting if it has no lease, and a field beyond its format that only settings have, such as a user.

Invariant: any text gives an address and metadata, or a ValueError.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from etcd_client._discovery.connection_settings import telling_field

_WHOLE_NUMBER = re.compile(r"\s*([0-9]{1,18})(?:\.0*)?\s*")
_EXPECTED = 'expected {"Addr": "host:port", ...}, or a registration of Kratos, go-micro, Kitex or SkyDNS'

# The fields that each framework writes.
_DESCRIPTION = {"name", "version", "metadata"}
_GO_MICRO = {*_DESCRIPTION, "endpoints", "nodes"}
_GO_MICRO_NODE = {"id", "address", "port", "metadata"}
_KRATOS = {*_DESCRIPTION, "id", "endpoints"}
_KITEX = {"network", "address", "weight", "tags"}
_SKYDNS = {"host", "port", "priority", "weight", "text", "mail", "ttl", "targetstrip", "group"}


class Setting(ValueError):
    """A value has an address where a framework has it, but is no registration."""


class Decoded(NamedTuple):
    """What a value says. The address has not been checked.

    framework: whose JSON it is; empty for etcd's own, and for `host:port`.
    further: the fields that the framework would not have written.
    """

    address: str
    metadata: dict[str, Any]
    framework: str = ""
    further: Mapping[str, Any] = {}


def decode(text: str, *, has_lease: bool) -> Decoded:
    """Read a value in any known format. Raises ValueError, or its subclass Setting."""
    decoded = _read(text)
    if not has_lease and (field := telling_field(decoded.further)):
        raise Setting(f"a setting of a connection, because it has the field {field!r:.50} and no lease")
    return decoded


def _read(text: str) -> Decoded:
    """Read a value in the first format whose address it has. Raises ValueError."""
    text = text.removeprefix("\ufeff").strip()
    if not text.startswith("{"):
        return Decoded(text, {})  # go-zero
    match document := document_of(text):
        case {"Addr": str(address)}:  # etcd's clientv3/naming
            return Decoded(address, _table(document.get("Metadata")))
        case {"nodes": [{"address": str(address)} as node, *_]}:  # go-micro gives each node its own key.
            address = _joined(address, node["port"]) if node.get("port") else address
            metadata = _version_and_metadata(document) | _table(node.get("metadata"))
            further = _beyond(document, _GO_MICRO) | _beyond(node, _GO_MICRO_NODE)
            return Decoded(address, metadata, "go-micro", further)
        case {"endpoints": [str(), *_] as urls}:
            metadata = _version_and_metadata(document) | {"endpoints": urls}
            # Kratos always describes its service. Without that, the URLs may be those of a database.
            further = document if _DESCRIPTION.isdisjoint(document) else _beyond(document, _KRATOS)
            return Decoded(_preferred_address(urls), metadata, "Kratos", further)
        case {"address": str(address), "network": str()}:  # also Hertz
            metadata = _table(document.get("tags")) | _positive(document, "weight")
            return Decoded(address, metadata, "Kitex", _beyond(document, _KITEX))
    # People write these by hand, and Go ignores the case of the fields.
    match record := {name.lower(): value for name, value in document.items()}:
        case {"host": str(host), "port": int(port)}:  # also CoreDNS
            address = _joined(host.removesuffix("."), port)
            metadata = _positive(record, "weight", "priority")
            return Decoded(address, metadata, "SkyDNS", _beyond(record, _SKYDNS))
    raise ValueError(_EXPECTED)


def _beyond(document: Mapping[str, Any], known: set[str]) -> dict[str, Any]:
    """Return the fields that a format does not have."""
    return {name: value for name, value in document.items() if name not in known}


def document_of(text: str) -> dict[str, Any]:
    """Return the JSON object of a value; empty for other JSON. Raises ValueError."""
    try:
        return _table(json.loads(text))
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def weight_of(metadata: Mapping[str, Any]) -> int | None:
    """Return the metadata `weight` if it is a whole number."""
    number = _WHOLE_NUMBER.fullmatch(str(metadata.get("weight")))
    return int(number[1]) if number else None


def is_override(text: str) -> bool:
    """Whether a value is one that an administrator puts in the place of a registration.

    That is a server in the form of the plugins, such as {"address": ..., "down": true}, or one of weight 0.
    """
    try:
        document = document_of(text)
        if "address" in document and "network" not in document:
            return len(document) > 1
        return weight_of(decode(text, has_lease=False).metadata) == 0
    except ValueError:
        return False


def _table(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _version_and_metadata(document: Mapping[str, Any]) -> dict[str, Any]:
    version = {"version": document["version"]} if document.get("version") else {}
    return version | _table(document.get("metadata"))


def _positive(document: Mapping[str, Any], *names: str) -> dict[str, int]:
    """Return these fields, unless they are 0: in these formats that means the default, not "no traffic"."""
    return {
        name: document[name] for name in names if isinstance(document.get(name), int) and document[name] > 0
    }


def _joined(host: str, port: object) -> str:
    return f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"


def _preferred_address(urls: list[Any]) -> str:
    """Return the address for HTTP, which is what proxies speak; without one, the first."""
    parts = [urlsplit(url) for url in urls if isinstance(url, str)]
    return next((url for url in parts if url.scheme in ("http", "https")), parts[0]).netloc
