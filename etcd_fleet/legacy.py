"""Everything that a rollout group needs only for agents of earlier releases. Pure.

    0.1.0   is no member. It competes for the slots, respects halts and records failures; besides that, only
            its reports show it.
    0.2.0   is a member without ``protocol``. It names neither its templates, nor its changed keys, nor why it
            asks. In place of an exposure it has ``attempt/`` while it changes, and ``took`` afterwards.
    0.3.0   and 0.4.0 obey their grants, but know no policy of the group when they coordinate it.
    0.5.0   takes keys with a lease through the stages, and neither gives nor follows ``Guidance``.
    0.6.0   ends a hold with any write to its part, and holds nothing in a resource without parts. It does not
            know ``exact_subtrees``, by which statuses also serve the commands of earlier releases.

Most functions translate such records to today's, so that the rules need not know of them. To drop a release,
delete its section and the calls of it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager, suppress
from dataclasses import replace

from etcd_client import PermissionDenied
from etcd_fleet.protocol.codes import ApplyKind, HostState, State
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.policy import Rollout
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    Assignment,
    Exposure,
    HeldPart,
    HostFailure,
    HostStatus,
    Member,
    Version,
)
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.protocol.subtrees import root_of, split_urgent, subtree_of

# --- 0.1.0 ---


def long_waiting_host(hosts: Iterable[HostReports], now: float) -> str:
    """Return a host that has waited for a slot beyond the default deadline, or "".

    That is the only sign of a blocked group whose agents record no rollouts.
    """
    for host in hosts:
        for report in host.resources.values():
            since = report.get("since")
            is_late = isinstance(since, int | float) and since < now - Rollout().deadline_s
            if is_late and report.get("state") == State.WAITING_SLOT:
                return host.name
    return ""


def is_failure_of_newer_keys(failure: HostFailure, newest_revision: int) -> bool:
    """Whether an older agent, which may need no grant, has failed with keys that no member has read yet."""
    return not failure.template and failure.revision > newest_revision


def tolerate_old_role() -> AbstractContextManager[None]:
    """Return a context that ignores a refusal of keys which the roles of 0.1.0 did not include."""
    return suppress(PermissionDenied)


# --- 0.2.0 ---

ATTEMPT = "attempt"
"""The kind of the key ``attempt/RESOURCE/MEMBER``, which has some fields of an ``Exposure``."""


def is_old(record: Member | Assignment) -> bool:
    """Whether an agent of 0.2.0 has written the record."""
    return not record.protocol


def with_applied_names(status: HostStatus) -> HostStatus:
    """Fill in ``applied`` for a status that says only in its subtrees what the host runs."""
    if status.template:
        return status
    applied = {
        root_of(subtree_id): version.applied
        for subtree_id, version in status.subtrees.items()
        if version.applied
    }
    return replace(status, applied=applied)


def with_applied_in_subtrees(status: HostStatus) -> HostStatus:
    """Repeat in each subtree what the host runs, which is where 0.2.0 looks for it."""
    subtrees = {}
    for subtree_id, version in status.subtrees.items():
        name = version.name if status.state == HostState.DONE else status.applied.get(root_of(subtree_id), "")
        subtrees[subtree_id] = replace(version, applied=name)
    return replace(status, subtrees=subtrees)


def with_request(status: HostStatus, good_name: Callable[[str], str]) -> HostStatus:
    """Fill in why an old member asks. ``good_name`` gives the name of a root's last good version."""
    is_change = any(
        version.name != good_name(root_of(subtree_id)) for subtree_id, version in status.subtrees.items()
    )
    return replace(status, is_change=is_change, request=ApplyKind.CHANGE if is_change else ApplyKind.REPAIR)


def tried_template(attempt: Exposure | HostFailure, status: HostStatus) -> str:
    """Return the templates that a host has tried. If the record names none, the present ones are assumed."""
    return attempt.template or status.template


def exposure_of(
    host: str, status: HostStatus, progress: Progress, *, attempt: Exposure | None, recorded: Exposure | None
) -> Exposure | None:
    """Return the exposure that an old member would have recorded, or None if it is not exposed.

    ``recorded`` is the one that the coordinator has written for it so far.
    """
    if not progress.is_open or progress.is_undone:
        return recorded
    number = progress.number
    if attempt is not None and attempt.rollout == number:
        if recorded is not None and recorded.ticket == attempt.ticket:
            return recorded
        return Exposure(host, ticket=attempt.ticket, rollout=number, change=status.change, is_baking=True)
    if recorded is None and status.took != number:
        return None
    exposure = recorded or Exposure(host, rollout=number, change=status.change)
    has_baked = (exposure.has_baked or status.took > 0) and not has_returned(status, progress)
    return replace(exposure, is_baking=False, has_baked=has_baked)


def has_returned(status: HostStatus, progress: Progress) -> bool:
    """Whether an old member has made its one attempt to go back from this rollout."""
    return status.returned == progress.number


def needs_takeover(progress: Progress) -> bool:
    """Whether the rollout is open, and was last written by a coordinator of 0.2.0."""
    return progress.is_open and progress.inherited is None


def take_over(progress: Progress, stage_size: int) -> Progress:
    """Fill in how many hosts are exposed in a rollout that counted only the living ones with the change.

    If hosts were missing, they may fill the whole stage. Each records its exposure when it returns.
    """
    were_hosts_missing = progress.hosts < progress.followers
    inherited = max(progress.done, stage_size) if were_hosts_missing else progress.done
    return replace(
        progress, inherited=inherited, stage_hosts=progress.followers, known_hosts=progress.followers
    )


def exposure_before_upgrade(host: str, running: Iterable[Version], progress: Progress) -> Exposure | None:
    """Return the exposure of a newly upgraded host, if its old agent has taken the open rollout."""
    if not progress.is_open or progress.inherited == 0:
        return None
    names = {version.name for version in running}
    if any(target.name in names for target in progress.targets.values()):
        return Exposure(host, rollout=progress.number, has_baked=True)
    return None


def with_unrecorded_urgent_keys(version: Version, entries: Entries, present: Entries) -> Entries:
    """Give the entries of a last good version the present urgent keys, if its record names none."""
    patterns = subtree_of(version.subtree).urgent
    if version.urgent or not patterns:
        return entries
    return {**split_urgent(entries, patterns).staged, **split_urgent(present, patterns).urgent}


# --- 0.3.0 and 0.4.0 ---

_KNOWS_POLICY = 4


def ignores_policy(record: Member | Assignment) -> bool:
    """Whether an agent before 0.5.0 has written the record."""
    return record.protocol < _KNOWS_POLICY


# --- 0.5.0 ---

_KNOWS_GUIDANCE = 5


def stages_leased_keys(record: Member | Assignment) -> bool:
    """Whether an agent before 0.6.0 has written the record."""
    return record.protocol < _KNOWS_GUIDANCE


def with_exact_subtrees(status: HostStatus) -> HostStatus:
    """Replace the versions that a host has named for older commands; see ``host/older_readers.py``."""
    if not status.exact_subtrees:
        return status
    pairs = (*status.subtrees.items(), *status.exact_subtrees.items())
    by_root = {root_of(pair[0]): pair for pair in pairs}
    return replace(status, subtrees=dict(by_root.values()), exact_subtrees=None)


# --- 0.6.0 ---


def is_superseded(record: Member | Assignment) -> bool:
    """Whether an agent before 0.7.0 has written the record. It coordinates only while no newer agent runs."""
    return record.protocol <= _KNOWS_GUIDANCE


def runs_0_6_0(member: Member) -> bool:
    """Whether the member runs 0.6.0, and could coordinate the group until a newer agent replaces it."""
    return member.protocol == _KNOWS_GUIDANCE


def is_released_by(part: HeldPart, member: Member, status: HostStatus) -> bool:
    """Whether a member has ended the hold. An agent of 0.6.0 does so for stopped writes too."""
    return part.name in status.released and (is_superseded(member) or not part.is_stopped)


def would_hold_last(names: Collection[str], statuses: Iterable[HostStatus]) -> bool:
    """Whether no agent of 0.6.0 would end the holds of these parts with the next write of a program."""
    return all(name not in names for status in statuses for name in status.busy_parts)
