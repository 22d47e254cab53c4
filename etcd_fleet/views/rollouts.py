"""The status and the history of a rollout group as lines and as documents."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from itertools import chain
from typing import Any

from etcd_common.display.streams import Styled, joined, styled
from etcd_fleet.operator.held import advice_about, advice_about_halt
from etcd_fleet.operator.old_agents import command_to_go_on
from etcd_fleet.operator.problems import Problem, problems_of, problems_on, rollout_problems
from etcd_fleet.operator.status import GroupView, all_held, hosts_by_version
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.changes import MOST_NAMES, Change, HeldPart, first_of
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES
from etcd_fleet.protocol.reports import held_in
from etcd_fleet.views.hosts import age, fleet_document, summary, table

_COLOURS: dict[str, str] = {
    RolloutPhase.DONE: "green",
    RolloutPhase.BLOCKED: "red",
    RolloutPhase.HALTED: "red",
    RolloutPhase.PAUSED: "yellow",
}
_HISTORY_COLUMNS = "RESOURCE NUMBER START END RESULT HOSTS REVISION KEYS AUTHOR NOTE EXPOSED"
_PUBLIC_FIELDS = (
    "resource number state reason next result revision keys author note started ended progressed "
    "stage stages hosts done waiting failed exposed dead is_undone templates"
)
"""The fields of ``Progress`` that ``--json`` shows, and on which scripts rely."""
_FAILURE_FIELDS = "host resource revision error at retries rollout template"


def group_lines(view: GroupView) -> Iterator[str | Styled]:
    """Yield what ``rollout status`` shows to a person."""
    yield f"group    {view.group.paths.group}: {summary(view.hosts)}"
    yield _state_line(view)
    if view.group.awaits_upgrade:
        yield f"next     upgrade them, or run: {command_to_go_on(view.group, view.program)}"
    if view.group.halt is not None:
        yield f"halt     to end it: {advice_for(view.program, advice_about_halt(view.group))}"
    for index, slot in sorted(view.group.slots.items()):
        since = age(view.now - slot.since)
        yield f"slot {index:<3} {slot.host}: {slot.resource} to revision {slot.revision}, since {since}"
    if not view.group.slots:
        yield "slots    none is taken"
    for failure in view.failures:
        yield (
            f"rolled back: {failure.host}: {failure.resource} of revision {failure.revision}, "
            f"{age(view.now - failure.at)} ago{_unless_told(failure.error, view)}"
        )
    for warning in view.warnings:
        yield joined("", [styled("warning", fg="yellow"), f"  {warning}"])
    for problem in problems_of(view.group, ()):
        yield from ("", _held_line(problem))
        yield f"next     {advice_for(view.program, view.usable(problem.advice))}"
    for rollout in view.rollouts:
        yield ""
        yield from _rollout_lines(rollout, view)


def _held_line(problem: Problem) -> str | Styled:
    return joined("", [styled("held", fg="red"), f"     {problem}"])


def _unless_told(error: str, view: GroupView) -> str:
    """Return a host's error as the end of a line, unless the paragraph about a rollout has that error."""
    return "" if not error or any(error in each.reason for each in view.rollouts) else f": {error}"


def _state_line(view: GroupView) -> str | Styled:
    """Return the line that says whether the group runs; for a halt, with its age and the host's error."""
    trouble, halt = view.trouble, view.group.halt
    if trouble is None and (hosts := sorted(set(chain(*view.rolled_back.values())))):
        return "state    " + styled("ROLLED BACK", fg="red") + f" on {first_of(hosts)}"
    if trouble is None:
        return "state    " + styled("running", fg="green")
    text = trouble.text
    if halt and halt.at:
        text += f", {age(view.now - halt.at)} ago"
    if halt and not halt.is_by_operator:
        text += _unless_told(halt.error, view)
    return "state    " + styled(trouble.phase.upper(), fg="red") + f": {text}"


def _rollout_lines(rollout: Progress, view: GroupView) -> Iterator[str | Styled]:
    """Yield the paragraph about one rollout. Lines without content are left out."""
    state = styled(rollout.state.upper(), fg=_COLOURS.get(rollout.state))
    problems = [*rollout_problems(view.group, rollout), *_problems_of_hosts(rollout, view)]
    is_told = rollout.reason in "".join(map(str, problems))
    yield joined(
        "", [f"rollout  {rollout.resource} #{rollout.number}: ", state, f": {rollout.reason}" * (not is_told)]
    )
    yield from map(_held_line, problems)
    if rollout.started:
        yield _hosts_line(rollout, view.now, len(view.rolled_back.get(rollout.resource, ())))
    if len(rollout.changes) > 1:
        yield from map(change_line, rollout.changes)
    yield from (f"{title:<8} {', '.join(names)}" for title, names in _lists_of(rollout).items() if any(names))
    for version, hosts in hosts_by_version(view.group, rollout.resource).items():
        yield f"version  {version}: {first_of(hosts)}"
    if rollout.next:
        yield f"next     {rollout.next}"
    elif hosts := view.rolled_back.get(rollout.resource, []):
        retry = shlex.join(["etcd-py-agent", "apply", "--force", rollout.resource])
        yield f"next     when the cause is fixed, on {first_of(hosts)}: {retry}"


def _problems_of_hosts(rollout: Progress, view: GroupView) -> Iterator[Problem]:
    """Yield the writes that only hosts hold, such as a leased write, which no rollout carries."""
    told = keys_of((*view.group.resources[rollout.resource].held.parts, *rollout.blamed))
    left_out = {key for status in view.group.living(rollout.resource).values() for key in status.left_out}
    held = (each for each in held_in(view.hosts) if each.resource == rollout.resource)
    return problems_on(each for each in held if (left_out - told).intersection(each.part.keys))


def _lists_of(rollout: Progress) -> dict[str, Sequence[str]]:
    """Return the items of each line about a rollout, by the line's title. Its held writes have own lines."""
    is_cause_new = rollout.is_open and rollout.cause.partition(": ")[2] not in rollout.reason
    keys, authors = keys_of(rollout.blamed), {author for part in rollout.blamed for author in part.authors}
    is_all_held = keys.issuperset(_changed_inputs(rollout)) and len(keys) <= MOST_NAMES
    return {
        "cause": [rollout.cause] if is_cause_new and not rollout.blamed else (),
        "at once": [f"by {rollout.rushed_by}"] if rollout.rushed_by else (),
        "author": () if authors.issuperset(_authors(rollout)) else _authors(rollout),
        "note": _notes(rollout) if len(rollout.changes) <= 1 else (),
        "keys": () if is_all_held else _changed_inputs(rollout),
        "exposed": _exposed_hosts(rollout),
        "waits for": rollout.waiting,
        "failed": rollout.failed,
    }


def change_line(change: Change) -> str:
    """Return the line about one of several changes of a rollout."""
    author = f" by {change.author}" if change.author else ""
    note = f" ({change.note})" if change.note else ""
    return f"change   revision {change.revision}{author}: {', '.join(change.keys)}{note}"


def _authors(rollout: Progress) -> list[str]:
    """Return each author of the rollout's changes once."""
    return list(dict.fromkeys(filter(None, [*(change.author for change in rollout.changes), rollout.author])))


def _notes(rollout: Progress) -> list[str]:
    """Return each note of the rollout's changes once."""
    return list(dict.fromkeys(filter(None, [*(change.note for change in rollout.changes), rollout.note])))


def _hosts_line(rollout: Progress, now: float, rolled_back: int) -> str:
    """Return the line that says how many hosts have the change, and when the rollout began or ended."""
    if rollout.is_undone:
        what = "still have the undone version"
    elif rollout.keys:
        what = f"have changed to revision {rollout.revision}"
    else:
        what = "have changed"
    when = f"started {age(now - rollout.started)}" if rollout.is_open else f"ended {age(now - rollout.ended)}"
    done = rollout.done if rollout.is_undone else max(0, min(rollout.done, rollout.hosts - rolled_back))
    return f"hosts    {done} of {rollout.hosts} {what}; {when} ago"


def _exposed_hosts(rollout: Progress) -> list[str]:
    """Return the exposed hosts that still matter: all of an open rollout, and the dead ones after an undo."""
    if rollout.is_undone:
        return [f"{host} (not alive, and may still run the undone version)" for host in rollout.dead]
    if not rollout.is_open:
        return []
    living = [host for host in rollout.exposed if host not in rollout.dead]
    return living + [f"{host} (not alive)" for host in rollout.dead]


def _changed_inputs(rollout: Progress) -> Sequence[str]:
    """Return the rollout's keys, and a remark if it carries templates."""
    keys = (*rollout.keys, "...") if rollout.is_cut else rollout.keys
    return (*keys, "(templates or resource file)") if rollout.templates else keys


def history_lines(rollouts: Iterable[Progress]) -> Iterator[str]:
    """Return the table of ``rollout history``."""
    return table([_HISTORY_COLUMNS.split(), *map(_history_row, rollouts)])


def _history_row(rollout: Progress) -> list[str]:
    """Return the cells of one rollout in the history. Long lists are counted: they would widen all rows."""
    revisions = [str(change.revision) for change in rollout.changes] or [str(rollout.revision)]
    return [
        rollout.resource,
        str(rollout.number),
        _local_time(rollout.started),
        _local_time(rollout.ended),
        rollout.result or rollout.state,
        f"{rollout.done}/{rollout.hosts}",
        first_of(revisions, MOST_CHANGES, ","),
        first_of(_changed_inputs(rollout), MOST_CHANGES),
        ", ".join(_authors(rollout)),
        "; ".join(
            _notes(rollout) + [f"sent to all hosts at once by {rollout.rushed_by}"] * bool(rollout.rushed_by)
        ),
        ", ".join(rollout.exposed),
    ]


def _local_time(seconds: float) -> str:
    """Format seconds since the epoch; "" if they are 0 or no plausible time."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(seconds)) if 0 < seconds < 2**35 else ""


def _fields_of(record: object, names: str) -> dict[str, Any]:
    """Return these fields of a record."""
    return {name: getattr(record, name) for name in names.split()}


def rollout_document(rollout: Progress) -> dict[str, Any]:
    """Return a rollout for ``--json``, without the coordinator's bookkeeping."""
    remarks = {name: text for name, text in _fields_of(rollout, "cause rushed_by").items() if text}
    return _fields_of(rollout, _PUBLIC_FIELDS) | remarks | {"changes": list(map(asdict, rollout.changes))}


def _held_document(resource: str, part: HeldPart, advice: str) -> dict[str, Any]:
    """Return a held part for ``--json``."""
    return {"resource": resource, **_fields_of(part, "name state keys authors cause rollout"), "next": advice}


def group_document(view: GroupView) -> dict[str, Any]:
    """Return what ``rollout status --json`` prints."""
    group = view.group
    held = [
        _held_document(
            resource, part, advice_for(view.program, view.usable(advice_about(group, resource, part)))
        )
        for resource, part in all_held(group)
    ]
    held += [_held_document(each.resource, part, each.next) for each in view.rollouts for part in each.blamed]
    ends_halt = advice_for(view.program, advice_about_halt(group))
    return {
        "group": group.paths.group,
        "state": view.state,
        "halted": group.halt is not None,
        "halt": asdict(group.halt) | {"change": "", "next": ends_halt} if group.halt else None,
        "slots": {
            str(index): {
                "host": slot.host,
                "resource": slot.resource,
                "revision": slot.revision,
                "since": slot.since,
            }
            for index, slot in sorted(group.slots.items())
        },
        "failures": [
            _fields_of(each, _FAILURE_FIELDS) | {"change": str(each.bundle)} for each in view.failures
        ],
        "rollouts": [
            rollout_document(rollout) | {"versions": hosts_by_version(group, rollout.resource)}
            for rollout in view.rollouts
        ],
        **{name: found for name, found in (("held", held), ("rolled_back", view.rolled_back)) if found},
        "warnings": view.warnings,
        "hosts": fleet_document(view.hosts)["hosts"],
    }
