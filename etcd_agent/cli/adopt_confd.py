"""``etcd-py-agent adopt confd``: the plan and the questions. ``etcd_agent.adopt.confd`` does the work."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from etcd_agent.adopt import group_access, sandbox_check
from etcd_agent.adopt.confd import guards, installed, switch
from etcd_agent.adopt.confd.installed import Confd
from etcd_agent.adopt.confd.lag import GroupProgress
from etcd_agent.adopt.confd.proposal import Proposal, differences, propose
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.apply.preview import Preview
from etcd_agent.cli import agent_setup, preview
from etcd_agent.cli.support import store_of
from etcd_agent.cli.terminal import echo, progress, section
from etcd_agent.config.agent_file import load
from etcd_agent.errors import AgentError, CheckError, ConfigError, FilesError, StoreError
from etcd_agent.fleet.group_keys import read_last_good_keys
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.certificate_user import user_of
from etcd_client import EtcdError, PermissionDenied
from etcd_common.display.questions import is_confirmed, is_interactive
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.setup import SetupError, host
from etcd_fleet.views.policies import policy_lines

_NOT_FOR_CONFD = "user container settings health_url prefix name addresses services use_keys print_keys"
_WITHOUT_GROUP = "all hosts take a change at once, and there is no canary, no undo and no --check"
_WITHOUT_REPORTS = "`fleet` and --wait do not see this host"


def adopt_confd(place: AgentPlace, options: Mapping[str, Any]) -> None:
    """Move the host from confd to the agent, or back. Raises AgentError."""
    for name in (name for name in _NOT_FOR_CONFD.split() if options.get(name)):
        option = "set" if name == "settings" else name.replace("_", "-")
        raise ConfigError(f"--{option} has no meaning for confd, whose files have all settings")
    try:
        if place.is_packaged:
            host.require_unit(place.unit)
        if options["undo"]:
            _undo(place, options)
        else:
            _adopt(place, options)
    except SetupError as error:
        raise ConfigError(str(error)) from error
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error
    except OSError as error:
        raise FilesError(str(error)) from error


def _adopt(place: AgentPlace, options: Mapping[str, Any]) -> None:
    present = load(place.path, place.instance) if os.path.exists(place.path) else None
    if switch.Record.path(place).exists():
        _require_same(place, present, options)
        echo("confd is adopted already. Nothing was changed.")
        return
    if present and (present.resources or present.services or present.credentials.is_from_invitation):
        raise ConfigError(
            f"{place.path} is in use: give confd's files an agent of their own, with --instance"
        )
    confd = installed.find(options["conf"] and os.path.abspath(options["conf"]))
    with progress("converting, and comparing with confd's files"):
        proposal, different = propose(place, confd, options)
    if different:
        if isinstance(different[0].error, StoreError):
            raise different[0].error
        preview.show(different)
        raise CheckError(
            "the agent would not write the files that confd has written. If confd is only behind the keys, "
            "restart confd, and try again. Nothing was changed"
        )
    proposal = _with_permitted_settings(proposal, options)
    rollouts = GroupProgress()
    _require_last_good_files(proposal, rollouts)
    with progress("trying the sites"):
        proposal, lines = guards.with_guards(proposal)
    texts = switch.files_of(proposal, confd)
    section("The agent renders these files with the same bytes as confd:", lines)
    section("Notes:", proposal.notes)
    section("Files:", [f"{'change' if os.path.exists(path) else 'create':11s}{path}" for path in texts])
    question = "Stop confd, and start the agent?" if place.is_packaged else "Write these files?"
    agent_setup.ask(question, dry_run=options["dry_run"], yes=options["yes"])
    _require_last_good_files(proposal, rollouts)  # Keys may have changed during the question.
    _switch(proposal, confd, texts)
    section("From now on, edit templates and resources here:", [Draft(place, proposal.agent_text).confdir])
    section("To go back:", [f"{place.command} adopt confd --undo"])


def _require_same(place: AgentPlace, present: AgentConfig | None, options: Mapping[str, Any]) -> None:
    """Raise ConfigError if an earlier adoption is not in force, or had another group."""
    is_running = not place.is_packaged or host.unit_property(place.unit, "ActiveState") == "active"
    if present is None or not is_running or options["group"] not in (None, present.rollout.group):
        reason = "with another group" if is_running else "but the agent does not run"
        raise ConfigError(
            f"confd is adopted already, {reason}: run `{place.command} adopt confd --undo` first"
        )


def _with_permitted_settings(proposal: Proposal, options: Mapping[str, Any]) -> Proposal:
    """Turn on plans, and describe the store. Ends the command if the group needs permissions."""
    if options["group"]:
        proposal = proposal.with_settings({"rollout.answer_plans": True})
    with proposal.loaded() as config, store_of(config) as store:
        is_permitted = group_access.is_permitted(store.client, config)
        is_new = is_permitted and group_access.is_new_group(store.client, config)
    group, user = config.rollout.group, user_of(config.credentials)
    if group and not is_permitted:
        echo(*group_access.grant_commands(config))
        echo(
            f"The group {group} needs further permissions for {user}: run the output as root of etcd.",
            f"You can also go on without a group. Then {_WITHOUT_GROUP}; {_WITHOUT_REPORTS}.",
            err=True,
        )
        may_ask = is_interactive() and not options["yes"] and not options["dry_run"]
        if not (may_ask and is_confirmed("Go on without a group?")):
            echo("Nothing was changed.", err=True)
            sys.exit(CheckError.exit_status)
    lines = [
        f"{', '.join(config.nodes) or 'members from DNS'}, {f'as {user}' if user else 'without credentials'}"
    ]
    lines.append(f"group {group}" if group and is_permitted else f"no group: {_WITHOUT_GROUP}")
    if not is_permitted:
        lines.append(f"no reports, because the user cannot write: {_WITHOUT_REPORTS}")
        names = ("rollout.group", "rollout.answer_plans")
        proposal = proposal.with_settings(dict.fromkeys(names))
    section("The store:", lines)
    section("The new group gets this policy:", list(policy_lines(DEFAULT_POLICY)) if is_new else [])
    return proposal


def _require_last_good_files(proposal: Proposal, rollouts: GroupProgress) -> None:
    """Raise CheckError if the group would give this host older files than confd has written."""
    with proposal.loaded() as config, progress("waiting for rollouts"):
        group = config.rollout.group
        older = (
            rollouts.unaccepted(config, partial(differences, config, read_last_good_keys)) if group else []
        )
    if older:
        preview.show(older)
        raise CheckError(
            f"the group {group} has not accepted the present keys, so the agent would make these changes. "
            f"Try again when `etcd-pyctl rollout status {group} --wait` succeeds, or name a new group. "
            "Nothing was changed"
        )


def _switch(proposal: Proposal, confd: Confd, texts: Mapping[str, str]) -> None:
    """Write the files and change over. If a step fails, confd goes on."""
    place = proposal.place
    with ExitStack() as way_back:
        way_back.callback(_restore, place)
        switch.write(proposal, confd, texts)
        config = load(place.path, place.instance)
        cases = [sandbox_check.Case(resource) for resource in config.resources]
        check = partial(sandbox_check.check, place, proposal.agent_text, cases, {})
        if not agent_setup.passes_in_sandbox(place, check):
            raise CheckError("the agent's files were removed again, and confd goes on")
        with store_of(config) as store:
            group_access.give_default_policy(store.client, config)
        if place.is_packaged:
            switch.stop_confd(confd)
            agent_setup.start(place)
        way_back.pop_all()
    if not place.is_packaged:
        section("Next, stop confd, and start the agent:", list(place.start_commands()))
    elif any(each.file == confd.file for each in installed.running()):
        raise ConfigError("the agent runs, but something has started confd again: stop confd for good")
    elif not confd.unit:
        echo("warning: confd has no unit; remove whatever starts it, such as a line of cron", err=True)


def _restore(place: AgentPlace) -> None:
    if switch.Record.path(place).exists():
        switch.undo(place, switch.Record.read(place), None)


def _undo(place: AgentPlace, options: Mapping[str, Any]) -> None:
    if not switch.Record.path(place).exists():
        raise ConfigError("confd is not adopted on this host, so there is nothing to undo")
    record, config = switch.Record.read(place), None
    with suppress(ConfigError):  # An undo must also work after an interruption, or a wrong edit.
        config = load(place.path, place.instance)
    if config and (later := [each.source for each in config.resources if each.source not in record.files]):
        raise ConfigError(f"{later[0]} is not from confd, and would end with the agent: remove it first")
    os.environ.update(record.variables)
    with progress("waiting for rollouts"):
        stopped = GroupProgress().unaccepted(config, partial(_pending_changes, config)) if config else []
    if stopped:
        preview.show(stopped)
        raise CheckError(
            "confd would apply these changes at once, untested: correct the keys first, or the templates"
        )
    section(
        "Files:",
        [f"{'remove' if old is None else 'restore':11s}{path}" for path, old in record.files.items()],
    )
    agent_setup.ask("Go back to confd?", dry_run=options["dry_run"], yes=options["yes"])
    switch.undo(place, record, config, partial(_leave, config))
    echo(f"Started {record.unit}." if record.unit and place.is_packaged else "Start confd as before.")


def _pending_changes(config: AgentConfig) -> list[Preview]:
    return [each for each in differences(config) if each.plan and each.plan.actions]


def _leave(config: AgentConfig | None) -> None:
    """Take the host out of the fleet. Going back must also work without the store."""
    if config and config.report.enabled:
        try:
            with store_of(config) as store:
                group_access.leave(store.client, config)
        except (AgentError, EtcdError) as error:
            if isinstance(error, PermissionDenied) and not config.rollout.group:
                return  # This login has never reported.
            echo(f"warning: run `etcd-pyctl fleet --forget {config.host_id}` later: {error}", err=True)
