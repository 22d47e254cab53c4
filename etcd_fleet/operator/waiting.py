"""Looks at a rollout group once, or until its hosts have applied the keys: the loop of ``--wait``."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from etcd_client import Client
from etcd_fleet.operator.compacted import substitutes
from etcd_fleet.operator.doubts import Doubt, doubt_about_twin, find_doubts
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.queries import read_group, read_hosts
from etcd_fleet.operator.status import GroupView, former_reports, view_of
from etcd_fleet.operator.stopped_hosts import StoppedHosts, doubt_about_stopped
from etcd_fleet.operator.stored_keys import StoredKeys, Values, overwritten_keys
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.protocol.subtrees import root_of
from etcd_fleet.state.group import Group

_POLL_S = 0.5


class Patience:
    """Paces a loop of looks, and tells when more of them would not help."""

    def __init__(self) -> None:
        self._first_seen_at: dict[Doubt, float] = {}
        self._was_settled = False
        self._look_began_at = time.monotonic()

    def is_settled(self, doubts: Sequence[Doubt]) -> bool:
        """Take the doubts of one look. Returns whether none is left that can pass by itself.

        It takes two looks: a request, or a change that this user may not read, needs a moment to show.
        """
        now, was_settled = self._look_began_at, self._was_settled
        self._first_seen_at = {doubt: self._first_seen_at.get(doubt, now) for doubt in doubts}
        self._was_settled = all(
            now - since >= doubt.patience_s for doubt, since in self._first_seen_at.items()
        )
        return was_settled and self._was_settled

    def sleep(self) -> None:
        """Wait for the next look. A large group must not keep the store busy."""
        time.sleep(max(_POLL_S, 2 * (time.monotonic() - self._look_began_at)))
        self._look_began_at = time.monotonic()


class GroupObserver:
    """Compares a group with the keys that the store held when the observer was made. Raises EtcdError."""

    def __init__(self, client: Client, paths: Paths, report_prefix: str, resource: str | None = None) -> None:
        self._client = client
        self._paths = paths
        self._report_prefix = report_prefix
        self._resource = resource
        self._stored = StoredKeys(client, paths)
        self._stopped = StoppedHosts(client, self._stored.revision)
        self._hosts: Sequence[HostReports] = ()

    @property
    def unreadable_roots(self) -> list[str]:
        """The roots of the subtrees that the user may not read, and for which the hosts are trusted."""
        return sorted(map(root_of, self._stored.unreadable))

    @property
    def has_checked_leases(self) -> bool:
        """Whether the hosts have shown that they have the newest keys with a lease."""
        return self._stored.counts_leases

    def look(self) -> GroupView:
        """Read the group's records and the hosts' reports. Raises NotApplicable for an unknown resource."""
        group = read_group(self._client, self._paths, self._resource)
        self._stored.read(group)
        self._hosts = read_hosts(self._client, self._report_prefix)
        view = view_of(group, self._hosts, time.time(), self._stored)
        return replace(view, substitutes=substitutes(self._client, group))

    def is_rollout_coming(self, group: Group) -> bool:
        """Whether the stored keys are neither last good nor in a rollout yet."""
        for resource, state in group.resources.items():
            rollout = state.progress
            listed = {change.revision for change in rollout.changes if rollout.is_open}
            # A stopped rollout also lists the correction that is about to replace it.
            newer = (each for each in state.log.carried if each.bundle > rollout.bundle)
            listed -= {each.revision for each in newer if not rollout.is_running}
            for member, status in group.living(resource).items():
                awaited = self._stored.awaited_by(state, member)
                writes = [each for each in awaited if each in state.log.free and each.revision not in listed]
                is_unchanged = status.state == HostState.DONE and not self._stored.is_late(state, member)
                if any(not write.bundle or not is_unchanged for write in writes if write.keys):
                    return True
        return any(map(self._stored.unlogged_keys, group.resources.values()))

    def wait(self, limit_s: float, *, allows_stopped: bool = False) -> tuple[GroupView, list[Doubt]]:
        """Poll until no doubt is left that can pass by itself, or until the time is up.

        Returns the last view and its doubts; without doubts, all known hosts have the keys, or with
        ``allows_stopped`` the living ones. Raises NotApplicable if the group has no records to wait for.
        """
        ends_at, patience = time.monotonic() + limit_s, Patience()
        awaited: Values | None = None
        while True:
            view = self.look()
            if not view.group.resources:
                raise NotApplicable(f"no agent has joined group {self._paths.group}: nothing to wait for")
            if awaited is None:
                awaited = self._stored.values_on_their_way(view.group)
            self._stored.counts_leases = self._stored.ask_quiet_hosts(view.group)
            doubts = list(find_doubts(view.group, self._stored, view.reports))
            doubts += (doubt_about_twin(host.name) for host in view.hosts if host.has_twin)
            if not doubts and not allows_stopped and (stopped := self._stopped_behind(view.group)):
                doubts.append(doubt_about_stopped(stopped))
            if patience.is_settled(doubts) or (doubts and time.monotonic() >= ends_at):
                lost = self._lost_keys(view.group, awaited)
                return view, [*(Doubt(f"{key} was undone or replaced meanwhile") for key in lost), *doubts]
            patience.sleep()

    def _stopped_behind(self, group: Group) -> set[str]:
        """Return the group's hosts whose agent is not running, and which may not have applied the
        keys' current values.
        """
        return {host for host, report in former_reports(group, self._hosts) if self._stopped.lacks(report)}

    def _lost_keys(self, group: Group, awaited: Values) -> list[str]:
        """Return the keys whose awaited values were undone or put back. Any other later value is no loss."""
        rollouts = (rollout for state in group.resources.values() for rollout in state.rollouts())
        undone = {key for each in rollouts if self._stored.is_before(each.undo_revision) for key in each.keys}
        overwritten = overwritten_keys(self._client, awaited)
        return [key for key in overwritten if key in undone or self._stored.is_put_back(key)]
