"""Keeps the rules of a new release away from a resource until that resource changes.

An upgrade restarts the agent, which may then render other files from the same keys, or refuse those keys.
Files of another release therefore stay until the next change, and the plan only says what that will bring.
A plugin's ``refuse_change`` stops only an ordinary change, and so neither a failover nor a way back.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from etcd_agent.apply.files.origins import owned_templates
from etcd_agent.apply.files.plan import Plan, record_of
from etcd_agent.apply.modes import Override
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import Inherited
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, GuardError, RenderError, fit_for_all, reworded
from etcd_agent.masking.redact import masked
from etcd_agent.model.definitions import own_template_name, template_name, urgent_patterns
from etcd_agent.model.protection import NextChange
from etcd_agent.model.results import Entry, FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import differing_keys, keys_with_other_values
from etcd_fleet.protocol.subtrees import split_urgent

_MOST_NAMED_FILES = 3


@dataclass(frozen=True, kw_only=True)
class NewRules:
    """Plans the file changes of one resource, so that an upgrade of the agent alone rewrites or refuses
    nothing.

    Files that another release has written stay until the keys in ``snapshot`` or the templates really change.
    """

    resource: Resource
    snapshot: Snapshot
    override: Override
    state: StateFolder
    versions: SavedVersions
    template_dir: str
    render_plan: Callable[[Snapshot], Plan]
    """Plans the files that this release makes of some keys."""
    sources: Callable[[], Mapping[str, str]]
    """Returns the texts of the resource's template files, by name."""
    urgent_keys: Callable[[], tuple[str, ...]]
    """Returns the patterns that the plugins name."""
    last_known: Callable[[], Mapping[str, str]]
    survey: Callable[[Mapping[str, object]], Mapping[str, FileState | None]]
    """Reads these destinations."""
    modified_at: Callable[[list[str]], float]

    def plan(self) -> Plan:
        """Return the plan of file changes. It keeps another release's files while their inputs have not
        changed.

        Raises the errors of ``render_plan``, and RenderError if a plugin refuses an ordinary change.
        """
        inherited = self._unchanged_inheritance()
        try:
            plan = self.render_plan(self.snapshot)
        except (RenderError, GuardError) as error:
            # Without a rendering, nothing tells a heartbeat with a new value from a failover.
            is_new_refusal = inherited and self._name not in inherited.renderings and not self._changed_keys
            if is_new_refusal and (kept := self._with_files_on_disk(inherited)):
                return _with_refusal(replace(kept, last_known=self.last_known()), str(error))
            raise
        if inherited and (kept := self._keep(inherited, plan)):
            plan = kept
        elif plan.refusals and self._is_ordinary_change() and (refusals := self._refusals_in_force(plan)):
            raise RenderError(refusals[0])
        for refusal in plan.refusals:
            plan = _with_refusal(plan, refusal)
        return plan

    # Files of another release.

    def _unchanged_inheritance(self) -> Inherited | None:
        """Return the record of the files that another release of the agent wrote, if they may still be kept.

        Returns None if there are no such files, if the apply is forced, if the store was replaced, or if a
        template, the resource file or a key that is not urgent has changed since.
        """
        inherited, on_disk = self.state.record().inherited, self._on_disk
        if inherited is None or inherited.hash != on_disk.hash or self.override is Override.ALL:
            return None
        if self.snapshot.cluster_id != on_disk.cluster_id or self.snapshot.revision < on_disk.revision:
            return None  # The guards about the store must see these keys.
        definition = own_template_name(self._defined)
        is_edited = inherited.definition != definition if inherited.definition else self._is_edited()
        return None if is_edited or self._has_staged_change() else replace(inherited, definition=definition)

    def _keep(self, inherited: Inherited, plan: Plan) -> Plan | None:
        """Return a plan that keeps the files of another release, with a warning if this release would rewrite
        them.

        Returns None if ``plan`` differs from what this release first rendered for them. Then an urgent key, a
        DNS answer or the like has really changed. A heartbeat that affects no file does not count.
        """
        first = inherited.renderings.get(self._name)
        if not first and (earlier := self._plan_of_applied_keys(plan)):
            first = earlier.target.hash
        if first != plan.target.hash:
            return None
        inherited = replace(inherited, renderings={**inherited.renderings, self._name: plan.target.hash})
        if plan.target.hash == inherited.hash:
            return replace(plan, inherited=inherited)
        if (kept := self._with_files_on_disk(inherited)) is None:
            return None
        kept = replace(kept, warnings=plan.warnings, refusals=plan.refusals, last_known=plan.last_known)
        if plan.refusals or not plan.actions:
            return kept
        more = ", ..." if len(plan.changed) > _MOST_NAMED_FILES else ""
        warning = (
            f"this release writes {', '.join(plan.changed[:_MOST_NAMED_FILES])}{more} differently; the next "
            f"change will do so, or now: etcd-py-agent apply --force {self.resource.name}"
        )
        return replace(kept, warnings=(fit_for_all(warning), *kept.warnings), next_change=NextChange.REWRITES)

    def _plan_of_applied_keys(self, plan: Plan) -> Plan | None:
        """Return the plan that this release makes of the last applied values; None if it is unknown."""
        if not self._changed_keys:
            return plan
        if self._applied is None:
            return None
        try:
            return self.render_plan(self.snapshot.with_entries(self._applied.entries, checked=()))
        except AgentError:
            return None

    def _with_files_on_disk(self, inherited: Inherited | None) -> Plan | None:
        """Return a plan that keeps the files on disk as they are.

        Returns None if a file was edited or deleted and must be repaired, because that needs a new rendering.
        """
        resource, snapshot, records = self.resource, self.snapshot, self.state.manifest().on_disk.files
        disk = self.survey(records)
        present = {dest: state for dest in records if (state := disk[dest]) is not None}
        drift = tuple(
            dest
            for dest, record in records.items()
            if dest not in present or record_of(present[dest], record.template) != record
        )
        if drift and resource.drift == "repair":
            return None
        templates = owned_templates(resource, self.state.manifest())
        files = tuple(
            RenderedFile(
                dest,
                state.content,
                state.mode,
                state.uid,
                state.gid,
                resource.sensitive,
                resource.templates.index(templates[dest]),
            )
            for dest, state in present.items()
            if dest in templates
        )
        target = replace(
            self._on_disk,
            files=records,
            revision=snapshot.revision,
            data_revision=snapshot.data_revision,
            keys=snapshot.revisions(),
        )
        drift = () if resource.drift == "ignore" else drift
        is_pending = self.state.record().is_reload_pending
        return Plan(resource.name, target, files, (), is_pending, drift, inherited=inherited)

    # What has changed since the files on disk were made.

    def _is_ordinary_change(self) -> bool:
        """Whether this is a normal change, which a plugin may refuse.

        That is the first apply, or a change of the templates, the resource file or a key that is not urgent.
        A forced apply, a return to earlier values and a change of only urgent keys are not.
        """
        if self.override is not Override.NONE:
            return False
        return not self._on_disk.hash or self._has_staged_change() or self._is_edited()

    def _refusals_in_force(self, plan: Plan) -> list[str]:
        """Return the plan's refusals. If it changes no file, return only those that its new keys cause.

        Such a key must not be accepted, because the next change would be refused in its place.
        """
        if plan.actions or not self._on_disk.hash:
            return list(plan.refusals)
        earlier = self._plan_of_applied_keys(plan) or plan
        return [refusal for refusal in plan.refusals if refusal not in earlier.refusals]

    def _has_staged_change(self) -> bool:
        """Whether any key that is not urgent has changed since the files on disk were written."""
        if not self._changed_keys:
            return False
        if self._applied is not None:
            before = self._applied.entries
        else:
            leased = self.state.leased()
            before = {key: Entry(b"", at, key in leased) for key, at in self._on_disk.keys.items()}
        entries = {**before, **self.snapshot.entries}
        patterns = urgent_patterns(replace(self.resource, urgent_keys=self.urgent_keys()))
        return not split_urgent(entries, patterns).staged.keys().isdisjoint(self._changed_keys)

    def _is_edited(self) -> bool:
        """Whether the resource file or one of the administrator's templates has changed since the last apply.

        If their texts were not saved at that apply, the modification times of the files decide.
        """
        applied = self._applied.resource if self._applied else None
        if applied is not None and applied.sources:
            return own_template_name(applied) != own_template_name(self._defined)
        if applied is not None and template_name(applied) != template_name(
            replace(self._defined, sources=())
        ):
            return True
        paths = [
            os.path.join(self.template_dir, name) for name, _ in self._defined.sources if ":" not in name
        ]
        paths += [] if applied else [self.resource.source]
        return self.modified_at(paths) > (self.state.manifest().applied_at or self.state.saved_at())

    @cached_property
    def _changed_keys(self) -> list[str]:
        """The keys whose values have changed since the files on disk were written.

        If the resource has a trigger, or the old values are unknown, a put of the same value counts too.
        """
        if self._applied is None or self.resource.trigger:
            return differing_keys(self._on_disk.keys, self.snapshot.revisions())
        return keys_with_other_values(self._applied.entries, self.snapshot.entries)

    @cached_property
    def _on_disk(self) -> Content:
        return self.state.stored_manifest().on_disk

    @cached_property
    def _applied(self) -> HostVersion | None:
        return self.versions.of(self._on_disk)

    @cached_property
    def _defined(self) -> Resource:
        """The resource, with the source texts of its template files filled in."""
        return replace(self.resource, sources=tuple(sorted(self.sources().items())))

    @cached_property
    def _name(self) -> str:
        return template_name(self._defined)


def _with_refusal(plan: Plan, reason: str) -> Plan:
    return replace(plan, warnings=(refusal_warning(reason), *plan.warnings), next_change=NextChange.REFUSED)


def refusal_warning(reason: str) -> str:
    """Return the warning that the next change will be refused, because the values in use break a rule
    (``reason``).
    """
    return reworded(masked(reason), "the next change will be refused: {}".format)
