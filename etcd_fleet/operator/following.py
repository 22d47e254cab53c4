"""Follows one change to the hosts that read its keys, in groups or not. Raises EtcdError."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from shlex import quote
from typing import NamedTuple

from etcd_client import Client, OutOfRange
from etcd_fleet.operator.doubts import (
    MOMENT_S,
    NO_READER,
    Doubt,
    doubt_about_report,
    doubt_about_twin,
    find_doubts,
    held_parts_of,
)
from etcd_fleet.operator.problems import Problem, held_problem, rollout_problems
from etcd_fleet.operator.queries import read_group, read_hosts
from etcd_fleet.operator.reach import (
    FileHashes,
    Reach,
    file_hashes,
    hosts_by_warning,
    reach_of,
    without_other_holds,
)
from etcd_fleet.operator.review import changes_of
from etcd_fleet.operator.status import GroupView, view_of
from etcd_fleet.operator.stopped_hosts import StoppedHosts, doubt_about_stopped, stopped_reports
from etcd_fleet.operator.stored_keys import StoredKeys, Values, overwritten_keys, read_entries, read_values
from etcd_fleet.operator.waiting import Patience
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.codes import Reason, RolloutPhase
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.reports import (
    HostReports,
    ResourceReport,
    has_applied,
    is_of_v2,
    keys_read,
    roots_read,
    unread_keys,
)
from etcd_fleet.protocol.subtrees import overlap, root_of
from etcd_fleet.state.group import Group


class Result(StrEnum):
    """What has become of a change."""

    APPLIED = "applied"
    PAUSED = "paused"
    REJECTED = "rejected"
    FAILED = "failed"
    UNDONE = "undone"
    REPLACED = "replaced"
    TIMED_OUT = "timed out"
    UNREAD = "unread"


class Outcome(NamedTuple):
    """A result, its reason for people, and the command that the coordinator advises."""

    result: Result
    reason: str
    advice: str = ""
    reach: Reach = Reach()
    other_changes: Sequence[Change] = ()
    """The other writes in its unfinished rollouts. The advised command moves those too."""
    warnings: Sequence[tuple[str, Sequence[str]]] = ()
    """Those of the resources that read the keys, each with its hosts."""


_UNREPORTED = Doubt("the hosts have not reported yet whether they read the new key", MOMENT_S)
"""The members of a group have the key before their reports say so. This doubt delays, but fails nothing."""


class ChangeFollower:
    """Follows ``values``, which the store has had since ``revision``; 0 if it had them already.

    ``scope`` has further keys and subtrees whose readers must be up to date too. ``files_before`` are
    those from before the write; without them, those of the first look are taken. ``allows_stopped``: hosts
    whose agents do not run may lack the change. ``new_key`` is a key that the write has created, and that a
    template must read.
    """

    def __init__(
        self,
        client: Client,
        groups: Sequence[Paths],
        report_prefix: str,
        values: Values,
        revision: int,
        scope: Iterable[str] = (),
        files_before: FileHashes | None = None,
        *,
        allows_stopped: bool = False,
        new_key: str = "",
    ) -> None:
        self._client = client
        self._report_prefix = report_prefix
        self._values = values
        self._revision = revision
        self._files_before = files_before
        self._scope = {*values, *scope}
        entries = read_entries(client, values)
        self._written_at = {key: entry.mod_revision for key, entry in entries.items()}
        self._own = dict.fromkeys(self._scope, 0) | dict.fromkeys(values, revision) | self._written_at
        self._new_key = new_key if new_key in entries and not entries[new_key].leased else ""
        reached = revision or client.get_prefix(f"{report_prefix}/", count_only=True).revision
        self._stopped = None if allows_stopped else StoppedHosts(client, reached, self._scope)
        self._is_repeated = False
        with suppress(OutOfRange):
            self._is_repeated = revision > 1 and read_values(client, values, revision - 1) == values
        may_have_lease = any(key not in entries or entries[key].leased for key in values)
        self._stored = {
            paths: StoredKeys(client, paths, revision, counts_leases=may_have_lease) for paths in groups
        }

    def wait(self, ends_at: float, on_progress: Callable[[str], None]) -> Outcome:
        """Poll until the change runs everywhere or cannot go on by itself. ``ends_at`` is monotonic."""
        patience = Patience()
        while True:
            hosts = list(map(_without_v2, read_hosts(self._client, self._report_prefix)))
            self._files_before = self._files_before or file_hashes(hosts)
            views = list(self._views(hosts))
            doubts = self._doubts(views, hosts)
            # Only after the hosts: if the values still stand, the hosts cannot have had newer ones.
            if lost := overwritten_keys(self._client, self._values):
                return self._lost(views, lost)
            is_settled = patience.is_settled(doubts)
            if held := self._held(views, is_settled=is_settled):
                return self._with_reach_of_held(held, views, hosts)
            if is_settled:
                outcome = _outcome(views, [doubt for doubt in doubts if doubt != _UNREPORTED])
                return self._unless_unread(self._completed(outcome, views, hosts), doubts, views, hosts)
            if doubts:
                text = "; ".join(_describe(*pair) for pair in _unfinished(views)) or doubts[0].reason
                if time.monotonic() >= ends_at:
                    return self._completed(Outcome(Result.TIMED_OUT, text), views, hosts)
                on_progress(text)
            patience.sleep()

    def _unless_unread(
        self,
        outcome: Outcome,
        doubts: Sequence[Doubt],
        views: Sequence[GroupView],
        hosts: Sequence[HostReports],
    ) -> Outcome:
        """Return the ``outcome`` of waiting for a write, changed to UNREAD if no template reads the key that
        the write has created.

        Such a key is probably mistyped. The hosts' status reports must show that it is unread. ``doubts`` has
        the remaining reasons why the write may not be applied everywhere; if there is any other than that no
        host reads the key, ``outcome`` is returned unchanged.
        """
        if not self._new_key:
            return outcome
        reports = self._reports_of_readers(hosts)
        is_unfollowed = list(doubts) == [NO_READER] and any(host.is_alive for host in hosts)
        is_ignored = (
            not doubts
            and all(self._new_key in unread_keys(report) for report in reports.values())
            and _members_of(views) <= reports.keys()
        )
        if outcome.reach.absent or not (is_unfollowed or is_ignored):
            return outcome
        reason = f"the key is written, but no template reads {self._new_key}: check its spelling"
        advice = f"etcd-pyctl del {quote(self._new_key)}  # if it is mistyped"
        return outcome._replace(result=Result.UNREAD, reason=reason, advice=advice, warnings=())

    def _reports_of_readers(self, hosts: Sequence[HostReports]) -> dict[tuple[str, str], ResourceReport]:
        """Return the reports of the resources on running hosts that read the changed keys, by (host,
        resource).
        """
        return {
            (host.name, resource): report
            for host in hosts
            for resource, report in host.resources.items()
            if host.is_alive and self._is_in_scope(roots_read(report))
        }

    def _with_reach_of_held(
        self, held: Outcome, views: Sequence[GroupView], hosts: Sequence[HostReports]
    ) -> Outcome:
        """Add the hosts that lack a held change: all hosts, if each of its keys is held."""
        reach = self._completed(held, views, hosts).reach
        keys = keys_of(part for view in views for _, part in held_parts_of(view.group, self._own))
        if not keys.issuperset(self._values):
            return held._replace(reach=reach, reason=f"only other parts go on. {held.reason}")
        return held._replace(
            reach=Reach(behind=reach.changed + reach.unaffected + reach.behind, absent=reach.absent)
        )

    def _held(self, views: Sequence[GroupView], *, is_settled: bool) -> Outcome | None:
        """Return the outcome of a change whose part is held. A newer write may still be ending the hold."""
        for group in (view.group for view in views):
            for resource, part in held_parts_of(group, self._own):
                if not is_settled and (max(self._own.values()) > part.revision or not self._revision):
                    continue
                ended = [each for each in group.resources[resource].rollouts() if each.number == part.rollout]
                result = Result.UNDONE if any(each.is_undone for each in ended) else Result.FAILED
                problem = held_problem(group, resource, part)
                return Outcome(result, _told(group, problem), problem.advice)
        return None

    def _completed(
        self, outcome: Outcome, views: Sequence[GroupView], hosts: Sequence[HostReports]
    ) -> Outcome:
        """Add to an outcome how many hosts have the change, their warnings, and the other changes."""
        groups, before = [view.group for view in views], self._files_before or {}
        lagging = () if outcome.result is Result.APPLIED else self._lagging(views, hosts)
        reach = reach_of(groups, hosts, self._is_in_scope, before, self._values, self._revision, lagging)
        if outcome.result is Result.APPLIED and _unfinished(views):  # The hosts are busy with later writes.
            reach, views = reach._replace(changed=reach.changed + reach.behind, behind=0), ()
        own = {self._revision, *self._written_at.values()}
        carried = changes_of(self._client, (rollout for _, rollout in _unfinished(views)))
        others = [
            change
            for change in carried
            if change.revision not in own and not self._values.keys() >= set(change.keys)
        ]
        is_applied = outcome.result is Result.APPLIED
        warnings = list(hosts_by_warning(hosts, self._is_in_scope, is_applied=is_applied).items())
        return outcome._replace(reach=reach, other_changes=others, warnings=warnings)

    def _lagging(self, views: Sequence[GroupView], hosts: Sequence[HostReports]) -> Iterator[str]:
        """Yield the hosts from which the write is held back, or whose last word is older than the write."""
        for group in (view.group for view in views):
            for resource, state in group.resources.items():
                is_held = not keys_of(state.progress.blamed).isdisjoint(self._values)
                for member in group.living(resource):
                    if is_held or self._stored[group.paths].is_late(state, member):
                        yield group.members[member].host
        yield from (host for host, doubt in self._lone_readers(views, hosts) if doubt)

    def _is_in_scope(self, roots: Iterable[str]) -> bool:
        """Whether a resource that follows these roots is waited for."""
        return any(overlap(root, key) for root in roots for key in self._scope)

    def _views(self, hosts: Sequence[HostReports]) -> Iterator[GroupView]:
        """Yield each group that follows any of the keys, with only the resources that do."""
        for paths, stored in self._stored.items():
            group = read_group(self._client, paths)
            for resource in list(group.resources):
                statuses = group.resources[resource].statuses.values()  # Those of old agents too.
                followed = {name for status in statuses for name in status.subtrees}
                if not self._is_in_scope(map(root_of, followed)):
                    del group.resources[resource]
            if group.resources:
                stored.read(group)
                stored.ask_quiet_hosts(group)
                yield view_of(group, hosts, time.time(), stored)

    def _doubts(self, views: Sequence[GroupView], hosts: Sequence[HostReports]) -> list[Doubt]:
        """Return the doubts about the living readers; if there is none, those about the stopped ones."""
        doubts: list[Doubt] = []
        for view in views:
            doubts += find_doubts(view.group, self._stored[view.group.paths], view.reports, self._own)
        lone_readers = list(self._lone_readers(views, hosts))
        doubts += (doubt for _, doubt in lone_readers if doubt)
        twins = {host for host, _ in self._reports_of_readers([host for host in hosts if host.has_twin])}
        doubts += map(doubt_about_twin, sorted(twins))
        if doubts:
            return doubts
        stopped = self._stopped_readers(views, hosts)
        if behind := [host for host, lacks in stopped if lacks]:
            return [doubt_about_stopped(set(behind))]
        if not (views or lone_readers or stopped):
            return [NO_READER]
        return [_UNREPORTED] if self._new_key and self._awaits_reports(hosts) else []

    def _stopped_readers(
        self, views: Sequence[GroupView], hosts: Sequence[HostReports]
    ) -> list[tuple[str, bool]]:
        """Find the resources that read the changed keys on hosts whose agent is not running.

        Returns a pair for each: the host's name, and whether the resource may lack the new values.
        """
        in_groups = _members_of(views)
        return [
            (host, self._stopped.lacks(report))
            for host, resource, report in stopped_reports(hosts)
            if self._stopped and self._is_in_scope(roots_read(report)) and (host, resource) not in in_groups
        ]

    def _awaits_reports(self, hosts: Sequence[HostReports]) -> bool:
        """Whether to wait for more status reports before deciding if any template reads the newly
        created key.

        That is so while some resources have not listed the key as unread, and none of those has
        applied the write yet.
        """
        reports = self._reports_of_readers(hosts)
        if any("key_count" not in each for each in reports.values()):
            return False
        others = [each for each in reports.values() if self._new_key not in unread_keys(each)]
        own = (without_other_holds(each, self._values) for each in others)
        return bool(others) and not any(has_applied(each, self._revision) for each in own)

    def _lone_readers(
        self, views: Sequence[GroupView], hosts: Sequence[HostReports]
    ) -> Iterator[tuple[str, Doubt | None]]:
        """Yield the host of each living resource that reads the keys outside of a group, and any doubt."""
        in_groups = _members_of(views)
        in_groups |= {
            (host, resource)
            for view in views
            for resource in view.group.resources
            for host in view.group.old_hosts
        }
        for host in hosts:
            for resource, report in host.resources.items() if host.is_alive else ():
                if (host.name, resource) not in in_groups and self._is_in_scope(roots_read(report)):
                    keys = keys_read(report, self._values)
                    revision = max((self._written_at.get(key, self._revision) for key in keys), default=0)
                    yield (
                        host.name,
                        doubt_about_report(
                            host.name, resource, report, revision, self._scope, is_repeated=self._is_repeated
                        ),
                    )

    def _lost(self, views: Sequence[GroupView], keys: Sequence[str]) -> Outcome:
        """Return whether an undo or another write has taken the values from these keys."""
        names = ", ".join(keys[:MOST_NAMES])
        written_at = self._revision or max(self._written_at.values(), default=0)
        for view in views:
            group = read_group(self._client, view.group.paths)  # The undo may be newer than the view.
            for resource in view.group.resources:
                undos = [rollout.undo_revision for rollout in group.resources[resource].rollouts()]
                if max([group.revision_of(group.paths.undo(resource)), *undos]) > written_at:
                    return Outcome(Result.UNDONE, f"group {group.paths.group} has gone back, with {names}")
        return Outcome(Result.REPLACED, f"another write has changed {names}")


def _members_of(views: Sequence[GroupView]) -> set[tuple[str, str]]:
    """Return a (host, resource) pair for each resource that a running agent has in one of these
    rollout groups.
    """
    return {
        (view.group.members[member].host, resource)
        for view in views
        for resource in view.group.resources
        for member in view.group.living(resource)
    }


def _without_v2(host: HostReports) -> HostReports:
    """Return a host's reports without the resources that read keys through the v2 API.

    Those report a v2 index, which cannot be compared with a revision.
    """
    resources = {name: report for name, report in host.resources.items() if not is_of_v2(report)}
    return replace(host, resources=resources)


def _unfinished(views: Sequence[GroupView]) -> list[tuple[Group, Progress]]:
    """Return the rollouts that are not done, each with its group; paused ones last."""
    views = [view for view in views if not view.group.awaits_upgrade]  # Their records stand still.
    rollouts = [(view.group, rollout) for view in views for rollout in view.rollouts if rollout.is_open]
    return sorted(rollouts, key=lambda pair: pair[1].state == RolloutPhase.PAUSED)


def _describe(group: Group, rollout: Progress) -> str:
    """Return a line about a rollout."""
    hosts = f" ({rollout.done} of {rollout.hosts} hosts)" if rollout.hosts and not rollout.is_undone else ""
    templates = "; it carries new templates or resource files" if rollout.templates else ""
    name = f"{group.paths.group}: rollout {rollout.resource} #{rollout.number}"
    return f"{name}: {rollout.reason}{hosts}{templates}"


def _told(group: Group, problem: Problem) -> str:
    """Return the line about a held write, with its retry if the write is stopped."""
    return f"{group.paths.group}: rollout {problem}{_retry_hint(problem.retry) * problem.part.is_stopped}"


def _retry_hint(command: str) -> str:
    return f"; if the write is right after all, `{advice_for('etcd-pyctl', command)}` tries it again"


def _why_unfinished(group: Group, rollout: Progress) -> str:
    """Return the problems that have stopped a rollout, and its reason unless those have that."""
    told = "; ".join(_told(group, problem) for problem in rollout_problems(group, rollout))
    if told:
        return told if rollout.reason in told else f"{told}; {_describe(group, rollout)}"
    is_stopped = rollout.is_undone or rollout.reason_code == Reason.ROLLED_BACK
    retry = f"etcd-pyctl rollout resume {quote(group.paths.group)} --retry"
    return _describe(group, rollout) + _retry_hint(retry) * is_stopped


def _outcome(views: Sequence[GroupView], doubts: Sequence[Doubt]) -> Outcome:
    """Return the outcome of a change that is still in the store, and for which waiting no longer helps."""
    if not doubts:
        return Outcome(Result.APPLIED, "every running host that reads these keys has them")
    unfinished = _unfinished(views)
    if not unfinished:
        return Outcome(Result.FAILED, doubts[0].reason, doubts[0].advice)
    rollout, reason = unfinished[0][1], "; ".join(_why_unfinished(*pair) for pair in unfinished)
    if rollout.state == RolloutPhase.PAUSED:
        # An undo covers all resources of a change, but each needs its own promotion.
        return Outcome(Result.PAUSED, reason, " && ".join(paused.next for _, paused in unfinished))
    return Outcome(Result.UNDONE if rollout.is_undone else Result.FAILED, reason, rollout.next)
