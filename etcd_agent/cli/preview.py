"""``plan`` and ``put``: what a change of keys would do to the files of this host.

Both run an apply up to the point where files would be replaced, so they refuse what the agent would refuse.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import asdict, replace
from typing import Any

import click

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.preview import Change, Preview, readers
from etcd_agent.cli.person import as_person, check_access
from etcd_agent.cli.proposal import proposed_change
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import (
    CHANGES,
    LoadConfig,
    resource_arguments,
    selected,
    setting,
    store_of,
    unread,
)
from etcd_agent.cli.terminal import counted, echo, json_option, progress
from etcd_agent.config.resource_file import on_host
from etcd_agent.daemon import logs
from etcd_agent.errors import (
    ConfigError,
    SchemaError,
    printable,
)
from etcd_agent.model.results import ActionKind
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.other_readers import other_readers
from etcd_agent.operations.previews import preview_all
from etcd_agent.operations.put import Put, affected_resources, check_unread_values, guard_write
from etcd_agent.store.certificate_user import user_of
from etcd_agent.store.follower import Store
from etcd_client.changelog import note_warning
from etcd_common.display.questions import is_confirmed
from etcd_common.display.streams import joined, styled
from etcd_common.overrides import Override, override_options, take_overrides
from etcd_fleet.operator.undone import held_warnings

_MOST_HOSTS = 5
_SHOW_SECRETS = click.option(
    "--show-secrets", is_flag=True, help="do not mask private keys, passwords and declared secrets"
)
_STYLES: dict[str, dict[str, Any]] = {
    "--- /": {"bold": True},
    "+++ /": {"bold": True},
    "@@": {"fg": "cyan"},
    "+": {"fg": "green"},
    "-": {"fg": "red"},
    "#": {"fg": "yellow"},
}
"""The style of a line of a diff, by how the line starts; the first match is used."""


def _change(settings: Sequence[str], deleted: Sequence[str]) -> Change:
    """The change that a command line asks for. Raises ConfigError."""
    values = dict(map(setting, settings))
    for key in deleted:
        if not key.startswith("/"):
            raise ConfigError(f"--delete: expected an absolute key, not {key!r}")
        if key in values:
            raise ConfigError(f"{key!r} is both written and deleted: expected one of the two")
    return Change(values, deleted)


def _status(preview: Preview) -> int:
    """The exit status of ``plan`` for this resource alone."""
    if preview.error is not None:
        return preview.error.exit_status
    return 0 if preview.plan is None or preview.plan.empty else CHANGES


def previews(
    config: AgentConfig,
    store: Store,
    resources: Sequence[Resource],
    change: Change,
    *,
    check: bool = True,
    probe: bool = True,
    show_secrets: bool = False,
) -> list[Preview]:
    """Preview each resource, with a line of progress. Raises ConfigError; other errors are in the result."""
    with progress("planning"):
        return preview_all(
            config,
            store,
            resources,
            change,
            check=check,
            probe=probe,
            show_secrets=show_secrets,
            step=progress,
        )


def exit_status(found: Iterable[Preview]) -> int:
    """The exit status of ``plan``. An error has priority: ``CHANGES`` promises that nothing is refused."""
    return max(map(_status, found), key=lambda each: (each not in (0, CHANGES), each), default=0)


# --- views --------------------------------------------------------------------------------------------------


def _lines(preview: Preview) -> Iterator[str]:
    """The diff of a resource, and notes as comments."""
    made, name = preview.plan, preview.resource.name
    if made is None:
        return
    yield from preview.diff(made).split("\n")[:-1]
    yield from map(printable, _notes(preview, made, name))


def _notes(preview: Preview, made: Plan, name: str) -> Iterator[str]:
    if made.reload_pending:
        yield f"# {name}: a reload is pending"
    for dest in made.drift:
        yield f"# {dest}: changed externally since it was written (drift = {preview.resource.drift})"
    for warning in made.warnings:
        yield f"# {name}: warning: {warning}"
    if preview.held:
        yield f"# {name}: held, because exactly this was rolled back: {preview.held}"


def _coloured(line: str) -> str:
    """Style a line of a diff. Invisible characters are escaped, too: they may be all that differs."""
    text = "\t".join(map(printable, line.split("\t")))
    return next((styled(text, **style) for start, style in _STYLES.items() if line.startswith(start)), text)


def totals(found: Sequence[Preview]) -> dict[str, int]:
    """Numbers of resources, and of the files in the resources that would be accepted."""
    accepted = [each.plan for each in found if each.plan is not None and each.error is None]
    kinds = Counter(action.kind for made in accepted for action in made.actions)
    return {
        "resources": len(found),
        "changed": sum(_status(each) == CHANGES for each in found),
        "failed": sum(each.error is not None for each in found),
        "create": kinds[ActionKind.CREATE],
        "change": kinds[ActionKind.REPLACE] + kinds[ActionKind.ATTRIBUTES],
        "remove": kinds[ActionKind.REMOVE],
    }


def summary(found: Sequence[Preview], *, checked: bool) -> str:
    """``"Plan: 1 of 3 resources would change: 1 file to create, 0 to change, 0 to remove. ..."``."""
    count = totals(found)
    resources = counted(count["resources"], "resource")
    parts = []
    if count["changed"]:
        files = f"{counted(count['create'], 'file')} to create, {count['change']} to change"
        parts.append(f"{count['changed']} of {resources} would change: {files}, {count['remove']} to remove.")
    if count["failed"]:
        parts.append(styled(f"{count['failed']} of {resources} would fail.", fg="red"))
    elif count["changed"]:
        parts.append("No check failed." if checked else "The checks did not run.")
    return joined(" ", [styled("Plan:", bold=True), *(parts or [f"no changes in {resources}."])])


def show(found: Sequence[Preview], *, checked: bool = True) -> None:
    """Print the diffs, the errors (on standard error) and the summary."""
    terminal = sys.stdout.isatty()
    for preview in found:
        for line in _lines(preview):
            if terminal:
                echo(_coloured(line))
            else:
                click.echo(line, color=True)  # unchanged, so that patch(1) can use it
    _show_errors(found)
    echo(summary(found, checked=checked))


def _show_errors(found: Sequence[Preview]) -> None:
    show_denials(denial for preview in found for denial in preview.denials)
    for preview in found:
        if preview.error is not None:
            echo(styled(f"{preview.resource.name}: {preview.error}", fg="red"), err=True)


def _document(preview: Preview) -> dict[str, Any]:
    """A resource in ``plan --json``."""
    made = preview.plan
    files = (
        [
            {
                "path": action.dest,
                "action": str(action.kind),
                "diff": None if action.sensitive else preview.diff(replace(made, actions=(action,))),
            }
            for action in made.actions
        ]
        if made
        else []
    )
    return {
        "name": preview.resource.name,
        "revision": preview.snapshot.revision if preview.snapshot else None,
        "error": None if preview.error is None else str(preview.error),
        "held": preview.held or None,
        "reload_pending": made is not None and made.reload_pending,
        "drift": made.drift if made else (),
        "warnings": made.warnings if made else (),
        "selinux": [asdict(each) for each in preview.denials],
        "files": files,
    }


def warn_of_other_readers(config: AgentConfig, store: Store, keys: Sequence[str], remedy: str = "") -> None:
    """Name the groups and hosts outside this host's group that read the keys, or say that this is unknown."""
    found = other_readers(config, store.client, keys)
    names = [f"group {group}" for group in sorted(found.groups)]
    names += (f"host {host}" for host in sorted(found.hosts)[:_MOST_HOSTS])
    if len(found.hosts) > _MOST_HOSTS:
        names.append(counted(len(found.hosts) - _MOST_HOSTS, "more host"))
    if names:
        warning = f"warning: these keys are also read by {', '.join(names)}{remedy}"
        echo(styled(printable(warning), fg="yellow"), err=True)
    if found.unreadable:
        unreadable = " and ".join(found.unreadable)
        echo(f"Not checked whether other groups use these keys: {unreadable} cannot be read.", err=True)


def _warn_of_unread(config: AgentConfig, change: Change) -> list[str]:
    """Name the keys that no resource reads, and return them."""
    keys = [key for key in change.keys if not readers(config, key)]
    for key in keys:
        echo(styled(unread(config, key), fg="yellow"), err=True)
    return keys


# --- plan ---------------------------------------------------------------------------------------------------


def _as_host(config: AgentConfig, host: str | None, labels: Sequence[str]) -> AgentConfig:
    """The configuration as it would be on another host."""
    given = dict(label.split("=", 1) for label in labels if "=" in label)
    if len(given) != len(labels):
        raise ConfigError(f"--label: expected NAME=VALUE, not {next(x for x in labels if '=' not in x)!r}")
    host_id, known = host or config.host_id, {**config.labels, **given}
    try:
        resources = tuple(on_host(each, host_id, known) for each in config.resources)
    except ValueError as error:
        raise ConfigError(f"--label: {error}") from None
    return replace(config, host_id=host_id, labels=known, resources=resources)


@click.command()
@resource_arguments
@click.option("--set", "settings", multiple=True, metavar="KEY=VALUE", help="as if this key had this value")
@click.option("--delete", "deleted", multiple=True, metavar="KEY", help="as if this key did not exist")
@click.option(
    "--proposal", type=click.IntRange(1, 2**62), metavar="N", help="as if this proposal were approved"
)
@click.option("--host", metavar="ID", help="render as this host would; compared with the files here")
@click.option("--label", "labels", multiple=True, metavar="NAME=VALUE", help="a label of that host")
@click.option("--check/--no-check", default=True, help="run the checks of changed resources (default)")
@_SHOW_SECRETS
@json_option
@click.pass_obj
def plan(
    load_config: LoadConfig,
    names: Sequence[str],
    settings: Sequence[str],
    deleted: Sequence[str],
    proposal: int | None,
    host: str | None,
    labels: Sequence[str],
    check: bool,
    as_json: bool,
    show_secrets: bool,
) -> None:
    """Show what an apply would change, and change nothing.

    Prints a unified diff of the files of this host, runs the checks, and ends with a summary line. KEY is
    absolute, as in the store.

    Declared secrets are masked, and without --json also private keys and the passwords of URLs. If a secret
    has changed since the files were written, all removed lines are masked.

    Exit status 0: no changes; 6: changes; 3: they would be refused; 4: the store is unreachable.

    \b
    Examples:
      etcd-py-agent plan
      etcd-py-agent plan nginx --set /nginx/upstreams/app/servers/a=10.0.0.9:80
      etcd-py-agent plan --proposal 1204
      etcd-py-agent plan --json | jq -r '.resources[].files[].path'
    """
    config = _as_host(load_config(), host, labels)
    logs.set_up("warning", "text")
    change = _change(settings, deleted)
    if proposal and change.keys:
        raise ConfigError("--proposal excludes --set and --delete: expected one of them")
    with store_of(config) as store:
        if proposal:
            change = proposed_change(config, store.client, proposal)
        found = previews(
            config,
            store,
            selected(config, names),
            change,
            check=check,
            show_secrets=show_secrets,
        )
    unread_keys = _warn_of_unread(config, change)
    if as_json:
        document = {"summary": totals(found), "checked": check, "unread_keys": unread_keys}
        click.echo(json.dumps({**document, "resources": [_document(each) for each in found]}, indent=1))
    else:
        show(found, checked=check)
    sys.exit(exit_status(found))


# --- put ----------------------------------------------------------------------------------------------------


@click.command()
@click.argument("settings", metavar="[KEY=VALUE]...", nargs=-1)
@click.option("--delete", "deleted", multiple=True, metavar="KEY", help="delete this key")
@click.option("--plan", "planned", is_flag=True, help="show the diff and ask before writing")
@click.option("--yes", is_flag=True, help="with --plan: do not ask")
@click.option(
    "--force",
    is_flag=True,
    help="write even if a schema, template or check refuses, or a host cannot open a sealed value",
)
@override_options(Override.DELETIONS, Override.PLAIN, Override.CIPHERTEXT)
@click.option("-m", "--message", "note", default="", help="why: a note for `etcd-pyctl log`")
@_SHOW_SECRETS
@as_person
def put(
    config: AgentConfig,
    settings: Sequence[str],
    deleted: Sequence[str],
    planned: bool,
    yes: bool,
    note: str,
    show_secrets: bool,
    **options: Any,
) -> None:
    """Write keys, unless this host would refuse them.

    Checks the values against their schemas, renders the resources that read them, and runs the checks of
    these resources. Then it writes all keys in one transaction; with --plan only if none of them, and no key
    of these resources, has changed since the diff was made. On a machine without an agent nothing can be
    checked.

    An invited agent may only read, so give your own --user. Only this host's configuration and programs can
    check; `etcd-pyctl put --check` asks all hosts. A key that no resource here reads is written with a
    warning. Write keys that are valid only together in one `put`, even if the resource has a trigger.

    Exit status 3: refused, and nothing was written; 4: the store is unreachable.

    \b
    Examples:
      etcd-py-agent put /app/port=8080 /app/log/level=debug
      etcd-py-agent put --plan --delete /nginx/upstreams/app/servers/b
    """
    logs.set_up("warning", "text")
    change, overrides = _change(settings, deleted), take_overrides(options)
    change = replace(change, has_permit=Override.DELETIONS in overrides)
    if not change.keys:
        raise ConfigError("nothing to write: expected KEY=VALUE or --delete KEY")
    if config.backend.type == "etcd":
        raise ConfigError('put writes keys of v3: with backend = "etcd" use ETCDCTL_API=2 etcd-pyctl set')
    if not config.source:
        _put_unchecked(config, change, note, overrides, asks=planned and not yes)
        return
    affected = affected_resources(config, change)
    check_access(config, (top for resource in affected for top in resource.ranges), change.keys)
    with store_of(config) as store:
        pending = _prepare(config, store, change, overrides, guarded=planned)
        found = previews(config, store, affected, change, show_secrets=show_secrets)
        _warn_of_unread(config, change)
        if planned:
            show(found)
            warn_of_other_readers(config, store, change.keys)
        else:
            _show_errors(found)
        status = exit_status(found)
        if any(preview.snapshot is None for preview in found):
            sys.exit(status)
        try:
            check_unread_values(config, store, change)
        except SchemaError as error:
            echo(styled(str(error), fg="red"), err=True)
            status = error.exit_status
        if status not in (0, CHANGES) and Override.FORCE not in overrides:
            echo("Nothing was written. --force writes the keys in spite of this.", err=True)
            sys.exit(status)
        _write(store, pending, note, found, asks=planned and not yes)


def _put_unchecked(
    config: AgentConfig, change: Change, note: str, overrides: Collection[Override], *, asks: bool
) -> None:
    echo(styled("No host has checked this change: there is no agent on this machine.", fg="yellow"), err=True)
    with store_of(config) as store:
        pending = _prepare(config, store, change, overrides, guarded=asks)
        if asks:
            echo(*map(str, pending.changes), err=True)
            warn_of_other_readers(config, store, change.keys)
        _write(store, pending, note, (), asks=asks)


def _prepare(
    config: AgentConfig, store: Store, change: Change, overrides: Collection[Override], *, guarded: bool
) -> Put:
    pending = Put(store, change, guarded=guarded)
    pending.permits = guard_write(config, store.client, pending.changes, overrides)
    for key in pending.losing_leases:
        name = printable(key.decode(errors="surrogateescape"))
        echo(f"Warning: {name} has a lease, and put makes it permanent; `etcd-pyctl edit` keeps it", err=True)
    user = user_of(config.credentials)
    for warning in held_warnings(
        store.client, config.rollout.prefix, config.report.prefix, user, change.keys, program="etcd-py-agent"
    ):
        echo(warning, err=True)
    return pending


def _write(store: Store, pending: Put, note: str, found: Sequence[Preview], *, asks: bool) -> None:
    if asks and not is_confirmed("Write these keys?"):
        sys.exit(1)
    with progress("writing to the store"):
        revision = pending.write(note, found)
        if warning := note_warning(store.client, note):
            echo(warning, err=True)
    echo(f"written at revision {revision}")
