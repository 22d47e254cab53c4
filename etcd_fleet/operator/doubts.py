"""Finds each reason to doubt that all living hosts of a group have applied the stored keys. No I/O."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain
from operator import attrgetter

from etcd_fleet.operator.old_agents import command_to_go_on
from etcd_fleet.operator.problems import reported_problems
from etcd_fleet.operator.reach import without_other_holds
from etcd_fleet.operator.status import Reports, all_held, has_stable_bundle, rollouts_of
from etcd_fleet.operator.stored_keys import StoredKeys
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.codes import ApplyKind, HostState, Reason, RolloutPhase, State
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.parts import OTHER_KEYS, keys_by_part
from etcd_fleet.protocol.policy import Rollout
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import HostStatus
from etcd_fleet.protocol.reports import ResourceReport, has_applied, held_of
from etcd_fleet.protocol.subtrees import any_overlap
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
    """Return the message that two agents use the id ``host``, as a reason why `--wait` cannot
    report success yet.

    It comes with a grace period, because the conflict may end by itself: after a power failure, one of the
    two agents is the dead one from before, whose lease has not expired yet.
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
    passed = {each.resource for each in rollouts if _has_passed(group, each, stored, own)}
    unfinished = [each for each in rollouts if each.is_open and each.resource not in passed]
    stopped = {each.resource for each in unfinished if each.state != RolloutPhase.IN_PROGRESS}
    is_stopped = group.halt is not None or bool(stopped)
    if not any(map(group.living, group.resources)):
        yield Doubt("no host of the group is alive", MOMENT_S)
    yield from _doubts_about_writes(group, unfinished, own)
    for resource, state in sorted(group.resources.items()):
        if state.log.error:
            yield Doubt(f"{resource}: {state.log.error}")
            continue
        yield from _doubts_about_health(group, resource, own)
        if resource in passed:
            continue
        doubts = chain(
            _doubts_from_records(group, resource, stored, is_stopped=is_stopped),
            _doubts_from_reports(group, resource, reports, is_stopped=is_stopped),
        )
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


def _has_passed(group: Group, rollout: Progress, stored: StoredKeys, own: OwnKeys | None) -> bool:
    """Whether all running hosts have applied the writes that a command waits for, although
    ``rollout`` has not ended.

    There are two such cases. The rollout may still be running only because it carries later writes. Or the
    command waits only for the keys ``own``, and the rollout was stopped because of other keys. ``stored``
    tells which writes the command waits for.
    """
    state, statuses = group.resources[rollout.resource], group.living(rollout.resource)
    is_of_others = bool(own and rollout.blamed) and not any_overlap(rollout.keys, own or ())
    is_later = rollout.is_running and not (rollout.is_undone or state.undo or stored.unreadable)
    if not (is_of_others or is_later) or rollout.reason_code == Reason.UNREPORTED or state.log.error:
        return False
    held = keys_of(state.held.parts)  # These have doubts of their own.
    for member, status in statuses.items():
        running = status.running or 0
        lacking = [write for write in stored.awaited_by(state, member) if not write.stable]
        keeps_candidate = is_of_others and not status.request and running > state.log.stable
        if status.error and status.request != ApplyKind.CHANGE and not keeps_candidate:
            return False  # It lacks urgent keys, or the stable bundle.
        if is_of_others:
            lacking = [
                each
                for each in lacking
                if any_overlap(each.keys, own or ()) and not 0 < each.bundle <= running
            ]
        elif status.error or state.log.stable < running < state.log.withdrawn:
            return False
        else:
            lacking = [each for each in lacking if held.isdisjoint(each.keys)]
        if lacking or stored.is_behind(status) or not has_stable_bundle(state, member):
            return False
    return bool(statuses) and not stored.unlogged_keys(state)


def _own_parts(status: HostStatus, own: OwnKeys | None) -> set[str]:
    """Return the parts of these keys. A key outside of all parts may affect each failing part."""
    names = set(keys_by_part(own or (), status.patterns))
    return set(status.health.unrelated) if own is None or OTHER_KEYS in names else names


def _doubts_about_health(group: Group, resource: str, own: OwnKeys | None) -> Iterator[Doubt]:
    """Yield the parts that have the keys, but fail their health checks, and keys that a host lacks."""
    for member, status in group.living(resource).items():
        if status.health.unrelated and (
            names := _own_parts(status, own).intersection(status.health.unrelated)
        ):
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
    """Whether the coordinator has yet to act on a request, or on a test that has passed."""
    state = group.resources[resource]
    progress = state.progress
    is_undo_open = bool(state.undo) != progress.is_undo_in_force and not (state.undo and progress.is_undone)
    is_resumed = progress.reason_code == Reason.GROUP_HALTED and group.halt is None
    is_released = any(status.released for status in group.living(resource).values())
    return any((is_undo_open, is_resumed, is_released, state.release, state.promotion))


def _doubts_from_records(
    group: Group, resource: str, stored: StoredKeys, *, is_stopped: bool
) -> Iterator[Doubt]:
    """Yield the doubts about a resource's open requests, and about each living member that has it."""
    state = group.resources[resource]
    if _has_open_request(group, resource):
        patience_s = _DEADLINE_S if state.progress.is_running else MOMENT_S
        yield Doubt(f"a request for {resource} has not been carried out yet", patience_s)
    if group.living(resource) and stored.unlogged_keys(state):
        yield Doubt(f"{resource}: the coordinator has not read the newest keys yet", MOMENT_S)
    for member in group.living(resource):
        if doubt := _doubt_about_member(state, member, stored, is_stopped=is_stopped):
            yield replace(doubt, reason=f"{group.members[member].host}: {resource}: {doubt.reason}")


def _doubt_about_member(
    state: ResourceState, member: str, stored: StoredKeys, *, is_stopped: bool
) -> Doubt | None:
    """Return why a member may lack the stored keys. ``is_stopped``: the group is not going on now."""
    status = state.statuses[member]
    if status.is_ahead_of_store:
        return Doubt(status.error)
    if stored.is_late(state, member) and status.state != HostState.STARTING:
        # A host that has just died holds up a correction until its lease expires.
        patience_s = MOMENT_S + status.policy.lease_ttl_s if is_stopped else _DEADLINE_S
        return Doubt("it has not looked at the newest keys yet", patience_s)
    if status.error:
        return Doubt(status.error)
    if status.state == HostState.READY:
        return Doubt("it waits for its turn", 0.0 if is_stopped else _DEADLINE_S)
    is_uncarried = any(
        not each.bundle and each in state.log.free for each in stored.awaited_by(state, member)
    )
    is_unlogged = status.templates[1:] and all(
        status.template not in each.templates for each in state.log.writes
    )
    if status.state != HostState.DONE or is_uncarried or is_unlogged:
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
        if status.error or status.health.unrelated:  # Its report would only repeat its status.
            skipped.add(group.members[member].host)
    skipped |= group.living_hosts() - member_hosts  # They have the resource outside of the group.
    skipped |= group.old_hosts
    state = group.resources[resource]
    changes = (
        *state.progress.changes,
        *(write for write in state.log.writes if write.rollout and write.keys),
    )
    last_change = max((change.revision for change in changes), default=0)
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
