"""The command ``rollout``: the state and history of a group's rollouts, and what people do about them."""

from __future__ import annotations

import json
import math
import sys
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial

import click

from etcd_client import Client, PermissionDenied
from etcd_common import durations
from etcd_common.display.progress import waiting
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import NOT_WELL, Caller, json_option, paths_of, redraws, watch_option
from etcd_fleet.commands.held import force_held, name_held, retry_held
from etcd_fleet.commands.reviewing import changes_to_review, check_number, review, yes_option
from etcd_fleet.commands.undoing import Undo
from etcd_fleet.operator import actions, old_agents
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.groups import readable_groups
from etcd_fleet.operator.held import command_for, held_by, release
from etcd_fleet.operator.queries import (
    check_group_exists,
    read_group,
    read_history,
    read_overview,
    with_authors,
)
from etcd_fleet.operator.reach import hosts_by_warning
from etcd_fleet.operator.status import GroupView, all_held
from etcd_fleet.operator.undone import resume_warning, undos_in_force
from etcd_fleet.operator.waiting import GroupObserver
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.group import Group
from etcd_fleet.views.hosts import rows, table
from etcd_fleet.views.rollouts import (
    group_document,
    group_lines,
    history_lines,
    rollout_document,
)

_NOTICE_S = 10.0
"""Hosts report a write within this time."""
_SHOWN_DOUBTS = 3
_DURATION = durations.Syntax("ms|us|s|m|h|d", number=r"\d+(?:\.\d+)?")


@click.group()
def rollout() -> None:
    """See and steer the changes of a group of hosts."""


_group = click.argument("group", required=False)
_resource = click.option("--resource", metavar="NAME", help="only the rollout of this resource")
_number = click.option(
    "--rollout",
    "number",
    type=click.IntRange(1),
    metavar="N",
    help="with --resource: the number of the rollout that is meant",
)


def _check_group(client: Client, caller: Caller, paths: Paths) -> None:
    """Raise NotApplicable for a group that no host has ever joined.

    A host's own group only gets a warning, so that it can be halted before the agent's first start.
    """
    try:
        check_group_exists(client, paths, caller.report_prefix)
    except NotApplicable as error:
        if paths.group != caller.own_group:
            raise
        echo(f"warning: {error}", err=True)


@rollout.command("status")
@_group
@_resource
@json_option
@watch_option
@click.option("--wait", is_flag=True, help="show the state when no rollout is in progress any longer")
@click.option("--timeout", metavar="DURATION", help="with --wait: wait no longer than this")
@click.option("--allow-stopped", is_flag=True, help="with --wait: leave out hosts whose agents do not run")
def rollout_status(
    caller: Caller,
    group: str | None,
    resource: str | None,
    as_json: bool,
    watch: bool,
    wait: bool,
    timeout: str | None,
    allow_stopped: bool,
) -> None:
    """Show the state of each rollout, and what to do next.

    --watch adds a table of the group's hosts; with --json each change is one line. Exit status 0: done, in
    progress or paused; 6: blocked or halted, or a host is rolled back. With --wait, 0 only if a host lives,
    each known host has applied what the store held when the command began, and nobody has undone it.

    \b
    Examples:
      PROGRAM rollout status web --watch
      PROGRAM rollout status web --wait --timeout 30m
    """
    if not any((group, caller.own_group, caller.lacks_group, resource, watch, wait, timeout, allow_stopped)):
        sys.exit(_show_all_groups(caller, as_json=as_json))
    paths = paths_of(caller, group)
    if (wait and watch) or (timeout and not wait):
        raise click.UsageError("expected --watch, or --wait with or without --timeout")
    if allow_stopped and not wait:
        raise click.UsageError("--allow-stopped needs --wait")
    limit_s = _parse_timeout(timeout)
    with caller.connect() as client:
        _check_group(client, caller, paths)
        new_observer = partial(GroupObserver, client, paths, caller.report_prefix, resource)
        if watch:
            for _ in redraws(client, [paths.top, f"{caller.report_prefix}/"], as_json):
                _print_view(_look(client, caller, new_observer()), as_json=as_json, is_watched=True)
        elif wait:
            sys.exit(
                _wait_and_show(
                    client, caller, new_observer(), limit_s, as_json=as_json, allows_stopped=allow_stopped
                )
            )
        else:
            view = _look(client, caller, new_observer())
            _print_view(view, as_json=as_json, is_watched=False)
            sys.exit(0 if view.is_well else NOT_WELL)


def _show_all_groups(caller: Caller, *, as_json: bool) -> int:
    """Print each group that the user may read, and return the exit status."""
    with caller.connect() as client:
        groups = readable_groups(client, caller.rollout_prefix, caller.user)
        views = [
            _look(client, caller, GroupObserver(client, paths, caller.report_prefix)) for paths in groups
        ]
    if as_json:
        click.echo(json.dumps({"groups": list(map(group_document, views))}, indent=1))
    elif not views:
        echo(f"there is no group below {caller.rollout_prefix}/ that this user may read", err=True)
    else:
        for view in views:
            echo(*group_lines(view), "")
    return 0 if all(view.is_well for view in views) else NOT_WELL


def _parse_timeout(timeout: str | None) -> float:
    """Return the seconds of ``--timeout``; infinity without it."""
    seconds = _DURATION.seconds(timeout) if timeout else math.inf
    if seconds is None:
        raise click.UsageError(f'--timeout: expected a duration such as "10s" or "1m30s", not {timeout!r}')
    return seconds


def _look(client: Client, caller: Caller, observer: GroupObserver) -> GroupView:
    """Return the group as it is now, ready to be shown."""
    with waiting("reading the reports of the hosts"):
        return _for_caller(client, caller, observer.look())


def _for_caller(client: Client, caller: Caller, view: GroupView) -> GroupView:
    """Return the view with the authors that this user may see, and with advice for this program."""
    rollouts = [
        replace(with_authors(client, rollout), next=advice_for(caller.program, view.usable(rollout.next)))
        for rollout in view.rollouts
    ]
    return replace(view, rollouts=rollouts, program=caller.program)


def _wait_and_show(
    client: Client,
    caller: Caller,
    observer: GroupObserver,
    limit_s: float,
    *,
    as_json: bool,
    allows_stopped: bool,
) -> int:
    """Wait for the hosts, print the group and what is still in doubt, and return the exit status."""
    with waiting("waiting for the rollout"):
        view, doubts = observer.wait(limit_s, allows_stopped=allows_stopped)
    if not doubts and (roots := observer.unreadable_roots):
        subtrees = counted(len(roots), "subtree")
        echo(f"this user may not read {subtrees} such as {roots[0]}; their hosts report no change", err=True)
    if not doubts and not observer.has_checked_leases:
        echo("this user may not ask the hosts about keys with a lease; they report no failure", err=True)
    _print_view(_for_caller(client, caller, view), as_json=as_json, is_watched=False)
    warnings = hosts_by_warning(view.hosts, lambda roots: True, is_applied=not doubts and not as_json)
    for warning, hosts in list(warnings.items())[:_SHOWN_DOUBTS]:
        echo(f"warning of {counted(len(hosts), 'host')}: {warning}", err=True)
    for doubt in doubts[:_SHOWN_DOUBTS]:
        echo(f"not applied everywhere: {doubt.reason}", err=True)
    if advice := next((doubt.advice for doubt in doubts if doubt.advice), ""):
        echo(f"next: {advice}", err=True)
    return 0 if view.is_well and not doubts else NOT_WELL


def _print_view(view: GroupView, *, as_json: bool, is_watched: bool) -> None:
    """Print a group. With ``--watch``, JSON takes one line, and text gets the table of the hosts."""
    if as_json:
        click.echo(json.dumps(group_document(view), indent=None if is_watched else 1))
    elif is_watched and view.hosts:
        echo(*group_lines(view), "", *table(list(rows(view.hosts, view.now))))
    else:
        echo(*group_lines(view))


@rollout.command("history")
@_group
@_resource
@json_option
def rollout_history(caller: Caller, group: str | None, resource: str | None, as_json: bool) -> None:
    """List the rollouts, with their changes and results.

    \b
    Example:
      PROGRAM rollout history web
    """
    with caller.connect() as client:
        _check_group(client, caller, paths := paths_of(caller, group))
        history = [
            with_authors(client, record)
            for record in read_history(client, paths)
            if resource in (None, record.resource)
        ]
    if as_json:
        click.echo(json.dumps({"rollouts": list(map(rollout_document, history))}, indent=1))
    else:
        echo(*history_lines(history))


@rollout.command("halt")
@_group
@click.option("--reason", default="", help="shown by rollout status and in the log of waiting hosts")
def rollout_halt(caller: Caller, group: str | None, reason: str) -> None:
    """Keep all hosts of the group from starting a change.

    Running changes are finished. The halt lasts until `rollout resume`.

    \b
    Example:
      PROGRAM rollout halt web --reason 'errors are rising'
    """
    paths = paths_of(caller, group)
    with caller.connect() as client, waiting("writing to the store"):
        _check_group(client, caller, paths)
        actions.halt_group(client, paths, by=caller.signature(), reason=reason, now=time.time())
    echo(f"group {paths.group} is halted")


@rollout.command("resume")
@_group
@click.option("--retry", is_flag=True, help="send out again what was undone or rolled back")
@_resource
@_number
def rollout_resume(
    caller: Caller, group: str | None, retry: bool, resource: str | None = None, number: int | None = None
) -> None:
    """End a halt. With --retry, also send stopped values out again.

    Without --retry, what was undone or rolled back stays stopped, and a halt after failures ends only once
    their change is undone or corrected. Add --retry if the cause lay outside of the change. That sends out
    all stopped writes, unless --resource and --rollout name one change.

    \b
    Example:
      PROGRAM rollout resume web
    """
    paths = paths_of(caller, group)
    if (resource or number) and not (resource and number and retry):
        raise click.UsageError("expected --resource and --rollout together, and with --retry")
    with caller.connect() as client, waiting("writing to the store"):
        _check_group(client, caller, paths)
        if resource and number:
            _retry_one(client, caller, paths, resource, number)
        elif retry:
            _retry_all(client, caller, paths)
        else:
            _end_halt(client, caller, paths)


def _end_halt(client: Client, caller: Caller, paths: Paths) -> None:
    """End a group's halt, and print which changes now continue and which remain stopped."""
    try:
        was_halted = actions.end_halt(client, paths)
    except NotApplicable:  # A correction may have been written a moment ago.
        _with_newest_write(client, caller, paths, None)
        was_halted = actions.end_halt(client, paths)
    with suppress(PermissionDenied):
        records = read_group(client, paths)
        stopped = [each for each in _open_rollouts(records) if each.is_undone or each.failed]
        if was_halted:
            _list_released(client, caller, [each for each in _open_rollouts(records) if each not in stopped])
        for each in stopped:
            retry = (
                f"{caller.program} {command_for('resume', paths.group, each.resource, each.number)} --retry"
            )
            echo(
                f"rollout {each.resource} #{each.number} stays stopped; to send it out again: {retry}",
                err=True,
            )
        name_held(caller, records, "resume", "--retry")
    echo(f"group {paths.group} {'goes on' if was_halted else 'was not halted'}")


def _retry_all(client: Client, caller: Caller, paths: Paths) -> None:
    """End a group's halt and all its undos, and make the hosts try all stopped writes again."""
    undone = undos_in_force(client, paths)
    for each in undone:
        echo(resume_warning(paths, each), err=True)
    with suppress(PermissionDenied):
        records = read_group(client, paths)
        _list_released(client, caller, _open_rollouts(records))
        for resource in dict(all_held(records)):
            retry_held(client, caller, records, resource, 0)
    actions.resume_and_retry(client, paths, by=caller.signature())
    # Another write may have overtaken an undo meanwhile, so that its writes are held by now.
    for each in (each for each in undone if each.blamed):
        with suppress(PermissionDenied):
            release(client, Group(paths, ()), each.resource, each.number, by=caller.signature())
    echo(f"group {paths.group} goes on, and its hosts try again what they have refused")


def _open_rollouts(group: Group) -> list[Progress]:
    """Return the open rollout of each resource that has one."""
    return [state.progress for state in group.resources.values() if state.progress.is_open]


def _list_released(client: Client, caller: Caller, rollouts: list[Progress]) -> None:
    """Print the writes of these rollouts, to show the user what will go out to the hosts when the
    group resumes.

    It asks for no confirmation, because scripts run `rollout resume` too.
    """
    review(caller, changes_to_review(client, rollouts), "Release", is_sure=True)


def _retry_one(client: Client, caller: Caller, paths: Paths, resource: str, number: int) -> None:
    """Try one stopped change again, be it held or still in its rollout."""
    records = read_group(client, paths, resource)
    if held_by(records, resource, number):
        retry_held(client, caller, records, resource, number)
        return
    actions.check_is_latest(records, resource, number)
    actions.retry_rollout(client, read_group(client, paths), resource, by=caller.signature())
    echo(f"rollout {resource} #{number} goes on, and its hosts try again what they have refused")


@rollout.command("promote")
@_group
@_resource
@_number
@click.option("--all", "to_all", is_flag=True, help="skip all further stages and pauses")
@click.option("--now", is_flag=True, help="in an outage: all hosts change at once, without a bake time")
@click.option("--without-old-agents", is_flag=True, help="stop waiting for the agents that are not upgraded")
@yes_option
def rollout_promote(
    caller: Caller,
    group: str | None,
    resource: str | None,
    number: int | None,
    to_all: bool,
    yes: bool,
    now: bool = False,
    without_old_agents: bool = False,
) -> None:
    """Let a paused or blocked rollout go on.

    It goes on only if the hosts that have the change still pass their health checks.
    With --all, the hosts still change max_concurrent at a time, with checks, health check and bake time.
    With --now, only probes, checks and health checks remain, and the history records who has run it.
    With --without-old-agents, it only ends the wait for an upgrade; the old agents get no further changes.

    \b
    Example:
      PROGRAM rollout promote web --resource nginx --rollout 12
    """
    paths = paths_of(caller, group)
    with caller.connect() as client:
        _check_group(client, caller, paths)
        if without_old_agents:
            old_agents.leave_out(client, paths)
            echo(f"group {paths.group} goes on without its old agents")
            return
        old_agents.check_is_upgraded(read_overview(client, paths), caller.program)
        to_all = to_all or now
        records = (
            _with_newest_write(client, caller, paths, resource)
            if now
            else read_group(client, paths, resource)
        )
        check_number(records, resource, number)
        chosen = actions.promotable(records, to_all=to_all)
        if review(caller, changes_to_review(client, chosen), "Release", is_sure=yes):
            for each in chosen:  # The coordinator would ignore the request for a replaced rollout.
                actions.check_is_latest(read_group(client, paths), each.resource, each.number)
        promoted = actions.promote(client, records, by=caller.signature(), to_all=to_all, is_now=now)
        for each in (each for each in promoted if each.state != RolloutPhase.IN_PROGRESS and not now):
            if errors := actions.await_health(client, paths, each.resource, records.revision):
                undo = command_for("undo", paths.group, each.resource, each.number)
                raise NotApplicable(
                    f"rollout {each.resource} #{each.number} stays {each.state}: {errors[0]}. "
                    f"Fix that and promote again, or run: {caller.program} {undo} --keys"
                )
    if not promoted:
        remark = f"; the group is halted, see `rollout status {paths.group}`" if records.halt else ""
        raise NotApplicable(
            f"no rollout of group {paths.group} is {'in progress, ' * to_all}paused or blocked{remark}"
        )
    for record in promoted:
        echo(
            f"rollout {record.resource} #{record.number} goes on"
            + " to all hosts" * to_all
            + " at once" * now
        )


def _with_newest_write(client: Client, caller: Caller, paths: Paths, resource: str | None) -> Group:
    """Read the group once its rollouts have the stored keys, because `put` returns before that."""
    observer, ends_at = (
        GroupObserver(client, paths, caller.report_prefix, resource),
        time.monotonic() + _NOTICE_S,
    )
    while observer.is_rollout_coming(group := observer.look().group) and time.monotonic() < ends_at:
        time.sleep(0.2)
    return group


@rollout.command("force")
@_group
@_resource
@_number
@yes_option
def rollout_force(
    caller: Caller, group: str | None, resource: str | None, number: int | None, yes: bool
) -> None:
    """Apply a change that waits for its probe.

    This is for an outage that is meant, such as maintenance: all hosts take it, in their usual stages, and
    the failing upstream does not roll it back. A later change is probed again.

    \b
    Example:
      PROGRAM rollout force web --resource nginx
    """
    paths = paths_of(caller, group)
    with caller.connect() as client:
        _check_group(client, caller, paths)
        records = read_group(client, paths, resource)
        old_agents.check_is_upgraded(records, caller.program)
        is_held = (
            held_by(records, resource, number)
            if resource and number
            else not (number or actions.forcible(records))
        )
        if is_held:
            forced = force_held(client, caller, records, number, yes=yes)
        else:
            check_number(records, resource, number)
            review(caller, changes_to_review(client, actions.forcible(records)), "Force", is_sure=yes)
            forced = actions.force(client, records, by=caller.signature())
    if not forced:
        raise NotApplicable(f"no change of group {paths.group} waits for a probe")
    for name, reason in forced.items():
        echo(f"{name} is forced on group {paths.group}; it said: {reason}")


@rollout.command("undo")
@_group
@_resource
@_number
@click.option(
    "--to", type=click.IntRange(1), metavar="N", help="go back to the state after rollout N of the history"
)
@click.option("--keys/--no-keys", default=None, help="put the last good keys back; by default it asks")
@click.option("--force", is_flag=True, help="go back although old values fail their probes, or do not open")
@click.option("--yes", is_flag=True, help="do not ask which change is meant, or whose it is")
def rollout_undo(
    caller: Caller,
    group: str | None,
    resource: str | None,
    number: int | None,
    to: int | None,
    keys: bool | None,
    yes: bool,
    force: bool = False,
) -> None:
    """Return all hosts to the last good state at once.

    Undoes the open rollouts, or else the latest completed one, in each resource that the change touched.
    Without --rollout or --to it asks first, unless the newest change is stopped, waits, or is a single write
    of yours; a script then needs --yes. An undone write stays stopped until its keys get other values, or
    until `rollout resume --retry`; other writes go on.
    With --rollout, a completed rollout that others have followed goes back alone: its keys are put back,
    and the files follow, canary first.
    --resource without --rollout or --to leaves the other resources as they are.

    \b
    Examples:
      PROGRAM rollout undo web --keys && PROGRAM rollout status web --wait
      PROGRAM rollout undo web --resource nginx --rollout 12 --keys
      PROGRAM rollout undo web --resource nginx --to 11
    """
    paths = paths_of(caller, group)
    with caller.connect() as client:
        _check_group(client, caller, paths)
        old_agents.check_is_upgraded(read_overview(client, paths), caller.program)
        Undo(client, caller, paths, resource, number, to, keys=keys, yes=yes, is_forced=force).run()
