"""The three versions of a resource that matter to a host: the present one, its own, and the last good one."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import product

from etcd_agent.fleet.definitions import template_name
from etcd_agent.fleet.group import ResourceState
from etcd_agent.fleet.last_good import LastGoodStore
from etcd_agent.fleet.records import Progress
from etcd_agent.fleet.subtrees import patterns_of, split, subtree_of, subtrees_of, templates_top, within
from etcd_agent.fleet.versions import HostVersion, KeysAt, VersionFile, revisions_of, with_urgent
from etcd_agent.model.gate import ApplyKind, HostFiles
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource, minimal_ranges
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.keyspace import in_subtree


class HostVersions:
    """``good`` has the present urgent keys. It is None if there is none, or if its values are gone.

    Methods that need the store raise EtcdError.
    """

    present: HostVersion
    snapshot: Snapshot

    def __init__(self, store: LastGoodStore, saved: VersionFile) -> None:
        self.saved, self.files = saved, HostFiles()
        self.good: HostVersion | None = None
        self.is_good_gone = False
        self.store = store
        self._good_names: dict[str, str] = {}

    def see_keys(self, resource: Resource, snapshot: Snapshot) -> None:
        entries, seen, own = snapshot.entries, revisions_of(snapshot.entries), self.saved.current
        if own and resource.trigger and resource.prefix + resource.trigger not in seen:
            entries = own.entries  # without its trigger the resource stays as it is
        self.snapshot = snapshot
        self.present = HostVersion(resource, template_name(resource), entries, snapshot.revision, seen)

    def see_files(self, files: HostFiles) -> None:
        """Other files than before are those of the last step, or of a rollback by hand."""
        saved, self.files = self.saved, files
        if files.hash != saved.files_hash:
            is_target = files.hash and saved.target and revisions_of(saved.target.entries) == files.keys
            saved.current, saved.files_hash = saved.target if is_target else None, files.hash

    def own(self) -> HostVersion | None:
        """The version that the host runs, with the present urgent keys."""
        current = self.saved.current
        own = current and self.with_urgent(current)
        if own and current and own.entries == current.entries:
            self.saved.current = own  # the history need not be read again
        return own

    def is_good(self, version: HostVersion | None) -> bool:
        return version is not None and self.good is not None and self.good.equals(version)

    def read(self, member: str) -> ResourceState:
        """Find the last good version. Returns the records that concern this host."""
        present, saved = self.present, self.saved
        tops = {*present.resource.ranges, *(saved.current or present).resource.ranges, templates_top(member)}
        state = self.store.records(tops, ("exposed", member), ("state",))
        # The guard against another cluster judges the keys, so it would let that one's last good state pass.
        self.store.confirm_cluster(self.snapshot.cluster_id)
        own = self.own()
        template = state.good_template(member)
        resource = (
            present.resource if template == present.template else saved.resource(template, present.resource)
        )
        if resource is None:
            resource, template = (own or present).resource, (own or present).template
        if missing := set(resource.ranges) - tops:
            state.last_good.update(self.store.records(missing).last_good)
        if own is None and self.files.hash:
            own = saved.current = self._recovered(resource, template)
        names = {top: state.good_name(top) for top in resource.ranges if top in state.last_good}
        is_known, names[templates_top(member)] = names or not resource.ranges, template
        if self.good and names == self._good_names and self.good.revision <= present.revision:
            self.follow_urgent_keys()
        else:
            self.good = self._last_good(resource, template, state, own) if is_known else None
        self._good_names, self.is_good_gone = names, bool(is_known) and self.good is None
        return state

    def follow_urgent_keys(self) -> None:
        self.good = self.good and self.with_urgent(self.good)

    def _recovered(self, resource: Resource, template: str) -> HostVersion | None:
        """The version of files without a record: after an upgrade, or a rollback by hand."""
        files = self.files
        found = {
            key: each
            for key, each in self.present.entries.items()
            if files.keys.get(key) == each.mod_revision
        }
        if len(found) < len(files.keys):
            found = dict(self.store.history(resource.ranges, files.revision) or {})
        is_found = revisions_of(found) == files.keys
        return HostVersion(resource, template, found, files.revision, files.keys) if is_found else None

    def _last_good(
        self, resource: Resource, template: str, state: ResourceState, own: HostVersion | None
    ) -> HostVersion | None:
        """A subtree without a record stays as the host has it; on a new host it has the present keys."""
        present, revision = self.present, self.present.revision
        entries: dict[str, Entry] = {}
        for subtree in subtrees_of(resource):
            if subtree.top not in state.last_good:
                entries.update(
                    subtree.select((own if own and subtree.top in own.resource.ranges else present).entries)
                )
                continue
            version = state.last_good[subtree.top][0]
            found = self.store.values(version, present.entries, *([own.entries] if own else ()))
            if found is None:
                return None
            entries.update(found)
            revision = (
                revision if found == subtree.select(present.entries) else min(revision, version.revision)
            )
        good = HostVersion(resource, template, entries, revision, revisions_of(entries))
        if own and (own.template, own.staged) == (template, good.staged) and revision <= own.revision:
            good = own  # it has followed the urgent keys, and needs no history for that
        return self.with_urgent(good, state.progress if state.progress.is_open else None)

    def with_urgent(self, version: HostVersion, rollout: Progress | None = None) -> HostVersion:
        """Only subtrees that the present version has too can be followed. ``rollout``: from this version."""
        present, patterns = self.present, patterns_of(version.resource)
        if not patterns or version.seen == present.seen:
            return version
        pairs = (sorted(pair, key=len) for pair in product(version.resource.ranges, present.resource.ranges))
        tops = minimal_ranges(inner for outer, inner in pairs if in_subtree(inner, outer))
        seen, now = within(version.seen, tops), within(present.entries, tops)
        if is_of_v2(self.snapshot):  # it has no transactions
            seen = {**split(seen, patterns)[1], **revisions_of(split(now, patterns)[0])}
        old, new = KeysAt(version.revision, version.entries), KeysAt(present.revision, now)
        entries = with_urgent(old, seen, new, patterns, partial(self.store.history, tops), rollout)
        return replace(version, entries=entries, revision=present.revision, seen=present.seen)

    def kind_of(self, version: HostVersion) -> ApplyKind:
        """Of the step to a version that needs no stage."""
        files, current = self.files, self.saved.current
        if not files.hash or files.is_missing:
            return ApplyKind.FIRST_FILES
        on_disk = self.saved.target if files.is_unfinished else current
        if not current or not on_disk or not current.content == on_disk.content == version.content:
            return ApplyKind.RESTORE
        has_work = files.is_unfinished or not current.equals(version)
        return ApplyKind.URGENT if has_work and version.resource.rollout.urgent else ApplyKind.REPAIR

    def lacks_urgent_keys(self) -> bool:
        on_disk = self.saved.target if self.files.is_unfinished else self.saved.current
        return on_disk is not None and self.with_urgent(on_disk).entries != on_disk.entries

    def applied_names(self, member: str) -> dict[str, str]:
        """See ``HostStatus.applied``."""
        current, files = self.saved.current, self.files
        if current is None:
            return dict.fromkeys(self._good_names if files.hash else (), "unknown")
        names = {subtree_of(key).top: each.name for key, each in current.subtrees.items()}
        is_good = self.good and self.good.content == current.content and not files.is_unfinished
        return {**names, templates_top(member): current.template, **(self._good_names if is_good else {})}

    def to_apply(self, version: HostVersion) -> tuple[Resource, Snapshot]:
        """With the present checks, reload and health test. Schemas may have changed since an earlier version,
        so only those of its urgent keys apply."""
        resource, snapshot = self.present.resource, self.snapshot
        if version is self.present:
            return resource, snapshot
        if version.template != self.present.template:
            resource = self.saved.resource(version.template, resource) or version.resource
        urgent = version.entries.keys() - version.staged.keys()
        schemas = {
            top: each for top, each in snapshot.schemas.items() if any(in_subtree(key, top) for key in urgent)
        }
        return resource, replace(snapshot, entries=version.entries, schemas=schemas)
