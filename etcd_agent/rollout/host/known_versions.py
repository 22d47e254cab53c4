"""Gives the bundles of a resource their values, templates and urgent keys, so that a host can render them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace

from etcd_agent.errors import StoreError
from etcd_agent.model.definitions import (
    automatic_patterns,
    subtrees_of,
    template_name,
    trigger_key,
    urgent_patterns,
)
from etcd_agent.model.gate import HostFiles
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.log_copy import LogCopy
from etcd_agent.rollout.host.version_file import VersionFile
from etcd_agent.store.apis import is_of_v2, is_same_cluster
from etcd_fleet.protocol.codes import ApplyKind
from etcd_fleet.protocol.entries import (
    Entries,
    Entry,
    Revisions,
    differing_keys,
    keys_with_other_values,
    revisions_of,
)
from etcd_fleet.protocol.group_log import GroupLog, Write
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.subtrees import is_urgent, within
from etcd_fleet.protocol.template_names import shaping_name


class KnownVersions:
    """The versions that a host runs, may run, and is to test. Methods that read raise EtcdError."""

    # ``begin_pass`` sets these.
    newest: HostVersion
    """The store's newest keys with the deployed templates."""
    saved: VersionFile
    _snapshot: Snapshot

    def __init__(self, copy: LogCopy, open_file: Callable[[Resource], VersionFile]) -> None:
        self.copy = copy
        self.files = HostFiles()
        self.stable: HostVersion | None = None
        """The stable bundle; None if there is none yet, or if its values are gone."""
        self.wanted: HostVersion | None = None
        """The candidate, or else the stable bundle; None if the host cannot get it."""
        self.is_logged = False
        """The log has exactly the staged keys of ``newest``."""
        self._urgent: HostVersion | None = None
        """A version with the urgent keys that belong to the log."""
        self._open_file = open_file
        self._is_file_open = False

    @property
    def log(self) -> GroupLog:
        """The resource's log, as the host has last read it."""
        return self.copy.log

    @property
    def is_v2(self) -> bool:
        """Whether the keys come from the v2 API, which has no history."""
        return is_of_v2(self._snapshot)

    # --- the keys and the log ---

    def begin_pass(self, resource: Resource, snapshot: Snapshot, files: HostFiles) -> None:
        """Take in the templates, keys and files that a pass begins with. Raises FilesError."""
        # The file is not read earlier, because a pass of the former configuration may still write it.
        if self._is_file_open:
            self.copy.remember(self.newest.entries, snapshot.entries)
        else:
            self.saved, self._is_file_open = self._open_file(resource), True
        self.see_files(files)
        self._snapshot, self.newest = snapshot, HostVersion.of(resource, snapshot)
        self._compare_with_log()

    def read_log(self, member: str) -> None:
        """Read the group's log of writes from the store again, for the agent ``member`` and the subtrees it
        reads. Raises StoreError if the answer comes from another cluster than the host's keys did.
        """
        roots = {root for name in self._known_templates for root in self._resource_with(name).ranges}
        self.copy.read(member, roots)
        expected, answering = self._snapshot.cluster_id, self.copy.cluster_id
        if expected and answering and not is_same_cluster(expected, answering):
            self.copy.forget()
            raise StoreError(
                f"rollout: another cluster answers ({answering:x}), and its keys are not read yet"
            )
        self._compare_with_log()

    def forget_store(self) -> None:
        """Forget the cached log and the state that depends on revisions, because the store was replaced or
        restored.
        """
        self.copy.forget()
        self._urgent, self.saved.retried = None, 0

    @property
    def is_covered(self) -> bool:
        """Whether the coordinator's log tracks all keys for which this host needs a rollout."""
        bases = self.copy.bases
        return bool(self.log.number) and all(
            each.root in bases and set(bases[each.root].urgent) <= set(each.urgent)
            for each in subtrees_of(self.newest.resource)
        )

    def _logged(self, resource: Resource) -> dict[str, int]:
        """Return the newest logged revision of each key that ``resource`` reads, unless listed as urgent."""
        keys, patterns = self.copy.staged(resource.ranges), urgent_patterns(resource)
        named = tuple(pattern for pattern in patterns if pattern.startswith("/"))
        return {key: at for key, at in keys.items() if not is_urgent(key, named)} if named else keys

    def _compare_with_log(self) -> None:
        """Set ``is_logged`` to whether the coordinator has logged all non-urgent writes that this host has
        seen. Also mark the leased keys that the log tracks as not urgent, so that the host treats them as the
        log does.
        """
        newest, saved = self.newest, self.saved
        logged, trigger = self._logged(newest.resource), trigger_key(newest.resource)
        leased = (key for key, entry in newest.entries.items() if entry.leased and key in logged)
        settings = tuple(sorted(leased)) if automatic_patterns(newest.resource) else ()
        if settings != newest.resource.leased_settings:
            self.newest = newest = replace(
                newest, resource=replace(newest.resource, leased_settings=settings)
            )
        saved.current, saved.target = (
            each and self._with_present_settings(each) for each in (saved.current, saved.target)
        )
        if trigger:
            has_all = trigger not in newest.entries or logged.get(trigger) == newest.seen[trigger]
        else:
            has_all = revisions_of(newest.staged) == logged
        self.is_logged = self.is_v2 or (has_all and self.is_covered)

    def _with_present_settings(self, version: HostVersion) -> HostVersion:
        """Return ``version`` with the settings for urgent keys taken from the host's present resource file.

        Those settings change no file, and so need no rollout.
        """
        version, urgent = version.with_urgency_of(self.newest.resource), self.newest.resource.rollout.urgent
        if version.resource.rollout.urgent == urgent:
            return version
        resource = replace(version.resource, rollout=replace(version.resource.rollout, urgent=urgent))
        return replace(version, resource=resource, template=template_name(resource))

    # --- bundles ---

    def take_bundles(self) -> None:
        """Work out from the log which keys and templates this host should run.

        ``stable`` becomes the last good state, and ``wanted`` that state plus the writes under test. Each is
        None if it is not available.
        """
        if self.is_v2:
            self.stable = self.wanted = self.newest
            return
        if self.saved.current is None and self.files.hash:
            self.saved.current = self._reconstruct_running()
        self._settle_urgent_keys()
        log, is_usable = self.log, self.is_covered and not self._is_ahead()
        self.stable = self.wanted = self.version_with(()) if is_usable and log.stable else None
        if is_usable and log.candidate and (self.carried or not log.stable):
            self.wanted = self.version_with(log.carried)
        if self.stable is not None:
            self.saved.note_stable(self.stable)
        if self.is_logged:
            self.copy.forget_unnamed()

    @property
    def carried(self) -> list[Write]:
        """The pending writes that are under test and change keys or templates of this host."""
        return self.own(self.log.carried)

    @property
    def latest_retry(self) -> int:
        """The revision of the latest request to retry a write that is under test."""
        return max((self.log.retried, *(write.retried for write in self.log.carried)))

    def own(self, writes: Iterable[Write]) -> list[Write]:
        """Return those of the writes that change keys or templates of this host."""
        roots, name = frozenset(self.newest.resource.ranges), shaping_name(self.newest.template)
        return [write for write in writes if write.is_read_with(roots) or name in write.templates]

    def _is_ahead(self) -> bool:
        """Whether the log has released a transaction with urgent keys that this host's watch has not
        delivered yet.
        """
        writes = () if self.is_logged else self.own(self.log.writes)
        return any(
            write.bundle and write.urgent and write.revision > self.newest.revision for write in writes
        )

    def _settle_urgent_keys(self) -> None:
        """Update the values of the urgent keys that the host should run to the newest ones.

        An urgent key that was written together with ordinary keys keeps its old value until the coordinator
        has logged that transaction.
        """
        newest, earlier, revision = self.newest, self._urgent or self.saved.current, self.log.revision
        if self.is_logged or newest.revision <= revision or not newest.expects_urgent_keys:
            self._urgent = newest
            return
        is_stale = earlier is None or earlier.revision < revision
        if is_stale and (entries := self.copy.history(newest.resource.ranges, revision)) is not None:
            earlier = replace(newest, entries=entries, revision=revision, seen=revisions_of(entries))
        self._urgent = self.with_present_urgent_keys(self._with_present_settings(earlier or newest))

    def version_with(self, included: Collection[Write]) -> HostVersion | None:
        """Return the keys and templates of the last good state, plus the ``included`` writes and the urgent
        keys. Returns None if one of the values can no longer be found.
        """
        log, newest, urgent = self.log, self.newest, self._urgent or self.newest
        resource = self._resource_with(
            log.templates_for(
                self._known_templates, self.saved.stable_templates or self.saved.templates, included
            )
        )
        wanted, present = self._logged(resource), dict(urgent.entries)
        if resource.ranges != newest.resource.ranges:  # The agent follows only the keys of the deployed file.
            running = self.saved.current.entries if self.saved.current else {}
            unfollowed = running.keys() - within(running, newest.resource.ranges)
            present = within({key: running[key] for key in unfollowed} | present, resource.ranges)
        staged = replace(urgent, resource=resource, entries=present).staged.keys() | wanted.keys()
        entries = {key: entry for key, entry in present.items() if key not in staged}
        wanted = wanted | self._left_out(resource, included, entries)
        # The expiry of a lease never waits.
        expired = {
            key for write in log.pending for key in write.leased if wanted.get(key) == write.values[key]
        }
        expired -= newest.entries.keys()
        entries = {key: entry for key, entry in entries.items() if key not in wanted}
        found = self._values_of(
            {key: at for key, at in wanted.items() if at and key not in expired}, resource
        )
        if found is None:
            return None
        entries |= found
        if resource is newest.resource:
            return (
                newest
                if entries == newest.entries
                else replace(newest, entries=dict(sorted(entries.items())))
            )
        return HostVersion(
            resource, template_name(resource), dict(sorted(entries.items())), newest.revision, newest.seen
        )

    def with_unlogged_writes(self) -> HostVersion | None:
        """Return the keys and templates in use, plus the writes that the coordinator has not logged yet.

        Returns None if the effect of those writes is uncertain, as when one of them may release a held write.
        """
        newest, running = self.newest, self.running()
        keys = differing_keys(revisions_of(newest.staged), self._logged(newest.resource))
        patterns, held = newest.patterns, keys_of(self.log.whole_holds)
        waiting = keys_by_part(keys_of(part for part in self.log.holds if not part.is_stopped), patterns)
        may_release = not held.isdisjoint(keys) or not waiting.keys().isdisjoint(keys_by_part(keys, patterns))
        is_certain = self.is_covered and not (newest.resource.trigger or may_release)
        return running.with_keys_of(newest.entries, keys) if running and is_certain else None

    def _left_out(self, resource: Resource, included: Collection[Write], urgent: Entries) -> dict[str, int]:
        """Return the keys that keep their old values if only the ``included`` pending writes are applied.

        Each maps to its old revision, or to 0 if it did not exist. An urgent key of a skipped transaction is
        among them, unless ``urgent`` shows that it has been written again.
        """
        patterns, pending = urgent_patterns(resource), self.log.pending

        def staged_keys(write: Write) -> set[str]:
            keys = within(write.values, resource.ranges).keys() - write.urgent
            return {key for key in keys if not is_urgent(key, patterns)}

        lacking = [write for write in pending if write not in included and staged_keys(write)]
        earlier = within(
            self.log.left_out_of([each for each in pending if each not in lacking]), resource.ranges
        )
        seen = (write for write in lacking if write.revision <= (self._urgent or self.newest).revision)
        written = {key: at for write in seen for key, at in write.values.items()}
        staged, present = set[str]().union(*map(staged_keys, lacking)), revisions_of(urgent)
        return {
            key: at for key, at in earlier.items() if key in staged or present.get(key, 0) == written.get(key)
        }

    def _values_of(self, wanted: Revisions, resource: Resource) -> dict[str, Entry] | None:
        """Return the value of each key at its revision in ``wanted``; None if any cannot be found."""
        present = self.newest.entries
        found = {key: present[key] for key, at in wanted.items() if self.newest.seen.get(key) == at}
        if missing := {key: at for key, at in wanted.items() if key not in found}:
            own = (each.entries for each in (self.saved.current, self.saved.target) if each)
            found |= self.copy.find(missing, resource.ranges, own)
        return found if len(found) == len(wanted) else None

    @property
    def _known_templates(self) -> list[str]:
        return list(dict.fromkeys([shaping_name(self.newest.template), *self.saved.templates]))

    def _resource_with(self, name: str) -> Resource:
        """Return the resource with the saved templates called ``name``, or with the deployed ones if none are
        saved.
        """
        deployed = self.newest.resource
        saved = (
            self.saved.resource_with(name, deployed) if name != shaping_name(self.newest.template) else None
        )
        return replace(saved, rollout=deployed.rollout) if saved else deployed

    def new_writes(self, before: Entries, after: Entries) -> list[Write]:
        """Return the logged writes whose non-urgent values are in ``after`` but not in ``before``."""
        changed, revisions = set(keys_with_other_values(before, after)), revisions_of(after)
        return [
            write
            for write in self.log.writes
            if any(
                # A later put of the same value gives the write that put's revision.
                min(write.revision, write.values[key]) <= revisions.get(key, 0) <= write.values[key]
                for key in changed.intersection(write.keys) - {*write.urgent}
            )
        ]

    # --- the files ---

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

    def _reconstruct_running(self) -> HostVersion | None:
        """Return the version of files without a record, by their keys' revisions; None if those are gone.

        Their templates are not known, and are assumed to be the stable ones.
        """
        files = self.files
        if files.version is not None:
            return self._with_present_settings(files.version)
        resource = self._resource_with(next(iter(self.saved.stable_templates), ""))
        entries = self._values_of(files.keys, resource)
        if entries is None:
            return None
        return HostVersion(resource, template_name(resource), entries, files.revision, seen=files.keys)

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

    def is_stable(self, version: HostVersion | None) -> bool:
        """Whether ``version`` has the templates and values of the last good state, apart from urgent keys."""
        return version is not None and self.stable is not None and self.stable.equals_except_urgent(version)

    def with_present_urgent_keys(self, version: HostVersion) -> HostVersion:
        """Return the version after the urgent changes since its revision; see ``with_urgent_changes``."""
        return version.with_urgent_keys_of(self.newest, self.copy.history, is_v2=self.is_v2)

    def lacks_urgent_keys(self) -> bool:
        """Whether urgent keys have changed since the files on the disk were rendered."""
        on_disk = self._on_disk
        return on_disk is not None and self.with_present_urgent_keys(on_disk).entries != on_disk.entries

    def kind_of_step_to(self, version: HostVersion) -> ApplyKind:
        """Return the kind of the step that leads to a version which the host may run without a stage."""
        files, current, on_disk = self.files, self.saved.current, self._on_disk
        if not files.hash or files.is_missing:
            return ApplyKind.FIRST_FILES
        is_same = current and on_disk and all(map(version.equals_except_urgent, (current, on_disk)))
        if not is_same or current is None or on_disk is None:
            return ApplyKind.REPAIR if self.is_v2 else ApplyKind.RESTORE  # No host has tested keys of v2.
        has_work = files.is_unfinished or not current.equals(version)
        has_urgent_keys = any(each.has_urgent_keys for each in (version, current, on_disk))
        return ApplyKind.URGENT if has_work and has_urgent_keys else ApplyKind.REPAIR

    def inputs_for(self, version: HostVersion, *, is_untested: bool = False) -> tuple[Resource, Snapshot]:
        """Return the resource and the keys with which a step applies the version.

        Checks, reload and health test are the present ones. Schemas may have changed since an earlier
        version, so only those of its urgent keys apply.
        """
        resource, snapshot = self._resource_with(shaping_name(version.template)), self._snapshot
        if version is self.newest:
            return resource, snapshot
        is_checked = is_untested or version is self.wanted
        checked: Collection[str] = version.entries.keys() - (() if is_checked else version.staged.keys())
        return resource, snapshot.with_entries(version.entries, checked=checked)
