"""``etcd-py-agent adopt folder``: the plan and the question for whole files."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import click

from etcd_agent.adopt import sandbox_check, settings_files
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.one_apply import one_apply
from etcd_agent.adopt.take_over import take_over, writer_of
from etcd_agent.adopt.whole_files import FilesPlan, FilesRequest, plan_adoption, resource_for
from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.cli import agent_setup, container_option, preview
from etcd_agent.cli.terminal import counted, echo, progress, section
from etcd_agent.config.converters import NAME
from etcd_agent.errors import CheckError, ConfigError, GuardError, HealthError
from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.results import ActionKind
from etcd_agent.model.settings import Resource
from etcd_agent.operations.put import guard_write
from etcd_agent.store.follower import Store, declared_secrets
from etcd_agent.systemd import drop_in
from etcd_client._tools.sealed_text import has_plain_private_key
from etcd_client.changeset import KeyChange
from etcd_client.types import to_bytes
from etcd_common import whole_files
from etcd_common.display import printable

KINDS = ("folder", "file")
OWN_OPTIONS = ("path", "unit", "check_cmd", "layer")
_OF_UPSTREAMS = ("addresses", "services", "print_keys")


def request_of(draft: Draft, options: Mapping[str, Any], settings: Mapping[str, Any]) -> FilesRequest:
    """Return what the options ask for. Raises UsageError or an AgentError."""
    if given := next((name for name in _OF_UPSTREAMS if options[name]), None):
        raise click.UsageError(f"--{given.replace('_', '-')} is not for whole files")
    path = os.path.abspath(options["path"])
    present = resource_for(draft.config, path)
    prefix = options["prefix"] or (present and present.prefix.removeprefix(draft.config.prefix))
    if not prefix:
        raise click.UsageError("expected --prefix: the key above the files, such as /edge/")
    container = container_option.chosen({**options, "plugin": "none", "target": path})
    path = container_option.target_for(container, "none", path) if container else path
    if not os.path.exists(path) or path == "/":
        raise ConfigError(f"{path}: expected a file, or a directory, which may be empty")
    name = options["name"] or "-".join(NAME.findall(prefix))[:100] or "files"
    return FilesRequest(
        path=path,
        name=name,
        prefix=prefix,
        layer=options["layer"],
        unit=options["unit"],
        check_cmd=options["check_cmd"],
        health_url=options["health_url"],
        container=container,
        settings=settings,
    )


def adopt_files(
    draft: Draft,
    store: Store,
    request: FilesRequest,
    options: Mapping[str, Any],
    hand_over: Callable[[Resource], None],
) -> None:
    """Show the plan, ask, and take the files over. ``hand_over`` starts or tells the agent."""
    place, config = draft.place, draft.config
    with progress("reading the keys and the files"):
        plan = plan_adoption(draft, store, request)
    resource = plan.resource
    new_keys = [KeyChange(to_bytes(key), value) for key, value in plan.new_values.items()]
    guard_write(config, store.client, new_keys, options["overrides"])
    _show(plan, request.path)
    with progress("checking"):
        found = _preview(draft, store, plan)
    changed = _differences(found, may_differ=options["use_keys"])
    health = resource.health
    if health.http and not changed and (reason := http_problem(health.http, health.expect, health.timeout_s)):
        raise HealthError(f"--health-url {health.http}: {reason}. Nothing was changed")
    drop_ins = _drop_ins(draft, resource)
    texts = {place.path: draft.agent_text, **drop_ins, resource.source: plan.text}
    texts = {path: text for path, text in texts.items() if settings_files.would_change(path, text)}
    agent_setup.warn_of_hidden(place, config, [request.path])
    check = partial(sandbox_check.check, place, draft.agent_text, [sandbox_check.Case(resource, plan.keys)])
    if not agent_setup.passes_in_sandbox(place, partial(check, drop_ins)):
        echo("Nothing was changed.", err=True)
        sys.exit(CheckError.exit_status)
    if not (texts or changed or plan.new_values or plan.links):
        echo("The files are adopted already. Nothing was changed.")
        if options["start"] and not options["dry_run"]:
            agent_setup.start(place)
        return
    with writer_of(store.client, plan) as writer:
        agent_setup.ask("Adopt these files?", dry_run=options["dry_run"], yes=options["yes"])
        with progress("taking the files over"):
            done, backup = take_over(config, plan, writer, texts, changed)
    echo("", *done, *[f"saved      the old files below {backup.folder}/files"] * bool(changed), "")
    hand_over(resource)


def _preview(draft: Draft, store: Store, plan: FilesPlan) -> Preview:
    """Plan the apply, and run its checks even if no file differs. Raises CheckError for equal files."""
    with one_apply(draft.config, plan.resource, plan.resource.templates, {}) as apply:
        secrets = declared_secrets(store).with_undeclared()
        found = preview_of(apply.applier, apply.resource, lambda _: plan.keys, Change(), declared=secrets)
        if found.plan is not None and found.error is None and not found.plan.actions:
            try:
                apply.check(found.plan, plan.keys)
            except CheckError as error:
                raise CheckError(f"{error}. Nothing was changed") from error
        return found


def _differences(found: Preview, *, may_differ: bool) -> list[str]:
    """Show how the keys would change the files, and return their paths. Ends the command at a refusal."""
    if found.error is None and found.plan is not None and not found.plan.actions:
        return []
    preview.show([found])
    if found.error is not None or found.plan is None:
        echo("Nothing was changed.", err=True)
        sys.exit(found.error.exit_status if found.error else 1)
    differing = [action.dest for action in found.plan.actions if action.kind is not ActionKind.ATTRIBUTES]
    if differing and not may_differ:
        raise GuardError(
            f"the keys would change {counted(len(differing), 'file')} of this host, as shown above. Nothing "
            "was changed. Follow the keys with --use-keys; a --layer can keep files of its own"
        )
    return list(found.plan.changed)


def _drop_ins(draft: Draft, resource: Resource) -> dict[str, str]:
    place, config, template = draft.place, draft.config, resource.templates[0]
    if not place.is_packaged:
        return {}
    folders = [sandbox_check.written_folder(template.dest)]
    lines = sandbox_check.needed_directives(place, config, resource, folders)
    if resource.check.cmd is not None:  # Many programs list the host's addresses to check a file.
        lines.append("RestrictAddressFamilies=AF_NETLINK")
    return {place.drop_in_path(config, f"{resource.name}-adopted"): drop_in.text_of(resource.name, lines)}


def _show(plan: FilesPlan, path: str) -> None:
    prefix = f"{plan.resource.prefix}/"
    count = len(plan.new_values.keys() - {prefix + name for name in whole_files.DECLARATIONS})
    stored = f"This host stores {counted(count, 'file')} there." if count else ""
    private = whole_files.names_in(plan.new_values.get(prefix + whole_files.PRIVATE, b""))
    echo(f"{printable(path)} will follow the keys below {prefix}. {stored}".rstrip(), "")
    section("These links become copies, which follow their targets:", list(map(printable, plan.links)))
    section(
        "These private keys would be stored unsealed, and stay in the history. With a key pair from "
        "`etcd-pyctl secret keygen`, adopt seals them:",
        [printable(key) for key, value in plan.new_values.items() if has_plain_private_key(key, value)],
    )
    section(
        "These files will be private on all hosts, but plain in the store and in git. With a key pair, adopt "
        "seals them:",
        [printable(prefix + name) for name in sorted(private)],
    )
    section("Stays as it is:", [printable(f"{each}: {reason}") for each, reason in plan.left.items()])
    section("Each change is tested:", [*plan.guards, *_own_tests(plan.resource)])
    section("Is not tested:", [] if plan.guards else list(_untested(plan.resource)))
    echo(f"Whoever may write {prefix} configures this service, and so can run code as its user, often root.")


def _own_tests(resource: Resource) -> Iterator[str]:
    if command := resource.check.cmd:
        yield printable(f"before the files change: {command}")
    if resource.reload.unit or resource.reload.container:
        yield f"{resource.reload.unit or resource.reload.container} is reloaded, and must keep running"
    if resource.health.http:
        yield f"{resource.health.http} must answer {resource.health.expect}"


def _untested(resource: Resource) -> Iterator[str]:
    if not resource.reload.configured:
        yield "no service is reloaded; name its unit with --reload"
    if resource.check.cmd is None:
        yield "the syntax of new files; give a command with --check-cmd"
    elif "AGENT_FOLDER" in str(resource.check.cmd):
        yield "a file that another file includes by its absolute path: the check misses its changes"
    if not resource.health.configured:
        yield "whether the service still answers; give a URL with --health-url"
    yield "the servers that the files point to"
