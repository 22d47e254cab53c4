"""Tells a view of the fleet when to draw itself again: the loop of ``--watch``."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence

from etcd_client import Client, EtcdError, Follow

_SETTLE_S = 0.1
"""Changes within this time are shown together."""


def changes_below(
    client: Client, prefixes: Sequence[str], *, at_least_every_s: float | None
) -> Iterator[None]:
    """Yield at the start, after changes below any of the prefixes, and at the interval if there is one.

    Ends when a watch is cancelled. Raises EtcdError when one fails for good, as after a lost permission.
    """
    changed, ended = threading.Event(), threading.Event()
    errors: list[EtcdError] = []

    def follow(prefix: str) -> None:
        """Signal the first listing of a prefix, each change, and the end of its watch."""
        try:
            for _ in Follow(client, prefix):
                changed.set()
        except EtcdError as error:
            errors.append(error)
        ended.set()
        changed.set()

    for prefix in prefixes:
        threading.Thread(target=follow, args=(prefix,), name="fleet", daemon=True).start()
    while True:
        changed.wait(at_least_every_s)
        changed.clear()
        if ended.is_set():
            break
        yield
        ended.wait(_SETTLE_S)
    if errors:
        raise errors[0]
