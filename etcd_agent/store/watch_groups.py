"""The main loop's copy of the store: groups of subtrees, each with its follower and its mirror.

Followers put events into the inbox. The main loop passes them to ``take``, which updates the mirrors and
returns the affected resources. So the keys of a pass and the known changes always belong to the same moment.
JSON Schemas are a group of their own; their revision may be different.
"""

from __future__ import annotations

import enum
import logging
import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_agent.errors import ReplacedStoreError
from etcd_agent.model.results import NO_KEYS, Entry, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, minimal_ranges
from etcd_agent.store.follower import Follower, Store, changes
from etcd_agent.store.history import replaced
from etcd_agent.store.keyspace import Mirror, in_subtree, watch_groups
from etcd_agent.store.schema import schemas_of
from etcd_client import WatchBatch
from etcd_client._discovery.grace import Grace

logger = logging.getLogger(__name__)


class Found(enum.Enum):
    """What the lists have given for a resource. REFUSAL: the API is not served, or not to this user."""

    NOTHING_YET = enum.auto()
    KEYS = enum.auto()
    NO_KEYS = enum.auto()
    REFUSAL = enum.auto()


@dataclass(eq=False, slots=True)
class Group:
    """The subtrees ``tops`` below ``above``: one watch, one mirror.

    ``refused`` is why the last list, from the cluster ``offered``, was refused; the batches after such a
    list are ignored. ``rejected`` and ``grace``: as of the follower. ``is_polled``: it has no watch.
    """

    above: str
    tops: tuple[str, ...]
    mirror: Mirror
    schemas: bool = False
    follower: Follower | None = None
    listed: bool = False
    refused: str = ""
    offered: int = 0
    accepts_any: bool = False
    rejected: bool = False
    grace: Grace[str] = field(default_factory=Grace)
    is_polled: bool = False


@dataclass(frozen=True, slots=True)
class GroupListed:
    group: Group
    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class GroupChanged:
    group: Group
    batch: WatchBatch


@dataclass(frozen=True, slots=True)
class GroupFailed:
    """The store has become unreachable."""

    group: Group


_REFUSED_S = 2.0
_MOST_WATCHES = 128
"""For one resource in one group. Each watch takes a connection and two threads."""
_POLL_S = 2.0

GroupEvent = GroupListed | GroupChanged | GroupFailed


@dataclass(slots=True)
class WatchGroups:
    """All groups of a configuration. Used by the main loop only; the followers call ``put``.

    ``unseen`` names the resources whose keys may have changed unnoticed, because of ``trouble``.
    """

    put: Callable[[GroupEvent], None]
    trouble: str = ""
    unseen: frozenset[str] = frozenset()
    _groups: list[Group] = field(default_factory=list)
    _resources: tuple[Resource, ...] = ()
    _by_top: dict[str, list[Resource]] = field(default_factory=dict)
    _group_of: dict[str, Group] = field(default_factory=dict)
    _schema_prefix: str = ""
    _schemas: dict[str, Entry] = field(default_factory=dict)
    _relisted_at: float | None = None
    _started_with: tuple[Any, ...] = ()
    _refused_at: float = float("-inf")
    _floors: dict[int, int] = field(default_factory=dict)
    _accepts_any: bool = False
    _listed_cluster_id: int = 0

    def expect(self, floors: Mapping[int, int]) -> None:
        """Set the lowest acceptable revision of each cluster: keys at least that new were applied
        or read before.
        """
        for cluster_id, revision in floors.items():
            self._floors[cluster_id] = max(revision, self._floors.get(cluster_id, 0))

    def accept(self) -> int:
        """Accept the store as it is, even if its keys are older. Returns the id of its cluster."""
        cluster_id = next((group.offered for group in self._groups if group.refused), self.cluster_id)
        self._floors.clear()
        for group in self._groups:
            group.accepts_any = True
            if group.follower is not None:  # also one that is still waiting to try the new store
                group.follower.relist()
        return cluster_id

    def follow(self, config: AgentConfig, store: Store, *, anew: bool = False) -> None:
        """Follow the keys of the configuration's resources. Unchanged groups continue, unless ``anew``."""
        tops = [top for resource in config.resources for top in resource.ranges]
        wanted = {(above, group, False) for above, group in _groups_with_all(tops)}
        if config.schema_prefix:
            wanted.add((config.schema_prefix, (config.schema_prefix,), True))
        kept = [] if anew else [group for group in self._groups if _name(group) in wanted]
        kept = [group for group in kept if not group.is_polled]  # The user may have got the permission since.
        for group in self._groups:
            if group not in kept and group.follower is not None:
                group.follower.stop()
        names = {_name(group) for group in kept}
        new = [Group(above, tops, Mirror(tops), schemas) for above, tops, schemas in sorted(wanted - names)]
        self._groups = [*kept, *new]
        self._started_with = (config, store)
        self._accepts_any = config.safety.accept_cluster
        self._resources = config.resources
        self._schema_prefix = config.schema_prefix
        self._schemas = {}
        for group in self._groups:
            if group.schemas:
                self._schemas = schemas_of(config.schema_prefix, group.mirror.snapshot().entries)
        self._group_of = {top: group for group in self._groups if not group.schemas for top in group.tops}
        self._by_top = {}
        for resource in config.resources:
            for top in resource.ranges:
                self._by_top.setdefault(top, []).append(resource)
        for group in new:
            self._start(group, config, store)

    def _start(self, group: Group, config: AgentConfig, store: Store) -> None:
        if not config.watch:  # Silence between two lists is no outage.
            group.grace = Grace(max_silence_s=math.inf)
        group.follower = Follower(
            store,
            group.above,
            minimal_ranges(group.tops),
            watch=config.watch and not group.is_polled,
            poll_s=_POLL_S if config.watch and group.is_polled else None,
            grace=group.grace,
            quiet=config.backend.type == "etcd",
            retry=replace(config.backend.retry, attempts=0),
            on_list=lambda snapshot: self.put(GroupListed(group, snapshot)),
            on_batch=lambda batch: self.put(GroupChanged(group, batch)),
            on_trouble=lambda: self.put(GroupFailed(group)),
        )
        group.follower.start()

    def take(self, seen: GroupEvent) -> Iterable[Resource]:
        """Update the mirrors. Returns the resources that the event affects."""
        group = seen.group
        if group not in self._groups:
            return ()  # the configuration has changed meanwhile
        match seen:
            case GroupListed(_, snapshot):
                if not self._accepts(group, snapshot):
                    return ()
                changed = group.mirror.replace(snapshot.cluster_id, snapshot.revision, snapshot.entries)
                self._listed_cluster_id = snapshot.cluster_id
                if not group.listed:
                    group.listed = True
                    changed = set(group.tops)
            case GroupChanged(_, batch):
                if group.refused:
                    return ()
                changed = group.mirror.apply(batch.revision, changes(batch))
            case _:
                if group.follower is not None and group.follower.denied and len(group.tops) > 1:
                    self._split(group)
                group.rejected = group.follower is not None and group.follower.rejected
                changed = set(group.tops)
        if not changed:
            return ()
        if group.schemas:
            return self._new_schemas(group)
        found = {resource.name: resource for top in changed for resource in self._by_top.get(top, ())}
        return found.values()

    def _split(self, group: Group) -> None:
        """Follow only the group's subtrees, because the user may not read everything below ``above``."""
        assert group.follower is not None
        group.follower.stop()
        polled = self._too_many_to_watch(group)
        watched = sorted(set(group.tops).difference(polled))
        parts = [
            Group(top, inside, Mirror(inside))
            for top in minimal_ranges(watched)
            for inside in [tuple(each for each in watched if in_subtree(each, top))]
        ]
        reason = f"the user may not watch all of {group.above}"
        if parts:
            logger.info("store: %s; watching %d subtrees one by one", reason, len(parts))
        if polled:
            logger.warning("store: %s; reading %d subtrees every %g s instead", reason, len(polled), _POLL_S)
            parts.append(Group(group.above, polled, Mirror(polled), is_polled=True))
        self._groups = [*(each for each in self._groups if each is not group), *parts]
        for part in parts:
            self._group_of.update(dict.fromkeys(part.tops, part))
            self._start(part, *self._started_with)

    def _too_many_to_watch(self, group: Group) -> tuple[str, ...]:
        """Return the group's subtrees of those resources that would need too many watches."""
        tops = set(group.tops)
        shares = (tops.intersection(resource.ranges) for resource in self._resources)
        return tuple(sorted({top for share in shares if len(share) > _MOST_WATCHES for top in share}))

    def _accepts(self, group: Group, snapshot: Snapshot) -> bool:
        """Whether a list is accepted; a change of that is logged.

        A linearizable list below a known revision means that the store was replaced, by a backup or by an
        empty one. It must not undo files without an operator's consent. Once its revision exceeds the known
        one, it is accepted. (Groups are listed separately, so one may be slightly older than another.)
        """
        floor = self._floors.get(snapshot.cluster_id, 0)
        if group.mirror.cluster_id == snapshot.cluster_id:
            floor = max(floor, group.mirror.revision)
        if snapshot.revision < floor and not group.accepts_any and not self._accepts_any:
            if not group.refused:
                logger.warning("%s", replaced(snapshot, floor))
            group.refused, group.offered = replaced(snapshot, floor), snapshot.cluster_id
            return False
        if group.refused or snapshot.revision < floor:
            logger.warning("store: its present keys are accepted, at revision %d", snapshot.revision)
        group.refused, group.accepts_any = "", False
        return True

    def _new_schemas(self, group: Group) -> Iterable[Resource]:
        """The resources whose schema has changed; all of them after the first list."""
        before, after = self._schemas, schemas_of(self._schema_prefix, group.mirror.snapshot().entries)
        self._schemas = after
        moved = [prefix for prefix in before.keys() | after.keys() if before.get(prefix) != after.get(prefix)]
        return [
            each
            for each in self._resources
            if not moved
            or any(
                in_subtree(top, prefix) or in_subtree(prefix, top) for top in each.ranges for prefix in moved
            )
        ]

    def found(self, resource: Resource) -> Found:
        """A resource that follows no keys has all of them."""
        groups = [self._group_of[top] for top in resource.ranges]
        if unlisted := [group for group in groups if not group.listed]:
            return Found.REFUSAL if any(group.rejected for group in unlisted) else Found.NOTHING_YET
        held = (self._group_of[top].mirror.snapshot([top]).entries for top in resource.ranges)
        return Found.KEYS if any(held) or not groups else Found.NO_KEYS

    def reader(self, resource: Resource, store: Store) -> Callable[[], Snapshot | None]:
        """A function that gives a pass the resource's keys at one revision; None until they have been listed.

        If one mirror holds all of them, these are its present keys. Otherwise the pass reads them
        from the store, and gets None while a follower waits for registrations that are missing there.
        """
        if not resource.ranges:
            return lambda: NO_KEYS
        groups = {id(group): group for group in map(self._group_of.__getitem__, resource.ranges)}
        needed = [*groups.values(), *(group for group in self._groups if group.schemas)]
        if not all(group.listed for group in needed):
            return lambda: None
        schemas = self._schemas
        if len(groups) == 1:
            (group,) = groups.values()
            snapshot = replace(group.mirror.snapshot(resource.ranges), schemas=schemas)
            return lambda: snapshot
        floor = max(group.mirror.revision for group in groups.values())

        def awaited_keys() -> set[str]:
            cut_off = (group for group in groups.values() if group.grace.is_cut_off(time.monotonic()))
            leased = (key for group in cut_off for key in group.grace.leased)
            return {key for key in leased if any(in_subtree(key, top) for top in resource.ranges)}

        def read() -> Snapshot | None:
            awaited_before = awaited_keys()
            found = store.read(resource.ranges)
            if found.revision < floor and not self._accepts_any:
                # The groups are listed again, which logs it.
                raise ReplacedStoreError(replaced(found, floor))
            if any(key not in found.entries for key in awaited_before | awaited_keys()):
                return None  # The list that ends the wait starts another pass.
            return replace(found, schemas=schemas)

        return read

    def relist(self, resource: Resource) -> None:
        """List the resource's keys again."""
        for group in {
            id(group): group for group in map(self._group_of.get, resource.ranges) if group
        }.values():
            if group.follower is not None:
                group.follower.relist()

    def relist_if_due(self, now: float, interval_s: float) -> None:
        """List everything again every ``interval``, to correct anything that was missed.

        Refused groups are listed again sooner.
        """
        if self._relisted_at is None:
            self._relisted_at = now
        everything = now - self._relisted_at >= interval_s
        again = now - self._refused_at >= _REFUSED_S
        if everything:
            self._relisted_at = now
        if again:
            self._refused_at = now
        for group in self._groups if everything or again else ():
            if group.follower is not None and (everything or group.refused):
                group.follower.relist()

    @property
    def is_store_replaced(self) -> bool:
        """Whether a list was refused because the store has gone back in time. From any thread."""
        return any(group.refused for group in self._groups)

    def check_troubles(self, now: float) -> bool:
        """Update ``trouble`` and ``unseen`` from the followers. Returns whether either has changed."""
        troubled = [
            (group, why)
            for group in self._groups
            if group.follower is not None and (why := group.refused or group.follower.trouble(now))
        ]
        before = (self.trouble, self.unseen)
        self.trouble = troubled[0][1] if troubled else ""
        self.unseen = frozenset(
            resource.name
            for group, _ in troubled
            for top in group.tops
            for resource in self._by_top.get(top, ())
        )
        return (self.trouble, self.unseen) != before

    @property
    def revision(self) -> int:
        return max((group.mirror.revision for group in self._groups), default=0)

    @property
    def cluster_id(self) -> int:
        """The cluster that has answered last. A group that it does not let the user read has an older ID."""
        return self._listed_cluster_id if any(group.listed for group in self._groups) else 0

    def stop(self) -> None:
        """Stop all followers without waiting for them."""
        for group in self._groups:
            if group.follower is not None:
                group.follower.stop()


def _name(group: Group) -> tuple[str, tuple[str, ...], bool]:
    return group.above, group.tops, group.schemas


def _groups_with_all(tops: Iterable[str]) -> Iterable[tuple[str, tuple[str, ...]]]:
    """The watch groups with every subtree, including those inside another one.

    A resource's keys are found under its own subtrees.
    """
    everything = sorted(set(tops))
    for above in watch_groups(everything):
        yield above, tuple(top for top in everything if in_subtree(top, above))
