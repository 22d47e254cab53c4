"""What needs a person. It arranges the verdicts and the advice of coordinators and hosts. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from etcd_fleet.operator.held import advice_about, command_for
from etcd_fleet.operator.problems import still_running
from etcd_fleet.operator.status import all_held, rollouts_of
from etcd_fleet.protocol.advice import retry_alone
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.codes import Reason, RolloutPhase, State
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.reports import HostReports, ResourceReport, held_of, is_only_held
from etcd_fleet.state.group import Group

Remedy = dict[str, object]
"""The `kind` of the button that ends a situation, and what it acts on."""

_ERROR_START = 200
"""An error may have been cut short where it is quoted, so its beginning identifies it."""
_FAILING = (State.FAILED, State.ROLLED_BACK, State.WAITING_PROBE, State.NOT_RUNNING)


@dataclass(frozen=True, slots=True)
class Situation:
    """One problem that the console shows to an operator: a halt, a stopped rollout, held writes, or failing
    hosts.
    """

    kind: str
    cause: str
    group: str = ""
    resource: str = ""
    rollout: Progress | None = None
    parts: Sequence[str] = ()
    hosts: Sequence[str] = ()
    changes: Sequence[Change] = ()
    """The writes at fault."""
    behind: list[Change] = field(default_factory=list)
    """The writes that wait behind those."""
    old_value_fails: bool = False
    remedy: Remedy | None = None
    next: str = ""
    """The command that does the same, or advice that no button can follow."""
    running: Sequence[str] | None = None
    """The hosts that may still run a held write; None if no write is held, or the cause tells it."""


def situations_of(groups: Iterable[Group], hosts: Iterable[HostReports]) -> list[Situation]:
    """Return the problems of these groups and hosts that need an operator, the most urgent first.

    A service that may be down comes first, and a planned pause last. Hosts that report the same problem share
    one entry.
    """
    of_groups = [situation for group in groups for situation in _of_group(group)]
    alike: dict[object, Situation] = {}
    for host in (host for host in hosts if host.is_alive):
        for resource, report in host.resources.items():
            known = [each for each in of_groups if (each.group, each.resource) == (host.group, resource)]
            for each in _of_report(host.name, resource, report, known):
                first = alike.setdefault(same := (resource, *each.parts, each.cause), each)
                alike[same] = replace(first, hosts=[*first.hosts, host.name])
    return sorted([*of_groups, *alike.values()], key=_rank)


def without_errors(text: str, errors: Iterable[str]) -> str:
    """Return `text` with the messages in `errors` cut out, so that the console does not show an error twice.

    A message is only cut out where it stands at the start of `text` or after a colon.
    """
    for error in filter(None, errors):
        start = f": {text}".find(f": {error[:_ERROR_START]}")
        if start >= 0:
            pairs = zip(text[start:], error, strict=False)
            length = next((at for at, (one, other) in enumerate(pairs) if one != other), len(error))
            text = (text[: max(0, start - 2)] + text[start + length :]).lstrip(";,: ")
    return text


def is_stopped(rollout: Progress) -> bool:
    """Whether a rollout is neither finished nor in progress, so that it needs a person to continue."""
    return rollout.state not in (RolloutPhase.DONE, RolloutPhase.IN_PROGRESS)


def _rank(situation: Situation) -> int:
    if situation.old_value_fails or situation.kind == "hosts":
        return 0
    if situation.rollout and situation.rollout.state == RolloutPhase.PAUSED:
        return 3
    return 2 if situation.kind == "held" else 1


def _of_group(group: Group) -> Iterator[Situation]:
    halt, rollouts = group.halt, rollouts_of(group)
    waiting = [each for each in rollouts if halt and each.reason_code == Reason.GROUP_HALTED]
    stopped = [_of_rollout(group, each) for each in rollouts if is_stopped(each) and each not in waiting]
    if halt:
        behind = [change for each in waiting for change in _writes_of(each)]
        if origin := next((each for each in stopped if each.resource == halt.resource), None):
            origin.behind.extend(behind)
        else:
            yield Situation("halt", halt.error, group.paths.group, behind=behind, remedy={"kind": "resume"})
    yield from stopped
    by_writes: dict[tuple[str, int, object], list[HeldPart]] = {}
    for resource, part in all_held(group):
        by_writes.setdefault((resource, part.rollout, part.changes), []).append(part)
    yield from (_of_held_parts(group, resource, parts) for (resource, _, _), parts in by_writes.items())


def _writes_of(rollout: Progress) -> Sequence[Change]:
    """Return the writes that a rollout carries.

    A rollout that an earlier release of the agent has recorded has no list of writes. For such a rollout, one
    write is made up from the recorded keys, author and note.
    """
    if rollout.changes or not rollout.keys:
        return rollout.changes
    return [Change(0, rollout.keys, rollout.author, rollout.note)]


def _editing(changes: Sequence[Change]) -> Remedy | None:
    return {"kind": "edit", "key": changes[-1].keys[0]} if changes and changes[-1].keys else None


def _advised(group: Group, rollout: Progress) -> Remedy | None:
    """Return the console button that does the same as the command which the coordinator
    recommends for a rollout.

    Returns None if no command is recommended, or if no button matches it.
    """
    name, number = group.paths.group, rollout.number
    undo, promote = (command_for(verb, name, rollout.resource, number) for verb in ("undo", "promote"))
    kinds = {
        undo: "undo",
        f"{undo} --keys": "restore",
        promote: "promote",
        shlex.join(["rollout", "resume", name]): "resume",
    }
    kind = kinds.get(rollout.next.removeprefix("etcd-py-agent "))
    return {"kind": kind, "number": number} if kind else None


def _of_rollout(group: Group, rollout: Progress) -> Situation:
    writes, blamed = _writes_of(rollout), rollout.blamed
    revisions = rollout.suspects or [change.revision for part in blamed for change in part.changes]
    changes = [each for each in writes if not revisions or each.revision in revisions]
    old_value_fails = rollout.old_value_fails or any(part.is_old_target_dead for part in blamed)
    if old_value_fails:
        remedy = _editing(changes)
    elif rollout.suspects:
        remedy = {"kind": "revert", "revisions": rollout.suspects}
    elif rollout.next and rollout.next in map(retry_alone, blamed):
        # Nobody knows which write is at fault. The dialog lets a person choose.
        remedy = {"kind": "restore", "number": rollout.number}
    else:
        remedy = _advised(group, rollout)
    # The reason also names the hosts that an undo cannot take back.
    tells_more = rollout.state == RolloutPhase.PAUSED or (rollout.is_undone and rollout.waiting)
    return Situation(
        "rollout",
        rollout.reason if tells_more else rollout.cause or rollout.reason,
        group.paths.group,
        rollout.resource,
        rollout,
        parts=[part.name for part in blamed],
        hosts=list(filter(None, dict.fromkeys([*rollout.failed, *(part.host for part in blamed)]))),
        changes=changes,
        behind=[each for each in writes if each not in changes],
        old_value_fails=old_value_fails,
        remedy=remedy,
        next=rollout.next,
        running=still_running(rollout) if blamed and not (rollout.is_undone and rollout.done) else None,
    )


def _of_held_parts(group: Group, resource: str, parts: Sequence[HeldPart]) -> Situation:
    """Describe held parts of a resource, such as upstreams, as one problem for the console, with
    a suggested fix.

    All ``parts`` must be held because of the same writes, so that one action can put all their keys back.
    """
    first = parts[0]
    old_value_fails = any(part.old_value_fails or part.is_old_target_dead for part in parts)
    remedy: Remedy | None = {"kind": "restore", "number": first.rollout, "only": first.keys}
    if 0 < len(first.suspects) < len(first.changes):
        remedy = {"kind": "revert", "revisions": first.suspects}
    elif old_value_fails:
        remedy = _editing(first.changes)
    return Situation(
        "held",
        first.cause,
        group.paths.group,
        resource,
        parts=[part.name for part in parts],
        hosts=[first.host] if first.host else [],
        changes=first.changes,
        old_value_fails=old_value_fails,
        remedy=remedy,
        next=advice_about(group, resource, first),
        running=(),
    )


def _of_report(
    host: str, resource: str, report: ResourceReport, known: Sequence[Situation]
) -> Iterator[Situation]:
    """Yield the problems that a host's status report shows for one resource: a failure, and each
    part with held writes.

    `known` lists the problems already found for that resource in the host's group. These are not repeated.
    """
    state, error = str(report.get("state")), str(report.get("error") or "")

    def is_told(each: Situation) -> bool:
        if each.rollout and (host in each.hosts or (each.rollout.is_undone and state == State.ROLLED_BACK)):
            return True
        return (
            without_errors(each.cause, [error]) != each.cause or without_errors(error, [each.cause]) != error
        )

    is_failing = state in _FAILING or (state == State.APPLYING and error)
    if is_failing and not is_only_held(report) and not any(map(is_told, known)):
        yield Situation("hosts", error or state, resource=resource)
    for part in held_of(report):
        if not any(part.name in each.parts for each in known):
            changes = [Change(keys=part.keys, author=", ".join(part.authors))]
            held = Situation("held", part.cause, resource=resource, parts=[part.name], running=())
            yield replace(held, changes=changes, remedy=_editing(changes))
