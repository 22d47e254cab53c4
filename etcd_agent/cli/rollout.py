"""``etcd-py-agent rollout``: the state and history of a group's rollouts, and what people do about them."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import click

from etcd_agent.cli.fleet import (
    Host,
    age,
    fleet_document,
    read_hosts,
    redraws,
    rows,
    summary,
    table,
    watch_option,
)
from etcd_agent.cli.person import as_person, author, client_of
from etcd_agent.cli.support import CHANGES
from etcd_agent.cli.terminal import counted, echo, is_interactive, json_option, progress
from etcd_agent.config.toml_table import duration
from etcd_agent.errors import ConfigError
from etcd_agent.fleet import control
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import By, Failure, Paths, Phase, Progress, Step
from etcd_agent.model.results import State
from etcd_agent.model.settings import AgentConfig, Rollout
from etcd_client import Client
from etcd_common.display.streams import Styled, joined, styled

_POLL_S = 0.5
_PATIENCE_S = {control.UNCOORDINATED: 20.0, control.UNREPORTED: Rollout().deadline_s}
"""``--wait`` does not take these reasons for the result at once: elections and reports take a moment."""
_BEHIND_S = 20.0
"""So long it waits for a host that lacks the keys of an ended rollout, unless that host awaits its slot."""
_COLOURS = {Phase.DONE: "green", Phase.BLOCKED: "red", Phase.HALTED: "red", Phase.PAUSED: "yellow"}
_SHOWN_KEYS = 20


@dataclass(frozen=True, slots=True)
class GroupView:
    """A group as recorded in the store; ``hosts`` are those that report to be in it."""

    group: Group
    rollouts: Sequence[Progress]
    hosts: Sequence[Host]
    now: float

    @property
    def failures(self) -> list[Failure]:
        return [each for _, book in sorted(self.group.books.items()) for each in book.failures.values()]

    @property
    def trouble(self) -> tuple[Phase, str] | None:
        """What keeps the group from going on without a person."""
        halt = self.group.halt
        if halt is not None:
            error = f": {halt.error}" if halt.by == By.AGENT and halt.error else ""
            since = f", {age(self.now - halt.at)} ago" if halt.at else ""
            return Phase.HALTED, f"{halt.reason}{since}{error}"
        for state in (Phase.HALTED, Phase.BLOCKED):
            if names := [each.resource for each in self.rollouts if each.state == state]:
                return state, f"the rollout of {', '.join(names)}"
        if not self.group.has_coordinator and not self.group.slots and (host := self._long_waiting()):
            return Phase.BLOCKED, f"{host} waits, and no host is changing"
        return None

    @property
    def is_everywhere(self) -> bool:
        """Whether all living hosts have the keys. One that cannot follow the store may have no position."""
        if any(each.state != Phase.DONE or each.failed for each in self.rollouts):
            return False
        reports = (
            host.resources.get(name, {})
            for host in self.hosts
            if host.about is not None
            for name in self.group.books
        )
        is_unknown = any(report.get("state") == State.UNKNOWN for report in reports)
        return not is_unknown and not control.has_stragglers(self.group)

    def _long_waiting(self) -> str:
        """Agents of 0.1.0 record no rollouts."""
        for host in self.hosts:
            for report in host.resources.values():
                since = report.get("since")
                is_long = isinstance(since, int | float) and since < self.now - Rollout().deadline_s
                if is_long and report.get("state") == State.WAITING_SLOT:
                    return host.name
        return ""


def view_of(group: Group, hosts: Iterable[Host], now: float, unreported: Iterable[str] = ()) -> GroupView:
    own = [host for host in hosts if (host.about or {}).get("group") == group.paths.group]
    return GroupView(group, control.rollouts_of(group, set(unreported)), own, now)


def group_lines(view: GroupView) -> Iterator[str]:
    """``rollout status`` for a person."""
    yield f"group    {view.group.paths.group}: {summary(view.hosts)}"
    if trouble := view.trouble:
        yield "state    " + styled(trouble[0].upper(), fg="red") + f": {trouble[1]}"
    else:
        yield "state    " + styled("running", fg="green")
    for index, slot in sorted(view.group.slots.items()):
        since = age(view.now - slot.since)
        yield f"slot {index:<3} {slot.host}: {slot.resource} to revision {slot.revision}, since {since}"
    if not view.group.slots:
        yield "slots    none is taken"
    for failure in view.failures:
        yield (
            f"rolled back: {failure.host}: {failure.resource} of revision {failure.revision}, "
            f"{age(view.now - failure.at)} ago: {failure.error}"
        )
    for each in view.rollouts:
        yield ""
        yield from _rollout_lines(each, view.now)


def _rollout_lines(one: Progress, now: float) -> Iterator[str | Styled]:
    state = styled(one.state.upper(), fg=_COLOURS.get(one.state))  # type: ignore[call-overload]
    yield joined(
        "", [f"rollout  {one.resource} #{one.number}: ", state, f": {one.reason}" if one.reason else ""]
    )
    if one.started:
        when = f"started {age(now - one.started)} ago" if one.is_open else f"ended {age(now - one.ended)} ago"
        yield f"hosts    {one.done} of {one.hosts} have changed to revision {one.revision}; {when}"
    for title, names in (("keys", one.keys), ("waits for", one.waiting), ("failed", one.failed)):
        if names:
            yield f"{title:<8} {', '.join(names)}"
    if one.next:
        yield f"next     {one.next}"


def _document(one: Progress) -> dict[str, Any]:
    internal = ("followers", "mark", "copies", "targets")
    return {name: value for name, value in asdict(one).items() if name not in internal}


def group_document(view: GroupView) -> dict[str, Any]:
    group, trouble = view.group, view.trouble
    open_states = {each.state for each in view.rollouts} & {Phase.PAUSED, Phase.IN_PROGRESS}
    return {
        "group": group.paths.group,
        "state": trouble[0] if trouble else max(open_states, default=Phase.DONE),
        "halted": group.halt is not None,
        "halt": asdict(group.halt) if group.halt else None,
        "slots": {
            str(index): {name: value for name, value in asdict(slot).items() if name != "session"}
            for index, slot in sorted(group.slots.items())
        },
        "failures": [asdict(failure) for failure in view.failures],
        "rollouts": [_document(each) for each in view.rollouts],
        "hosts": fleet_document(view.hosts)["hosts"],
    }


# --- commands ---------------------------------------------------------------------------------------------


@click.group()
def rollout() -> None:
    """See and steer the changes of a group of hosts.

    GROUP is this host's if it is not given. On a machine without an agent, name the store and yourself with
    the options or variables of etcd-pyctl.
    """


_group = click.argument("group", required=False)
_resource = click.option("--resource", metavar="NAME", help="only the rollout of this resource")


def _paths(config: AgentConfig, group: str | None) -> Paths:
    name = group or config.rollout.group
    if not name:
        where = f"{config.source} names no rollout.group" if config.source else "there is no agent.toml"
        raise ConfigError(f"{where}; expected GROUP")
    if not name.isprintable():
        raise ConfigError(f"GROUP: expected a printable name, not {name!r}")
    return Paths(config.rollout.prefix, name)


def _read_group(client: Client, paths: Paths, resource: str | None) -> Group:
    group = control.read_group(client, paths)
    if resource is not None:
        if resource not in group.books:
            known = ", ".join(sorted(group.books)) or "none"
            raise ConfigError(f"group {paths.group} has no resource {resource!r}; known: {known}")
        for name in group.books.keys() - {resource}:
            del group.books[name]
    return group


@rollout.command("status")
@_group
@_resource
@json_option
@watch_option
@click.option("--wait", is_flag=True, help="show the state when no rollout is in progress any longer")
@click.option("--timeout", metavar="DURATION", help="with --wait: wait no longer than this")
@as_person
def rollout_status(
    config: AgentConfig,
    group: str | None,
    resource: str | None,
    as_json: bool,
    watch: bool,
    wait: bool,
    timeout: str | None,
) -> None:
    """Show the state of each rollout, its reason, and what to do next.

    --watch adds a table of the group's hosts; with --json each change is one line. Exit status 0: done, in
    progress or paused; 6: blocked or halted; 4: no store. With --wait, 0 only if all hosts have the keys.

    \b
    Examples:
      etcd-py-agent rollout status web --watch
      etcd-py-agent put /app/port=81 && etcd-py-agent rollout status web --wait --timeout 30m
    """
    paths = _paths(config, group)
    if (wait and watch) or (timeout and not wait):
        raise click.UsageError("expected --watch, or --wait with or without --timeout")
    try:
        limit_s = duration(timeout) if timeout else float("inf")
    except ValueError as error:
        raise click.UsageError(f"--timeout: {error}") from None
    with client_of(config) as client:
        if wait:
            _wait(client, paths, resource, limit_s)
        for _ in redraws(client, [paths.top, f"{config.report.prefix}/"], as_json) if watch else [None]:
            found = _read_group(client, paths, resource)
            hosts = read_hosts(client, config.report.prefix)
            view = view_of(found, hosts, time.time(), control.unreported(client, found))
            if as_json:
                click.echo(json.dumps(group_document(view), indent=None if watch else 1))
            elif watch and view.hosts:
                echo(*group_lines(view), "", *table(list(rows(view.hosts, view.now))))
            else:
                echo(*group_lines(view))
    sys.exit(CHANGES if view.trouble or (wait and not view.is_everywhere) else 0)


def _wait(client: Client, paths: Paths, resource: str | None, limit_s: float) -> None:
    began_s = moved_s = time.monotonic()
    since_s: dict[str, float] = {}
    has_waited = False
    with progress("waiting for the rollout"):
        while (now_s := time.monotonic()) - began_s < limit_s:
            group = _read_group(client, paths, resource)
            if not group.books:
                raise ConfigError(
                    f"no agent of 0.2.0 or later has joined group {paths.group}: nothing to wait for"
                )
            rollouts = control.rollouts_of(group, control.unreported(client, group))
            since_s = {each.reason: since_s.get(each.reason, now_s) for each in rollouts}
            is_going = any(
                now_s - since_s[each.reason] < _PATIENCE_S[each.reason]
                if each.reason in _PATIENCE_S
                else each.state == Phase.IN_PROGRESS
                for each in rollouts
            )
            steps = control.steps_behind(group)
            if not steps or (Step.READY in steps and group.has_coordinator):
                moved_s = now_s
            if steps & {Step.PENDING, Step.READY} and now_s - moved_s < _BEHIND_S:
                is_going = True
            # A request or a change that this user may not read takes a moment to show.
            if not is_going and has_waited:
                return
            has_waited = True
            time.sleep(max(_POLL_S, 2 * (time.monotonic() - now_s)))


@rollout.command("history")
@_group
@_resource
@json_option
@as_person
def rollout_history(config: AgentConfig, group: str | None, resource: str | None, as_json: bool) -> None:
    """List the rollouts with start, end, result and keys."""
    with client_of(config) as client:
        found = control.history(client, _paths(config, group))
    found = [each for each in found if resource in (None, each.resource)]
    if as_json:
        click.echo(json.dumps({"rollouts": [_document(each) for each in found]}, indent=1))
        return
    cells = [("RESOURCE", "NUMBER", "START", "END", "RESULT", "HOSTS", "REVISION", "KEYS")]
    cells += [
        (
            each.resource,
            str(each.number),
            _time(each.started),
            _time(each.ended),
            each.result or each.state,
            f"{each.done}/{each.hosts}",
            str(each.revision),
            ", ".join(each.keys),
        )
        for each in found
    ]
    echo(*table(cells))


def _time(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(seconds)) if 0 < seconds < 2**35 else ""


@rollout.command("halt")
@_group
@click.option("--reason", default="", help="shown by rollout status and in the log of waiting hosts")
@as_person
def rollout_halt(config: AgentConfig, group: str | None, reason: str) -> None:
    """Keep all hosts of the group from starting a change.

    Running changes are finished. The halt lasts until `rollout resume`.
    """
    paths = _paths(config, group)
    with client_of(config) as client, progress("writing to the store"):
        control.halt_group(client, paths, by=author(config), reason=reason, now=time.time())
    echo(f"group {paths.group} is halted")


@rollout.command("resume")
@_group
@as_person
def rollout_resume(config: AgentConfig, group: str | None) -> None:
    """End a halt or an undo. Hosts that rolled back still wait for a new value."""
    paths = _paths(config, group)
    with client_of(config) as client, progress("writing to the store"):
        halted = control.resume_group(client, paths)
    echo(f"group {paths.group} goes on" if halted else f"group {paths.group} was not halted")


@rollout.command("promote")
@_group
@_resource
@as_person
def rollout_promote(config: AgentConfig, group: str | None, resource: str | None) -> None:
    """Let a paused or blocked rollout go on with its next stage."""
    paths = _paths(config, group)
    with client_of(config) as client:
        books = _read_group(client, paths, resource).books.values()
        stopped = [each.progress for each in books if each.progress.state in (Phase.PAUSED, Phase.BLOCKED)]
        if not stopped:
            raise ConfigError(f"no rollout of group {paths.group} is paused or blocked")
        for each in stopped:
            control.request(client, paths, "promote", each, author(config))
            echo(f"rollout {each.resource} #{each.number} goes on")


@rollout.command("undo")
@_group
@_resource
@click.option("--keys/--no-keys", default=None, help="put the last good keys back; by default it asks")
@as_person
def rollout_undo(config: AgentConfig, group: str | None, resource: str | None, keys: bool | None) -> None:
    """Return all hosts to the last good state.

    Undoes the open rollouts, or else the latest completed one. The hosts stay there until a key changes, or
    until `rollout resume`.

    \b
    Examples:
      etcd-py-agent rollout undo web --keys && etcd-py-agent rollout status web --wait
    """
    paths = _paths(config, group)
    with client_of(config) as client:
        books = [
            each
            for each in _read_group(client, paths, resource).books.values()
            if control.good_versions(each)
        ]
        if not books:
            raise ConfigError(f"group {paths.group} has no rollout with a last good state before it")
        books = [each for each in books if each.progress.is_open] or [
            max(books, key=lambda each: each.progress.ended)
        ]
        for book in books:
            control.request(client, paths, "undo", book.progress, author(config))
            echo(f"rollout {book.progress.resource} #{book.progress.number} is being undone")
        if keys or (keys is None and is_interactive()):
            changes = {}
            for book in books:
                changes.update(
                    control.keys_to_put_back(client, paths, book.progress, control.good_versions(book))
                )
            if _put_back(client, changes, is_sure=bool(keys)):
                return
    echo(f"the keys are still the new ones: etcd-py-agent rollout undo {paths.group} --keys puts them back")


def _put_back(client: Client, changes: dict[str, tuple[int, bytes | None]], *, is_sure: bool) -> bool:
    for key, (revision, value) in list(changes.items())[:_SHOWN_KEYS]:
        echo(f"{'-' if value is None else '~' if revision else '+'} {key}")
    if len(changes) > _SHOWN_KEYS:
        echo(f"and {len(changes) - _SHOWN_KEYS} more")
    if not changes:
        echo("no key without a lease differs from the last good state")
    elif is_sure or click.confirm(f"Put {counted(len(changes), 'key')} back?", err=True):
        echo(f"{counted(len(changes), 'key')} put back at revision {control.put_back(client, changes)}")
    else:
        return False
    return True
