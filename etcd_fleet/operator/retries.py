"""Chooses the stopped writes that go out again with a new write. `state/retries.py` describes the request."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Hashable, Iterable, Mapping, Set
from typing import NamedTuple
from urllib.parse import quote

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
    """The keys of a stopped write and of the writes that share keys with it, and the report of why it is
    stopped.
    """

    keys: frozenset[str]
    problem: Problem

    @property
    def rolled_back(self) -> frozenset[str]:
        """The keys that were written before the stop. The others are only held with them."""
        return self.keys.difference(self.problem.part.later)

    @property
    def failure(self) -> Hashable:
        """A value for grouping: it is equal for stopped writes that were rolled back together."""
        part = self.problem.part
        return (self.problem.place, part.cause) if part.is_among_others else self.keys


def stopped_writes(problems: Iterable[Problem]) -> list[StoppedWrite]:
    """Return the stopped writes among the held writes that ``problems`` describe, leaving out
    those that only wait.

    Writes that share a key are merged into one entry.
    """
    found = {
        frozenset(key for write in writes for key in write.keys): problem
        for problem in problems
        if problem.part.is_stopped
        for writes in independent(problem.part.changes)
    }
    return [StoppedWrite(*pair) for pair in found.items()]


def requests_for(
    client: Client, stopped: Mapping[frozenset[str], Set[str]], written: Collection[str]
) -> list[KeyChange]:
    """Return the marker keys that ask the hosts to retry some stopped writes, as puts to add to a new write.

    ``stopped`` maps the keys of each stopped write to the sealed keys on whose new secrets its retry depends,
    if any. ``written`` has the keys of the new write. Raises FleetError if the user may not write a marker.
    """
    first = min(written)

    def nearest(keys: Iterable[str]) -> str:
        """Return the key that shares the most parent directories with the first key of the new write.

        The user's permissions are most likely to cover that one.
        """
        return max(
            sorted(keys), key=lambda key: len(set(tops_of(key)).intersection(tops_of(first))), default=first
        )

    # The new write takes its keys away from the stopped one, so they no longer name it.
    names = {
        RETRIES + nearest(keys - {TEMPLATES, *written} or keys - {TEMPLATES}): sealed
        for keys, sealed in stopped.items()
    }
    requests = []
    for name in sorted(names):
        value = " ".join(quote(to_bytes(key)) for key in sorted(names[name])).encode()
        try:
            requests.append(KeyChange.of(to_bytes(name), value, client.get(name)))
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
