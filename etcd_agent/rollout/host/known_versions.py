"""The versions of a resource that a host wants, runs, and may return to."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from etcd_agent.errors import StoreError
from etcd_agent.model.definitions import automatic_patterns, subtrees_of, trigger_key
from etcd_agent.model.gate import HostFiles
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.blame import changed_parts
from etcd_agent.rollout.host.held import GroupHolds
from etcd_agent.rollout.host.version_file import VersionFile
from etcd_agent.store.apis import is_of_v2, is_same_cluster
from etcd_fleet.protocol.codes import ApplyKind
from etcd_fleet.protocol.entries import Entries, Entry, Revisions, differing_keys, in_subtree, revisions_of
from etcd_fleet.protocol.holds import Holds
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import MOST_CHANGES, Version
from etcd_fleet.protocol.subtrees import KeySubtree, overlap, root_of, subtree_of, with_roots_of, within
from etcd_fleet.protocol.template_names import templates_root
from etcd_fleet.state.group import ResourceState
from etcd_fleet.state.last_good import LastGoodStore
from etcd_fleet.state.urgent import KeysAt


class KnownVersions:
    """Finds those versions, and keeps their urgent keys up to date. Methods that read raise EtcdError."""

    # ``begin_pass`` sets these.
    newest: HostVersion
    """The newest keys with the deployed templates."""
    taken: HostVersion
    """The store's keys that the host goes by. They are older than ``newest`` while a rollout is pinned."""
    _taken_with_urgent_keys: HostVersion
    named: HostVersion
    """The version that the host's status names: ``taken`` without the changes of held parts."""
    present: HostVersion
    """The named version with the newest urgent keys."""
    saved: VersionFile
    _snapshot: Snapshot

    def __init__(self, store: LastGoodStore, open_file: Callable[[Resource], VersionFile]) -> None:
        self.store = store
        self.holds = GroupHolds(store)
        self.files = HostFiles()
        self.good: HostVersion | None = None
        """The last good version with the present urgent keys; None if there is none, or if it is gone."""
        self.is_good_gone = False
        """The group has a last good state, but its values can be found nowhere."""
        self._good_names: dict[str, str] = {}
        """The names that the group's records give to the parts of ``good``, by root."""
        self._seen: tuple[HostVersion, ...] = ()
        self._triggered: tuple[object, HostVersion] | None = None
        self._open_file = open_file
        self._is_file_open = False

    # --- the present version and the running one ---

    def begin_pass(self, resource: Resource, snapshot: Snapshot, files: HostFiles) -> None:
        """Take in the templates, keys and files that a pass begins with. Raises FilesError."""
        # The file is not read earlier, because a pass of the former configuration may still write it.
        if not self._is_file_open:
            self.saved = self._open_file(resource)
            self._is_file_open = True
        self.see_files(files)
        entries = snapshot.entries
        if resource.trigger and trigger_key(resource) not in entries and self.saved.current:
            entries = self.saved.current.entries  # Without its trigger the resource stays as it is.
        self._snapshot = snapshot
        self.newest = replace(HostVersion.of(resource, snapshot), entries=entries)
        self.stage_leased_settings()

    def stage_leased_settings(self) -> bool:
        """Mark the keys that have got a lease since the last good state as not urgent, in all known versions.

        A key with a lease is normally urgent. One that overwrites a lasting setting must go through the
        canary instead. Returns whether the set of such keys has changed.
        """
        resource, saved = self.newest.resource, self.saved
        keys = (
            tuple(sorted(self.newest.overrides(self.good)))
            if self.good and automatic_patterns(resource)
            else ()
        )
        if are_others := keys != resource.leased_settings:
            self.newest = replace(self.newest, resource=replace(resource, leased_settings=keys))
        saved.current, saved.target, self.good = (
            version and version.with_urgency_of(self.newest.resource)
            for version in (saved.current, saved.target, self.good)
        )
        return are_others

    @property
    def is_v2(self) -> bool:
        """Whether the keys come from the v2 API, which has no history."""
        return is_of_v2(self._snapshot)

    def take_newest(self) -> None:
        """Make the newest keys the present version."""
        self.taken = self._taken_with_urgent_keys = self.newest

    def take_triggered(self) -> None:
        """Set ``taken``, the keys to roll out, to their values at the latest put of the trigger key.

        Later writes wait for the next put of the trigger.
        """
        newest, put = self.newest, self.newest.entries[trigger_key(self.newest.resource)]
        if self._triggered is None or self._triggered[0] != (put, newest.template):
            self.take_at(put.mod_revision) if put.mod_revision < newest.revision else self.take_newest()
            self._triggered = (put, newest.template), self.taken
        self.taken = self._taken_with_urgent_keys = replace(self._triggered[1], resource=newest.resource)

    def take_up_to(self, revision: int) -> None:
        """Take no staged key that was written after this revision, unless the host has named it already."""
        if revision > self.taken.revision:
            self.take_at(revision)
        else:
            present = replace(self._taken_with_urgent_keys, resource=self.newest.resource)
            self._taken_with_urgent_keys = self.with_present_urgent_keys(present)

    def take_at(self, revision: int) -> None:
        """Take the staged keys of this revision; the newest keys if the history lacks the revision."""
        newest = self.newest
        entries = None if self.is_v2 else self.store.history(newest.resource.ranges, revision)
        if entries is None:
            self.take_newest()
        else:
            named = replace(newest, entries=entries, revision=revision, seen=revisions_of(entries))
            self.taken, self._taken_with_urgent_keys = named, self.with_present_urgent_keys(named)

    @property
    def has_parts(self) -> bool:
        """Whether the host can leave held writes out."""
        return not self.is_v2

    def leave_out_held_parts(self, member: str, blamed: Holds) -> Mapping[str, Version]:
        """Make the present version from the keys that were taken. Returns the names for the status."""
        taken, holds = self.taken, self.holds
        if self.has_parts:
            for earlier in filter(None, self._seen or (self.saved.current, self.saved.target)):
                self.saved.held_values.note_overwritten(earlier.staged, taken.staged)
            self._seen = (taken,)
            holds.update(taken, member, self.saved.current, blamed, self.saved.held_values)
        elif holds.revision:
            holds = self.holds = GroupHolds(self.store)
        self.named = self.present = self._without_holds(taken)
        if self._taken_with_urgent_keys is not taken:
            self.present = self._without_holds(self._taken_with_urgent_keys)
        if not holds.revision:
            return taken.subtrees
        in_store = {root_of(subtree_id): version.name for subtree_id, version in taken.subtrees.items()}
        revisions, names = revisions_of(self.named.entries), {}
        held = {key: revisions.get(key, 0) for key in differing_keys(revisions, taken.seen)[:MOST_CHANGES]}
        for subtree_id, version in self.named.subtrees.items():
            root = root_of(subtree_id)
            if in_store[root] != version.name or within(held, [root]):
                version = replace(version, in_store=in_store[root], earlier_keys=within(held, [root]))
            names[subtree_id] = replace(version, held=holds.revision)
        return names

    def _without_holds(self, version: HostVersion) -> HostVersion:
        """Return the version with the last good keys and templates in place of the held ones."""
        version, name = self.holds.applied_to(version), self.holds.good_template
        earlier = self.saved.resource_with(name, version.resource) if self.holds.of_templates else None
        if earlier is None or earlier.ranges != version.resource.ranges:  # The agent follows no other keys.
            return version
        return replace(version, resource=earlier, template=name)

    @property
    def held_templates(self) -> Holds:
        """The hold that stops this host's new templates, if the last good ones are used in their place; else
        empty.
        """
        return self.holds.of_templates if self.present.template != self.newest.template else ()

    def suspects(self, version: HostVersion) -> Holds:
        """Return the writes that a failure of the version speaks against."""
        if not self.has_parts or self.good is None:
            return ()
        return changed_parts(self.good, version, self.saved.current)

    def see_files(self, files: HostFiles) -> None:
        """Note what is on the disk, and which version that is if the files have changed."""
        self.files = files
        saved = self.saved
        if files.hash == saved.files_hash:
            return
        saved.files_hash = files.hash
        target = saved.target
        # The rollback of templates alone, if it takes urgent keys along, leaves the keys of the target too.
        has_other_templates = target and files.version and files.version.template != target.template
        if files.hash and target and revisions_of(target.entries) == files.keys and not has_other_templates:
            saved.current = target
        elif files.version and saved.current and files.version.equals_except_urgent(saved.current):
            # A rollback has taken urgent keys along. The history since the former version shows the rest.
            saved.current = replace(saved.current, entries=files.version.entries)
        else:
            saved.current = None  # For example, after a rollback by hand.

    def running(self) -> HostVersion | None:
        """Return the version that the host runs, with the present urgent keys; None if it is not known."""
        current = self.saved.current
        if current is None:
            return None
        updated = self.with_present_urgent_keys(current)
        if updated.entries == current.entries:
            self.saved.current = updated  # The history up to here need not be read again.
        return updated

    @property
    def _on_disk(self) -> HostVersion | None:
        """The version of the files as they are now, even if their step has no result yet."""
        return self.saved.target if self.files.is_unfinished else self.saved.current

    def _reconstruct_running(self, resource: Resource, template: str) -> HostVersion | None:
        """Return the version of files without a record, by their keys' revisions; None if those are gone.

        Their templates are not known, and are assumed to be the given ones.
        """
        files = self.files
        if files.version is not None:
            return files.version
        entries: Entries = {
            key: entry
            for key, entry in self.present.entries.items()
            if files.keys.get(key) == entry.mod_revision
        }
        if len(entries) < len(files.keys):
            entries = self.store.history(resource.ranges, files.revision) or {}
        if revisions_of(entries) != files.keys:
            return None
        return HostVersion(resource, template, entries, files.revision, seen=files.keys)

    # --- the last good version ---

    def is_good(self, version: HostVersion | None) -> bool:
        """Whether the version has the templates and values of the last good one."""
        return version is not None and self.good is not None and self.good.equals(version)

    def read_last_good(self, member: str) -> ResourceState:
        """Read the group's records that concern this member, set ``good`` by them, and return them.

        If the version of the host's files is not known, it is reconstructed on the way.
        """
        current = self.saved.current or self.present
        roots = {*self.present.resource.ranges, *current.resource.ranges, templates_root(member)}
        state = self.store.read_records(roots, member)
        self._check_cluster()
        running = self.running()
        resource, template = self._good_definition(
            state.good_template(member), fallback=running or self.present
        )
        if other_roots := set(resource.ranges) - roots:
            state.last_good.update(self.store.read_records(other_roots).last_good)
        if running is None and self.files.hash:
            running = self.saved.current = self._reconstruct_running(resource, template)

        names = {root: state.good_name(root) for root in resource.ranges if root in state.last_good}
        has_last_good = bool(names) or not resource.ranges
        names[templates_root(member)] = template
        if self._is_good_unchanged(names):
            self.update_urgent_keys_of_good()
        elif has_last_good:
            self.good = self._assemble_good(resource, template, state, running)
        else:
            self.good = None
        self._good_names = names
        self.is_good_gone = has_last_good and self.good is None
        return state

    def _check_cluster(self) -> None:
        """Raise StoreError if the records came from another cluster than the present keys.

        The guard against a replaced store looks only at those keys, and would let its last good state pass.
        """
        expected, answering = self._snapshot.cluster_id, self.store.cluster_id
        if expected and answering and not is_same_cluster(expected, answering):
            raise StoreError(
                f"rollout: another cluster answers ({answering:x}), and its keys are not read yet"
            )

    def _good_definition(self, template: str, fallback: HostVersion) -> tuple[Resource, str]:
        """Return the definition of this name, and the name; those of ``fallback`` if the host lacks it."""
        if template == self.present.template:
            return self.present.resource, template
        if resource := self.saved.resource_with(template, self.present.resource):
            return resource, template
        return fallback.resource, fallback.template

    def _is_good_unchanged(self, names: Mapping[str, str]) -> bool:
        """Whether ``good`` still has these names, and the store has not gone back to an older backup."""
        return (
            self.good is not None
            and names == self._good_names
            and self.good.revision <= self.present.revision
        )

    def _assemble_good(
        self, resource: Resource, template: str, state: ResourceState, running: HostVersion | None
    ) -> HostVersion | None:
        """Return the last good version with the present urgent keys; None if its values are gone."""
        found = self._read_good_keys(resource, state, running)
        if found is None:
            return None
        entries, revisions = found
        keys = KeysAt(min(revisions.values(), default=self.present.revision), entries)
        has_held_parts = self.holds.parts or any(each[0].in_store for each in state.last_good.values())
        seen = self._stored_at(resource, keys) if has_held_parts else revisions_of(keys.entries)
        good = HostVersion(resource, template, keys.entries, keys.revision, seen=seen)
        if (
            running
            and (running.template, running.staged) == (template, good.staged)
            and running.revision >= good.revision
        ):
            good = running  # It has followed the urgent keys, and needs no history for that.
        open_rollout = self._whole_if_open(state.progress, good)
        updated = self.with_present_urgent_keys(good, open_rollout)
        if good is running or updated is good or self.is_v2:
            return updated
        return self._updated_by_root(
            good, updated, revisions, open_rollout, has_held_parts=bool(has_held_parts)
        )

    def _whole_if_open(self, rollout: Progress, good: HostVersion) -> Progress | None:
        """Return an open rollout, with all its keys if urgent keys must be told from those."""
        if rollout.is_open and rollout.is_cut and (good.has_urgent_keys or self.newest.has_urgent_keys):
            rollout = self.store.read_whole_rollout()
        return rollout if rollout.is_open else None

    def _updated_by_root(
        self,
        good: HostVersion,
        updated: HostVersion,
        revisions: Revisions,
        open_rollout: Progress | None,
        *,
        has_held_parts: bool,
    ) -> HostVersion:
        """Follow each root's urgent keys from its own revision; before that, deleted keys would return."""
        for revision in sorted(set(revisions.values()) - {good.revision}):
            later = good
            if revision < self.present.revision:
                seen = self._stored_at(good.resource, KeysAt(revision, good.entries))
                if not has_held_parts:
                    older = [root for root, at in revisions.items() if at < revision]
                    seen = with_roots_of(good.seen, seen, older)
                later = replace(good, revision=revision, seen=seen)
                later = self.with_present_urgent_keys(later, open_rollout)
            roots = [root for root, at in revisions.items() if at == revision]
            updated = replace(updated, entries=with_roots_of(updated.entries, later.entries, roots))
        return updated

    def _stored_at(self, resource: Resource, good: KeysAt) -> Revisions:
        """Return the keys that the store had beside last good keys that lack the changes of held parts."""
        if (stored := self.store.history(resource.ranges, good.revision)) is not None:
            return revisions_of(stored)
        deleted = {key for part in self.holds.parts for key in part.deleted}
        seen = {key: entry.mod_revision for key, entry in good.entries.items() if key not in deleted}
        return seen | {key: at for key, at in self.newest.seen.items() if at <= good.revision}

    def _read_good_keys(
        self, resource: Resource, state: ResourceState, running: HostVersion | None
    ) -> tuple[Entries, dict[str, int]] | None:
        """Return the last good keys, and the revision of each recorded root's keys; None if any are gone.

        A subtree without a record stays as the host has it; on a new host it has the present keys.
        """
        present = self.present
        entries: dict[str, Entry] = {}
        revisions: dict[str, int] = {}
        for subtree in subtrees_of(resource):
            if subtree.root not in state.last_good:
                if running and subtree.root in running.resource.ranges:
                    entries.update(subtree.select(running.entries_for(subtree)))
                elif (tested := self._present_without_rollout(subtree.root, state.progress)) is not None:
                    entries.update(subtree.select(tested))
                else:
                    return None
                continue
            version = state.good_version(subtree.root)
            recorded = subtree_of(version.subtree)  # It may have had another trigger.
            values = self.store.read_entries(
                version, present.entries_for(recorded), running.entries_for(recorded) if running else None
            )
            if values is None:
                return None
            entries.update(values)
            revisions[subtree.root] = present.revision
            if values != subtree.select(present.entries_for(subtree)):
                revisions[subtree.root] = min(present.revision, version.revision)
        return entries, revisions

    def _present_without_rollout(self, root: str, rollout: Progress) -> Entries | None:
        """Return a new root's present keys, but the last good keys where an open rollout overlaps it.

        A resource file can name the same keys by another root. Returns None if the values are gone.
        """
        entries = dict(self.present.entries_for(KeySubtree(root)))
        on_trial = [each for each in map(root_of, rollout.targets) if rollout.is_open and overlap(each, root)]
        for other_root, versions in self.store.read_records(on_trial).last_good.items():
            values = self.store.read_entries(versions[0], self.present.entries)
            if values is None:
                return None
            entries = {key: entry for key, entry in entries.items() if not in_subtree(key, other_root)}
            entries.update(values)
        return entries

    # --- urgent keys ---

    def update_urgent_keys_of_good(self) -> None:
        """Give ``good`` the present urgent keys, without reading the group's records."""
        if self.good is not None:
            self.good = self.with_present_urgent_keys(self.good)

    def with_present_urgent_keys(self, version: HostVersion, rollout: Progress | None = None) -> HostVersion:
        """Return the version after the urgent changes since its revision; see ``with_urgent_changes``."""
        return version.with_urgent_keys_of(self.newest, self.store.history, rollout, is_v2=self.is_v2)

    def lacks_urgent_keys(self) -> bool:
        """Whether urgent keys have changed since the files on the disk were rendered."""
        on_disk = self._on_disk
        return on_disk is not None and self.with_present_urgent_keys(on_disk).entries != on_disk.entries

    # --- for steps and records ---

    def kind_of_step_to(self, version: HostVersion) -> ApplyKind:
        """Return the kind of the step that leads to a version which the host may run without a stage."""
        files, current, on_disk = self.files, self.saved.current, self._on_disk
        if not files.hash or files.is_missing:
            return ApplyKind.FIRST_FILES
        if current is None or on_disk is None:
            return ApplyKind.RESTORE
        if not (version.equals_except_urgent(current) and version.equals_except_urgent(on_disk)):
            return ApplyKind.RESTORE
        has_work = files.is_unfinished or not current.equals(version)
        has_urgent_keys = any(each.has_urgent_keys for each in (version, current, on_disk))
        return ApplyKind.URGENT if has_work and has_urgent_keys else ApplyKind.REPAIR

    def applied_names(self, member: str) -> dict[str, str]:
        """Return the names of the versions that the host runs, by root, for ``HostStatus.applied``."""
        current = self.saved.current
        if current is None:
            return dict.fromkeys(self._good_names, "unknown") if self.files.hash else {}
        names = {root_of(subtree_id): version.name for subtree_id, version in current.subtrees.items()}
        names[templates_root(member)] = current.template
        if self.good and self.good.equals_except_urgent(current) and not self.files.is_unfinished:
            names.update(self._good_names)  # The same values of other revisions would have other names.
        return names

    def inputs_for(self, version: HostVersion, *, is_untested: bool = False) -> tuple[Resource, Snapshot]:
        """Return the resource and the keys with which a step applies the version.

        Checks, reload and health test are the present ones. Schemas may have changed since an earlier
        version, so only those of its urgent keys apply.
        """
        resource, snapshot = self.present.resource, self._snapshot
        if version is self.newest:
            return resource, snapshot
        if version.template != self.present.template:
            resource = self.saved.resource_with(version.template, resource) or version.resource
        checked = version.entries.keys() - (
            () if is_untested or version is self.present else version.staged.keys()
        )
        return resource, snapshot.with_entries(version.entries, checked=checked)
