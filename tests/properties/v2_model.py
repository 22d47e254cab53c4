"""A plain model of the v2 API: a dict of paths, and a list of changes.

It is what etcd documents, without a thought for speed. Hidden nodes and the root are not part of it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from etcd_server.api.proto.v2_pb2 import V2Request

SECOND_NS = 10**9
FIRST_INDEX = 3


class Node(NamedTuple):
    """value: None for a directory. expires_ns: 0: never."""

    value: str | None
    created: int
    modified: int
    expires_ns: int = 0


class Change(NamedTuple):
    """One event. value: None for a directory and for a removal."""

    number: int
    action: str
    path: str
    value: str | None
    removes_directory: bool = False
    is_refresh: bool = False

    def concerns(self, path: str, *, is_recursive: bool) -> bool:
        """Whether a watch of `path` gets it."""
        is_below = is_recursive and self.path.startswith(f"{path}/")
        is_above = self.removes_directory and path.startswith(f"{self.path}/")
        return not self.is_refresh and (self.path == path or is_below or is_above)

    def is_told_by(self, event: dict[str, Any]) -> bool:
        """Whether this is the event in the JSON of a response."""
        node = event["node"]
        return (node["modifiedIndex"], event["action"], node["key"], node.get("value")) == self[:4]


@dataclass
class Model:
    """states: the nodes at each index."""

    nodes: dict[str, Node] = field(default_factory=dict)
    index: int = FIRST_INDEX
    changes: list[Change] = field(default_factory=list)
    states: dict[int, dict[str, Node]] = field(default_factory=lambda: {FIRST_INDEX: {}})

    def apply(self, request: V2Request) -> int:
        """Make a change; returns the HTTP status."""
        if request.method == V2Request.EXPIRE:
            while due := [(n.expires_ns, p) for p, n in self.nodes.items() if _is_due(n, request.time_ns)]:
                self._remove("expire", min(due)[1])
            return 200
        path = request.path
        if request.method == V2Request.POST:
            path = f"{path}/{self.index + 1:020}"
        present = self.nodes.get(path)
        is_compared = bool(request.prev_index or request.prev_value)
        is_new = request.method == V2Request.POST or (
            request.HasField("prev_exist") and not request.prev_exist
        )
        if has_file_above(self.nodes, path):
            return 400
        if is_new:
            return 412 if present else self._write("create", path, request)
        if present is None:
            is_needed = request.method == V2Request.DELETE or request.prev_exist or request.refresh
            return 404 if is_needed or is_compared else self._write("set", path, request)
        if present.value is None and request.prev_exist and not request.value:
            self.nodes[path] = present._replace(expires_ns=request.expires_ns)
            self._add(Change(self.index + 1, "update", path, None, is_refresh=request.refresh))
            return 200
        if present.value is None:
            is_empty = request.dir and not self._below(path)
            may_go = request.method == V2Request.DELETE and (request.recursive or is_empty)
            return self._remove("delete", path) if may_go and not is_compared else 403
        if request.prev_index not in (0, present.modified) or request.prev_value not in ("", present.value):
            return 412
        if request.method == V2Request.DELETE:
            return self._remove("compareAndDelete" if is_compared else "delete", path)
        action = "compareAndSwap" if is_compared else "update" if request.prev_exist else "set"
        return self._write(action, path, request)

    def _write(self, action: str, path: str, request: V2Request) -> int:
        index, present = self.index + 1, self.nodes.get(path)
        for each in _above(path):
            self.nodes.setdefault(each, Node(None, index, index))
        value = present.value if present and request.refresh else None if request.dir else request.value
        created = present.created if present and action != "set" else index
        self.nodes[path] = Node(value, created, index, request.expires_ns)
        self._add(Change(index, action, path, value, is_refresh=request.refresh))
        return 200 if present else 201

    def _below(self, path: str) -> list[str]:
        return [each for each in self.nodes if each.startswith(f"{path}/")]

    def _remove(self, action: str, path: str) -> int:
        is_directory = self.nodes[path].value is None
        for each in (path, *self._below(path)):
            del self.nodes[each]
        self._add(Change(self.index + 1, action, path, None, removes_directory=is_directory))
        return 200

    def _add(self, change: Change) -> None:
        self.index = change.number
        self.changes.append(change)
        self.states[self.index] = dict(self.nodes)


def _is_due(node: Node, now_ns: int) -> bool:
    return 0 < node.expires_ns <= now_ns


def _above(path: str) -> list[str]:
    return [path[:at] for at, character in enumerate(path) if character == "/" and at]


def has_file_above(nodes: dict[str, Node], path: str) -> bool:
    return any(each in nodes and nodes[each].value is not None for each in _above(path))


def shown(nodes: dict[str, Node], top: str, now_ns: int) -> dict[str, tuple[object, ...]]:
    """What a recursive GET of `top` shows of each node: value, both indexes, and TTL in seconds."""
    return {
        path: (*node[:3], -((now_ns - node.expires_ns) // SECOND_NS) if node.expires_ns else None)
        for path, node in nodes.items()
        if f"{path}/".startswith(f"{top}/")
    }


def listed(node: dict[str, Any]) -> dict[str, tuple[object, ...]]:
    """The same from the JSON of a node."""
    found: dict[str, tuple[object, ...]] = {}
    if "key" in node:
        ttl_s = node.get("ttl", 0) if "expiration" in node else None
        found[node["key"]] = (node.get("value"), node["createdIndex"], node["modifiedIndex"], ttl_s)
    for each in node.get("nodes", ()):
        found |= listed(each)
    return found
