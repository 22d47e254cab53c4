"""The keys that etcd-py's own programs keep in a store, at their default places.

Commands that work on a whole prefix leave them out, unless the prefix names them. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_client.admin.permissions import OPEN_END, Span
from etcd_client.types import prefix_range_end

AGENTS = "/_agents"
"""Reports, plans and rollouts."""
LAST_GOOD = "/_last_good"
"""Copies of the keys that rollouts can return to."""
SCHEMAS = "/_schemas"
SECRETS = "/_secrets"
DISCOVERY = "/_etcd/registry"

RECORDS = tuple(f"{each}/".encode() for each in (AGENTS, DISCOVERY, LAST_GOOD))
"""Programs write these. An old value is a wrong one."""
DECLARATIONS = tuple(f"{each}/".encode() for each in (SCHEMAS, SECRETS))
"""People write these."""
PREFIXES = (*RECORDS, *DECLARATIONS)


def left_out(prefix: bytes, internal: Iterable[bytes] = PREFIXES) -> list[bytes]:
    """The `internal` prefixes below `prefix` that it does not name, in order."""
    known = {each.rstrip(b"/") + b"/" for each in internal}
    return sorted(each for each in known if each.startswith(prefix) and prefix not in (each, each[:-1]))


def without(spans: Iterable[Span], prefixes: Iterable[bytes]) -> list[Span]:
    """What remains of the spans without the keys below these prefixes."""
    found = list(spans)
    for prefix in prefixes:
        found = [part for span in found for part in _around(span, prefix, prefix_range_end(prefix))]
    return found


def _around(span: Span, start: bytes, end: bytes) -> list[Span]:
    if end <= span.key or (span.end is not None and span.end <= start):
        return [span]
    before = [Span(span.key, start)] if span.key < start else []
    after = [Span(end, span.end or OPEN_END)] if span.end is None or end < span.end else []
    return before + after
