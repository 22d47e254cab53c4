"""The watches of a configuration, on the API that has the keys of each resource (see ``apis``).

With ``backend = "etcd"`` all resources are followed in v2, and those without keys there also in v3.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.store.watch_groups import Found, GroupEvent, WatchGroups

logger = logging.getLogger(__name__)


class Sources:
    """Follows the keys of each resource in v2 or v3.

    It has the methods of ``WatchGroups``, and passes each to the groups that the resource's keys are from.
    """

    def __init__(self, put: Callable[[GroupEvent], None]) -> None:
        self.trouble = ""
        self.unseen: frozenset[str] = frozenset()
        self._configured, self._fallback = self._both = WatchGroups(put), WatchGroups(put)
        self._started_with: tuple[AgentConfig, Store] | None = None  # None: there is no fallback
        self._without_v2: set[str] = set()
        self._from_v3: set[str] = set()

    def follow(self, config: AgentConfig, store: Store, *, anew: bool = False) -> None:
        self._without_v2, self._from_v3 = set(), set()
        self._started_with = (config, store) if config.backend.type == "etcd" else None
        self._configured.follow(config, store.v2 if self._started_with else store, anew=anew)
        self._fallback.follow(replace(config, resources=(), schema_prefix=""), store)
        self._choose(config.resources)

    def take(self, seen: GroupEvent) -> Iterable[Resource]:
        affected = [resource for groups in self._both for resource in groups.take(seen)]
        self._choose(affected)
        return affected

    def _choose(self, resources: Iterable[Resource]) -> None:
        """Decide again from which API these resources are read."""
        if self._started_with is None:
            return
        config, store = self._started_with
        in_v2 = {resource.name: (resource, self._configured.found(resource)) for resource in resources}
        lacking = {name for name, (_, found) in in_v2.items() if found in (Found.NO_KEYS, Found.REFUSAL)}
        without_v2 = self._without_v2.difference(in_v2) | lacking
        if without_v2 != self._without_v2:
            self._without_v2 = without_v2
            followed = tuple(resource for resource in config.resources if resource.name in without_v2)
            schema_prefix = config.schema_prefix if followed else ""
            self._fallback.follow(replace(config, resources=followed, schema_prefix=schema_prefix), store.v3)
        self._from_v3.difference_update(in_v2)
        for name in lacking:
            resource, v2 = in_v2[name]
            v3 = self._fallback.found(resource)
            if v3 is not Found.REFUSAL and (v2, v3) != (Found.REFUSAL, Found.NO_KEYS):
                self._from_v3.add(name)

    def _of(self, resource: Resource) -> WatchGroups:
        return self._fallback if resource.name in self._from_v3 else self._configured

    def reader(self, resource: Resource, store: Store) -> Callable[[], Snapshot | None]:
        if self._started_with is not None:
            store = store.v3 if resource.name in self._from_v3 else store.v2
        return self._of(resource).reader(resource, store)

    def is_refused(self, resource: Resource) -> bool:
        """Whether the store answers, but has never let the agent read the resource's keys."""
        return self._of(resource).found(resource) is Found.REFUSAL

    def relist(self, resource: Resource) -> None:
        self._of(resource).relist(resource)

    def relist_if_due(self, now: float, interval_s: float) -> None:
        for groups in self._both:
            groups.relist_if_due(now, interval_s)

    def expect(self, floors: Mapping[int, int]) -> None:
        for groups in self._both:
            groups.expect(floors)

    def accept(self) -> int:
        configured, fallback = (groups.accept() for groups in self._both)
        return configured or fallback

    def check_troubles(self, now: float) -> bool:
        """Update the trouble with the store, and return whether it has changed.

        An API's trouble counts only for the resources that are read from it.
        """
        before = (self.trouble, self.unseen)
        for groups in self._both:
            groups.check_troubles(now)
        self.trouble, self.unseen = self._configured.trouble, self._configured.unseen
        if self._started_with is not None and self._from_v3:
            others = {each.name for each in self._started_with[0].resources if each.ranges} - self._from_v3
            readers = ((self._configured, others), (self._fallback, self._from_v3))
            self.unseen = frozenset(name for groups, names in readers for name in groups.unseen & names)
            # The trouble of the schemas has no resource in `unseen`.
            troubles = (groups.trouble for groups, names in readers if names & (groups.unseen or names))
            self.trouble = next(filter(None, troubles), "")
        if self._started_with is not None and self.trouble and not before[0]:
            logger.warning("%s; the last files stay", self.trouble)
        return (self.trouble, self.unseen) != before

    @property
    def is_store_replaced(self) -> bool:
        """Whether there is trouble because the store has gone back in time. From any thread."""
        return bool(self.trouble) and any(groups.is_store_replaced for groups in self._both)

    @property
    def revision(self) -> int:
        return (self._fallback if self._from_v3 else self._configured).revision

    @property
    def cluster_id(self) -> int:
        return (self._fallback if self._from_v3 else self._configured).cluster_id

    def stop(self) -> None:
        for groups in self._both:
            groups.stop()
