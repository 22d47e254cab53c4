"""The one form in which commands tell of a held write: which write, by whom, why, and what runs now. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from etcd_fleet.operator.held import advice_about, command_for
from etcd_fleet.operator.status import all_held
from etcd_fleet.protocol.advice import advice_for, retry_alone
from etcd_fleet.protocol.changes import HeldPart, first_of
from etcd_fleet.protocol.codes import Reason, State
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import TEMPLATES
from etcd_fleet.protocol.reports import HeldOnHosts
from etcd_fleet.state.group import Group

_SHOWN_HOSTS = 5
_LAST_GOOD = "the last good value stays in use"


@dataclass(frozen=True, slots=True)
class Problem:
    """A held write of a resource. Its commands name the agent's program, as the records do."""

    resource: str
    place: str
    part: HeldPart
    advice: str
    """The command that ends the problem."""
    retry: str
    """The command that tries a stopped write again."""
    running: str = _LAST_GOOD

    def __str__(self) -> str:
        is_tested = self.part.state in (State.WAITING_PROBE, State.FAILED)
        return (
            "; ".join(filter(None, [f"{self.place}: {self.part}", self.running]))
            + " until the write passes a later test" * is_tested
        )

    def warning(self, group: str, program: str) -> str:
        """Return what the author of another write to the part is told. ``group`` is "" if hosts hold it."""
        if not self.part.is_stopped:
            rule = "Later writes to its part wait with it, unless they are urgent"
        else:
            rule = "Writes to other keys go on without it"
        retry = f"To retry it: {self.retry}; or together with your write, by its option --retry"
        command = retry if self.part.is_stopped else f"Next: {self.advice}"
        if group:
            return f"Warning: {group}: rollout {self}. {rule}. {advice_for(program, command)}"
        return f"Warning: {self}. {rule}. {command}"


def problems_of(group: Group, rollouts: Iterable[Progress]) -> Iterator[Problem]:
    """Yield the group's held writes, and those that have stopped these rollouts."""
    held = list(all_held(group))
    for resource in dict(held):
        for part in _each_write_once(part for name, part in held if name == resource):
            yield held_problem(group, resource, part)
    for rollout in rollouts:
        yield from rollout_problems(group, rollout)


def held_problem(group: Group, resource: str, part: HeldPart) -> Problem:
    """Return the problem of a write in the group's record of holds."""
    cause = part.cause
    if part.host:
        cause = f"{part.host}{' rolled it back' * part.is_stopped}: {cause}"
    retry = f"etcd-py-agent {command_for('resume', group.paths.group, resource, part.rollout)} --retry"
    advice = advice_about(group, resource, part)
    return Problem(resource, f"{resource} #{part.rollout}", replace(part, cause=cause), advice, retry)


def still_running(rollout: Progress) -> list[str]:
    """Return the hosts that may still run the writes of a stopped rollout."""
    if rollout.is_undone and not rollout.done:
        return []
    back = rollout.failed if rollout.reason_code == Reason.ROLLED_BACK else ()
    return [host for host in rollout.exposed if host not in back]


def rollout_problems(group: Group, rollout: Progress) -> Iterator[Problem]:
    """Yield the writes that have stopped an open rollout. A reason that tells a write's cause replaces it."""
    parts = _each_write_once(rollout.blamed)
    exposed = ", ".join(still_running(rollout))
    is_back = not (rollout.done if rollout.is_undone else exposed)
    running = _LAST_GOOD if is_back else f"{exposed or 'hosts'} may still run it; elsewhere {_LAST_GOOD}"
    for part in parts:
        problem = replace(held_problem(group, rollout.resource, part), running=running)
        if len(parts) == 1 and part.cause.split(": ", 1)[-1] in rollout.reason:
            # The reason of an undo says where the hosts are.
            told = replace(part, cause=rollout.reason)
            problem = replace(problem, part=told, running="" if rollout.is_undone else running)
        yield replace(problem, advice=rollout.next or problem.advice)


def reported_problems(resource: str, place: str, parts: Iterable[HeldPart]) -> Iterator[Problem]:
    """Yield the writes that a host's report or status names. Those have no revisions to go back to."""
    for part in _each_write_once(parts):
        log = shlex.join(["etcd-pyctl", "log", *(part.keys[:1] or ["KEY"]), "--patch"])
        advice = f"{log}  # shows its earlier values; write a value that works"
        if len(part.keys) > 1:
            advice = f"{log}  # and so for the other keys; correct the wrong value with `put --retry`"
        advice = retry_alone(part) or advice
        if part.keys == [TEMPLATES]:
            advice = "correct the templates or the resource file, and reload the agent"
        yield Problem(
            resource, place, part, advice, shlex.join(["etcd-py-agent", "apply", "--force", resource])
        )


def problems_on(held: Iterable[HeldOnHosts]) -> Iterator[Problem]:
    """Yield each write that hosts report as held, with those hosts."""
    parts: dict[tuple[str, ...], list[HeldPart]] = {}
    for each in held:
        parts.setdefault((each.resource, *each.hosts), []).append(each.part.as_part())
    for (resource, *hosts), own in parts.items():
        yield from reported_problems(resource, f"{resource} on {first_of(hosts, _SHOWN_HOSTS)}", own)


def _each_write_once(parts: Iterable[HeldPart]) -> list[HeldPart]:
    """Of the parts that share a transaction, keep the part that the cause names."""
    by_keys: dict[tuple[str, ...], HeldPart] = {}
    for part in parts:
        if part.name in part.cause or tuple(part.keys) not in by_keys:
            by_keys[tuple(part.keys)] = part
    return list(by_keys.values())
