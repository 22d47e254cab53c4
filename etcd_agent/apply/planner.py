"""From keys to a plan: checks the values, renders, reads the files on disk and calls ``plan.py``.

It changes no destination. The caller masks secrets in its errors.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cache, lru_cache, partial

from etcd_agent.apply import stray_files
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.files.plan import Permitted, Plan, guard_no_keys, make_plan, record_of
from etcd_agent.apply.files.shared import with_lines_of_others
from etcd_agent.apply.files.way_back import go_back
from etcd_agent.apply.holds import Holds
from etcd_agent.apply.known_values import KnownValues
from etcd_agent.apply.modes import Override
from etcd_agent.apply.new_rules import NewRules
from etcd_agent.apply.secret_files import SecretFiles
from etcd_agent.apply.service import certificate_guard
from etcd_agent.containers import service as containers
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import Hold
from etcd_agent.errors import FilesError, RenderError, printable, reworded
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.redact import masked
from etcd_agent.masking.sealed_resources import SealedResources, without_old_secrets
from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.omissions import Refusal
from etcd_agent.model.results import FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import AgentConfig, RenderLimits, Resource, Safety, Template
from etcd_agent.render import copies, last_known
from etcd_agent.render.isolation import Isolated
from etcd_agent.render.render_cache import Offer, RenderCache, Rendered
from etcd_agent.render.renderer import Renderer, owner_ids, with_secret
from etcd_agent.render.sealed import Opener
from etcd_agent.render.unread_keys import key_use
from etcd_agent.store import apis, schema
from etcd_agent.store.keyspace import View

logger = logging.getLogger(__name__)

_Renderers = Callable[[tuple[tuple[str, str], ...]], Renderer]
"""Gives the renderer for the templates in ``Resource.sources``."""
_SHORTEST_SOUGHT = 6
"""A shorter secret would be found in files by chance."""


class Planner:
    """Makes the plans of all resources. ``renderer`` is that of the deployed templates."""

    def __init__(self, config: AgentConfig, plugins: PluginSet, context: ApplyContext) -> None:
        self._config = config
        self._plugins = plugins
        self._context = context
        self._accepted: dict[str, int] = {}
        self._templates_of = plugins.template_finder()
        new_renderer = partial(
            Renderer,
            config.template_dir,
            plugin_templates=self._templates_of,
            host_id=config.host_id,
            labels=config.labels,
            error_on_missing_key=config.safety.error_on_missing_key,
            sensitive_keys=[
                top for each in config.resources if each.has_sensitive_template for top in each.ranges
            ],
        )
        self._renderers: _Renderers = lru_cache(1 + 2 * len(config.resources))(
            lambda sources: new_renderer(sources=dict(sources) or None)
        )
        self.renderer = self._renderers(())
        self._isolated: Isolated | None = None
        self._cache = RenderCache()
        self.permitted: Permitted = lambda gone: ()
        self.opener = Opener(config)
        plugins.open_values = self.opener.partly_opened
        self._sealed = SealedResources(config.resources, context.files, self._state_folder)
        self.secret_files = SecretFiles(plugins)
        self._holds = Holds(config, context.files)
        self._versions: dict[str, tuple[int, int]] = {}  # of each resource's keys in its last plan

    def isolate(self, limits: RenderLimits) -> None:
        """From now on, check values and render in separate processes, which are copies of this one."""
        self._isolated = Isolated(partial(_render, self._renderers, self._plugins), limits)

    def stop(self) -> None:
        """End the processes that render."""
        if self._isolated is not None:
            self._isolated.close()

    def accept(self, cluster_id: int) -> None:
        """Let each resource take the keys of this cluster once, even if they are older than its files."""
        self._accepted = {resource.name: cluster_id for resource in self._config.resources}

    def use_acceptance(self, resource: Resource, snapshot: Snapshot, before: Content) -> None:
        """End the acceptance of a store if its keys are in force now. A pass that waits or fails keeps it."""
        if _goes_back(snapshot, before) and not _goes_back(
            snapshot, self._context.manifest(resource).current
        ):
            self._accepted.pop(resource.name, None)

    def render(self, resource: Resource, snapshot: Snapshot) -> tuple[RenderedFile, ...]:
        """Return the resource's files for these keys. Raises SchemaError or RenderError."""
        return self._files_and_values(resource, snapshot)[0]

    def key_use(self, resource: Resource) -> KeyUse:
        """Return how many keys the resource's latest rendering had, and which of them no template read."""
        latest = self._cache.latest(resource)
        return key_use(resource, *latest) if latest else KeyUse()

    def _files_and_values(
        self, resource: Resource, snapshot: Snapshot
    ) -> tuple[tuple[RenderedFile, ...], Mapping[str, str], list[str]]:
        """Return the rendered files, the last known values of the entries in them, and warnings."""
        snapshot, left_out = self.opener.for_templates(
            snapshot, partial(self._named_by_plugins, resource, snapshot)
        )
        if snapshot.opened:
            resource.secrecy.switch_on()
        # Copies run nobody's program, and sending all files to a worker would cost more than copying one.
        isolated = self._isolated if snapshot.schemas or not resource.has_whole_files else None
        in_worker = isolated or partial(_render, self._renderers, self._plugins)
        values = self._known_values(resource).read() if resource.plugins else {}

        def render(resource: Resource, snapshot: Snapshot, offers: Sequence[Offer]) -> list[Rendered]:
            nonlocal values
            templates, values = in_worker(resource, snapshot, offers, values)
            return list(templates)

        files = self._cache.render(resource, snapshot, render)
        if resource.has_whole_files:  # Their modes follow the files on disk, so they are not cached.
            files = copies.with_declared_modes(resource, snapshot, files)
        return files, values, [f"key {key} is left out: a program's key has sealed text" for key in left_out]

    def _named_by_plugins(self, resource: Resource, snapshot: Snapshot) -> tuple[str, ...]:
        """Return the patterns of the keys that programs write; none if a plugin fails."""
        try:
            return resource.urgent_keys or tuple(
                self._plugins.gather("agent_urgent_keys", resource=resource, keys=View(resource, snapshot))
            )
        except Exception as error:  # The pass warns of it.
            logger.debug("%s: no urgent keys are known: %s", resource.name, type(error).__name__)
            return ()

    def remember(self, resource: Resource, plan: Plan) -> None:
        """Keep what the plan has found out. Only a pass may do so: a preview can have made-up keys."""
        self._sealed.save(resource)
        self._context.memory(resource).next_change = plan.next_change
        if resource.plugins:
            self._known_values(resource).save(plan.last_known)

    def _known_values(self, resource: Resource) -> KnownValues:
        return KnownValues(self._context.files, self._state_folder(resource))

    def _state_folder(self, resource: Resource) -> str:
        return f"{self._config.state_dir}/resources/{self._context.renames.folder_of(resource.name)}"

    def plan(
        self,
        resource: Resource,
        snapshot: Snapshot,
        override: Override = Override.NONE,
        *,
        accepts_store: bool = False,
    ) -> Plan:
        """Plan an apply of the snapshot. Raises SchemaError, RenderError, GuardError, FilesError."""
        return NewRules(
            resource=resource,
            snapshot=snapshot,
            override=override,
            state=self._context.state(resource),
            versions=self._context.versions(resource),
            template_dir=self._config.template_dir,
            render_plan=partial(self._render_plan, resource, override, accepts_store),
            sources=lambda: self._renderers(resource.sources).sources(resource),
            urgent_keys=partial(self._named_by_plugins, resource, snapshot),
            last_known=self._known_values(resource).read,
            survey=partial(self.survey, resource),
            modified_at=self._context.files.modified_at,
        ).plan()

    def _render_plan(
        self, resource: Resource, override: Override, accepts_store: bool, snapshot: Snapshot
    ) -> Plan:
        """Render the resource from ``snapshot``, and return the plan of file changes with its warnings.

        It always uses the rules of this release of the agent, whichever release wrote the files on disk.
        """
        state = self._context.state(resource)
        if override is Override.ALL:
            self._cache.forget(resource)
            self.secret_files.forget(resource)
        files, values, left_out = self._files_and_values(resource, snapshot)
        # A write through mmap, or by another host of a network file system, may not show in a signature.
        # So the periodic passes, for which no change waits, read every file.
        version = (snapshot.data_revision, len(snapshot.entries))
        if override is Override.ALL or version == self._versions.get(resource.name):
            state.destinations.forget()
        self._versions[resource.name] = version
        disk = self.survey(resource, (file.dest for file in files))
        manifest = state.manifest()
        files, adapted = self._adapted(resource, files, disk, snapshot)
        folder_groups = self._folder_groups(disk)
        files, of_secrets = self.secret_files.closed(resource, snapshot, files, disk, manifest, folder_groups)
        lines = (*left_out, *(each for file in files for each in file.warnings), *adapted, *of_secrets)
        refusals = _shown(line for line in lines if isinstance(line, Refusal))
        warnings = _shown(line for line in lines if not isinstance(line, Refusal))
        plan = make_plan(
            resource,
            snapshot,
            files,
            disk,
            manifest,
            default_owner=(os.geteuid(), os.getegid()),
            safety=self._safety(resource, snapshot, manifest.current, accepts_store),
            force=override is not Override.NONE,
            leased=state.leased(),
            of_programs=self._patterns_of_programs(resource, snapshot, manifest.current),
            folder_groups=folder_groups,
            permitted=self.permitted,
        )
        if override is not Override.ALL:
            plan = guard_no_keys(resource, snapshot, plan, manifest)
        if self._context.has_services:
            warnings += tuple(
                certificate_guard.warnings(resource, plan, manifest.on_disk, self._context.clock())
            ) + containers.warnings(resource)
            warnings += stray_files.warnings(resource, plan, self._plugins, self._files_of_resources)
        warnings += tuple(self._context.memory(resource).overwritten_edits.values())
        of_backend = apis.warnings(self._config.backend, snapshot)
        warnings = (*of_backend, *plan.warnings, *warnings)
        is_pending = state.record().is_reload_pending
        actions = without_old_secrets(resource, plan.actions)
        return replace(
            plan,
            actions=actions,
            warnings=warnings,
            reload_pending=is_pending,
            last_known=values,
            refusals=refusals,
            expected=copies.expectations(resource, snapshot),
        )

    def _files_of_resources(self) -> set[str]:
        found: set[str] = set()
        for resource in self._config.resources:
            with contextlib.suppress(FilesError):  # That resource's own pass reports it.
                found.update(self._context.state(resource).stored_manifest().owned)
        return found

    def _adapted(
        self,
        resource: Resource,
        rendered: Sequence[RenderedFile],
        disk: Mapping[str, FileState | None],
        snapshot: Snapshot,
    ) -> tuple[tuple[RenderedFile, ...], tuple[str, ...]]:
        """Return the files after ``agent_adapt``, and its warnings. A file that gets a secret is private.

        The hooks read all keys to find a few, so only a search tells that. It misses an encoded secret.
        """
        owned = self._context.manifest(resource).owned
        foreign = {dest for dest, state in disk.items() if state is not None and dest not in owned}
        files, warnings = self._plugins.adapt(resource, rendered, disk, snapshot, foreign)
        if not resource.secrecy.is_on:
            return files, warnings

        @cache
        def secrets() -> list[bytes]:
            keys = self.opener.partly_opened(snapshot)
            values = (keys.entries[key].value.strip() for key in keys.opened)
            return [value for value in values if len(value) >= _SHORTEST_SOUGHT]

        def guarded(file: RenderedFile, before: RenderedFile) -> RenderedFile:
            if file is before or file.sensitive:
                return file
            old = disk.get(file.dest)
            public = old.content if old and not resource.secrecy.may_be_in(old) else b""
            found = (secret for secret in secrets() if secret in file.content)
            is_new = any(secret not in before.content and secret not in public for secret in found)
            return with_secret(file) if is_new else file

        return tuple(map(guarded, files, rendered)), warnings

    def _patterns_of_programs(
        self, resource: Resource, snapshot: Snapshot, known: Content
    ) -> tuple[str, ...]:
        """Return the patterns of the keys that programs write. The guard needs them only if a key is gone."""
        if known.keys.keys() <= snapshot.entries.keys():
            return ()
        keys = View(resource, snapshot)
        return tuple(self._plugins.gather("agent_urgent_keys", resource=resource, keys=keys))

    def hold(self, resource: Resource, target: Content) -> Hold | None:
        """Return the resource's hold, if any. It is of ``target`` if that has the held keys and templates."""
        state = self._context.state(resource)
        if (hold := state.record().hold) is not None:
            return self._holds.followed(hold, target, resource, self._own_templates(resource), state)
        taken = target.files.keys() - state.manifest().owned.keys()
        for hold in self._context.renames.holds_of_others(resource.name, taken):
            if moved := self._holds.moved(hold, target, resource, self._own_templates(resource), state):
                return moved
        return None

    def _own_templates(self, resource: Resource) -> dict[str, str]:
        """Return the texts of the administrator's template files that the resource uses, by name."""
        sources = self._renderers(resource.sources).sources(resource)
        of_plugins = {name for name in sources if ":" in name and self._templates_of(name.partition(":")[0])}
        return {name: text for name, text in sources.items() if name not in of_plugins}

    def survey(self, resource: Resource, destinations: Iterable[str]) -> dict[str, FileState | None]:
        """Claim the destinations as all files of the resource. Returns them, and those of the manifest, as
        they are on disk. Raises FilesError.
        """
        state, files = self._context.state(resource), self._context.files
        claimed = files.signatures(destinations)
        self._context.owners.claim(resource.name, claimed)
        return state.destinations.read(
            claimed | files.signatures(state.manifest().owned.keys() - claimed.keys())
        )

    def plan_return(self, resource: Resource, generation: Generation) -> Plan:
        """The plan that restores a saved generation."""
        state = self._context.state(resource)

        def to_restore(saved: Generation) -> Generation:
            own = state.own(saved.states)
            return replace(
                saved, states=with_lines_of_others(resource, self._plugins, self._context.files, own)
            )

        manifest, generation = state.manifest(), to_restore(generation)
        later = (number for number in state.generations.numbers() if number > generation.number)
        return go_back(
            resource,
            generation,
            (to_restore(state.generations.read(number)) for number in later),
            self._read({*manifest.owned, *generation.states}),
            manifest,
            owner_ids=_known_owner_ids,
            default_owner=(os.geteuid(), os.getegid()),
        )

    def drifted(self, resource: Resource) -> tuple[str, ...]:
        """The files that are not as they were last applied."""
        records = self._context.manifest(resource).current.files
        return tuple(
            dest
            for dest, state in self._read(records).items()
            if state is None or record_of(state, records[dest].template) != records[dest]
        )

    def _read(self, destinations: Iterable[str]) -> dict[str, FileState | None]:
        """The files on disk. FilesError for one that cannot be read."""
        return {dest: self._context.files.read(dest) for dest in destinations}

    def _safety(self, resource: Resource, snapshot: Snapshot, known: Content, accepts_any: bool) -> Safety:
        """Return the guards for this plan, without those about the store if that was accepted."""
        safety, accepted = self._config.safety, self._accepted.get(resource.name)
        if resource.has_whole_files:  # No template has lost the content: a person has emptied the file.
            safety = replace(safety, refuse_empty=False)
        is_accepted = accepts_any or (
            accepted is not None and apis.is_same_cluster(snapshot.cluster_id, accepted)
        )
        if is_accepted or apis.may_change_api(self._config.backend, snapshot, known.cluster_id, known.keys):
            return replace(safety, accept_cluster=True)
        return safety

    def _folder_groups(self, disk: Mapping[str, FileState | None]) -> dict[str, int]:
        """The group of each destination's set-group-id folder, except for files of the agent's own group."""
        own = os.getegid()
        others = (dest for dest, state in disk.items() if state is None or state.gid != own)
        found = {dest: self._context.files.folder_group(dest) for dest in others}
        return {dest: group for dest, group in found.items() if group is not None}


def _shown(lines: Iterable[str]) -> tuple[str, ...]:
    """Return each line once, without secrets."""
    return tuple(dict.fromkeys(reworded(masked(line), printable) for line in lines))


def _known_owner_ids(template: Template) -> tuple[int | None, int | None]:
    """The numbers of the template's owner and group. A mistyped name must not prevent a rollback."""
    try:
        return owner_ids(template)
    except RenderError:
        return None, None


def _goes_back(snapshot: Snapshot, before: Content) -> bool:
    """Whether these keys could only be applied because an older or different store was accepted."""
    return snapshot.cluster_id != before.cluster_id or snapshot.revision < before.revision


def _render(
    renderers: _Renderers,
    plugins: PluginSet,
    resource: Resource,
    snapshot: Snapshot,
    offers: Sequence[Offer],
    known: Mapping[str, str],
) -> tuple[list[Rendered], dict[str, str]]:
    """Check the values against their schemas, and render the files that the cache does not offer."""
    schema.check(snapshot)
    render = renderers(resource.sources).render_changes
    return last_known.render_with(
        known, partial(render, resource, snapshot, plugins.functions(resource), offers)
    )
