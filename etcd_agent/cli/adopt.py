"""``etcd-py-agent adopt``: takes a service that runs today to keys, and back with ``--undo``.

The plugin proposes the change (``agent_adopt``); this module shows it and carries it out. The order is:
backup, the service's files, keys, the agent's files. The keys come after the reload and the health check,
because another host may use them as soon as they exist, so they could not be taken back. The resource file
comes after the keys, because an agent would write upstreams without servers until then. After a kill at any
point the service's files are valid, and the same command completes the work.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from etcd_agent.apply.preview import Preview
from etcd_agent.cli import adopt_backup, agent_setup, preview, terminal
from etcd_agent.cli.adopt_backup import Backup, digests
from etcd_agent.cli.adopt_draft import Draft, OneApply, extended, new_resource, one_apply
from etcd_agent.cli.agent_setup import Place, checked
from etcd_agent.cli.person import error_of
from etcd_agent.cli.samples import with_settings
from etcd_agent.cli.selinux import show_denials
from etcd_agent.cli.support import CHANGES, read, store_of
from etcd_agent.cli.terminal import echo, progress
from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.daemon import logs
from etcd_agent.daemon.http import order
from etcd_agent.daemon.passes import applier_of, builtin_plugins, limit_s
from etcd_agent.daemon.status import read_status
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.locks import is_locked, state_lock
from etcd_agent.errors import AgentError, ConfigError, GuardError
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.store.keyspace import View
from etcd_client import EtcdError, PermissionDenied, changeset
from etcd_client.types import to_bytes
from etcd_common.display.streams import styled


def _setting(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name.isidentifier():
        raise ValueError(f"expected NAME=VALUE, not {text!r}")
    return name, value


@click.command()
@click.argument("plugin", type=checked(converters.name))
@agent_setup.agent_options
@click.option("--user", metavar="NAME[:PASSWORD]", help="your user in the store, if the agent's cannot write")
@click.option(
    "--conf", type=agent_setup.EXISTING_FILE, help="the service's main file, if it is not the usual"
)
@click.option(
    "--set", "settings", type=checked(_setting), multiple=True, metavar="NAME=VALUE", help="a plugin setting"
)
@click.option("--health-url", metavar="URL", help="must answer 200 after this reload and each later one")
@click.option(
    "--prefix", type=checked(agent_setup.key_prefix), metavar="KEY", help="above the keys  [default: /PLUGIN]"
)
@click.option("--name", type=checked(converters.name), metavar="NAME", help="the resource  [default: PLUGIN]")
@click.option("--use-keys", is_flag=True, help="if existing keys differ from the files, follow the keys")
@click.option("--undo", is_flag=True, help="restore the files as they were before the last adopt")
@click.option("--dry-run", is_flag=True, help="show the plan, run the checks, and change nothing")
@click.option("--yes", is_flag=True, help="do not ask")
@click.pass_context
def adopt(context: click.Context, /, **options: Any) -> None:
    """Let the upstreams of a running nginx follow keys.

    Moves the servers of each upstream block into keys, and writes the resource file. In your files only the
    server lines change: they become one include. It shows the plan and asks; then it checks, reloads and
    tests health, and restores everything if that fails. On further hosts it uses the existing keys. Run it
    again after you have added an upstream.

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
      etcd-py-agent adopt nginx --store https://10.0.0.1:2379 \\
          --cacert ca.crt --cert web1.crt --key web1.key --health-url http://localhost/
      etcd-py-agent adopt nginx --undo
    """
    logs.set_up("critical", "text")  # the command reports each failure itself
    place, name = Place.of(context), options["name"] or options["plugin"]
    if os.path.exists(place.path):
        load(place.path, place.instance)  # its errors have the real line numbers
    agent_text = agent_setup.agent_file(place, options, agent_setup.dns_options(context))
    draft = Draft(place, agent_text)
    if options["undo"]:
        _undo(draft, name, options)
        return
    config = _as_user(draft.config, options["user"])
    if config.backend.type == "etcd":
        raise ConfigError('adopt writes keys of v3: expected another backend than "etcd"')
    with store_of(config) as store:
        _Adopter(place, draft, agent_text, store, name, options).run()


def _as_user(config: AgentConfig, user: str | None) -> AgentConfig:
    if not user:
        return config
    name, colon, password = user.partition(":")
    if not colon:
        password = os.environ.get("ETCDCTL_PASSWORD") or click.prompt("Password", hide_input=True, err=True)
    credentials = replace(config.credentials, username=name, password_file=None, password=password)
    return replace(config, credentials=credentials)


@dataclass(frozen=True, slots=True)
class _Plan:
    """``resource`` is that of ``text``. ``stored`` are the keys in the store, ``values`` the new ones."""

    adoption: Adoption
    resource: Resource
    text: str
    stored: Snapshot
    values: Mapping[str, bytes]

    @property
    def changes(self) -> list[changeset.KeyChange]:
        return [changeset.KeyChange(to_bytes(key), value) for key, value in self.values.items()]


class _Adopter:
    def __init__(
        self, place: Place, draft: Draft, agent_text: str, store: Store, name: str, options: Mapping[str, Any]
    ) -> None:
        self._place, self._draft, self._config = place, draft, draft.config
        self._agent_text = agent_text
        self._store = store
        self._options = options
        self._plugin: str = options["plugin"]
        self._plugins = PluginSet(self._config.plugins, builtin_plugins())
        able = [each for each, _, _ in self._plugins.implementing("agent_adopt")]
        if self._plugin not in able:
            raise ConfigError(
                f"adopt: expected a plugin that can adopt ({', '.join(able)}), not {self._plugin!r}"
            )
        self._text, self._resource = self._resource_so_far(name)
        self._plugins.check_settings(self._resource)

    def run(self) -> None:
        plan = self._plan()
        _show(plan)
        if not plan.adoption.templates:
            with self._one_apply(plan) as apply:
                show_denials(apply.applier.denials(plan.resource))
            echo("There is nothing to adopt. Nothing was changed.")
            return
        self._refuse_conflicts(plan)
        found = self._preview(plan)
        settings = self._settings_files(plan)
        _section("The agent's files:", [_said_of(path, text) for path, text in settings.items()])
        _show_and_ask(found, "Adopt these upstreams?", self._options)
        with _changing(self._config), ExitStack() as undo:
            # A person may have thought for long, and other hosts may have run the same command meanwhile.
            shown, plan = plan, self._plan()
            if (plan.adoption.files, plan.text) != (shown.adoption.files, shown.text):
                raise GuardError("a file has changed since the plan; nothing was changed")
            self._refuse_conflicts(plan)
            earlier = adopt_backup.latest(self._config.state_dir, plan.resource.name)
            backup = self._backup(plan, found, settings)
            backup.save()
            try:
                detail = self._apply(plan, backup, undo)
                done = [self._write_keys(plan)]
                done += [agent_setup.write(path, text, undo, force=True) for path, text in settings.items()]
            except AgentError as error:
                try:
                    undo.close()
                except AgentError as again:
                    remedy = f"try `{self._undo_command()}`; the old files are below {backup.folder}/files"
                    raise AgentError(
                        f"{error}; restoring the old files failed too ({again}); {remedy}"
                    ) from error
                backup.remove()
                raise type(error)(f"{error}; all files are as before") from error
            undo.pop_all()
            backup.complete(earlier)
        echo("", f"Adopted: {detail}", *done, "")
        self._say_what_follows(plan, backup)

    def _resource_so_far(self, name: str) -> tuple[str, Resource]:
        """The text of the resource's file with the options, and its resource. A new one has no templates."""
        options, plugin = self._options, self._plugin
        present = next((each for each in self._config.resources if each.name == name), None)
        path = present.source if present else f"{self._draft.confdir}/conf.d/{name}.toml"
        if present is None and os.path.lexists(path):
            raise ConfigError(f"{path} is the file of another resource: choose another --name")
        if present is not None and present.settings(plugin) is None:
            raise ConfigError(f"{path}: the resource {name} has no [plugins.{plugin}]: choose another --name")
        if present and options["prefix"] and present.prefix != self._config.prefix + options["prefix"]:
            raise ConfigError(
                f"{path} has the prefix {present.prefix}: omit --prefix, or choose another --name"
            )
        text = tables.read_text(path) if present else new_resource(plugin, options["prefix"] or f"/{plugin}")
        given = dict(options["settings"])
        if options["conf"]:
            given["conf"] = os.path.abspath(options["conf"])
        settings = {f"plugins.{plugin}.{each}": value for each, value in given.items()}
        if options["health_url"]:
            settings["health.http"] = options["health_url"]
        text = with_settings(text, settings, path)
        return text, self._draft.resource(path, text, has_templates=present is not None)

    def _plan(self) -> _Plan:
        before = self._resource
        everything = replace(before, keys=("",), plugins={self._plugin: before.plugins[self._plugin]})
        stored = read(self._config, self._store, everything)
        adoption: Adoption = self._plugins.provide(
            "agent_adopt", resource=everything, keys=View(everything, stored), generated=self._generated()
        )
        values = {before.prefix + key: value.encode() for key, value in adoption.keys.items()}
        if not adoption.templates:
            return _Plan(adoption, before, self._text, stored, values)
        text = extended(self._text, before, self._plugin, adoption)
        resource = self._draft.resource(before.source, text)
        return _Plan(adoption, resource, text, read(self._config, self._store, resource), values)

    def _generated(self) -> set[str]:
        """The files that the resources of this agent write."""
        resources = self._config.resources
        dests = [template.dest for each in resources for template in each.templates]
        if many := [each for each in resources if any(template.for_each for template in each.templates)]:
            applier = applier_of(self._config)
            dests += (dest for each in many for dest in applier.manifest(each).owned)
        return set(map(os.path.realpath, dests))

    def _refuse_conflicts(self, plan: _Plan) -> None:
        # A resource with another template has other content, which ends the hold of a rollback.
        bad = applier_of(self._config).manifest(self._resource).bad if self._resource.templates else None
        if bad is not None and bad.is_by_hand:
            name = self._resource.name
            raise GuardError(
                f"the resource {name} was {bad.error}, and adopt would apply its present keys again. Nothing "
                "was changed. Correct the keys first, or accept them: "
                f"{self._place.command} apply --force {name}"
            )
        if plan.adoption.conflicts and not self._options["use_keys"]:
            raise GuardError(
                f"the existing keys differ: {plan.adoption.conflicts[0]}. Nothing was changed. "
                "Follow the keys with --use-keys, or give this host keys of its own with --prefix"
            )

    def _preview(self, plan: _Plan) -> Preview:
        """Also raises if the store would refuse the keys."""
        try:
            changeset.check(self._store.client, plan.changes)
        except EtcdError as error:
            raise _store_error(error) from error
        with self._one_apply(plan) as apply, progress("checking"):
            return apply.preview(plan.stored, plan.values)

    def _one_apply(self, plan: _Plan) -> contextlib.AbstractContextManager[OneApply]:
        new = [each for each in plan.resource.templates if each.dest in plan.adoption.templates]
        return one_apply(self._config, plan.resource, new, plan.adoption.files)

    def _settings_files(self, plan: _Plan) -> dict[str, str]:
        """The texts of the agent's own files that change, by path. The resource file is the last."""
        texts = {self._place.path: self._agent_text}
        if self._place.is_packaged:
            name = plan.resource.name
            path = self._place.drop_in_path(self._config, f"{name}-adopted")
            texts[path] = agent_setup.drop_in(name, plan.adoption.writable)
        texts[plan.resource.source] = plan.text
        return {path: text for path, text in texts.items() if _said_of(path, text)}

    def _backup(self, plan: _Plan, found: Preview, settings: Mapping[str, str]) -> Backup:
        assert found.plan is not None
        # agent.toml stays at --undo: other resources may have come to need it.
        own = {path: os.fsencode(text) for path, text in settings.items() if path != self._place.path}
        new = plan.adoption.templates.keys() - {each.dest for each in self._resource.templates}
        rendered = {each.dest: each.content for each in found.plan.files if each.dest in new}
        return Backup(
            folder=adopt_backup.next_folder(self._config.state_dir, plan.resource.name),
            source=plan.resource.source,
            resource=plan.text,
            service_files=digests(plan.adoption.files),
            settings_files=digests(own),
            rendered_files=digests(rendered),
        )

    def _apply(self, plan: _Plan, backup: Backup, undo: ExitStack) -> str:
        """Change the service's files, and add their restoration to ``undo``. Returns what the reload said."""
        new = [dest for dest in plan.adoption.templates if not os.path.exists(dest)]

        @undo.callback
        def restore() -> None:
            if _old_service_files(backup):  # a failed apply has usually restored them itself
                _restore_service(self._config, plan.resource, backup)
            _remove_rendered(new)

        with self._one_apply(plan) as apply, progress("reloading"):
            return apply.run(plan.stored, plan.values).detail or "the service has these files already"

    def _write_keys(self, plan: _Plan) -> str:
        """Hosts that adopt at the same time write the same keys; the first of them wins."""
        client, changes = self._store.client, plan.changes
        if not changes:
            return "unchanged  the keys"
        try:
            try:
                revision = changeset.write(client, changes, note=f"adopted from {self._config.host_id}")
            except changeset.KeysChanged:
                again = self._plan()
                if again.adoption.conflicts or again.values:
                    raise
                return "unchanged  the keys: another host has just written the same"
        except EtcdError as error:
            raise _store_error(error) from error
        return f"created    {terminal.counted(len(changes), 'key')} at revision {revision}"

    def _say_what_follows(self, plan: _Plan, backup: Backup) -> None:
        place = self._place
        agent_setup.warn_of_hidden(place, self._config, plan.adoption.writable)
        answer = _tell_agent(self._config, plan.resource)
        if _is_denied(self._config, plan.resource):
            roles = f"{place.command} roles"
            _warn(f"the agent's user may not read the keys yet; run the commands that `{roles}` prints")
        elif answer is not None and "error" in answer:
            _warn(f"the running agent does not follow the keys yet: {answer['error']}")
        elif answer is not None:
            echo(f"The running agent has loaded the resource: {answer['message']}", "")
        if place.is_packaged or answer is None:
            _section("Next, so that the files follow their keys:", list(place.start_commands()))
        _section("To go back:", [self._undo_command(), f"# the old files are below {backup.folder}/files"])

    def _undo_command(self) -> str:
        name = self._resource.name
        return (
            f"{self._place.command} adopt {self._plugin}{f' --name {name}' * (name != self._plugin)} --undo"
        )


def _store_error(error: EtcdError) -> AgentError:
    if isinstance(error, changeset.KeysChanged | changeset.TooLarge):
        return GuardError(str(error))
    if isinstance(error, PermissionDenied):  # here --cert and --key would be the agent's
        return ConfigError(f"store: {error}; name a user who may write these keys with --user")
    return error_of(error)


# --- going back ---------------------------------------------------------------------------------------------


def _undo(draft: Draft, name: str, options: Mapping[str, Any]) -> None:
    """Needs no store. The keys stay, because other hosts may follow them."""
    config = draft.config
    backup = adopt_backup.latest(config.state_dir, name)
    if backup is None:
        raise ConfigError(
            f"there is nothing to undo: no adopt of the resource {name} is saved in {config.state_dir}"
        )
    resource = draft.resource(backup.source, backup.resource)
    settings = backup.originals(backup.settings_files)
    with one_apply(config, resource, (), _old_service_files(backup)) as apply:
        found = apply.preview()
    _section(
        "The agent's files:",
        [f"{'remove' if old is None else 'restore':11s}{path}" for path, old in settings.items()],
    )
    for path in backup.outdated():
        _warn(f"the keys of {path} have changed since; the restored files have the servers of that time")
    _show_and_ask(found, "Restore these files?", options)
    with _changing(config):
        detail = _restore_service(config, resource, backup)
        for path, old in backup.originals(backup.settings_files).items():
            _restore(path, old)
        echo("", f"Restored: {detail}")
        _tell_agent(config, resource)  # first, or it would write the removed files again
        # Without an edit of ours the administrator's files included these before.
        _remove_rendered(list(backup.rendered_files) if backup.service_files else [])
        backup.remove()
    echo(f"The keys below {resource.prefix} stay, because other hosts may follow them.")


def _old_service_files(backup: Backup) -> dict[str, bytes]:
    return {path: old for path, old in backup.originals(backup.service_files).items() if old is not None}


def _restore_service(config: AgentConfig, resource: Resource, backup: Backup) -> str:
    with one_apply(config, resource, (), _old_service_files(backup)) as apply, progress("restoring"):
        return apply.run().detail or "the service has the old files already"


def _restore(path: str, content: bytes | None) -> None:
    files = FileSystem()
    state = files.read(path)
    if state is not None and content is not None:
        files.write(path, replace(state, content=content))
    else:
        files.remove(path)


def _remove_rendered(paths: Sequence[str]) -> None:
    """Remove the files, and their two levels of folders if these are then empty."""
    for path in paths:
        FileSystem().remove(path)
        for folder in Path(path).parents[:2]:
            with contextlib.suppress(OSError):
                folder.rmdir()


# --- the person and the running agent -----------------------------------------------------------------------


def _show(plan: _Plan) -> None:
    adoption = plan.adoption
    _section("Will follow keys:", adoption.moved)
    _section("New keys:", [f"{key} = {value.decode()}" for key, value in plan.values.items()])
    _section("The existing keys differ:", adoption.conflicts)
    _section("Stays as it is:", adoption.unmoved)
    for warning in adoption.warnings:
        _warn(warning)


def _section(title: str, lines: Sequence[str]) -> None:
    if lines:
        echo(styled(title, bold=True), *(f"  {line}" for line in lines), "")


def _warn(text: str) -> None:
    echo(styled(f"warning: {text}", fg="yellow"), err=True)


def _said_of(path: str, text: str) -> str:
    """What writing the text would do; "" for nothing."""
    state = FileSystem().read(path)
    if state is not None and state.content == os.fsencode(text):
        return ""
    return f"{'create' if state is None else 'change':11s}{path}"


def _show_and_ask(found: Preview, question: str, options: Mapping[str, Any]) -> None:
    """Returns only if the change is to be made."""
    preview.show([found])
    if found.error is not None:
        echo("Nothing was changed.", err=True)
        sys.exit(found.error.exit_status)
    if options["dry_run"]:
        sys.exit(CHANGES)
    try:
        is_wanted = options["yes"] or click.confirm(question, err=True)
    except click.Abort:
        if terminal.is_interactive():
            raise
        raise ConfigError("there is no terminal for the question: pass --yes. Nothing was changed") from None
    if not is_wanted:
        echo("Nothing was changed.", err=True)
        sys.exit(1)


@contextmanager
def _changing(config: AgentConfig) -> Iterator[None]:
    """One adopt at a time, and neither Ctrl-C nor a lost ssh connection stops it halfway."""
    with ExitStack() as stack:
        FileSystem().make_directory(config.state_dir)
        stack.enter_context(state_lock(adopt_backup.folder_of(config.state_dir)))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # Not SIG_IGN, which the commands of checks and reloads would inherit.
            stack.callback(signal.signal, number, signal.signal(number, lambda *_: None))
        yield


def _is_denied(config: AgentConfig, resource: Resource) -> bool:
    """The keys may have been written as another user."""
    try:
        with store_of(config) as store:
            store.read(resource.ranges)
    except AgentError as error:
        return isinstance(error.__cause__, PermissionDenied)
    return False


def _tell_agent(config: AgentConfig, resource: Resource) -> Mapping[str, Any] | None:
    """Let the running agent load its configuration again, and apply the resource if it still has that.

    Returns its answer, or None if no agent was reached.
    """
    if not is_locked(config.state_dir):
        return None
    try:
        pid = read_status(config.state_dir).pid
        # The lock may be that of `once`, or of an agent in a container, where the pid means another process.
        if not _holds_lock(pid, config.state_dir):
            raise AgentError("its process is not known")
        os.kill(pid, signal.SIGHUP)
        with progress("waiting for the running agent"):
            # An order can overtake the signal. The agent's main loop refuses this one at once, and by then
            # it has seen the signal, so the next order finds the new configuration.
            order(config.state_dir, "/apply", {"resource": "/"}, limit_s(resource))
            return order(config.state_dir, "/apply", {"resource": resource.name}, limit_s(resource))
    except (AgentError, OSError) as error:
        _warn(f"the running agent could not be told ({error}); restart it")
        return None


def _holds_lock(pid: int, state_dir: str) -> bool:
    lock = os.path.realpath(f"{state_dir}/agent.lock")
    return any(os.path.realpath(each) == lock for each in Path(f"/proc/{pid}/fd").iterdir())
