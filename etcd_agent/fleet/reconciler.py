"""Chooses what a pass applies on a host of a group, from what the host runs and what the store holds.

A host may run its *base* without a stage: the last good state, or its own version while it is exposed. A pass
first brings the files to the base, with the present urgent keys, and then tries the present version.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import replace
from functools import partial
from itertools import product

from etcd_agent.errors import AgentError, StoreError
from etcd_agent.fleet.definitions import template_name
from etcd_agent.fleet.group import ResourceState
from etcd_agent.fleet.host_status import HostRecords, error_of
from etcd_agent.fleet.last_good import LastGoodStore
from etcd_agent.fleet.records import Exposure, Grant, HostState, Verdict
from etcd_agent.fleet.subtrees import patterns_of, split, subtree_of, subtrees_of, templates_top, within
from etcd_agent.fleet.versions import HostVersion, KeysAt, RunningVersion, revisions_of, with_urgent
from etcd_agent.model.gate import ApplyKind, ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, WAITING, WRITTEN, Entry, PassOutcome, Snapshot
from etcd_agent.model.settings import Resource, minimal_ranges
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.follower import with_remedy
from etcd_agent.store.keyspace import in_subtree
from etcd_client import EtcdError

RETRY_S = 30.0
"""A host that could not return to the last good state tries again after this time."""
Steps = Generator[ApplyStep, PassResult, PassResult]


def _is(result: PassResult | None, *kinds: str) -> bool:
    return isinstance(result, PassOutcome) and result.kind in kinds


class Reconciler:
    """One resource on this host. ``grant``: the latest one, also if it answers an earlier ticket."""

    present: HostVersion
    _snapshot: Snapshot
    _running: RunningVersion

    def __init__(
        self,
        records: HostRecords,
        member: str,
        store: LastGoodStore,
        load: Callable[[Resource], RunningVersion],
        clocks: tuple[Callable[[], float], Callable[[], float]],
    ) -> None:
        self.records, self.member, self.store = records, member, store
        self.grant: Grant | None = None
        self.kind = ApplyKind.REPAIR  # of the step that is being applied
        self.is_interrupted = self.has_read = False
        self.restore_at = 0.0
        self.inherited: Exposure | None = None
        self._load, (self._clock, self._wall) = load, clocks
        self._files = HostFiles()
        self._good: HostVersion | None = None
        self._good_names: dict[str, str] = {}
        self._applying: HostVersion | None = None

    @property
    def answer(self) -> Grant | None:
        """To the present ticket."""
        return self.grant if self.grant and self.grant.ticket == self.records.status.ticket else None

    def steps(
        self, resource: Resource, snapshot: Snapshot | None, observe: Callable[[], HostFiles], force: bool
    ) -> Steps:
        """A pass. Each step is answered with its result."""
        self.is_interrupted, self._observe, self._applying = False, observe, None
        error = None
        try:
            if snapshot is not None:
                self._begin(resource, snapshot)
                return (yield from self._pass(force))
        except (EtcdError, AgentError) as raised:
            error = (
                raised if isinstance(raised, AgentError) else StoreError(f"rollout: {with_remedy(raised)}")
            )
        # Pending work needs no keys.
        self._applying = None
        result = yield ApplyStep(resource, None, self.kind)
        if not _is(result, WAITING, WRITTEN):
            self.records.end_attempt(result, resource, self._wall())
        return error or result

    def _begin(self, resource: Resource, snapshot: Snapshot) -> None:
        if not hasattr(self, "_running"):
            self._running = self._load(resource)
        self._snapshot, seen = snapshot, revisions_of(snapshot.entries)
        self.present = HostVersion(
            resource, template_name(resource), snapshot.entries, snapshot.revision, seen
        )
        self._look()
        current = self._running.current
        if current and resource.trigger and resource.prefix + resource.trigger not in seen:
            self.present = replace(self.present, entries=current.entries)  # it stays as it is
        self.records.want(self.present, is_v2=is_of_v2(snapshot))

    def _pass(self, force: bool) -> Steps:
        records, present, running = self.records, self.present, self._running
        is_undo = self.grant is not None and self.grant.is_undo
        earlier: PassResult | None = None
        if is_undo:
            records.end_attempt(None, present.resource, 0)
        if (
            records.active
            and running.target
            and not (baking := self._with_urgent(running.target)).equals(present)
        ):
            earlier = yield from self._apply(records.active.kind, baking)
            if _is(earlier, WAITING, WRITTEN):
                return earlier
        base = self._base(is_undo)
        is_allowed = base is not None and base.equals(present)
        must_bake = bool(records.exposure and records.exposure.is_baking) and not self._is_good(present)
        records.update(is_change=not is_allowed or must_bake)
        may_change = self.answer is not None and self.answer.verdict == Verdict.GO
        may_change = records.active is not None or (may_change and records.status.request == ApplyKind.CHANGE)
        if not (force or may_change or self._files.is_held_by_hand):
            for kind, version in self._earlier_steps(base, is_allowed):
                result = yield from self._apply(kind, version)
                if _is(result, WAITING, WRITTEN):
                    return result
                earlier = result if error_of(result, present.resource) or earlier is None else earlier
        kind = self._kind(present) if is_allowed else ApplyKind.CHANGE
        kind = records.active.kind if records.active else kind
        result = yield from self._apply(
            ApplyKind.REPAIR if force and kind is ApplyKind.URGENT else kind, present, force
        )
        is_untested = must_bake and records.exposure is not None and records.exposure.is_baking
        if is_untested and self._is_running(result) and not _is(result, WAITING, WRITTEN):
            result = yield from self._apply(kind := ApplyKind.CHANGE, present, force=True)
        if (may_change or _is(result, ROLLED_BACK)) and error_of(result, present.resource):
            for urgent in self._urgent_step():  # the files that are back may lack urgent keys
                yield from self._apply(*urgent)
        self._conclude(kind, result)
        if earlier is None or not _is(result, WAITING, HELD):
            return result
        if not isinstance(earlier, PassOutcome) or earlier.kind in (ROLLED_BACK, HELD):
            return earlier
        assert isinstance(result, PassOutcome)
        return replace(result, reloaded=earlier.reloaded, hash=earlier.hash or result.hash)

    def _earlier_steps(
        self, base: HostVersion | None, is_present: bool
    ) -> Iterator[tuple[ApplyKind, HostVersion]]:
        """What must not wait with the present version."""
        kind = self._kind(base) if base else None
        has_slot = self.answer is not None and self.answer.verdict != Verdict.WAIT
        if kind is None or (kind is ApplyKind.RESTORE and not has_slot):
            yield from self._urgent_step()
        if base is None or kind is None or is_present:
            return
        if kind is not ApplyKind.RESTORE or (base is self._good and self._clock() >= self.restore_at):
            yield kind, base

    def _urgent_step(self) -> Iterator[tuple[ApplyKind, HostVersion]]:
        """The version that the host runs, with newer urgent keys. That gives up an unfinished change."""
        current, target = self._running.current, self._running.target
        on_disk = target if self._files.is_unfinished else current
        if current and on_disk and self._with_urgent(on_disk).entries != on_disk.entries:
            yield ApplyKind.URGENT, self._with_urgent(current)

    def _kind(self, version: HostVersion) -> ApplyKind:
        """Of the step to a version that needs no stage."""
        files, current, target = self._files, self._running.current, self._running.target
        if not files.hash or files.is_missing:
            return ApplyKind.FIRST_FILES
        if any(
            not each or each.content != version.content
            for each in (current, target)[: 1 + files.is_unfinished]
        ):
            return ApplyKind.RESTORE
        has_work = current is not None and (files.is_unfinished or not current.equals(version))
        return ApplyKind.URGENT if has_work and version.resource.rollout.urgent else ApplyKind.REPAIR

    # --- versions -----------------------------------------------------------------------------------------

    def _look(self) -> None:
        """Find the version of the files. Another hash is that of the last step, or of a rollback by hand."""
        running, files = self._running, self._observe()
        self._files = files
        if files.hash != running.files_hash:
            is_target = running.target is not None and revisions_of(running.target.entries) == files.keys
            running.current, running.files_hash = (
                running.target if is_target and files.hash else None,
                files.hash,
            )

    def _base(self, is_undo: bool) -> HostVersion | None:
        records, running, present = self.records, self._running, self.present
        own = self._with_urgent(running.current) if running.current else None
        if own and running.current and own.entries == running.current.entries:
            running.current = own
        is_settled = not self._files.is_unfinished and not (records.exposure and records.exposure.is_baking)
        if (
            self.has_read
            and is_settled
            and own
            and own.equals(present)
            and not (self.grant and self.grant.last_good)
        ):
            return own
        tops = {*present.resource.ranges, *(own.resource.ranges if own else ()), templates_top(self.member)}
        state = self.store.records(tops, ("exposed", self.member), *([("state",)] if running.is_new else ()))
        good = running.resource(name := state.good_template(self.member), present.resource)
        if name == present.template or good is None:
            good, name = (
                (own.resource, own.template)
                if own and name != present.template
                else (present.resource, present.template)
            )
        if missing := set(good.ranges) - tops:
            state.last_good.update(self.store.records(missing).last_good)
        if records.active is None:
            records.exposure = state.exposures.get(self.member) or self.inherited
        if own is None and self._files.hash:
            own = running.current = self._recovered(good, name, state)
        self._good = self._last_good(good, name, state, own)
        records.compare(present, self._good or own)
        self.has_read = True
        self._report()
        stays = (
            own is not None and records.exposure is not None and not is_undo and not self._is_good(present)
        )
        return own if stays else self._good or own

    def _recovered(self, resource: Resource, template: str, state: ResourceState) -> HostVersion | None:
        """The version of files without a record: after an upgrade, or a rollback by hand."""
        files, entries = self._files, self.present.entries
        found = {
            key: entries[key]
            for key, at in files.keys.items()
            if key in entries and entries[key].mod_revision == at
        }
        if len(found) < len(files.keys):
            found = dict(self.store.history(resource.ranges, files.revision) or {})
        if revisions_of(found) != files.keys:
            return None
        version = HostVersion(resource, template, found, files.revision, files.keys)
        progress = state.progress
        names = {each.name for each in version.subtrees.values()}
        if (
            progress.is_open
            and progress.inherited != 0
            and names & {each.name for each in progress.targets.values()}
        ):
            # It has taken the change with an agent of 0.2.0.
            self.records.exposure = self.inherited = Exposure(
                self.records.host, rollout=progress.number, has_baked=True
            )
        return version

    def _last_good(
        self, resource: Resource, template: str, state: ResourceState, own: HostVersion | None
    ) -> HostVersion | None:
        """A subtree without a record stays as the host has it; on a new host it has the present keys."""
        versions = {top: state.last_good[top][0] for top in resource.ranges if top in state.last_good}
        names = {**{top: each.name for top, each in versions.items()}, templates_top(self.member): template}
        present, known = self.present, [own.entries] if own else []
        if resource.ranges and not versions:
            return None
        if self._good is not None and names == self._good_names and self._good.revision <= present.revision:
            return self._with_urgent(self._good)
        entries: dict[str, Entry] = {}
        for subtree in subtrees_of(resource):
            version = versions.get(subtree.top)
            if version is None:
                found = subtree.select(
                    (own if own and subtree.top in own.resource.ranges else present).entries
                )
            elif (found := self.store.values(version, present.entries, *known)) is None:  # type: ignore[assignment]
                self.records.update(restore_error="the store no longer has the last good keys")
                return None
            entries.update(found)
        self._good_names = names
        changed = (
            each.revision
            for top, each in versions.items()
            if within(entries, [top]) != within(present.entries, [top])
        )
        good = HostVersion(
            resource, template, entries, min(changed, default=present.revision), revisions_of(entries)
        )
        # Its own version has followed the urgent keys, and needs no history for that.
        is_newer = (
            own and (own.template, own.staged) == (template, good.staged) and good.revision <= own.revision
        )
        return own if is_newer else self._with_urgent(good)

    def _with_urgent(self, version: HostVersion) -> HostVersion:
        """Only subtrees that both versions have can be followed."""
        present, patterns = self.present, patterns_of(version.resource)
        if not patterns or version.seen == present.seen:
            return version
        pairs = product(version.resource.ranges, present.resource.ranges)
        tops = minimal_ranges(
            max(pair, key=len) for pair in pairs if in_subtree(*pair) or in_subtree(*pair[::-1])
        )
        seen, now = within(version.seen, tops), within(present.entries, tops)
        if is_of_v2(self._snapshot):  # it has no transactions
            seen = {**split(seen, patterns)[1], **revisions_of(split(now, patterns)[0])}
        old, new = KeysAt(version.revision, version.entries), KeysAt(present.revision, now)
        entries = with_urgent(old, seen, new, patterns, partial(self.store.history, tops))
        return replace(version, entries=entries, revision=present.revision, seen=present.seen)

    def _is_good(self, version: HostVersion | None) -> bool:
        return version is not None and self._good is not None and self._good.equals(version)

    # --- one step -----------------------------------------------------------------------------------------

    def _apply(self, kind: ApplyKind, version: HostVersion, force: bool = False) -> Steps:
        records, running, present = self.records, self._running, self.present
        self.kind, self._applying, is_present = kind, version, version is present
        if kind in (ApplyKind.FIRST_FILES, ApplyKind.URGENT) or records.active:
            self.begin()
        # A change without an effect on the files has left its keys in the manifest.
        is_behind = not is_present and not revisions_of(version.staged).items() >= {
            (key, at) for key, at in self._files.keys.items() if key in present.staged
        }
        skips_guards = is_behind or kind in (ApplyKind.FIRST_FILES, ApplyKind.RESTORE)
        snapshot = self._snapshot if is_present else self._snapshot_of(version)
        result = yield ApplyStep(self._runnable(version), snapshot, kind, is_present, skips_guards, force)
        self._look()
        if _is(result, WAITING, WRITTEN):
            return result
        error = error_of(result, present.resource)
        if is_present and isinstance(result, AgentError) and records.status.state == HostState.PENDING:
            records.rendered(present, "")
        records.end_attempt(result, present.resource, self._wall())
        # Until the group has accepted a change, it is not the version of a host that is not exposed.
        if not error and (
            kind is not ApplyKind.CHANGE or records.exposure or not (self._good or running.current)
        ):
            is_kept = (
                version.resource.trigger
                and running.current
                and revisions_of(version.entries) != self._files.keys
            )
            running.current = (
                replace(version, entries=running.current.entries) if is_kept and running.current else version
            )
        if not error and records.exposure and self._is_good(running.current):
            records.exposure = replace(records.exposure, is_baking=False, has_baked=False)
        if kind is ApplyKind.RESTORE or self._is_good(running.current):
            is_stuck = kind is ApplyKind.RESTORE and error and not isinstance(result, StoreError)
            records.update(restore_error=error if is_stuck else "")
            self.restore_at = self._clock() + RETRY_S if is_stuck else 0.0
        running.target = running.target if self._files.is_unfinished else None
        running.save()
        self._report()
        return result

    def begin(self) -> None:
        """Record the version before its files are written. Raises FilesError."""
        if self._applying is not None:
            self._running.target = self._applying
            self._running.save()

    def rendered(self, files_hash: str) -> None:
        if self._applying is self.present:
            self.records.rendered(self.present, files_hash)

    def _runnable(self, version: HostVersion) -> Resource:
        """With the present checks, reload and health test."""
        present = self.present
        if version.template == present.template:
            return present.resource
        return self._running.resource(version.template, present.resource) or version.resource

    def _snapshot_of(self, version: HostVersion) -> Snapshot:
        """Schemas may have changed since, so only those of urgent keys apply."""
        urgent = version.entries.keys() - version.staged.keys()
        schemas = {
            prefix: schema
            for prefix, schema in self._snapshot.schemas.items()
            if any(key == prefix or key.startswith(f"{prefix}/") for key in urgent)
        }
        return replace(self._snapshot, entries=version.entries, schemas=schemas)

    def _is_running(self, result: PassResult) -> bool:
        return (
            isinstance(result, PassOutcome)
            and not result.service
            and not error_of(result, self.present.resource)
        )

    # --- the status ---------------------------------------------------------------------------------------

    def _report(self) -> None:
        current = self._running.current
        applied = (
            {subtree_of(key).top: each.name for key, each in current.subtrees.items()} if current else {}
        )
        if current and self._good and self._good.content == current.content and not self._files.is_unfinished:
            applied.update(self._good_names)
        elif self._files.hash:
            applied = applied or dict.fromkeys(self._good_names, "unknown")
            applied[templates_top(self.member)] = current.template if current else "unknown"
        revision = max(revisions_of(current.staged).values(), default=0) if current else 0
        self.records.update(applied=applied, applied_revision=revision)

    def _conclude(self, kind: ApplyKind, result: PassResult) -> None:
        records = self.records
        if _is(result, WRITTEN) or records.active:
            return
        records.name(self.present)
        error = error_of(result, self.present.resource)
        if isinstance(result, StoreError):
            records.move(HostState.PENDING)
        elif error:
            records.move(HostState.REFUSED, kind)
        elif not _is(result, WAITING):
            records.move(HostState.DONE)
        records.update(error=error or (result.service if isinstance(result, PassOutcome) else ""))
        applied, is_done = records.status.applied, records.status.state == HostState.DONE
        subtrees = {
            key: replace(each, applied=each.name if is_done else applied.get(subtree_of(key).top, ""))
            for key, each in records.status.subtrees.items()
        }
        records.update(subtrees=subtrees)
