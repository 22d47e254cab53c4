"""The commands that change the files of this host: ``apply``, ``rollback``, ``accept-cluster``; and
``history``.

``apply``, ``rollback`` and ``accept-cluster`` send an order to the running agent if there is one, and
otherwise do the work themselves.
"""

from __future__ import annotations

import json
import math
import sys
import time
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import click

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.audit import Audit
from etcd_agent.cli.support import (
    LoadConfig,
    in_order,
    read,
    resource_argument,
    selected,
    store_of,
)
from etcd_agent.cli.terminal import echo, json_option, progress
from etcd_agent.cli.without_agent import OTHERS_GO_FIRST, group_applier, in_turn
from etcd_agent.daemon import logs, passes
from etcd_agent.daemon.control_client import order
from etcd_agent.daemon.passes import answer_of, applier_of
from etcd_agent.disk.locks import is_locked, state_lock
from etcd_agent.errors import FILES_STAY, AgentError, HealthError
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.store.layers import with_readable_layers

_PATIENCE_S = 20.0


@click.command()
@resource_argument
@click.option(
    "--force",
    is_flag=True,
    help="pass the guards, try what is held, write and reload whether anything changed or not",
)
@click.pass_obj
def apply(load_config: LoadConfig, name: str, force: bool) -> None:
    """Apply a resource now.

    The running agent does it if there is one.

    It also tries a change whose attempts are used up. In a rollout group it keeps the rules of the group,
    also with --force. If the change must wait there, the exit status is 6, and the running agent keeps
    --force until a key changes. Without a running agent, the command first waits 20 s for its turn.
    """
    config = load_config()
    (resource,) = selected(config, [name])
    arguments = {"resource": name, "force": "1" if force else ""}
    if is_locked(config.state_dir):
        _end(_order(config, "/apply", arguments, _limit_s(resource)))
    logs.set_up(config.log_level, config.log_format)
    with state_lock(config.state_dir), store_of(config) as store:
        config = with_readable_layers(config, store)
        (resource,) = selected(config, [name])
        with group_applier(config, store, [resource]) as applier, applier.ordered_logins(resource):
            try:
                outcome = _apply(config, store, applier, resource, force=force, patience_s=_PATIENCE_S)
            except AgentError as error:
                _end(answer_of(error))
    if outcome.wait_reason in OTHERS_GO_FIRST:
        echo(f"Other hosts go first. `etcd-py-agent once {name}` waits for them without a limit.", err=True)
    _end(answer_of(outcome))


def _apply(
    config: AgentConfig,
    store: Store,
    applier: ResourceApplier,
    resource: Resource,
    *,
    force: bool = False,
    patience_s: float = math.inf,
) -> PassOutcome:
    read_keys, run = partial(read, config, store, resource), partial(applier.run, resource, force=force)
    with progress(f"applying {resource.name}"):
        return in_turn(resource, read_keys, run, waits_while_stopped=False, patience_s=patience_s)


@click.command()
@resource_argument
@click.option("--to", "number", type=int, metavar="N", help="a generation of history; default: the newest")
@click.pass_obj
def rollback(load_config: LoadConfig, name: str, number: int | None) -> None:
    """Restore the previous files of a resource.

    Restores a saved generation of all its files, with check, reload and health check. The writes that it
    takes back are stopped on this host, until their keys get other values or until apply --force.

    Without --to, it refuses to restore files that a rollback or an undo has stopped. The command
    waits neither for a rollout slot nor for required resources.

    \b
    Examples:
      etcd-py-agent rollback nginx
      etcd-py-agent history nginx && etcd-py-agent rollback nginx --to 3
    """
    config = load_config()
    (resource,) = selected(config, [name])
    if is_locked(config.state_dir):
        arguments = {"resource": name, "to": "" if number is None else str(number)}
        _end_rollback(_order(config, "/rollback", arguments, _limit_s(resource)))
    logs.set_up(config.log_level, config.log_format)
    with state_lock(config.state_dir), progress(f"rolling back {name}"):
        outcome = applier_of(config).roll_back(resource, number)
    _end_rollback(answer_of(outcome))


def _end_rollback(answer: Mapping[str, Any]) -> NoReturn:
    """As ``_end``. If the service fails after this command, the files that stay are the old ones."""
    _end(
        {**answer, "exit_status": HealthError.exit_status} if answer["exit_status"] == FILES_STAY else answer
    )


@click.command("accept-cluster")
@click.pass_obj
def accept_cluster(load_config: LoadConfig) -> None:
    """Accept a replaced or restored store.

    The agent keeps its files if another cluster responds, or an older copy of the same. This command
    applies the keys that the store has now.
    """
    config = load_config()
    if is_locked(config.state_dir):
        _end(_order(config, "/accept-cluster", {}, 30.0))
    logs.set_up(config.log_level, config.log_format)
    config = replace(config, safety=replace(config.safety, accept_cluster=True))
    status = 0
    with state_lock(config.state_dir), store_of(config) as store:
        config = with_readable_layers(config, store)
        for resource in in_order(config.resources):
            try:
                with group_applier(config, store, [resource]) as applier:
                    outcome: PassOutcome | AgentError = _apply(config, store, applier, resource)
            except AgentError as error:
                outcome = error
            answer = answer_of(outcome)
            echo(f"{resource.name}: {answer.get('message') or answer.get('error')}")
            status = status or int(answer["exit_status"])
    sys.exit(status)


def _order(config: AgentConfig, path: str, arguments: dict[str, str], limit_s: float) -> Mapping[str, Any]:
    with progress("waiting for the running agent"):
        return order(config.state_dir, path, arguments, limit_s)


def _end(answer: Mapping[str, Any]) -> NoReturn:
    """Print the answer to an order and exit with its status."""
    if "error" in answer:
        echo(f"etcd-py-agent: {answer['error']}", err=True)
    else:
        echo(answer["message"])
    sys.exit(int(answer["exit_status"]))


def _limit_s(resource: Resource) -> float:
    return passes.limit_s(resource) + 60.0


@click.command()
@resource_argument
@json_option
@click.pass_obj
def history(load_config: LoadConfig, name: str, as_json: bool) -> None:
    """List the applies and saved generations of a resource."""
    config = load_config()
    (resource,) = selected(config, [name])
    logs.set_up("warning", "text")
    applier = applier_of(config)
    lines = Audit(f"{config.state_dir}/audit.jsonl").lines(name)
    generations = applier.history(resource)
    current = applier.manifest(resource).current
    if as_json:
        kept = [
            {
                "generation": each.number,
                "revision": each.content.revision,
                "files": sorted(each.content.files),
            }
            for each in generations
        ]
        document = {"resource": name, "revision": current.revision, "generations": kept, "applies": lines}
        click.echo(json.dumps(document, indent=1))
        return
    for line in lines:
        keys = ", ".join(line["keys"]) or "no key"
        error = f": {line['error']}" if line["error"] else ""
        revisions = " -> ".join(map(str, line["revisions"]))
        took = f"{revisions} in {line['duration_s']} s"
        echo(f"{_time(line['time'])} {line['result']:12s} {took}, {keys}{error}")
    echo(f"in force: revision {current.revision}")
    for each in generations:
        when = _time(each.applied_at) if each.applied_at else "before the first apply"
        echo(f"generation {each.number}: revision {each.content.revision}, {when}")


def _time(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(seconds))
