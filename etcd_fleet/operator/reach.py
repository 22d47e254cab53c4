"""Counts the hosts that a change has reached, and names those that are absent or warn. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from etcd_fleet.protocol.codes import HostState, State
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.group_log import GroupLog
from etcd_fleet.protocol.records import HostStatus
from etcd_fleet.protocol.reports import (
    HostReports,
    ResourceReport,
    held_of,
    omitted_tests,
    roots_read,
    warnings_of,
)
from etcd_fleet.protocol.subtrees import any_overlap, is_urgent, subtree_of
from etcd_fleet.state.group import Group

FileHashes = Mapping[tuple[str, str], object]
"""The reported hash of the files of each host and resource."""


class Reach(NamedTuple):
    """The hosts that read the keys of a change. Each counts once, however many resources it has."""

    changed: int = 0
    unaffected: int = 0
    """They are up to date, and the change has altered none of their files."""
    behind: int = 0
    """Their agents run, and wait for the change or have failed."""
    absent: tuple[str, ...] = ()
    """The hosts without a running agent."""


def file_hashes(hosts: Iterable[HostReports]) -> FileHashes:
    """Return the hashes in the reports, to compare them after a change."""
    return {
        (host.name, name): report.get("hash") for host in hosts for name, report in host.resources.items()
    }


def reach_of(
    groups: Iterable[Group],
    hosts: Sequence[HostReports],
    is_in_scope: Callable[[Iterable[str]], bool],
    before: FileHashes,
    keys: Collection[str],
    revision: int,
    lagging: Iterable[str] = (),
) -> Reach:
    """Count the readers of the keys that were written at a revision. ``groups`` have only their resources.

    The ``lagging`` hosts have not seen the write, whatever state they have last reported.
    """
    changed, behind, living, absent = set[str](), set(lagging), set[str](), set[str]()
    for host, resource, status, log in _statuses(groups, is_in_scope):
        living.add(host)
        if status.state != HostState.DONE or status.error or any_overlap(status.left_out, keys):
            behind.add(host)
        elif _has_changed(status, log, keys, revision, has_report=(host, resource) in before):
            changed.add(host)
    members = set(living)
    for reports in hosts:
        for resource, report in reports.resources.items():
            if is_in_scope(roots_read(report)):
                (living if reports.is_alive else absent).add(reports.name)
                own = without_other_holds(report, keys)
                if reports.name not in members and (own.get("state") != State.APPLIED or held_of(own)):
                    behind.add(reports.name)
                elif report.get("hash") != before.get((reports.name, resource)):
                    changed.add(reports.name)
    behind &= living
    changed = (changed & living) - behind
    return Reach(len(changed), len(living - changed - behind), len(behind), tuple(sorted(absent - living)))


def without_other_holds(report: ResourceReport, keys: Collection[str]) -> ResourceReport:
    """Return the report with the state of the parts that go on, unless any of these keys is held."""
    if "other_parts" not in report or any(any_overlap(part.keys, keys) for part in held_of(report)):
        return report
    return {**report, "state": report["other_parts"], "held": []}


def hosts_by_warning(
    hosts: Iterable[HostReports], is_in_scope: Callable[[Iterable[str]], bool], *, is_applied: bool = False
) -> dict[str, list[str]]:
    """Return the living readers' warnings, each after its resource's name, with the hosts that give it.

    If the change ``is_applied``, the tests that it has not had are warnings too.
    """
    found: dict[str, list[str]] = {}
    for host in hosts:
        for resource, report in host.resources.items():
            if host.is_alive and is_in_scope(roots_read(report)):
                for warning in warnings_of(report) + (omitted_tests(report) if is_applied else []):
                    found.setdefault(f"{resource}: {warning}", []).append(host.name)
    return found


def _statuses(
    groups: Iterable[Group], is_in_scope: Callable[[Iterable[str]], bool]
) -> Iterator[tuple[str, str, HostStatus, GroupLog]]:
    """Yield the host, the resource, the status and the log of each living member that reads such keys."""
    for group in groups:
        for resource in group.resources:
            for member, status in group.living(resource).items():
                if is_in_scope(subtree_of(subtree_id).root for subtree_id in status.subtrees):
                    yield group.members[member].host, resource, status, group.resources[resource].log


def _has_changed(
    status: HostStatus, log: GroupLog, keys: Collection[str], revision: int, *, has_report: bool
) -> bool:
    """Whether a write from this revision on has changed a member's files.

    Its status does not show the effect of urgent keys. Without a report's hash they count as a change.
    """
    if any(0 < revision <= write.revision and 1 < write.bundle <= status.since for write in log.writes):
        return True
    subtrees = () if has_report else map(subtree_of, status.subtrees)
    return any(
        in_subtree(key, each.root) and is_urgent(key, each.urgent) for each in subtrees for key in keys
    )
