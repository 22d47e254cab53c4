"""Chooses the stopped writes that go out again with a new write. `state/retries.py` describes the request."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Hashable, Iterable, Sequence, Set
from typing import NamedTuple

from etcd_client import Client, changeset
from etcd_client.changeset import KeyChange
from etcd_client.errors import PermissionDenied
from etcd_client.internal_keys import RETRIES
from etcd_client.types import to_bytes
from etcd_fleet.operator.errors import FleetError
from etcd_fleet.operator.problems import Problem
from etcd_fleet.protocol.entries import tops_of
from etcd_fleet.protocol.holds import independent
from etcd_fleet.protocol.records import TEMPLATES


class StoppedWrite(NamedTuple):
    """Keys that stay out together, and the hold that tells why."""

    keys: frozenset[str]
    problem: Problem

    @property
    def failure(self) -> Hashable:
        """What the writes that have failed together have in common."""
        part = self.problem.part
        return (self.problem.place, part.cause) if part.is_among_others else self.keys


def stopped_writes(problems: Iterable[Problem]) -> list[StoppedWrite]:
    """Return each write of these holds that is stopped, with the writes that share its keys."""
    found = {
        frozenset(key for write in writes for key in write.keys): problem
        for problem in problems
        if problem.part.is_stopped
        for writes in independent(problem.part.changes)
    }
    return [StoppedWrite(*pair) for pair in found.items()]


def requests_for(client: Client, stopped: Sequence[Set[str]], written: Collection[str]) -> list[KeyChange]:
    """Return the keys that retry the writes to these keys. Raises FleetError without the permission."""
    first = min(written)

    def nearest(keys: Iterable[str]) -> str:
        """The writer's permission is most likely to cover the key that is nearest to its own."""
        return max(
            sorted(keys), key=lambda key: len(set(tops_of(key)).intersection(tops_of(first))), default=first
        )

    # The new write takes its keys away from the stopped one, so they no longer name it.
    names = sorted(
        {RETRIES + nearest(keys - {TEMPLATES, *written} or keys - {TEMPLATES}) for keys in stopped}
    )
    requests = []
    for name in names:
        try:
            requests.append(KeyChange.of(to_bytes(name), b"", client.get(name)))
            changeset.check(client, requests[-1:])
        except PermissionDenied:
            folder = f"{name.rpartition('/')[0]}/"
            grant = shlex.join(
                ["etcd-pyctl", "role", "grant-permission", "ROLE", "readwrite", folder, "--prefix"]
            )
            raise FleetError(
                f"this user may not write {folder}, which tells the hosts to try a stopped write again; "
                f"nothing was written. An administrator permits it with `etcd-pyctl upgrade` or `{grant}`"
            ) from None
    return requests
