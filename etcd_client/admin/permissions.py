"""Permissions of roles: what they cover, which role grants an access, and how they are written. Pure
functions.

etcd joins the permissions of all roles of a user (server/auth/range_perm_cache.go): a range is granted if
they cover it together. `grants` does the same, and names the permissions.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from etcd_client.errors import InputError
from etcd_client.types import Json, base64_text, prefix_range_end
from etcd_common.display import printable

OPEN_END = b"\0"
ROOT = "root"
KINDS = ("read", "write", "readwrite")


class AccessError(InputError):
    """A file of users and roles cannot be used. One line: where, what, and what was expected."""


@dataclass(frozen=True, slots=True, order=True)
class Span:
    """Keys from `key` to `range_end` (exclusive), as etcd writes them: b"" is the one key, b"\\0" has no
    end.
    """

    key: bytes
    range_end: bytes = b""

    @property
    def end(self) -> bytes | None:
        """The first key that does not belong to it; None if there is none."""
        if self.range_end == OPEN_END:
            return None
        return self.range_end or self.key + b"\0"

    @property
    def prefix(self) -> bytes | None:
        """The prefix that all its keys have and no other key has, or None."""
        if self.key in (b"", b"\0") and self.end is None:
            return b""
        return self.key if self.range_end and self.range_end == prefix_range_end(self.key) else None

    def __contains__(self, key: bytes) -> bool:
        return self.key <= key and (self.end is None or key < self.end)

    def __str__(self) -> str:
        if not self.range_end:
            return printable(self.key)
        if self.prefix is not None:
            return f"prefix {printable(self.prefix)}" if self.prefix else "every key"
        end = "<open ended>" if self.end is None else f"{printable(self.range_end)})"
        return f"[{printable(self.key)}, {end}"


@dataclass(frozen=True, slots=True, order=True)
class Permission:
    """A role's access to a range of keys. `kind` is "read", "write" or "readwrite"."""

    kind: str
    span: Span

    @classmethod
    def from_json(cls, document: Json) -> Permission:
        span = Span(b64decode(document.get("key", "")), b64decode(document.get("range_end", "")))
        return cls(str(document.get("permType", "READ")).lower(), span)

    def to_json(self) -> Json:
        span = {"key": base64_text(self.span.key), "range_end": base64_text(self.span.range_end)}
        return {"permType": self.kind.upper(), **span}

    def permits(self, verb: str) -> bool:
        return verb in self.kind

    def __str__(self) -> str:
        return f"{self.kind} {self.span}"


EVERYTHING = Permission("readwrite", Span(b"\0", OPEN_END))


@dataclass(frozen=True, slots=True)
class Grants:
    """The permissions, with their roles, that cover a span from its begin on; `gap` is the first key
    without.
    """

    used: tuple[tuple[str, Permission], ...]
    gap: bytes | None


def grants(roles: Mapping[str, Sequence[Permission]], verb: str, span: Span) -> Grants:
    """Which permissions of `roles` grant `verb`, "read" or "write", on all of `span`."""
    fitting = [(role, each) for role, found in roles.items() for each in found if each.permits(verb)]
    if ROOT in roles:
        fitting.insert(0, (ROOT, EVERYTHING))
    used: list[tuple[str, Permission]] = []
    position = span.key
    while span.end is None or position < span.end:
        at = [pair for pair in fitting if position in pair[1].span]
        if not at:
            return Grants(tuple(used), position)
        best = max(at, key=lambda pair: (pair[1].span.end is None, pair[1].span.end or b""))
        used.append(best)
        if best[1].span.end is None:
            break
        position = best[1].span.end
    return Grants(tuple(used), None)


def listed(permissions: Iterable[Permission], verb: str) -> list[str]:
    """The spans on which `verb` is granted, in order of the keys."""
    return [str(each.span) for each in sorted(permissions, key=lambda each: each.span) if each.permits(verb)]


def readable(permissions: Iterable[Permission], wanted: Span) -> list[Span]:
    """The parts of `wanted` that these permissions let a user read, in order and without overlap."""
    found: list[Span] = []
    at = wanted.key
    for span in sorted(each.span for each in permissions if each.permits("read")):
        start = max(at, span.key)
        end = min((each for each in (span.end, wanted.end) if each is not None), default=None)
        if end is None:
            return [*found, Span(start, OPEN_END)]
        if start < end:
            found.append(Span(start, end))
            at = end
    return found
