"""Keys and services in the shapes that consul-template gives them, with its field names. Pure.

A service is what the agents register (docs/how-to/services.md): the keys ``/services/NAME/HOST``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from types import ModuleType
from typing import Any, NamedTuple

from etcd_agent.errors import RenderError
from etcd_agent.model.omissions import warn
from etcd_agent.store.keyspace import View
from etcd_agent.store.patterns import escaped
from etcd_agent.templates.go_toml import to_toml
from etcd_agent.templates.structures import from_json
from etcd_client._discovery import drain, formats

_HOST = re.compile(r"[^\s/@]*")

SERVICES = "/services"


class Leaf(NamedTuple):
    """A key as consul-template lists it.

    ``Path`` is the whole key without its first slash; ``Key`` is the part below the listed directory.
    """

    Path: str
    Key: str
    Value: str


class Instance(NamedTuple):
    """A service on one host. ``Tags`` are the words of the metadata ``tags``, separated by commas."""

    Name: str
    Node: str
    Address: str
    Port: int
    Tags: list[str]
    ServiceMeta: Mapping[str, Any]

    @property
    def ID(self) -> str:
        return self.Node

    @property
    def NodeAddress(self) -> str:
        return self.Address


class Service(NamedTuple):
    """A service with the tags of all its instances."""

    Name: str
    Tags: list[str]


class Scratch:
    """Values that outlast a loop or a macro. A method that ends in X does not replace a value."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    def Key(self, name: str) -> bool:
        return name in self._values

    def Get(self, name: str) -> Any:
        return self._values.get(name)

    def Set(self, name: str, value: Any) -> str:
        self._values[name] = value
        return ""

    def SetX(self, name: str, value: Any) -> str:
        return self.Set(name, self._values.get(name, value))

    def MapSet(self, name: str, field: str, value: Any) -> str:
        self._values.setdefault(name, {})[field] = value
        return ""

    def MapSetX(self, name: str, field: str, value: Any) -> str:
        return self.MapSet(name, field, self._values.get(name, {}).get(field, value))

    def MapValues(self, name: str) -> list[Any]:
        return [value for _, value in sorted(self._values.get(name, {}).items())]


def _leaves(view: View, directory: str, *, is_deep: bool) -> list[Leaf]:
    top = f"/{directory.strip('/')}".rstrip("/") + "/"
    view.refuse_unwatched(top)
    keys = view.keys(top) if is_deep else view.matching(f"{escaped(top)}*")
    return [Leaf(key[1:], key[len(top) :], view.getv(key)) for key in keys if not key.endswith("/")]


def _tree(view: View, directory: str) -> list[Leaf]:
    return _leaves(view, directory, is_deep=True)


def _instances(view: View, query: str) -> list[Instance]:
    """The registered instances of a service. ``query``: NAME, TAG.NAME, or /FOLDER."""
    if query.startswith("/"):
        return _serving(view, query.rstrip("/").rpartition("/")[2], query)
    if set(query) & set("@|~?"):
        raise RenderError("service: expected NAME or TAG.NAME, without a datacenter or a filter")
    tag, _, name = query.rpartition(".")
    found = _serving(view, name, f"{SERVICES}/{name}")
    return [each for each in found if not tag or tag in each.Tags]


def _serving(view: View, name: str, folder: str) -> list[Instance]:
    """The instances below ``folder`` that are not drained."""
    leaves = _tree(view, folder)
    marks = drain.marks_in((leaf.Key, leaf.Value) for leaf in leaves)
    found = (_instance(view, name, leaf, marks) for leaf in leaves if not drain.is_mark(leaf.Key))
    return list(filter(None, found))


def _instance(view: View, name: str, leaf: Leaf, marks: list[drain.Mark]) -> Instance | None:
    """The instance that a key registers; None if it is drained, or if the key is a setting."""
    key = f"/{leaf.Path}"
    try:
        decoded = formats.decode(leaf.Value, has_lease=view.has_lease(key))
        address, metadata = decoded.address, decoded.metadata
        if drain.is_drained(leaf.Key, address, marks):
            return None
        host, port = address.rsplit(":", 1)
        if not view.has_lease(key) and not _HOST.fullmatch(host):
            raise ValueError  # such as a URL, which may have a password
        tags = sorted(filter(None, (tag.strip() for tag in metadata.get("tags", "").split(","))))
        return Instance(name, leaf.Key, host.strip("[]"), int(port), tags, metadata)
    except (ValueError, AttributeError) as error:
        # Other errors may quote the value.
        reason = error if isinstance(error, formats.Setting) else 'expected {"Addr": "HOST:PORT"}'
        if view.has_lease(key):
            raise RenderError(f"service: {key}: {reason}") from None
        warn(f"key {view.absolute(key)} is left out: {reason}")
        return None


def _services(view: View) -> list[Service]:
    return [
        Service(name, sorted({tag for instance in instances for tag in instance.Tags}))
        for name in view.lsdir(SERVICES)
        if (instances := _serving(view, name, f"{SERVICES}/{name}"))
    ]


def _explode(leaves: Iterable[Leaf]) -> dict[str, Any]:
    top: dict[str, Any] = {}
    for leaf in leaves:
        *directories, name = leaf.Key.split("/")
        inner = top
        for directory in directories:
            inner = inner.setdefault(directory, {})
            if not isinstance(inner, dict):
                raise RenderError(f"explode: a key above /{leaf.Path} has a value itself")
        inner[name] = leaf.Value
    return top


def _by_key(leaves: Iterable[Leaf]) -> dict[str, dict[str, Leaf]]:
    groups: dict[str, dict[str, Leaf]] = {}
    for leaf in leaves:
        directory, _, rest = leaf.Key.partition("/")
        if rest:
            groups.setdefault(directory, {})[rest] = leaf._replace(Key=rest)
    return groups


def _by_tag(services: Iterable[Instance | Service]) -> dict[str, list[Instance | Service]]:
    groups: dict[str, list[Instance | Service]] = {}
    for service in services:
        for tag in service.Tags:
            groups.setdefault(tag, []).append(service)
    return groups


def _split_trimmed(text: str, separator: str) -> list[str]:
    text = text.strip()
    return text.split(separator) if text and separator else list(text)


def _is_in(value: Any, within: Any) -> bool:
    """Whether the value is in a text or a list, and only with the same type.

    Nothing is in a map, or in a missing field.
    """
    if isinstance(within, str):
        return isinstance(value, str) and value in within
    is_searched = isinstance(within, list | range) and type(value) in (str, int, float)
    return is_searched and any(type(each) is type(value) and each == value for each in within)


def _go_yaml() -> ModuleType:
    from etcd_agent.templates import go_yaml  # imported on first use: it is slow to load

    return go_yaml


READERS: Mapping[str, Callable[..., Any]] = {
    "children": lambda view, directory: _leaves(view, directory, is_deep=False),
    "service": _instances,
    "services": _services,
    "tree": _tree,
}
"""The functions that read keys. Their first argument is the resource's View."""
FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "byKey": _by_key,
    "byTag": _by_tag,
    "explode": _explode,
    "indentLines": lambda spaces, text: re.sub("(?m)^(?=.)", " " * spaces, text),
    "isIn": _is_in,
    "parseJSON": lambda text: from_json(text or "{}", parse_int=float),
    "parseYAML": lambda text: _go_yaml().parse_yaml(text),
    "scratchpad": lambda: Scratch(),
    "splitTrimmed": _split_trimmed,
    "toTOML": to_toml,
    "toYAML": lambda value: _go_yaml().to_yaml(value),
}
