"""Calls for the programs that copy: repeated until a cluster responds, and many at a time."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import TypeVar

from etcd_client.admin.gateway import methods
from etcd_client.client import Client
from etcd_client.connection.session import Backoff
from etcd_client.errors import EtcdError, FailedPrecondition, NotFound, NotNow, OutcomeUnknown
from etcd_client.types import Json

T = TypeVar("T")
Trouble = Callable[[EtcdError], object]
"""Is called for each error that is waited for. It ends the wait by an exception."""

AT_ONCE = 256
_PROBE_TTL_S = 60


def until_answered(call: Callable[[], T], random: Random, on_trouble: Trouble) -> T:
    """The result of a call that is repeated until its cluster responds. Raises all other errors."""
    backoff = Backoff(random)
    while True:
        try:
            return call()
        except (NotNow, OutcomeUnknown) as error:
            on_trouble(error)
            threading.Event().wait(backoff.next_s())


def call_each(client: Client, method: str, bodies: Sequence[Json], on_trouble: Trouble) -> list[Json]:
    """The responses to calls on leases whose order does not matter, and which may be repeated.

    A response is empty if the lease to grant exists, or the one to revoke does not.
    """
    path, stream = methods()[method].path, methods()[method].stream
    found: dict[int, Json] = {}
    for start in range(0, len(bodies), AT_ONCE):
        left = list(range(start, min(start + AT_ONCE, len(bodies))))
        while left:
            answers = client._session.try_all(path, [bodies[number] for number in left])
            found |= {number: each for number, each in zip(left, answers, strict=False) if each is not None}
            left = [number for number in left if number not in found]
            if left:  # A single call renews the token, finds another endpoint, or raises the error.
                number = left.pop(0)
                call = partial(client._call, path, bodies[number], dict, repeatable=True, stream=stream)
                try:
                    found[number] = until_answered(call, client.random, on_trouble)
                except (FailedPrecondition, NotFound):
                    found[number] = {}
    return [found[number] for number in range(len(bodies))]


def share_their_state(one: Client, other: Client) -> bool:
    """Whether two clients with the same cluster ID reach the same cluster.

    Clusters that were started with the same flags have the same ID. So this grants a lease at `other`, which
    changes no revision, and looks for it at `one`.
    """
    lease = other.lease(_PROBE_TTL_S, lease_id=other.random.getrandbits(62) + 1)
    try:
        one.existing_lease(lease.lease_id)
    except NotFound:
        return False
    finally:
        with suppress(NotFound):
            lease.revoke()
    return True
