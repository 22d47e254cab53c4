"""``etcd-py-agent rollout``: the state and history of a group's rollouts, and what people do about them."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from shlex import quote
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
from etcd_agent.errors import ConfigError, GuardError
from etcd_agent.fleet import control, status
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import MOST_NAMES, By, Failure, Paths, Phase, Progress
from etcd_agent.fleet.subtrees import subtree_of
from etcd_agent.model.results import State
from etcd_agent.model.settings import AgentConfig, Rollout
from etcd_client import Client, PermissionDenied, changelog, changeset
from etcd_common.display.streams import Styled, joined, styled

_POLL_S = 0.5
_COLOURS = {Phase.DONE: "green", Phase.BLOCKED: "red", Phase.HALTED: "red", Phase.PAUSED: "yellow"}
_HISTORY_COLUMNS = "RESOURCE NUMBER START END RESULT HOSTS REVISION KEYS AUTHOR NOTE EXPOSED"
_SHOWN_KEYS = 20
_SHOWN_DOUBTS = 3


@dataclass(frozen=True, slots=True)
class GroupView:
    """A group as recorded in the store; ``hosts`` are those that report to be in it."""

    group: Group
    rollouts: Sequence[Progress]
    hosts: Sequence[Host]
    now: float
    stopped: Sequence[str] = ()

    @property
    def warnings(self) -> list[str]:
        return list(status.warnings_of(self.group, self.reports, self.stopped))

    @property
    def failures(self) -> list[Failure]:
        return [each for _, state in sorted(self.group.resources.items()) for each in state.failures.values()]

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
    def reports(self) -> status.Reports:
        return {host.name: host.resources for host in self.hosts}

    def _long_waiting(self) -> str:
        """Agents of 0.1.0 record no rollouts."""
        for host in self.hosts:
            for report in host.resources.values():
                since = report.get("since")
                is_long = isinstance(since, int | float) and since < self.now - Rollout().deadline_s
                if is_long and report.get("state") == State.WAITING_SLOT:
                    return host.name
        return ""


def view_of(
    group: Group, hosts: Iterable[Host], now: float, stored: status.StoredKeys | None = None
) -> GroupView:
    hosts = list(hosts)
    own = [host for host in hosts if (host.about or {}).get("group") == group.paths.group]
    stopped = [host.name for host in hosts if host.about is None]
    return GroupView(group, status.rollouts_of(group, stored), own, now, stopped)


def group_lines(view: GroupView) -> Iterator[str | Styled]:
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
    for warning in view.warnings:
        yield joined("", [styled("warning", fg="yellow"), f"  {warning}"])
    for each in view.rollouts:
        yield ""
        yield from _rollout_lines(each, view)


def _rollout_lines(one: Progress, view: GroupView) -> Iterator[str | Styled]:
    now = view.now
    state = styled(one.state.upper(), fg=_COLOURS.get(one.state))  # type: ignore[call-overload]
    yield joined(
        "", [f"rollout  {one.resource} #{one.number}: ", state, f": {one.reason}" if one.reason else ""]
    )
    if one.started:
        when = f"started {age(now - one.started)} ago" if one.is_open else f"ended {age(now - one.ended)} ago"
        to = f" to revision {one.revision}" if one.keys else ""
        what = "still have the undone version" if one.is_undone else f"have changed{to}"
        yield f"hosts    {one.done} of {one.hosts} {what}; {when}"
    exposed = one.exposed if one.is_open and not one.is_undone else ()
    dead = [f"{host} (not alive, and may still run the undone version)" for host in one.dead if one.is_undone]
    dead = dead or [f"{host} (not alive)" for host in one.dead if one.is_open]
    lists = {
        "author": [one.author], "note": [one.note], "keys": _changed(one),
        "exposed": [*(host for host in exposed if host not in one.dead), *dead],
        "waits for": one.waiting, "failed": one.failed,
    }  # fmt: skip
    for title, names in lists.items():
        if any(names):
            yield f"{title:<8} {', '.join(names)}"
    for version, hosts in status.versions_of(view.group, one.resource).items():
        more = f" and {len(hosts) - MOST_NAMES} more" if len(hosts) > MOST_NAMES else ""
        yield f"version  {version}: {', '.join(hosts[:MOST_NAMES])}{more}"
    if one.next:
        yield f"next     {one.next}"


def _changed(one: Progress) -> list[str]:
    return [*one.keys, *(["(templates or resource file)"] if one.templates else [])]


def _document(one: Progress) -> dict[str, Any]:
    internal = {"followers", "mark", "copies", "targets", "revisions", "ended_revision", "undo_revision"}
    internal |= {"inherited", "known_hosts", "stage_hosts", "has_all_keys"}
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
        "rollouts": [
            _document(each) | {"versions": status.versions_of(group, each.resource)} for each in view.rollouts
        ],
        "warnings": view.warnings,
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


def _require_known(client: Client, config: AgentConfig, paths: Paths, *, is_refused: bool = False) -> None:
    """Point out a group that no host has ever joined. A host may halt its own before its first start."""
    try:
        if any(
            client.get_prefix(paths.key(kind, ""), count_only=True).count
            for kind in ("member", "state", "good")
        ):
            return
        # Agents of 0.1.0 show only in their reports.
        groups = {
            str((host.about or {}).get("group") or "") for host in read_hosts(client, config.report.prefix)
        }
    except PermissionDenied:  # a user may be allowed to halt a group, and to read nothing
        return
    if paths.group not in groups:
        known = ", ".join(sorted(groups - {""})) or "none"
        message = f"no host has ever joined group {paths.group}; living hosts are in: {known}"
        if is_refused and paths.group != config.rollout.group:
            raise ConfigError(message)
        echo(f"warning: {message}", err=True)


def _read_group(client: Client, paths: Paths, resource: str | None) -> Group:
    group = control.read_group(client, paths)
    if resource is not None:
        if resource not in group.resources:
            known = ", ".join(sorted(group.resources)) or "none"
            raise ConfigError(f"group {paths.group} has no resource {resource!r}; known: {known}")
        for name in group.resources.keys() - {resource}:
            del group.resources[name]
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
    progress or paused; 6: blocked or halted; 4: no store. With --wait, 0 only if a host lives,
    and each living host has applied what the store held when the command began.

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
        _require_known(client, config, paths, is_refused=wait)

        def look(stored: status.StoredKeys | None) -> tuple[GroupView, status.StoredKeys]:
            stored = stored or status.StoredKeys(client, paths.halt)
            stored.read(found := _read_group(client, paths, resource))
            return view_of(found, read_hosts(client, config.report.prefix), time.time(), stored), stored

        for _ in redraws(client, [paths.top, f"{config.report.prefix}/"], as_json) if watch else [None]:
            view, doubts = wait_for_hosts(look, limit_s) if wait else (look(None)[0], [])
            if as_json:
                click.echo(json.dumps(group_document(view), indent=None if watch else 1))
            elif watch and view.hosts:
                echo(*group_lines(view), "", *table(list(rows(view.hosts, view.now))))
            else:
                echo(*group_lines(view))
    for doubt in doubts[:_SHOWN_DOUBTS]:
        echo(f"not applied everywhere: {doubt.reason}", err=True)
    sys.exit(CHANGES if view.trouble or doubts else 0)


def wait_for_hosts(
    look: Callable[[status.StoredKeys | None], tuple[GroupView, status.StoredKeys]], limit_s: float
) -> tuple[GroupView, list[status.Doubt]]:
    """Until there is no doubt that the hosts have the keys, or none that can pass by itself."""
    began_s, stored, was_calm = time.monotonic(), None, False
    since_s: dict[status.Doubt, float] = {}
    with progress("waiting for the rollout"):
        while True:
            now_s = time.monotonic()
            view, stored = look(stored)
            if not view.group.resources:
                group = view.group.paths.group
                raise ConfigError(f"no agent of 0.2.0 or later has joined group {group}: nothing to wait for")
            doubts = list(status.doubts(view.group, stored, view.reports))
            since_s = {each: since_s.get(each, now_s) for each in doubts}
            is_calm = all(now_s - since_s[each] >= each.patience_s for each in doubts)
            # A request, or a change that this user may not read, takes a moment to show.
            if (is_calm and was_calm) or (now_s - began_s >= limit_s and (doubts or was_calm)):
                break
            was_calm = is_calm
            time.sleep(max(_POLL_S, 2 * (time.monotonic() - now_s)))
    if stored.unreadable and not doubts:
        tops = sorted(subtree_of(each).top for each in stored.unreadable)
        echo(
            f"this user may not read {counted(len(tops), 'subtree')} such as {tops[0]}; "
            "their hosts report no change",
            err=True,
        )
    return view, doubts


@rollout.command("history")
@_group
@_resource
@json_option
@as_person
def rollout_history(config: AgentConfig, group: str | None, resource: str | None, as_json: bool) -> None:
    """List the rollouts with start, end, result, keys, author and the hosts that were exposed."""
    with client_of(config) as client:
        _require_known(client, config, paths := _paths(config, group))
        found = control.history(client, paths)
    found = [each for each in found if resource in (None, each.resource)]
    if as_json:
        click.echo(json.dumps({"rollouts": [_document(each) for each in found]}, indent=1))
        return
    cells = [tuple(_HISTORY_COLUMNS.split())]
    cells += [
        (
            each.resource,
            str(each.number),
            _time(each.started),
            _time(each.ended),
            each.result or each.state,
            f"{each.done}/{each.hosts}",
            str(each.revision),
            ", ".join(_changed(each)),
            each.author,
            each.note,
            ", ".join(each.exposed),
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
        _require_known(client, config, paths, is_refused=True)
        control.halt_group(client, paths, by=author(config), reason=reason, now=time.time())
    echo(f"group {paths.group} is halted")


@rollout.command("resume")
@_group
@as_person
def rollout_resume(config: AgentConfig, group: str | None) -> None:
    """End a halt or an undo. Hosts that rolled back still wait for a new value."""
    paths = _paths(config, group)
    with client_of(config) as client, progress("writing to the store"):
        _require_known(client, config, paths)
        halted = control.resume_group(client, paths)
    echo(f"group {paths.group} goes on" if halted else f"group {paths.group} was not halted")


@rollout.command("promote")
@_group
@_resource
@click.option("--all", "to_all", is_flag=True, help="skip all further stages and pauses, for an emergency")
@as_person
def rollout_promote(config: AgentConfig, group: str | None, resource: str | None, to_all: bool) -> None:
    """Let a paused or blocked rollout go on with its next stage.

    With --all, the hosts still change max_concurrent at a time, with checks, health check and bake time.
    """
    paths = _paths(config, group)
    with client_of(config) as client:
        _require_known(client, config, paths, is_refused=True)
        promoted = control.promote(
            client, _read_group(client, paths, resource), by=author(config), to_all=to_all
        )
    if not promoted:
        raise ConfigError(f"no rollout of group {paths.group} is {'in progress, ' * to_all}paused or blocked")
    for each in promoted:
        echo(f"rollout {each.resource} #{each.number} goes on" + " to all hosts" * to_all)


@rollout.command("undo")
@_group
@_resource
@click.option(
    "--to", type=click.IntRange(1), metavar="N", help="go back to the state after rollout N of the history"
)
@click.option("--keys/--no-keys", default=None, help="put the last good keys back; by default it asks")
@as_person
def rollout_undo(
    config: AgentConfig, group: str | None, resource: str | None, to: int | None, keys: bool | None
) -> None:
    """Return all hosts to the last good state, without stages or bake time.

    Undoes the open rollouts, or else the latest completed one, in each resource that the change touched. The
    hosts stay there until the undone keys or templates change, or until `rollout resume`.

    \b
    Examples:
      etcd-py-agent rollout undo web --keys && etcd-py-agent rollout status web --wait
      etcd-py-agent rollout undo web --resource nginx --to 11
    """
    paths = _paths(config, group)
    with client_of(config) as client:
        _require_known(client, config, paths, is_refused=True)
        found = _read_group(client, paths, None if to else resource)
        targets = control.plan_undo(client, found, to, resource)
        control.request_undo(client, found, targets, by=author(config))
        for name, number in targets.items():
            later = "" if number + 1 >= found.resources[name].progress.number else " and what followed it"
            echo(f"rollout {name} #{number + 1}{later} is being undone")
        is_wanted = keys or (keys is None and is_interactive())
        try:
            if is_wanted and _put_back(client, found, targets, is_sure=bool(keys)):
                return
        except PermissionDenied as error:
            raise ConfigError(
                f"the hosts go back, but no key was put back: {error}. Repeat it with your own --user"
            ) from None  # with the cause, it would be repeated with the agent's credentials
    echo(f"the keys are still the new ones: etcd-py-agent rollout undo {paths.group} --keys puts them back")


def _put_back(client: Client, group: Group, targets: dict[str, int], *, is_sure: bool) -> bool:
    planned = (each for pair in targets.items() for each in control.keys_to_put_back(client, group, *pair))
    changes = list({each.key: each for each in planned}.values())
    note = "undo of " + ", ".join(f"rollout {name} #{number + 1}" for name, number in targets.items())
    if not changes:
        echo("no key without a lease differs from the last good state")
        return True
    try:
        changeset.check(client, changes)
        echo(*map(str, changes[:_SHOWN_KEYS]))
        if len(changes) > _SHOWN_KEYS:
            echo(f"and {len(changes) - _SHOWN_KEYS} more")
        if not is_sure and not click.confirm(f"Put {counted(len(changes), 'key')} back?", err=True):
            return False
        revision = changeset.write(client, changes, note=note if changelog.records_authors(client) else "")
    except changeset.KeysChanged as error:
        raise GuardError(
            f"{error}; the hosts go back, but no key was written. Run the command again"
        ) from error
    except changeset.TooLarge as error:
        versions = (
            each for pair in targets.items() for each in control.undone_subtrees(group, *pair).items()
        )
        commands = sorted(
            {f"etcd-pyctl revert {quote(top + '/')} --to {good.revision}" for top, good in versions}
        )
        raise GuardError(f"{error}. The hosts go back; for the keys: {'; '.join(commands[:3])}") from error
    echo(f"{counted(len(changes), 'key')} put back at revision {revision}")
    return True
