"""The command ``group``: shows and sets the policy by which a group rolls its changes out."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import replace
from typing import Any

import click

from etcd_client import Client, changelog
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import Caller, json_option, paths_of
from etcd_fleet.commands.reviewing import changes_to_review, review, yes_option
from etcd_fleet.operator.actions import promotable
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.operator.groups import readable_groups
from etcd_fleet.operator.queries import check_group_exists, read_group
from etcd_fleet.operator.status import policy_warnings
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY, SETTINGS, GroupPolicy, is_stated
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.policy import Rollout
from etcd_fleet.state.group import Group
from etcd_fleet.state.policies import policy_in, write_policy
from etcd_fleet.views import policies
from etcd_fleet.views.hosts import age, table


@click.group()
def group() -> None:
    """See and set how groups of hosts roll changes out."""


@group.command("list")
@json_option
def group_list(caller: Caller, as_json: bool) -> None:
    """List the groups, with their policies.

    \b
    Example:
      PROGRAM group list
    """
    with caller.connect() as client:
        found = readable_groups(client, caller.rollout_prefix, caller.user)
        groups = [read_group(client, paths) for paths in found]
    if as_json:
        click.echo(json.dumps({"groups": list(map(_document, groups))}, indent=1))
        return
    rows = [["GROUP", "AGENTS", "POLICY"]]
    for each in groups:
        policy = policies.summary(policies.held_texts(each.policy or DEFAULT_POLICY))
        rows.append([each.paths.group, str(len(each.members)), policy or "none"])
    echo(*table(rows))


@group.command("show")
@click.argument("name", metavar="GROUP")
@json_option
def group_show(caller: Caller, name: str, as_json: bool) -> None:
    """Show a group's policy, and the settings in force.

    \b
    Example:
      PROGRAM group show web
    """
    paths = paths_of(caller, name)
    with caller.connect() as client:
        records = read_group(client, paths)
        if records.policy is None:
            check_group_exists(client, paths, caller.report_prefix)
    if as_json:
        click.echo(json.dumps(_document(records), indent=1))
    else:
        echo(*_lines(caller, records))


def _lines(caller: Caller, records: Group) -> Iterator[str]:
    """Yield what ``group show`` shows to a person."""
    policy = records.policy
    yield from policies.policy_lines(policy or DEFAULT_POLICY)
    if policy is None:
        yield f"{'author':<15} nobody; this is the default, which gives way to what agent.toml states"
    else:
        origin = "the default of invite, " if policy.is_default else ""
        yield f"{'author':<15} {origin}{policy.by}, {age(time.time() - policy.at)} ago"
        yield f"{'history':<15} {caller.program} history {records.paths.policy}"
    for resource, state in sorted(records.resources.items()):
        if state.settings is not None:
            texts = policies.setting_texts(state.settings.settings)
            yield f"in force for {resource}: {policies.summary(texts)}"
    for warning in policy_warnings(records):
        yield f"warning: {warning}"


def _document(records: Group) -> dict[str, Any]:
    """Return a group for ``--json``."""
    return {
        "group": records.paths.group,
        "agents": len(records.members),
        "policy": json.loads(dump(records.policy)) if records.policy else None,
        "warnings": list(policy_warnings(records)),
    }


def _parsed_by(parse: Callable[[str], Any]) -> Callable[[click.Context, click.Parameter, str | None], Any]:
    """Return the callback of an option whose text this function reads."""

    def callback(context: click.Context, option: click.Parameter, text: str | None) -> Any:
        try:
            return None if text is None else parse(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from error

    return callback


def _option(name: str, metavar: str, parse: Callable[[str], Any], text: str) -> Callable[[Any], Any]:
    """Return an option of ``group set``."""
    return click.option(name, metavar=metavar, callback=_parsed_by(parse), help=text)


@group.command("set")
@click.argument("name", metavar="GROUP")
@_option("--canary", "N|HOST,...", policies.parse_canary, "the hosts that change first, or none")
@_option("--waves", "HOSTS[:BAKE][:pause],...", policies.parse_waves, "the further stages, or none")
@_option("--bake", "DURATION", policies.parse_duration, "how long a host must stay healthy")
@_option("--reload-bake", "DURATION", policies.parse_duration, "with --bake: the time if nothing restarted")
@_option("--max-concurrent", "N|N%", policies.parse_concurrency, "how many hosts change at once")
@click.option("--max-failures", type=click.IntRange(0, 10**6), metavar="N", help="more rollbacks halt it")
@click.option("--on-failure", type=click.Choice(["halt", "undo"]), help="what follows a failure")
@click.option("--unset", multiple=True, type=click.Choice(list(SETTINGS)), help="leave it to agent.toml")
@click.option("-m", "--message", "note", default="", help="why: a note for the history")
@yes_option
def group_set(caller: Caller, name: str, unset: Sequence[str], note: str, yes: bool, **options: Any) -> None:
    """Change settings of a group's policy, which outranks agent.toml.

    The other settings stay. An open rollout follows the new policy at once, which may end its pause.

    \b
    Example:
      PROGRAM group set web --canary 1 --waves 10%:5m:pause,50% --bake 60s
    """
    paths, given = paths_of(caller, name), _given_settings(**options)
    if both := sorted(given.keys() & unset):
        raise click.UsageError(f"{both[0]}: expected a value or --unset, not both")
    if not given and not unset:
        raise click.UsageError("expected a setting, such as --canary 1")
    with caller.connect() as client:
        try:
            check_group_exists(client, paths, caller.report_prefix)
        except NotApplicable as error:  # A policy may come before the hosts.
            echo(f"warning: {error}", err=True)
        _review_stopped_rollouts(client, caller, paths, is_sure=yes)
        policy = _change(client, caller, paths, {**{setting: {} for setting in unset}, **given}, note)
        records = read_group(client, paths)
    echo(*policies.policy_lines(policy))
    if absent := sorted(set(policy.canary or ()) - records.living_hosts()):
        echo(f"warning: rollouts wait for canaries that are not in the group: {', '.join(absent)}", err=True)
    for warning in (*_displaced_settings(records, policy, given), *policy_warnings(records)):
        echo(f"warning: {warning}", err=True)


def _own_settings(records: Group) -> set[Rollout]:
    """Return the distinct rollout settings that the group's running hosts have in their own configuration
    files.
    """
    return {status.policy for name in records.resources for status in records.living(name).values()}


def _displaced_settings(records: Group, policy: GroupPolicy, given: Container[str]) -> Iterator[str]:
    """Yield a line for each setting that was not given now, and takes the place of what a host states."""
    hosts = _own_settings(records)
    for setting, text in policies.held_texts(policy).items():
        stated = {policies.setting_texts(own)[setting] for own in hosts if is_stated(own, setting)} - {text}
        if stated and setting not in given:
            yield f"the policy outranks {setting} = {min(stated)} of agent.toml; --unset {setting} ends that"


def _review_stopped_rollouts(client: Client, caller: Caller, paths: Paths, *, is_sure: bool) -> None:
    """List the changes that a new policy may release, and ask if they are other people's."""
    stopped = promotable(read_group(client, paths), to_all=False)
    for each in stopped:
        echo(
            f"rollout {each.resource} #{each.number} is {each.state}; the new policy may let it go on",
            err=True,
        )
    review(caller, changes_to_review(client, stopped), "Apply the policy to", is_sure=is_sure)


def _given_settings(
    *,
    canary: dict[str, Any] | None,
    max_concurrent: dict[str, Any] | None,
    bake: float | None,
    reload_bake: float | None,
    **plain: Any,
) -> dict[str, dict[str, Any]]:
    """Return the fields of each setting that the options give."""
    if reload_bake is not None and (bake is None or reload_bake > bake):
        raise click.UsageError("--reload-bake: expected it with a --bake that is at least as long")
    settings = {
        "canary": canary,
        "max_concurrent": max_concurrent,
        "bake": None if bake is None else {"bake_s": bake, "reload_bake_s": reload_bake},
        **{setting: {setting: value} for setting, value in plain.items() if value is not None},
    }
    return {setting: fields for setting, fields in settings.items() if fields is not None}


def _change(
    client: Client, caller: Caller, paths: Paths, settings: dict[str, dict[str, Any]], note: str
) -> GroupPolicy:
    """Give settings of the stored policy these fields, and return it. Raises NotApplicable after a race."""
    with needing(f"read and write {paths.policy} and {paths.policy_copy}", "--group", paths.group):
        stored = client.get(paths.policy)
        policy = policy_in(stored) or DEFAULT_POLICY
        if hosts := _own_settings(read_group(client, paths)):  # What is in force stays in force.
            policy = policy.yielding_to(list(hosts))
        for setting, fields in settings.items():
            policy = replace(policy.without(setting), **fields)
        policy = replace(policy, is_default=False, by=caller.signature(), at=round(time.time(), 3))
        if not write_policy(client, paths, policy, replaces=stored.mod_revision if stored else 0, note=note):
            raise NotApplicable(f"someone has just changed the policy of {paths.group}; nothing was written")
    if note and (warning := changelog.note_warning(client, note)):
        echo(warning, err=True)
    return policy
