"""The keys of the v2 API (`/v2/keys`) of etcd-py, or of `etcd --enable-v2`: `Client.keys_v2()`.

A key is a file with a value, or a directory with other keys. The index counts the changes of all of them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from etcd_client.connection.pages import Page, Pages
from etcd_client.errors import BadAnswer, PermissionDenied, RequestError, Unavailable, Unsupported

NOT_FOUND, NOT_PERMITTED, ELECTION, OUTDATED = 100, 110, 301, 401
"""Codes of the API's errors."""
_RAFT = 300
_PASSING = ("timed out", "leader", "stopped", "waiting watches", "too many requests", "space")
# A wait ends after 23 days, the longest time limit that a socket accepts.
_FOREVER_S = 2_000_000.0


class Refused(RequestError):
    """The server refuses a request. code, cause, index: of the v2 API."""

    def __init__(self, code: int, message: str, cause: str, index: int, cluster_id: int = 0) -> None:
        super().__init__(f"{code}: {message} ({cause}) [{index}]")
        self.code = code
        self.cause = cause
        self.index = index
        self.cluster_id = cluster_id


class NotPermitted(Refused, PermissionDenied):
    """The user, or a guest, may not do this."""


class RefusedNow(Refused, Unavailable):
    """The member has no leader or no space, or is overloaded: the same request may succeed later."""


@dataclass(frozen=True, slots=True)
class Node:
    """A file or a directory. value: "" for a directory. ttl_s: 0: it does not expire."""

    key: str
    value: str = ""
    is_directory: bool = False
    nodes: tuple[Node, ...] = ()
    created_index: int = 0
    modified_index: int = 0
    expiration: str = ""
    ttl_s: int = 0

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> Node:
        """Read a node from the JSON of the server."""
        return cls(
            key=fields.get("key", ""),
            value=fields.get("value", ""),
            is_directory=fields.get("dir", False),
            nodes=tuple(map(cls.of, fields.get("nodes") or ())),
            created_index=fields.get("createdIndex", 0),
            modified_index=fields.get("modifiedIndex", 0),
            expiration=fields.get("expiration", ""),
            ttl_s=fields.get("ttl", 0),
        )

    def walk(self) -> Iterator[Node]:
        """This node and all below it; each directory before its content."""
        left = [self]
        while left:
            node = left.pop()
            yield node
            left += reversed(node.nodes)

    def files(self) -> Iterator[Node]:
        """This file, or all files below this directory."""
        return (node for node in self.walk() if not node.is_directory)


@dataclass(frozen=True, slots=True)
class Event:
    """The answer to a request, or a change. index: of the store when it was answered."""

    action: str
    node: Node
    previous: Node | None
    index: int
    cluster_id: int = 0

    @property
    def removes(self) -> bool:
        """Whether the node no longer exists."""
        return self.action in ("delete", "expire", "compareAndDelete")

    @property
    def removes_directory(self) -> bool:
        """Whether a directory no longer exists. The event does not tell which nodes it had."""
        return self.removes and (self.node.is_directory or bool(self.previous and self.previous.is_directory))


class KeysV2:
    """The keys of one cluster. Made by `Client.keys_v2`."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages

    def request(self, method: str, key: str, *, waits: bool = False, **fields: object) -> Event:
        """Send one request; its answer. fields: parameters of the API; None and False are omitted.

        waits: the answer may take any time. Raises Refused, and the errors of a request without an answer.
        """
        form = form_of(fields)
        if method in ("PUT", "POST"):
            return event_of(self._pages.fetch(method, target(key), form))
        idle_timeout_s = _FOREVER_S if waits else None
        opened = self._pages.open(method, target(key, form), idle_timeout_s=idle_timeout_s)
        return event_of(self._pages.explained(self._pages.read(*opened, method)))

    def tree(self, key: str, *, quorum: bool = True) -> Event:
        """A file, or a directory with all that is below it; an empty directory if there is none."""
        try:
            return self.request("GET", key, recursive=True, quorum=quorum)
        except Refused as error:
            if error.code != NOT_FOUND:
                raise
            return Event("get", Node(key, is_directory=True), None, error.index, error.cluster_id)


def form_of(fields: Mapping[str, object]) -> dict[str, str]:
    """Parameters of the API as text."""
    return {
        name: "true" if value is True else str(value)
        for name, value in fields.items()
        if value not in (None, False)
    }


def target(key: str, form: Mapping[str, str] | None = None) -> str:
    """The path of a key in the API, with the parameters as a query."""
    path = "/v2/keys/" + quote(key.strip("/"), errors="surrogateescape")
    return f"{path}?{urlencode(form)}" if form else path


def event_of(page: Page) -> Event:
    """The event in an answer. Raises Refused for an error, Unsupported, BadAnswer."""
    document = page.document()
    try:
        if page.status >= 400:
            raise _refusal(page, document)
        previous = document.get("prevNode")
        return Event(
            document["action"],
            Node.of(document["node"]),
            None if previous is None else Node.of(previous),
            page.index,
            page.cluster_id,
        )
    except (TypeError, KeyError, AttributeError):
        text = f"expected an answer of the v2 API, got status {page.status}"
        if page.status == 404:
            raise Unsupported(f"{text}; a real etcd needs --enable-v2", endpoint=page.endpoint) from None
        raise BadAnswer(text, endpoint=page.endpoint) from None


def _refusal(page: Page, document: Mapping[str, Any]) -> Refused:
    code, cause = document.get("errorCode", page.status), document.get("cause", "")
    kind = Refused
    if code == NOT_PERMITTED:
        kind = NotPermitted
    elif code == ELECTION or (code == _RAFT and any(text in cause for text in _PASSING)):
        kind = RefusedNow
    error = kind(code, document.get("message", ""), cause, document.get("index", 0), page.cluster_id)
    error.diagnosis = page.diagnosis
    return error
