"""``etcd-py-agent rollout``: the state and history of a group's rollouts, and what people do about them."""

from __future__ import annotations

import json
import math
import sys
import time
from collections.abc import Sequence
from functools import partial

import click

from etcd_agent.cli.fleet import redraws, watch_option
from etcd_agent.cli.person import as_person, author
from etcd_agent.cli.support import CHANGES
from etcd_agent.cli.terminal import counted, echo, is_confirmed, is_interactive, json_option, progress
from etcd_agent.config.toml_table import duration
from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.operations.client import client_of
from etcd_client import Client, PermissionDenied
from etcd_client._fleet.operator import actions
from etcd_client._fleet.operator.errors import NotApplicable
from etcd_client._fleet.operator.queries import check_group_exists, read_group, read_history
from etcd_client._fleet.operator.restore_keys import plan_restore, restore_keys
from etcd_client._fleet.operator.status import GroupView
from etcd_client._fleet.operator.undo import plan_undo, request_undo
from etcd_client._fleet.operator.waiting import GroupObserver
from etcd_client._fleet.protocol.paths import Paths
from etcd_client._fleet.state.group import Group
from etcd_client._fleet.state.undo_scope import UndoTargets
from etcd_client._fleet.views.hosts import rows, table
from etcd_client._fleet.views.rollouts import group_document, group_lines, history_lines, rollout_document
from etcd_client.changeset import KeyChange

_SHOWN_KEYS = 20
_SHOWN_DOUBTS = 3


@click.group()
def rollout() -> None:
    """See and steer the changes of a group of hosts.

    GROUP is this host's if it is not given. On a machine without an agent, name the store and yourself with
    the options or variables of etcd-pyctl.
    """


_group = click.argument("group", required=False)
_resource = click.option("--resource", metavar="NAME", help="only the rollout of this resource")


def _paths(config: AgentConfig, group: str | None) -> Paths:
    """Return the keys of the given group, or of this host's. Raises ConfigError."""
    name = group or config.rollout.group
    if not name:
        where = f"{config.source} names no rollout.group" if config.source else "there is no agent.toml"
        raise ConfigError(f"{where}; expected GROUP")
    if not name.isprintable():
        raise ConfigError(f"GROUP: expected a printable name, not {name!r}")
    return Paths(config.rollout.prefix, name)


def _check_group(client: Client, config: AgentConfig, paths: Paths, *, is_refused: bool = False) -> None:
    """Warn of a group that no host has ever joined; with ``is_refused``, raise NotApplicable.

    A host's own group is never refused, so that it can be halted before the agent's first start.
    """
    try:
        check_group_exists(client, paths, config.report.prefix)
    except NotApplicable as error:
        if is_refused and paths.group != config.rollout.group:
            raise
        echo(f"warning: {error}", err=True)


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
    limit_s = _parse_timeout(timeout)
    with client_of(config) as client:
        _check_group(client, config, paths, is_refused=wait)
        new_observer = partial(GroupObserver, client, paths, config.report.prefix, resource)
        if watch:
            for _ in redraws(client, [paths.top, f"{config.report.prefix}/"], as_json):
                _show_status(new_observer(), as_json=as_json, is_watched=True)
        elif wait:
            sys.exit(_wait_and_show(new_observer(), limit_s, as_json=as_json))
        else:
            sys.exit(_show_status(new_observer(), as_json=as_json, is_watched=False))


def _parse_timeout(timeout: str | None) -> float:
    """Return the seconds of ``--timeout``; infinity without it."""
    try:
        return duration(timeout) if timeout else math.inf
    except ValueError as error:
        raise click.UsageError(f"--timeout: {error}") from None


def _show_status(observer: GroupObserver, *, as_json: bool, is_watched: bool) -> int:
    """Print the group as it is now, and return the exit status."""
    with progress("reading the reports of the hosts"):
        view = observer.look()
    _print_view(view, as_json=as_json, is_watched=is_watched)
    return CHANGES if view.trouble else 0


def _wait_and_show(observer: GroupObserver, limit_s: float, *, as_json: bool) -> int:
    """Wait for the hosts, print the group and what is still in doubt, and return the exit status."""
    with progress("waiting for the rollout"):
        view, doubts = observer.wait(limit_s)
    if not doubts and (roots := observer.unreadable_roots):
        subtrees = counted(len(roots), "subtree")
        echo(f"this user may not read {subtrees} such as {roots[0]}; their hosts report no change", err=True)
    _print_view(view, as_json=as_json, is_watched=False)
    for doubt in doubts[:_SHOWN_DOUBTS]:
        echo(f"not applied everywhere: {doubt.reason}", err=True)
    return CHANGES if view.trouble or doubts else 0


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
@as_person
def rollout_history(config: AgentConfig, group: str | None, resource: str | None, as_json: bool) -> None:
    """List the rollouts with start, end, result, keys, author and the hosts that were exposed."""
    with client_of(config) as client:
        _check_group(client, config, paths := _paths(config, group))
        history = [record for record in read_history(client, paths) if resource in (None, record.resource)]
    if as_json:
        click.echo(json.dumps({"rollouts": list(map(rollout_document, history))}, indent=1))
    else:
        echo(*history_lines(history))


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
        _check_group(client, config, paths, is_refused=True)
        actions.halt_group(client, paths, by=author(config), reason=reason, now=time.time())
    echo(f"group {paths.group} is halted")


@rollout.command("resume")
@_group
@as_person
def rollout_resume(config: AgentConfig, group: str | None) -> None:
    """End a halt or an undo. Hosts that rolled back still wait for a new value."""
    paths = _paths(config, group)
    with client_of(config) as client, progress("writing to the store"):
        _check_group(client, config, paths)
        halted = actions.resume_group(client, paths)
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
        _check_group(client, config, paths, is_refused=True)
        promoted = actions.promote(
            client, read_group(client, paths, resource), by=author(config), to_all=to_all
        )
    if not promoted:
        raise ConfigError(f"no rollout of group {paths.group} is {'in progress, ' * to_all}paused or blocked")
    for record in promoted:
        echo(f"rollout {record.resource} #{record.number} goes on" + " to all hosts" * to_all)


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
        _check_group(client, config, paths, is_refused=True)
        records = read_group(client, paths, None if to else resource)
        targets = plan_undo(client, records, to, resource)
        request_undo(client, records, targets, by=author(config))
        for name, number in targets.items():
            later = "" if number + 1 >= records.resources[name].progress.number else " and what followed it"
            echo(f"rollout {name} #{number + 1}{later} is being undone")
        is_wanted = keys or (keys is None and is_interactive())
        try:
            if is_wanted and _put_back(client, records, targets, is_sure=bool(keys)):
                return
        except PermissionDenied as error:
            raise ConfigError(
                f"the hosts go back, but no key was put back: {error}. Repeat it with your own --user"
            ) from None  # with the cause, it would be repeated with the agent's credentials
    echo(f"the keys are still the new ones: etcd-py-agent rollout undo {paths.group} --keys puts them back")


def _put_back(client: Client, group: Group, targets: UndoTargets, *, is_sure: bool) -> bool:
    """Show the keys of an undo and restore them. Returns False if the operator declines."""
    changes = plan_restore(client, group, targets)
    if not changes:
        echo("no key without a lease differs from the last good state")
        return True
    revision = restore_keys(client, group, targets, changes, partial(_confirm_keys, changes, is_sure=is_sure))
    if revision is None:
        return False
    echo(f"{counted(len(changes), 'key')} put back at revision {revision}")
    return True


def _confirm_keys(changes: Sequence[KeyChange], *, is_sure: bool) -> bool:
    """Print the first changes, and ask whether to write them unless ``--keys`` was given."""
    echo(*map(str, changes[:_SHOWN_KEYS]))
    if len(changes) > _SHOWN_KEYS:
        echo(f"and {len(changes) - _SHOWN_KEYS} more")
    return is_sure or is_confirmed(f"Put {counted(len(changes), 'key')} back?")
