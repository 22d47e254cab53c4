"""What the members of a resource want and run, as far as their records show."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import cache, cached_property, partial

from etcd_agent.rollout.coordinator.rules.settings import settings_in_force
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import tops_of
from etcd_fleet.protocol.group_log import GroupLog, Write
from etcd_fleet.protocol.records import Exposure
from etcd_fleet.protocol.subtrees import root_of
from etcd_fleet.state.group import Group, ResourceState


class ObservedState:
    """Facts that several rules derive from the records of one resource and its log. It never changes."""

    def __init__(self, group: Group, resource: str, log: GroupLog) -> None:
        self._group = group
        self._resource = resource
        self._stored = group.resources[resource]
        self.log = log

        self.statuses = group.living(resource)
        """The status of each living member that has the resource."""
        self.in_force = settings_in_force(group, resource)
        self.policy = self.in_force.settings
        self.roots = {
            member: frozenset(map(root_of, each.subtrees)) for member, each in self.statuses.items()
        }
        """The roots of the subtrees that each member reads."""
        self._due_for = cache(log.due_for)
        self._pending_for = cache(partial(_writes_for, log.pending))
        self.up_to_date = set(filter(self._has_read_bundle, self.statuses))
        """The members whose statuses are about their newest bundles. They need not have applied those."""
        self.exposures = {**self._exposures_before_renaming(), **self._stored.exposures}
        """The exposure of each member, living or dead, whether it is recorded or inferred."""

    def _has_read_bundle(self, member: str) -> bool:
        status = self.statuses[member]
        return status.state != HostState.STARTING and status.bundle >= self.due(member)

    def _exposures_before_renaming(self) -> dict[str, Exposure]:
        """Return the exposures of the ``former_resources``.

        The resource file may have been renamed during a rollout, which must not release the change.
        """
        return {
            member: replace(exposure, ticket=0, rollout=0, bundle=0)
            for former in self.former_resources()
            for member, exposure in former.exposures.items()
        }

    def former_resources(self) -> Iterator[ResourceState]:
        """Yield, for a new resource, the records of each resource that its members no longer have."""
        if self._stored.progress.number or self.log.stable:
            return
        roots = frozenset[str]().union(*self.roots.values())
        for other in self._group.resources.values():
            without_other = self.statuses.keys() - other.statuses.keys()
            if without_other and (without_other & other.exposures.keys() or roots & other.bases.keys()):
                yield other

    # --- about several members ---

    @property
    def living_count(self) -> int:
        """How many living members have the resource."""
        return len(self.statuses)

    @property
    def have_all_looked(self) -> bool:
        """Whether each member has shown what its newest bundle means for its files."""
        return all(self.is_done(member) or self.wants_change(member) for member in self.statuses)

    @property
    def exposed_living(self) -> set[str]:
        """The exposed members that are alive and have the resource."""
        return self.exposures.keys() & self.statuses.keys()

    @property
    def exposed_dead(self) -> set[str]:
        """The exposed members that are not alive, or no longer have the resource."""
        return self.exposures.keys() - self.statuses.keys()

    def some_hosts(self, members: Iterable[str]) -> tuple[str, ...]:
        """Return the hosts of these members for a record: sorted, and at most ``MOST_NAMES``."""
        return tuple(sorted(map(self.host_of, members))[:MOST_NAMES])

    def readers_of(self, write: Write) -> list[str]:
        """Return the agents that read a key of the pending ``write``, or have its templates."""
        return [member for member in self.statuses if any(each is write for each in self.pending_for(member))]

    def is_hidden(self, write: Write) -> bool:
        """Whether ``write`` affects no host, because all that read its keys override them with a later layer
        of keys.
        """
        is_overridden = not self._hidden.isdisjoint(write.keys)
        return is_overridden and not any(self.visible_keys(member, write) for member in self.statuses)

    @cached_property
    def _hidden(self) -> set[str]:
        return {key for status in self.statuses.values() for key in status.hidden}

    # --- about one member ---

    def host_of(self, member: str) -> str:
        """Return the host of a member; "" if it is neither alive nor exposed."""
        record = self._group.members.get(member) or self.exposures.get(member)
        return record.host if record else ""

    def due(self, member: str) -> int:
        """Return the number of the latest log version that may have changed the files of the agent
        ``member``.
        """
        status = self.statuses[member]
        return 0 if status.is_v2 else max(1, self._due_for(self.roots[member], status.template))

    def pending_for(self, member: str) -> tuple[Write, ...]:
        """Return the pending writes that change keys or templates of the agent ``member``."""
        return self._pending_for(self.roots[member], self.statuses[member].template)

    def carried_for(self, member: str) -> list[Write]:
        """Return the writes under test that change keys or templates of the agent ``member``."""
        return [write for write in self.pending_for(member) if write.bundle]

    def visible_keys(self, member: str, write: Write) -> set[str]:
        """Return the keys of ``write`` that the agent ``member`` reads and does not override with other keys.

        If the write deploys that agent's templates, return a set with only the empty string.
        """
        keys = (key for key in write.values if not self.roots[member].isdisjoint(tops_of(key)))
        own = set(keys).difference(self.statuses[member].hidden)
        return {""} if self.statuses[member].template in write.templates else own

    def is_done(self, member: str) -> bool:
        """Whether the member's files are those of its newest bundle."""
        return member in self.up_to_date and self.statuses[member].state == HostState.DONE

    def wants_change(self, member: str) -> bool:
        """Whether the candidate needs a stage on the member: it changes files there, or is refused."""
        return member in self.up_to_date and self.has_asked(member)

    def has_asked(self, member: str) -> bool:
        """Whether the agent ``member`` has asked to apply the change under test, or has refused it.

        Unlike ``wants_change``, this stays true if more writes have joined the change since the agent
        reported.
        """
        status = self.statuses[member]
        has_rendered = status.state in (HostState.READY, HostState.REFUSED)
        is_for_change = has_rendered and status.request == ApplyKind.CHANGE
        return is_for_change and bool(self.log.candidate) and status.bundle >= self.log.withdrawn

    def must_retry(self, member: str) -> bool:
        """Whether the member has refused its bundle before an operator last asked for another try."""
        group, paths, status = self._group, self._group.paths, self.statuses[member]
        refuses = status.state == HostState.REFUSED or bool(status.left_out)
        return refuses and group.revision_of(paths.status(self._resource, member)) < group.revision_of(
            paths.retry
        )

    def is_changing(self, member: str) -> bool:
        """Whether the member is using its grant for the change. After a restart it has another ticket."""
        exposure = self.exposures.get(member)
        return exposure is not None and exposure.is_baking and exposure.ticket == self.statuses[member].ticket

    def has_unfinished_bake(self, member: str) -> bool:
        """Whether the member's latest attempt has no result: it still runs, or was cut short."""
        return member in self.exposures and self.exposures[member].is_baking

    def has_tried_present(self, member: str) -> bool:
        """Whether the latest attempt of a living, exposed member was with the files of its newest bundle."""
        return self.exposures[member].bundle >= (self.statuses[member].since or self.due(member))


def _writes_for(writes: Iterable[Write], roots: Collection[str], template: str) -> tuple[Write, ...]:
    return tuple(write for write in writes if write.is_read_with(roots) or template in write.templates)
