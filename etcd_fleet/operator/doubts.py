"""Finds each reason to doubt that all living hosts of a group have applied the stored keys. No I/O."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from operator import attrgetter

from etcd_fleet.operator.old_agents import command_to_go_on
from etcd_fleet.operator.problems import reported_problems
from etcd_fleet.operator.reach import without_other_holds
from etcd_fleet.operator.status import Reports, all_held, rollouts_of
from etcd_fleet.operator.stored_keys import StoredKeys
from etcd_fleet.protocol.codes import HostState, Reason, RolloutPhase, State
from etcd_fleet.protocol.parts import OTHER_KEYS, keys_by_part
from etcd_fleet.protocol.policy import Rollout
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import HeldPart, HostStatus
from etcd_fleet.protocol.reports import ResourceReport, has_applied, held_of
from etcd_fleet.protocol.subtrees import any_overlap, root_of, within
from etcd_fleet.state.group import Group, ResourceState

MOMENT_S = 20.0
"""An election, a restart or a report takes no longer."""
_TWIN_S = 90.0
"""The lease of a dead agent ends within this time."""
_DEADLINE_S = Rollout().deadline_s
_OF_ABSENT_AGENTS = (
    Reason.NO_COORDINATOR,
    Reason.HOST_DIED,
    Reason.CANARY_DEAD,
    Reason.TOO_FEW_HOSTS,
    Reason.STAGE_FULL,
)
"""These end by themselves if the agents have only been restarted."""
_NOT_FAILED = (State.APPLIED, State.DRIFTED, State.PENDING, State.APPLYING, State.WAITING_SLOT)


@dataclass(frozen=True, slots=True)
class Doubt:
    """Why it is not certain that all hosts have the keys."""

    reason: str
    patience_s: float = 0.0
    """How long a command waits for it to pass; 0 if its end cannot be foreseen, as that of a pause."""
    advice: str = ""


NO_READER = Doubt(
    "no running host reports that it reads these keys: check their spelling, "
    "and that the agents run and may write their reports",
    MOMENT_S,
)


def doubt_about_twin(host: str) -> Doubt:
    """Return the reason not to trust a host's reports when two agents use its id.

    It may pass by itself: after a power failure, one of the two is the dead agent from before.
    """
    reason = f"two agents have the id {host}, and only one shows here; give each its own [host] id"
    return Doubt(reason, _TWIN_S)


OwnKeys = Mapping[str, int]
"""The keys of one change, each with the revision of its write. A subtree that must arrive too has 0."""


def find_doubts(
    group: Group, stored: StoredKeys, reports: Reports, own: OwnKeys | None = None
) -> Iterator[Doubt]:
    """Yield all doubts. There is none if a host lives, and each living one has applied the stored keys.

    With ``own``, the troubles of the parts without such keys do not count.
    """
    old_agents = f"{group.paths.group}: {group.old_agents_text}"
    if group.awaits_upgrade:
        yield Doubt(old_agents, advice=command_to_go_on(group, "etcd-py-agent"))
        return
    rollouts = rollouts_of(group, stored)
    passed = {rollout.resource for rollout in rollouts if _carries_only_later_writes(group, rollout, stored)}
    arrived = {rollout.resource for rollout in rollouts if own and _has_arrived(group, rollout, stored, own)}
    passed |= arrived
    unfinished = [
        each for each in rollouts if each.state != RolloutPhase.DONE and each.resource not in passed
    ]
    stopped = {each.resource for each in unfinished if each.state != RolloutPhase.IN_PROGRESS}
    is_stopped = group.halt is not None or bool(stopped)
    if not any(map(group.living, group.resources)):
        yield Doubt("no host of the group is alive", MOMENT_S)
    yield from _doubts_about_writes(group, unfinished, own)
    for resource in sorted(group.resources.keys() - arrived):
        yield from _doubts_about_health(group, resource, own)
        doubts = list(_doubts_from_reports(group, resource, reports, is_stopped=is_stopped))
        if resource not in passed:
            doubts[:0] = _doubts_from_records(group, resource, stored, is_stopped=is_stopped)
        # A stopped rollout is the reason why its hosts wait or refuse.
        yield from filter(attrgetter("patience_s"), doubts) if resource in stopped else doubts
    if any(member in state.statuses for state in group.resources.values() for member in group.old_members):
        yield Doubt(old_agents)


def held_parts_of(group: Group, own: OwnKeys | None) -> Iterator[tuple[str, HeldPart]]:
    """Yield the held parts that keep any of these keys back, each with its resource; for None, all."""
    for resource, part in all_held(group):
        of_part = keys_by_part(part.keys, group.resources[resource].held.patterns).get(part.name, ())
        held = [key for key in part.keys if key in of_part or (own or {}).get(key, 0) <= part.revision]
        if own is None or any_overlap(held, own):
            yield resource, part


def _has_arrived(group: Group, rollout: Progress, stored: StoredKeys, own: OwnKeys) -> bool:
    """Whether the keys are on all hosts, and only other writes are stopped."""
    state, statuses = group.resources[rollout.resource], group.living(rollout.resource)
    if not rollout.blamed or not rollout.has_all_keys or any_overlap(rollout.keys, own):
        return False
    for member, status in statuses.items():
        has_missed_rollout = state.is_off_last_good(member) and member not in state.exposures
        if stored.is_behind(status) or has_missed_rollout or not _runs(state, status, own):
            return False
    return bool(statuses)


def _runs(state: ResourceState, status: HostStatus, own: OwnKeys) -> bool:
    """Whether a member that has read the keys is well with them, as last good keys or as urgent keys."""
    is_unwell = not _own_parts(status, own).isdisjoint(status.unhealthy_parts)
    if is_unwell or not status.applied or any_overlap(status.left_out, own):
        return False
    if status.has_urgent_keys and status.has_all_keys and not any_overlap(status.keys, own):
        return True
    return all(
        max(within(own, [root]).values(), default=0) <= state.good_version(root).revision
        for root in map(root_of, status.subtrees)
    )


def _own_parts(status: HostStatus, own: OwnKeys | None) -> set[str]:
    """Return the parts of these keys. A key outside of all parts may affect each failing part."""
    names = set(keys_by_part(own or (), status.patterns))
    return set(status.unhealthy_parts) if own is None or OTHER_KEYS in names else names


def _doubts_about_health(group: Group, resource: str, own: OwnKeys | None) -> Iterator[Doubt]:
    """Yield the parts that have the keys, but fail their health checks, and keys that a host lacks."""
    for member, status in group.living(resource).items():
        if status.unhealthy_parts and (names := _own_parts(status, own).intersection(status.unhealthy_parts)):
            yield Doubt(f"{group.members[member].host}: {resource}: {', '.join(sorted(names))} is unhealthy")
        if status.left_out and (own is None or any_overlap(status.left_out, own)):
            keys = ", ".join(status.left_out)
            retry = f"`etcd-py-agent apply --force {resource}` there tries again"
            yield Doubt(f"{group.members[member].host}: {resource}: rolled back, without {keys}; {retry}")


def doubt_about_report(
    host: str,
    resource: str,
    report: ResourceReport,
    revision: int,
    own: Collection[str],
    *,
    is_repeated: bool,
) -> Doubt | None:
    """Return why a resource outside of any group may lack the write of this revision to the keys ``own``.

    ``is_repeated``: the keys had these values before, so the write frees no stopped key.
    """
    if own:
        report = without_other_holds(report, own)
    if has_applied(report, revision):
        return None
    state, error = report.get("state"), report.get("error")
    if state in _NOT_FAILED and not (state == State.APPLIED and held_of(report)):
        return Doubt(f"{host}: {resource}: it has not applied the keys yet", _DEADLINE_S)
    tried = report.get("tried")
    # Otherwise the failure may still be that of an earlier write.
    patience_s = 0.0 if isinstance(tried, int) and tried >= revision > 0 else MOMENT_S
    place, held = f"{host}: {resource} is {state}", (part.as_part() for part in held_of(report))
    for problem in reported_problems(resource, place, (part for part in held if any_overlap(part.keys, own))):
        return Doubt(
            str(problem), 0.0 if is_repeated and problem.part.is_stopped else patience_s, problem.advice
        )
    return Doubt(place + (f": {error}" if error else ""), patience_s)


def _doubts_about_writes(
    group: Group, unfinished: Iterable[Progress], own: OwnKeys | None
) -> Iterator[Doubt]:
    """Yield a doubt for each unfinished rollout, and for each held part that concerns the ``own`` keys."""
    for rollout in unfinished:
        yield Doubt(f"the rollout of {rollout.resource} is {rollout.state}", _patience_s(rollout))
        if own and rollout.blamed and not any(any_overlap(part.keys, own) for part in rollout.blamed):
            yield Doubt(f"the change is about to overtake the rollout of {rollout.resource}", MOMENT_S)
    for resource, part in held_parts_of(group, own):
        yield Doubt(f"{resource}: {part.name} is held")


def _has_stored_keys(state: ResourceState, member: str, status: HostStatus, stored: StoredKeys) -> bool:
    """Whether a member runs the stored keys, as the last good state or as a later change."""
    good = {name: state.good_version(root_of(name)) for name in status.subtrees}
    if status.error or status.is_v2 or not status.applied or stored.is_behind(status):
        return False
    is_off = state.is_off_last_good(member) and member not in state.exposures
    return not is_off and not stored.is_newer_than(good, counts_urgent=False)


def _carries_only_later_writes(group: Group, rollout: Progress, stored: StoredKeys) -> bool:
    """Whether all hosts have got the stored keys, and a steady writer has begun the next rollout since."""
    state, statuses = group.resources[rollout.resource], group.living(rollout.resource)
    if not rollout.is_running or rollout.is_undone or rollout.templates or state.undo or stored.unreadable:
        return False
    have_all = all(_has_stored_keys(state, member, status, stored) for member, status in statuses.items())
    return bool(statuses) and have_all and stored.is_before(min(rollout.revisions, default=0))


def _patience_s(rollout: Progress) -> float:
    """Return how long to wait for a rollout that is not done."""
    if rollout.reason_code == Reason.UNREPORTED:
        return _DEADLINE_S
    if rollout.reason_code in _OF_ABSENT_AGENTS:
        return MOMENT_S
    if rollout.state == RolloutPhase.IN_PROGRESS:
        return math.inf  # If it stalls, the coordinator blocks it.
    return 0.0


def _has_open_request(group: Group, resource: str) -> bool:
    """Whether the coordinator or a member has yet to act on a request, or on a change of the holds."""
    state = group.resources[resource]
    progress = state.progress
    is_undo_open = bool(state.undo) != progress.is_undo_in_force and not (state.undo and progress.is_undone)
    is_resumed = progress.reason_code == Reason.GROUP_HALTED and group.halt is None
    are_holds_changing = any(
        status.released
        or status.corrected
        or (status.patterns and status.held_revision < state.held_revision)
        for status in group.living(resource).values()
    )
    return any((is_undo_open, is_resumed, are_holds_changing, state.release, state.promotion))


def _doubts_from_records(
    group: Group, resource: str, stored: StoredKeys, *, is_stopped: bool
) -> Iterator[Doubt]:
    """Yield the doubts about a resource's open requests, and about each living member that has it."""
    if _has_open_request(group, resource):
        # A host names a correction throughout its attempt, so the moment begins when the rollout ends.
        patience_s = _DEADLINE_S if group.resources[resource].progress.is_running else MOMENT_S
        yield Doubt(f"a request for {resource} has not been carried out yet", patience_s)
    for member, status in group.living(resource).items():
        if doubt := _doubt_about_member(status, stored, is_stopped=is_stopped):
            yield replace(doubt, reason=f"{group.members[member].host}: {resource}: {doubt.reason}")


def _doubt_about_member(status: HostStatus, stored: StoredKeys, *, is_stopped: bool) -> Doubt | None:
    """Return why a member may lack the stored keys. ``is_stopped``: the group is not going on now."""
    if status.is_ahead_of_store:
        return Doubt(status.error)
    is_behind = status.is_stale or stored.is_behind(status)
    if is_behind and status.state != HostState.STARTING:
        # A host that has just died holds up a correction until its lease expires.
        patience_s = MOMENT_S + status.policy.lease_ttl_s if is_stopped else _DEADLINE_S
        return Doubt("it has not looked at the newest keys yet", patience_s)
    if status.error:
        return Doubt(status.error)
    if status.state == HostState.READY:
        return Doubt("it waits for its turn", 0.0 if is_stopped else _DEADLINE_S)
    if status.state != HostState.DONE:
        return Doubt("it has not applied the keys yet", MOMENT_S)
    if status.subtrees and stored.unreadable >= status.subtrees.keys():
        return Doubt("this user may read none of its keys, and so cannot know whether it has the newest")
    return None


def _doubts_from_reports(
    group: Group, resource: str, reports: Reports, *, is_stopped: bool
) -> Iterator[Doubt]:
    """Yield what only reports show: a member that has failed, and a host that is no member and is behind."""
    member_hosts, skipped = set(), set()
    for member, status in group.living(resource).items():
        member_hosts.add(group.members[member].host)
        if status.error or status.unhealthy_parts:  # Its report would only repeat its status.
            skipped.add(group.members[member].host)
    skipped |= group.living_hosts() - member_hosts  # They have the resource outside of the group.
    skipped |= group.old_hosts
    last_change = max((version.since for version in group.latest_versions(resource).values()), default=0)
    for host, resources in reports.items():
        if host in skipped or resource not in resources:
            continue
        report = resources[resource]
        if host in member_hosts:
            is_fine = report.get("other_parts", report.get("state")) in _NOT_FAILED
        else:
            is_fine = has_applied(report, last_change)
        if not is_fine:
            yield Doubt(f"{host}: {resource} is {report.get('state')}", 0.0 if is_stopped else MOMENT_S)
