"""Looks at a rollout group once, or until its hosts have applied the keys: the loop of ``--wait``."""

from __future__ import annotations

import time

from etcd_client import Client
from etcd_client._fleet.operator.doubts import Doubt, find_doubts
from etcd_client._fleet.operator.errors import NotApplicable
from etcd_client._fleet.operator.queries import read_group, read_hosts
from etcd_client._fleet.operator.status import GroupView, view_of
from etcd_client._fleet.operator.stored_keys import StoredKeys
from etcd_client._fleet.protocol.paths import Paths
from etcd_client._fleet.protocol.subtrees import root_of

_POLL_S = 0.5


class GroupObserver:
    """Compares a group with the keys that the store held when the observer was made. Raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, report_prefix: str, resource: str | None = None) -> None:
        self._client = client
        self._paths = paths
        self._report_prefix = report_prefix
        self._resource = resource
        self._stored = StoredKeys(client, paths)

    @property
    def unreadable_roots(self) -> list[str]:
        """The roots of the subtrees that the user may not read, and for which the hosts are trusted."""
        return sorted(map(root_of, self._stored.unreadable))

    def look(self) -> GroupView:
        """Read the group's records and the hosts' reports. Raises NotApplicable for an unknown resource."""
        group = read_group(self._client, self._paths, self._resource)
        self._stored.read(group)
        return view_of(group, read_hosts(self._client, self._report_prefix), time.time(), self._stored)

    def wait(self, limit_s: float) -> tuple[GroupView, list[Doubt]]:
        """Poll until no doubt is left that can pass by itself, or until the time is up.

        Returns the last view and its doubts; without doubts, all living hosts have the keys. Raises
        NotApplicable if the group has no records to wait for.
        """
        started_at = time.monotonic()
        first_seen_at: dict[Doubt, float] = {}
        was_settled = False
        while True:
            now = time.monotonic()
            view = self.look()
            if not view.group.resources:
                raise NotApplicable(
                    f"no agent of 0.2.0 or later has joined group {self._paths.group}: nothing to wait for"
                )
            doubts = list(find_doubts(view.group, self._stored, view.reports))
            first_seen_at = {doubt: first_seen_at.get(doubt, now) for doubt in doubts}
            is_settled = all(now - first_seen_at[doubt] >= doubt.patience_s for doubt in doubts)
            # It takes two looks: a request, or a change that this user may not read, needs a moment to show.
            if is_settled and was_settled:
                return view, doubts
            if doubts and now - started_at >= limit_s:
                return view, doubts
            was_settled = is_settled
            look_s = time.monotonic() - now
            time.sleep(max(_POLL_S, 2 * look_s))  # A large group must not keep the store busy.
