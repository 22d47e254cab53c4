"""Reads the value of a registration, in the formats of etcd and of the common frameworks. Pure.

Invariant: any text gives an address and metadata, or a ValueError.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import urlsplit

_WHOLE_NUMBER = re.compile(r"\s*([0-9]{1,18})(?:\.0*)?\s*")
_EXPECTED = 'expected {"Addr": "host:port", ...}, or a registration of Kratos, go-micro, Kitex or SkyDNS'


class Decoded(NamedTuple):
    """What a value says. The address has not been checked."""

    address: str
    metadata: dict[str, Any]


def decode(text: str) -> Decoded:
    """Read a value in any known format. Raises ValueError."""
    text = text.removeprefix("\ufeff").strip()
    if not text.startswith("{"):
        return Decoded(text, {})  # go-zero
    match document := document_of(text):
        case {"Addr": str(address)}:  # etcd's clientv3/naming
            return Decoded(address, _table(document.get("Metadata")))
        case {"nodes": [{"address": str(address)} as node, *_]}:  # go-micro; each node has its own key
            address = _joined(address, node["port"]) if node.get("port") else address
            return Decoded(address, _version_and_metadata(document) | _table(node.get("metadata")))
        case {"endpoints": [str(), *_] as urls}:  # Kratos
            return Decoded(_preferred_address(urls), _version_and_metadata(document) | {"endpoints": urls})
        case {"address": str(address), "network": str()}:  # Kitex, Hertz
            return Decoded(address, _table(document.get("tags")) | _positive(document, "weight"))
    # People write these by hand, and Go ignores the case of the fields.
    match record := {name.lower(): value for name, value in document.items()}:
        case {"host": str(host), "port": int(port)}:  # SkyDNS, CoreDNS
            return Decoded(_joined(host.removesuffix("."), port), _positive(record, "weight", "priority"))
    raise ValueError(_EXPECTED)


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
        return weight_of(decode(text).metadata) == 0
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
