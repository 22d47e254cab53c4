"""Takes a service that runs today to keys.

The plugin proposes the change (``agent_adopt``); this module checks it and carries it out. The order is:
backup, the service's files, keys, the agent's files. The keys come after the reload and the health check,
because another host may use them as soon as they exist, so they could not be taken back. The resource file
comes after the keys, because an agent would write upstreams without servers until then. After a kill at any
point the service's files are valid, and the same command completes the work.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_agent.adopt import backup as backups
from etcd_agent.adopt import main_file, sandbox_check, settings_files
from etcd_agent.adopt.backup import Backup, digests
from etcd_agent.adopt.draft import (
    Draft,
    checked_upstreams,
    extended,
    new_resource,
    with_checks,
    with_services,
)
from etcd_agent.adopt.one_apply import OneApply, one_apply
from etcd_agent.adopt.typed_settings import typed_settings
from etcd_agent.adopt.undo import changing, old_service_files, remove_rendered, restore_service
from etcd_agent.apply.applier import snapshot_with
from etcd_agent.apply.preview import Preview
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.daemon.passes import applier_of, builtin_plugins
from etcd_agent.errors import AgentError, ConfigError, GuardError, HealthError, StoreError
from etcd_agent.fleet.group_keys import read_keys_of_group
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.builtin import http_problem
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Health, Resource
from etcd_agent.selinux.denials import Denial
from etcd_agent.store.follower import Store
from etcd_agent.store.keyspace import View, in_subtree
from etcd_agent.systemd import drop_in
from etcd_client import EtcdError, PermissionDenied, Unauthenticated, changeset
from etcd_client.types import to_bytes


@dataclass(frozen=True, slots=True)
class Request:
    """What the person has asked for. ``settings`` are the plugin's; ``name`` is that of the resource."""

    plugin: str
    name: str
    prefix: str | None
    settings: Mapping[str, Any]
    health_url: str | None
    use_keys: bool
    addresses: bool
    services: str | None
    of_container: Mapping[str, Any] = field(default_factory=dict)
    """The settings for --container, by their dotted names."""


@dataclass(frozen=True, slots=True)
class Adopted:
    """A finished adoption: what the reload said, a line for each write, and the saved old files."""

    detail: str
    writes: Sequence[str]
    backup: Backup


@dataclass(frozen=True, slots=True)
class AdoptionPlan:
    """A plugin's proposal, and the resource file ``text`` that it leads to.

    ``stored`` are the keys in the store, ``values`` the new ones. ``services`` are the keys of the
    registered services that the resource will read in addition.
    """

    adoption: Adoption
    resource: Resource
    text: str
    stored: Snapshot
    values: Mapping[str, bytes]
    services: Sequence[str] = ()

    @property
    def adopts_nothing(self) -> bool:
        """Whether no file comes to follow further keys. Settings may change nevertheless."""
        return not self.adoption.templates and not self.services

    @property
    def transactions(self) -> list[list[changeset.KeyChange]]:
        """The new keys, in as few transactions as the store allows.

        The keys of a folder stay together: no host may see an upstream with only some of its servers.
        """
        folders: dict[str, list[changeset.KeyChange]] = {}
        for key, value in sorted(self.values.items()):
            folders.setdefault(key.rpartition("/")[0], []).append(changeset.KeyChange(to_bytes(key), value))
        parts: list[list[changeset.KeyChange]] = []
        for changes in folders.values():
            if not parts or len(parts[-1]) + len(changes) > changeset.MAX_CHANGES:
                parts.append([])
            parts[-1] += changes
        return parts


class Adopter:
    """Adopts one service: call ``plan``, ``preview`` and ``carry_out``. Only the last changes anything.

    ``with_health_checks`` completes a plan. It sends requests to the service, so it is not repeated.
    """

    def __init__(self, draft: Draft, store: Store, request: Request) -> None:
        self._place, self._draft, self._config = draft.place, draft, draft.config
        self._store = store
        self._request = request
        self._plugin = request.plugin
        self._plugins = PluginSet(self._config.plugins, builtin_plugins())
        able = [name for name, _, _ in self._plugins.implementing("agent_adopt")]
        if self._plugin not in able:
            raise ConfigError(
                f"adopt: expected a plugin that can adopt ({', '.join(able)}), not {self._plugin!r}"
            )
        self._text, self._resource = self._resource_so_far(request.name)
        self._plugins.check_settings(self._resource)

    def denials(self, plan: AdoptionPlan) -> list[Denial]:
        """Return what SELinux denies to the service with the files on disk."""
        with self._one_apply(plan) as apply:
            return apply.applier.denials(plan.resource)

    def carry_out(self, shown: AdoptionPlan, found: Preview) -> Adopted:
        """Make the change that the person has seen. If that fails, restore all files and raise."""
        settings = self.settings_files(shown)
        with changing(self._config), ExitStack() as undo:
            # A person may have thought for long, and other hosts may have run the same command meanwhile.
            plan = self._with_checks_of(shown.adoption, self.plan())
            if (plan.adoption.files, plan.text) != (shown.adoption.files, shown.text):
                raise GuardError("a file has changed since the plan; nothing was changed")
            self._refuse_conflicts(plan)
            earlier = backups.latest(self._config.state_dir, plan.resource.name)
            backup = self._backup(plan, found, settings)
            backup.save()
            try:
                detail = self._apply(plan, backup, undo)
                done = [self._write_keys(plan)]
                done += [
                    settings_files.write(path, text, undo, force=True) for path, text in settings.items()
                ]
            except AgentError as error:
                try:
                    undo.close()
                except AgentError as again:
                    remedy = f"try `{self.undo_command()}`; the old files are below {backup.folder}/files"
                    raise AgentError(
                        f"{error}; restoring the old files failed too ({again}); {remedy}"
                    ) from error
                backup.remove()
                raise type(error)(f"{error}; all files are as before") from error
            undo.pop_all()
            backup.complete(earlier)
        return Adopted(detail, done, backup)

    def _resource_so_far(self, name: str) -> tuple[str, Resource]:
        """The text of the resource's file with the options, and its resource. A new one has no templates."""
        request, plugin = self._request, self._plugin
        present = next((known for known in self._config.resources if known.name == name), None)
        path = present.source if present else f"{self._draft.confdir}/conf.d/{name}.toml"
        if present is None and os.path.lexists(path):
            raise ConfigError(f"{path} is the file of another resource: choose another --name")
        if present is not None and present.settings(plugin) is None:
            raise ConfigError(f"{path}: the resource {name} has no [plugins.{plugin}]: choose another --name")
        if present is not None:
            main_file.refuse_other(present, plugin, request.settings.get("conf"))
        wanted = request.of_container.get("reload.container")
        if present and wanted and wanted != present.reload.container:
            raise ConfigError(f"{path} is not for the container {wanted}: choose another --name")
        if present and request.prefix and present.prefix != self._config.prefix + request.prefix:
            raise ConfigError(
                f"{path} has the prefix {present.prefix}: omit --prefix, or choose another --name"
            )
        text = tables.read_text(path) if present else new_resource(plugin, request.prefix or f"/{plugin}")

        def configured(given: Mapping[str, Any]) -> tuple[str, Resource]:
            settings = {f"plugins.{plugin}.{setting}": value for setting, value in given.items()}
            if request.health_url:
                settings["health.http"] = request.health_url
            changed = with_settings(text, {**request.of_container, **settings}, path)
            return changed, self._draft.resource(path, changed, has_templates=present is not None)

        return configured(
            typed_settings(request.settings, lambda given: self._plugins.check_settings(configured(given)[1]))
        )

    def _proposal(self, checked: Collection[str] | None) -> tuple[Adoption, Snapshot]:
        """Read the keys, and return the plugin's proposal with them. See the hook for ``checked``."""
        before = self._resource
        everything = replace(
            before, keys=("",), outside_keys=(), plugins={self._plugin: before.plugins[self._plugin]}
        )
        stored = read_keys_of_group(self._config, self._store, everything)
        adoption: Adoption = self._plugins.provide(
            "agent_adopt",
            resource=everything,
            keys=View(everything, stored),
            generated=self._generated(),
            addresses=self._request.addresses,
            checked=checked,
        )
        return adoption, stored

    def plan(self) -> AdoptionPlan:
        """Plan the files and the keys."""
        before = self._resource
        adoption, stored = self._proposal(None)
        values = {before.prefix + key: value.encode() for key, value in adoption.keys.items()}
        services = self._new_services(adoption)
        if not adoption.templates and not services:
            return AdoptionPlan(adoption, before, self._text, stored, values)
        text = extended(self._text, before, self._plugin, adoption)
        if services:
            text = with_services(text, before, self._plugin, services)
        resource = self._draft.resource(before.source, text)
        return AdoptionPlan(
            adoption,
            resource,
            text,
            read_keys_of_group(self._config, self._store, resource),
            values,
            services,
        )

    def with_health_checks(self, plan: AdoptionPlan) -> AdoptionPlan:
        """Add the missing checks of upstreams. A file without their table gets them only with an upstream."""
        checked = checked_upstreams(plan.text)
        if checked is None and not plan.adoption.templates:
            return plan
        return self._with_checks_of(self._proposal(checked or ())[0], plan)

    def _with_checks_of(self, tried: Adoption, plan: AdoptionPlan) -> AdoptionPlan:
        """Return the plan with the health checks of a proposal."""
        adoption = replace(plan.adoption, health_checks=tried.health_checks, unchecked=tried.unchecked)
        if not tried.health_checks:
            return replace(plan, adoption=adoption)
        path = plan.resource.source
        if (text := with_checks(plan.text, tried.health_checks)) is None:
            reason = f"{path} has an inline table for health; write it as [health], and adopt again"
            return replace(plan, adoption=replace(plan.adoption, unchecked=(*tried.unchecked, reason)))
        return replace(plan, adoption=adoption, text=text, resource=self._draft.resource(path, text))

    def has_nothing_to_do(self, plan: AdoptionPlan) -> bool:
        """Whether nothing is adopted, and neither options nor health checks change an adopted service."""
        texts = {self._place.path: self._draft.agent_text, plan.resource.source: plan.text}
        has_news = any(settings_files.would_change(path, text) for path, text in texts.items())
        return plan.adopts_nothing and not (self._resource.templates and has_news)

    def _new_services(self, adoption: Adoption) -> list[str]:
        """Return the keys of services to read: below the requested folder, or that of an earlier adopt."""
        resource, folder = self._resource, self._request.services
        present = resource.plugins[self._plugin].get("services", "").rstrip("/")
        is_absolute = not resource.prefix or any(in_subtree(key, present) for key in resource.outside_keys)
        if present and folder and (folder != present or not is_absolute):
            where = present if is_absolute else resource.prefix + present
            raise ConfigError(f"{resource.source} reads the services below {where}: omit --services")
        if present and is_absolute:
            keys = (f"{present}/{name}" for name in adoption.services)
            return [key for key in keys if not resource.covers(key)]
        return [f"{folder}/{name}" for name in adoption.services] if folder else []

    def _generated(self) -> set[str]:
        """The files that the resources of this agent write."""
        dests: list[str] = []
        for resource in self._config.resources:
            dests += (template.dest for template in resource.templates)
            if any(template.for_each for template in resource.templates):
                dests += applier_of(self._config).manifest(resource).owned
        return set(map(os.path.realpath, dests))

    def _refuse_conflicts(self, plan: AdoptionPlan) -> None:
        # A resource with another template has other content, which ends the hold of a rollback.
        hold = applier_of(self._config).record(self._resource).hold if self._resource.templates else None
        if hold is not None and hold.is_by_hand:
            name = self._resource.name
            raise GuardError(
                f"the resource {name} was {hold.error}, and adopt would apply its present keys again. "
                "Nothing was changed. Correct the keys first, or accept them: "
                f"{self._place.command} apply --force {name}"
            )
        if plan.adoption.conflicts and not self._request.use_keys:
            raise GuardError(
                f"the existing keys differ: {plan.adoption.conflicts[0]}. Nothing was changed. "
                "Follow the keys with --use-keys, or give this host keys of its own with --prefix"
            )

    def preview(self, plan: AdoptionPlan) -> Preview:
        """Plan the apply and run its checks. Raises if keys conflict, or the store would refuse them."""
        self._refuse_conflicts(plan)
        if self._request.health_url and plan.adopts_nothing:  # otherwise the reload tries it
            _require_health(self._request.health_url, plan.resource.health)
        try:
            for changes in plan.transactions:
                changeset.check(self._store.client, changes)
        except EtcdError as error:
            raise _store_error(error) from error
        with self._one_apply(plan) as apply:
            return apply.preview(plan.stored, plan.values)

    def _one_apply(self, plan: AdoptionPlan) -> contextlib.AbstractContextManager[OneApply]:
        new = [template for template in plan.resource.templates if template.dest in plan.adoption.templates]
        return one_apply(self._config, plan.resource, new, plan.adoption.files)

    def settings_files(self, plan: AdoptionPlan) -> dict[str, str]:
        """The texts of the agent's own files that change, by path. The resource file is the last."""
        texts = {self._place.path: self._draft.agent_text, **self._drop_ins(plan)}
        texts[plan.resource.source] = plan.text
        return {path: text for path, text in texts.items() if settings_files.would_change(path, text)}

    def _drop_ins(self, plan: AdoptionPlan) -> dict[str, str]:
        """Return the drop-in of the agent's unit by its path; nothing if no unit runs this agent."""
        place, name = self._place, plan.resource.name
        if not place.is_packaged:
            return {}
        lines = sandbox_check.needed_directives(place, self._config, plan.resource, plan.adoption.writable)
        return {place.drop_in_path(self._config, f"{name}-adopted"): drop_in.text_of(name, lines)}

    def check_in_sandbox(self, plan: AdoptionPlan) -> dict[str, str]:
        """Try the adopted resource inside the agent's unit, with the future drop-in. Returns its problem."""
        case = sandbox_check.Case(plan.resource, snapshot_with(plan.stored, plan.values), plan.adoption.files)
        return sandbox_check.check(self._place, self._draft.agent_text, [case], self._drop_ins(plan))

    def _backup(self, plan: AdoptionPlan, found: Preview, settings: Mapping[str, str]) -> Backup:
        assert found.plan is not None
        # agent.toml stays at --undo: other resources may have come to need it.
        own = {path: os.fsencode(text) for path, text in settings.items() if path != self._place.path}
        new = plan.adoption.templates.keys() - {template.dest for template in self._resource.templates}
        rendered = {file.dest: file.content for file in found.plan.files if file.dest in new}
        return Backup(
            folder=backups.next_folder(self._config.state_dir, plan.resource.name),
            source=plan.resource.source,
            resource=plan.text,
            service_files=digests(plan.adoption.files),
            settings_files=digests(own),
            rendered_files=digests(rendered),
        )

    def _apply(self, plan: AdoptionPlan, backup: Backup, undo: ExitStack) -> str:
        """Change the service's files, and add their restoration to ``undo``. Returns what the reload said."""
        new = [dest for dest in plan.adoption.templates if not os.path.exists(dest)]

        @undo.callback
        def restore() -> None:
            if old_service_files(backup):  # a failed apply has usually restored them itself
                restore_service(self._config, plan.resource, backup)
            remove_rendered(new)

        with self._one_apply(plan) as apply:
            outcome = apply.run(plan.stored, plan.values)
        if outcome.findings.unhealthy:  # each later change would be reported as failed
            raise HealthError(f"the service was unhealthy before, and still is: {outcome.findings.unhealthy}")
        return outcome.detail or "the service has these files already"

    def _write_keys(self, plan: AdoptionPlan) -> str:
        """Create the keys. Hosts that adopt at the same time write the same ones; the first wins."""
        if not plan.values:
            return "unchanged  the keys"
        pending, note = plan.transactions, f"adopted from {self._config.host_id}"
        created = revision = 0
        while pending:
            try:
                revision = changeset.write(self._store.client, pending[0], note=note)
            except changeset.KeysChanged as error:
                again = self.plan()
                if again.adoption.conflicts or len(again.values) >= sum(map(len, pending)):
                    raise _store_error(error) from error
                pending = again.transactions
            except EtcdError as error:
                raise _store_error(error) from error
            else:
                created += len(pending.pop(0))
        if not created:
            return "unchanged  the keys: another host has just written the same"
        return f"created    {created} {'key' if created == 1 else 'keys'} at revision {revision}"

    def undo_command(self) -> str:
        name = self._resource.name
        return (
            f"{self._place.command} adopt {self._plugin}{f' --name {name}' * (name != self._plugin)} --undo"
        )


def _require_health(url: str, health: Health) -> None:
    """Raise HealthError unless the URL answers as expected: each later change would be reported as failed."""
    if reason := http_problem(url, health.expect, health.timeout_s, health.host):
        raise HealthError(f"--health-url {url}: {reason}. Nothing was changed")


def _store_error(error: EtcdError) -> AgentError:
    if isinstance(error, changeset.KeysChanged | changeset.TooLarge):
        return GuardError(str(error))
    if isinstance(error, PermissionDenied | Unauthenticated):
        return ConfigError(
            f"store: {error}; add `--print-keys >keys.json`, let an operator run `etcd-pyctl apply "
            "keys.json`, and adopt again; or name a user who may write these keys with --user"
        )
    return StoreError(f"store: {error}")
