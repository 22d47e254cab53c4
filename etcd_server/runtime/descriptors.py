"""Divides the file descriptors of a member between its listeners and its files.

A member ends when it cannot open a file of its databases. So each kind of listener gets a limit, and their
sum leaves a reserve. The listeners for members and for metrics have limits of their own, so that clients
cannot cut a member off from its cluster or from its monitoring.
"""

from __future__ import annotations

import resource
from contextlib import suppress
from typing import NamedTuple

LEAST_RESERVE = 150
"""As etcd's reservedInternalFDNum (server/embed/etcd.go)."""


class ConnectionLimits(NamedTuple):
    """The most connections that the listeners of each kind have at a time."""

    clients: int
    peers: int
    metrics: int


def raise_descriptor_limit() -> int:
    """Raise the soft limit, which is usually 1,024, to the hard one, as Go does. Returns the soft limit."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with suppress(OSError, ValueError):  # The hard limit is above fs.nr_open, or a sandbox forbids it.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def connection_limits(descriptors: int) -> ConnectionLimits:
    """The limits for a process with so many descriptors. Five eighths of what the clients do not get are
    left for files, and for the links that this member opens."""
    reserve = min(max(LEAST_RESERVE, descriptors // 16), descriptors * 3 // 4)
    return ConnectionLimits(clients=descriptors - reserve, peers=reserve // 4, metrics=reserve // 8)
