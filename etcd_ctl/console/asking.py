"""A question of the page, and the forms in which keys, values and sentences travel.

A key is a string with one character for each byte, as in the page. A value is in base64, and a revision that
guards a write is a string.
"""

from __future__ import annotations

import math
from base64 import b64decode
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from etcd_client import Client
from etcd_client.admin.permissions import ROOT, Permission, Span, readable
from etcd_client.admin.users import Users
from etcd_client.changeset import KeyChange
from etcd_client.internal_keys import AGENTS
from etcd_client.ops import prefix_of
from etcd_client.types import KeyValue, base64_text
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.wording import Phrase

Document = dict[str, Any]

_PAGE_KEYS = 2000


class Declined(Exception):
    """The console refuses a request from its web page. The argument is a `Phrase` that says why."""


@dataclass(frozen=True)
class Question:
    """One request from the console's web page: its JSON fields, and a client that acts as the page's user."""

    client: Client
    fields: Mapping[str, Any]

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]

    @property
    def user(self) -> str:
        """The user name that the page has sent; "" if the store has no users. It is not verified, and grants
        nothing.
        """
        return str(self.fields.get("user", ""))

    @property
    def signature(self) -> str:
        """The name under which this user's actions, such as an undo, are shown to others: "USER@console"."""
        return f"{self.user or 'someone'}@console"

    @property
    def agents_prefix(self) -> str:
        return bytes_of(self.fields.get("agents", AGENTS)).decode(errors="replace").removesuffix("/")

    @property
    def report_prefix(self) -> str:
        return f"{self.agents_prefix}/status"

    @property
    def rollout_prefix(self) -> str:
        return f"{self.agents_prefix}/rollout"

    @property
    def paths(self) -> Paths:
        """The object that builds the store keys of a rollout group's records, for the group that
        the request names.
        """
        return Paths(self.rollout_prefix, self["group"])

    @property
    def changes(self) -> list[KeyChange]:
        """The key changes in the request's field "changes", decoded. They do not include the old values."""
        return [
            KeyChange(
                bytes_of(each["key"]),
                None if each.get("value") is None else b64decode(each["value"], validate=True),
                int(each["seen"]),
            )
            for each in self["changes"]
        ]

    @cached_property
    def _permissions(self) -> list[Permission]:
        users = Users(self.client)
        roles = users.roles_of(self.user) if self.user else [ROOT]
        if ROOT in roles:
            return [Permission("readwrite", Span(b"\0", b"\0"))]
        return [each for role in roles for each in users.permissions_of(role)]

    def readable(self, prefix: str | bytes) -> list[Span]:
        """Return the key ranges below a prefix that the user is permitted to read.

        The ranges are computed from the user's roles. Trying to read them instead would put each refused read
        into the audit log.
        """
        return readable(self._permissions, Span(*prefix_of(prefix)))

    def may_read(self, key: bytes) -> bool:
        return bool(readable(self._permissions, Span(key)))

    def may_write(self, key: bytes) -> bool:
        return any(each.permits("write") and key in each.span for each in self._permissions)

    def read(self, prefix: str | bytes, revision: int = 0) -> Iterator[KeyValue]:
        """Yield the keys and values below a prefix that the user may read, all as of one revision.

        If `revision` is 0, the store's current revision is used.
        """
        for span in self.readable(prefix):
            key, has_more = span.key, True
            while has_more:
                page = self.client.range(key, span.range_end, limit=_PAGE_KEYS, revision=revision)
                yield from page.kvs
                revision, has_more = revision or page.revision, page.more
                key = page.kvs[-1].key + b"\0" if has_more else key


def bytes_of(text: str) -> bytes:
    """Decode a key that the web page has sent as a string with one character for each byte."""
    return text.encode("latin-1")


def for_page(item: object) -> object:
    """Convert a result, recursively, into values that can be sent to the web page as JSON."""
    match item:
        case Phrase():
            return {"code": item.code.name, "text": str(item), "values": for_page(item.values)}
        case float() if not math.isfinite(item):  # A host has written it, and no browser reads it.
            return 0
        case str() | int() | float() | None:
            return item
        case bytes():
            return item.decode("latin-1")
        case KeyChange(key, value, seen, old):
            new, before = (None if each is None else base64_text(each) for each in (value, old))
            return {"key": for_page(key), "value": new, "old": before, "seen": str(seen)}
        case dict():
            return {name: for_page(each) for name, each in item.items()}
        case list() | tuple():
            return list(map(for_page, item))
    raise TypeError(type(item).__name__)
