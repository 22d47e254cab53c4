"""The keys that etcd-py's own programs keep in a store, at their default places.

Commands that work on a whole prefix leave them out, unless the prefix names them. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_common import prefixes

AGENTS = "/_agents"
"""Reports, plans and rollouts."""
APPLIED = f"{AGENTS}/applied"
"""The record of the last `apply` to each prefix."""
DELETIONS = prefixes.DELETIONS
LAST_GOOD = "/_last_good"
"""Copies of the keys that rollouts can return to."""
PROPOSALS = prefixes.PROPOSALS
RETRIES = prefixes.RETRIES
STATEMENTS = prefixes.STATEMENTS
SCHEMAS = "/_schemas"
SECRETS = "/_secrets"
DISCOVERY = "/_etcd/registry"

RECORDS = tuple(f"{each}/".encode() for each in (AGENTS, DISCOVERY, LAST_GOOD, PROPOSALS))
"""Programs write these. An old value is a wrong one."""
DECLARATIONS = tuple(f"{each}/".encode() for each in (SCHEMAS, SECRETS))
"""People write these."""
PREFIXES = (*RECORDS, *DECLARATIONS)


def left_out(prefix: bytes, internal: Iterable[bytes] = PREFIXES) -> list[bytes]:
    """The `internal` prefixes below `prefix` that it does not name, in order."""
    known = {each.rstrip(b"/") + b"/" for each in internal}
    return sorted(each for each in known if each.startswith(prefix) and prefix not in (each, each[:-1]))
