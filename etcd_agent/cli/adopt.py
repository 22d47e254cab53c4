"""``etcd-py-agent adopt``: the options, the plan and the question. ``etcd_agent.adopt`` does the work."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import click

from etcd_agent.adopt import container as derived
from etcd_agent.adopt import main_file, running_agent, settings_files
from etcd_agent.adopt.adopter import Adopter, AdoptionPlan, Request
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.undo import Undo
from etcd_agent.adopt.whole_files import resource_for
from etcd_agent.apply.preview import Preview
from etcd_agent.cli import adopt_folder, agent_setup, container_option, group_option, preview
from etcd_agent.cli.adopt_confd import adopt_confd
from etcd_agent.cli.agent_setup import checked
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import store_of
from etcd_agent.cli.terminal import echo, progress, section
from etcd_agent.config import converters
from etcd_agent.config.agent_file import load
from etcd_agent.config.toml_edit import literal
from etcd_agent.daemon import logs
from etcd_agent.errors import AgentError, CheckError, ConfigError, HealthError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.put import guard_write
from etcd_agent.store.follower import Store
from etcd_common.connection_options import name_and_password
from etcd_common.display.streams import styled
from etcd_common.overrides import OF_VALUES, override_options, take_overrides


def _setting(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name.isidentifier():
        raise ValueError(f"expected NAME=VALUE, not {text!r}")
    return name, value


@click.command()
@click.argument("plugin", type=checked(converters.name))
@click.argument("path", required=False, type=click.Path())
@agent_setup.agent_options
@click.option("--user", metavar="NAME[:PASSWORD]", help="your user in the store, if the agent's cannot write")
@click.option(
    "--conf", type=click.Path(dir_okay=False), help="the service's main file, if it is not the usual"
)
@container_option.CONTAINER
@click.option(
    "--set",
    "settings",
    type=checked(_setting),
    multiple=True,
    metavar="NAME=VALUE",
    help='a plugin setting: text, or TOML such as false, 5 or ["a", "b"]',
)
@click.option("--reload", "unit", metavar="UNIT", help="for whole files: the unit to reload after a change")
@click.option("--check-cmd", metavar="COMMAND", help="for whole files: a command that tests PATH")
@click.option(
    "--layer",
    type=checked(agent_setup.key_prefix),
    metavar="KEY",
    help="for whole files: above this host's own files, such as /edge-hosts/%H",
)
@click.option("--health-url", metavar="URL", help="a further check: must answer 200 after each reload")
@click.option(
    "--prefix", type=checked(agent_setup.key_prefix), metavar="KEY", help="above the keys  [default: /PLUGIN]"
)
@click.option("--name", type=checked(converters.name), metavar="NAME", help="the resource  [default: PLUGIN]")
@click.option("--addresses", is_flag=True, help="also adopt proxy_pass and its like without an upstream")
@click.option(
    "--services",
    type=checked(agent_setup.key_prefix),
    metavar="KEY",
    help="add the instances that register below KEY/UPSTREAM; usually /services",
)
@click.option("--use-keys", is_flag=True, help="if existing keys differ from the files, follow the keys")
@click.option("--undo", is_flag=True, help="restore the files as they were before the last adopt")
@click.option("--dry-run", is_flag=True, help="show the plan, run the checks, and change nothing")
@click.option("--yes", is_flag=True, help="do not ask")
@click.option("--print-keys", is_flag=True, help="only print the new keys, for `etcd-pyctl apply`")
@override_options(*OF_VALUES)
@agent_setup.START
@click.pass_context
def adopt(context: click.Context, /, **options: Any) -> None:
    """Let nginx's upstreams or whole files follow keys, or replace confd.

    Moves the servers of each upstream block into keys, and writes the resource file, with a health check for
    each upstream's site. In your files only the server lines change: they become one include. It shows the
    plan and asks; then it checks, reloads and tests health, and restores everything if that fails. On further
    hosts it uses the existing keys. Run it again after you have added an upstream, or with other options.

    `adopt folder PATH` and `adopt file PATH` make each file a key below --prefix, with the same bytes. The
    first host stores its files. A further host shows how its own differ, and changes them only with
    --use-keys. nginx and HAProxy are recognised. --undo leaves the files as they are then.

    For confd, it takes over the credentials and the templates, and proves that they give the same files. It
    then stops confd and starts the agent, without a reload. --conf names confd.toml.

    \b
    Exit status:
      0  done, or nothing to do
      3  refused by a check, or existing keys differ; nothing was changed
      4  the store is unreachable; nothing was changed
      5  the reload or the health check failed; the old files were restored
      6  --dry-run: there are changes

    \b
    Examples:
      etcd-py-agent adopt nginx --dry-run
      etcd-py-agent adopt nginx --start
      etcd-py-agent adopt nginx --container web --start
      etcd-py-agent adopt nginx --undo
      etcd-py-agent adopt folder /etc/nginx --prefix /edge/ --start
      etcd-py-agent adopt confd --group web
    """
    logs.set_up("critical", "text")  # the command reports each failure itself
    options["overrides"] = take_overrides(options)
    place, name = agent_setup.place_of(context), options["name"] or options["plugin"]
    agent_setup.check_start(place, options)
    is_of_files = _is_of_files(options)
    if options["conf"] and not options["container"]:
        option = next(each for each in context.command.params if each.name == "conf")
        options["conf"] = agent_setup.EXISTING_FILE(options["conf"], option, context)
    if options["plugin"] == "confd":
        adopt_confd(place, options)
        return
    if options["undo"] and options["print_keys"]:
        raise click.UsageError("expected --undo or --print-keys, not both", context)
    if os.path.exists(place.path):
        load(place.path, place.instance)  # its errors have the real line numbers
    of_group = group_option.settings_for(place, options)
    agent_text = settings_files.agent_file(
        place, options, agent_setup.dns_options(context), defaults=of_group
    )
    draft = Draft(place, agent_text)
    request = _request(name, options)
    if options["undo"]:
        adopted = resource_for(draft.config, options["path"]) if is_of_files else None
        undo = Undo(draft, adopted.name if adopted else name)
        main_file.refuse_other(undo.resource, request.plugin, request.settings.get("conf"))
        _undo(undo, options)
        return
    config = _as_user(draft.config, options["user"])
    if config.backend.type == "etcd":
        raise ConfigError('adopt writes keys of v3: expected another backend than "etcd"')
    with store_of(config) as store:
        if is_of_files:
            of_files = adopt_folder.request_of(draft, options, request.settings)
            finish = partial(_finish, draft, options, is_first_group=of_group is not None)
            adopt_folder.adopt_files(draft, store, of_files, options, finish)
        else:
            _adopt(draft, store, _with_container(draft, request, options), options)


def _is_of_files(options: Mapping[str, Any]) -> bool:
    """Whether the command line is for whole files. Raises UsageError for a mixture."""
    is_of_files = options["plugin"] in adopt_folder.KINDS
    if is_of_files and not options["path"]:
        raise click.UsageError(f"expected the path of the {options['plugin']}")
    if not is_of_files and any(options[name] for name in adopt_folder.OWN_OPTIONS):
        raise click.UsageError(
            "a path, --reload, --check-cmd and --layer are for `adopt folder` and `adopt file`"
        )
    return is_of_files


def _with_container(draft: Draft, request: Request, options: Mapping[str, Any]) -> Request:
    is_new = all(resource.name != request.name for resource in draft.config.resources)
    if (is_new or options["container"]) and (container := container_option.chosen(options)):
        request = replace(request, of_container=derived.settings(container, request.plugin))
        if conf := request.settings.get("conf"):
            request = replace(request, settings={**request.settings, "conf": container.inside(conf) or conf})
    return request


def _as_user(config: AgentConfig, user: str | None) -> AgentConfig:
    if not user:
        return config
    name, password = name_and_password(user, None)
    if password is None:
        password = os.environ.get("ETCDCTL_PASSWORD") or click.prompt("Password", hide_input=True, err=True)
    credentials = replace(config.credentials, username=name, password_file=None, password=password)
    return replace(config, credentials=credentials)


def _request(name: str, options: Mapping[str, Any]) -> Request:
    settings = dict(options["settings"])
    if options["conf"]:
        settings["conf"] = os.path.abspath(options["conf"])
    return Request(
        plugin=options["plugin"],
        name=name,
        prefix=options["prefix"],
        settings=settings,
        health_url=options["health_url"],
        use_keys=options["use_keys"],
        addresses=options["addresses"],
        services=options["services"],
    )


def _adopt(draft: Draft, store: Store, request: Request, options: Mapping[str, Any]) -> None:
    adopter = Adopter(draft, store, request)
    with progress("reading the keys and the service's files"):
        plan = adopter.plan()
    if options["print_keys"]:
        for conflict in plan.adoption.conflicts:
            _warn(f"the existing keys differ: {conflict}")
        click.echo(json.dumps({key: value.decode() for key, value in plan.values.items()}, indent=2))
        return
    new_keys = [change for changes in plan.transactions for change in changes]
    guard_write(draft.config, store.client, new_keys, options["overrides"])
    with progress("trying the sites"):
        plan = adopter.with_health_checks(plan)
    _show(plan)
    if adopter.has_nothing_to_do(plan):
        show_denials(adopter.denials(plan))
        echo("There is nothing to adopt. Nothing was changed.")
        if options["start"] and not options["dry_run"]:
            agent_setup.start(draft.place)
        return
    keys = [plan.resource.prefix + key for key in plan.adoption.watched]
    remedy = "; if that is another application, give this host keys of its own with --prefix"
    preview.warn_of_other_readers(draft.config, store, keys, remedy)
    with progress("checking"):
        found = adopter.preview(plan)
    section(
        "The agent's files:",
        [
            f"{'change' if os.path.exists(path) else 'create':11s}{path}"
            for path in adopter.settings_files(plan)
        ],
    )
    _show_diff(found)
    agent_setup.warn_of_hidden(draft.place, draft.config, plan.adoption.writable)
    if not agent_setup.passes_in_sandbox(draft.place, partial(adopter.check_in_sandbox, plan)):
        _stop(CheckError.exit_status)
    agent_setup.ask(
        "Change these settings?" if plan.adopts_nothing else "Adopt these upstreams?",
        dry_run=options["dry_run"],
        yes=options["yes"],
    )
    is_first_group = group_option.settings_for(draft.place, options) is not None
    with progress("reloading"):
        adopted = adopter.carry_out(plan, found)
    echo("", f"Adopted: {adopted.detail}", *adopted.writes, "")
    _finish(draft, options, plan.resource, is_first_group=is_first_group)
    section(
        "To go back:", [adopter.undo_command(), f"# the old files are below {adopted.backup.folder}/files"]
    )


def _finish(draft: Draft, options: Mapping[str, Any], resource: Resource, *, is_first_group: bool) -> None:
    """Prepare the host's first group, and start or tell the agent."""
    if is_first_group:
        group_option.prepare(load(draft.place.path, draft.place.instance))
    if options["start"]:
        agent_setup.start(draft.place)
    else:
        _hand_over(draft, resource)


def _hand_over(draft: Draft, resource: Resource) -> None:
    """Tell the running agent, and print what is left to do."""
    place = draft.place
    try:
        with progress("waiting for the running agent"):
            answer = running_agent.tell(draft.config, resource)
    except AgentError as error:
        _warn(str(error))
        answer = None
    if running_agent.is_denied(draft.config, resource):
        roles = f"{place.command} roles"
        _warn(f"the agent's user may not read the keys yet; run the commands that `{roles}` prints")
    elif answer is not None and "error" in answer:
        _warn(f"the running agent does not follow the keys yet: {answer['error']}")
    elif answer is not None:
        echo(f"The running agent has loaded the resource: {answer['message']}", "")
    if place.is_packaged or answer is None:
        section("Next, so that the files follow their keys:", list(place.start_commands()))


def _undo(undo: Undo, options: Mapping[str, Any]) -> None:
    settings = undo.old_settings_files()
    found = undo.preview()
    section(
        "The agent's files:",
        [f"{'remove' if old is None else 'restore':11s}{path}" for path, old in settings.items()],
    )
    for path in undo.backup.outdated():
        _warn(f"the keys of {path} have changed since; the restored files have the servers of that time")
    _show_diff(found)
    agent_setup.ask("Restore these files?", dry_run=options["dry_run"], yes=options["yes"])
    with progress("restoring"):
        outcome = undo.carry_out(_warn)
    echo("", f"Restored: {outcome.detail or 'the service has the old files already'}")
    echo(f"The keys below {undo.resource.prefix} stay, because other hosts may follow them.")
    if outcome.findings.unhealthy:
        raise HealthError(outcome.findings.service_problem)


def _show(plan: AdoptionPlan) -> None:
    adoption = plan.adoption
    section("Will follow keys:", adoption.moved)
    section("Will also get the instances that register below:", [f"{key}/" for key in plan.services])
    section("New keys:", [f"{key} = {value.decode()}" for key, value in plan.values.items()])
    section("New settings:", [f"{name} = {literal(value)}" for name, value in adoption.settings.items()])
    section(
        "Health checks, which passed just now; a change that brings a status from 500 is rolled back:",
        [f"upstream {check.upstream}: {check}" for check in adoption.health_checks],
    )
    section("Gets no health check:", adoption.unchecked)
    section("The existing keys differ:", adoption.conflicts)
    section("Stays as it is:", adoption.unmoved)
    for warning in adoption.warnings:
        _warn(warning)


def _warn(text: str) -> None:
    echo(styled(f"warning: {text}", fg="yellow"), err=True)


def _stop(status: int) -> NoReturn:
    echo("Nothing was changed.", err=True)
    sys.exit(status)


def _show_diff(found: Preview) -> None:
    """Print the diff, and end the command if a check has failed."""
    preview.show([found])
    if found.error is not None:
        _stop(found.error.exit_status)
