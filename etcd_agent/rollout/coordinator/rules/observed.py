"""What the members of a resource want and run, as far as their records show."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.settings import settings_in_force
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.records import MOST_NAMES, Exposure, HeldPart, HostFailure, HostStatus, Version
from etcd_fleet.protocol.subtrees import root_of
from etcd_fleet.protocol.template_names import is_among, may_render_differently, templates_root, text_hash
from etcd_fleet.state import earlier_records
from etcd_fleet.state.group import Group, ResourceState


class ObservedState:
    """Facts that several rules derive from the records of one resource. It never changes."""

    def __init__(self, group: Group, resource: str) -> None:
        self._group = group
        self._resource = resource
        self._stored = group.resources[resource]

        self.statuses = group.living(resource)
        """The status of each living member that has the resource."""

        self.in_force = settings_in_force(group, resource)
        self.policy = self.in_force.settings
        self.latest = group.latest_versions(resource)
        """The newest version of each subtree, by subtree id."""
        self.up_to_date = {
            member for member, status in self.statuses.items() if self._has_read_latest(status)
        }
        """The members that have read those versions. They need not have applied them."""
        self.targets = self._changed_versions()
        """The newest versions that are not the last good ones: what there is to roll out."""
        self.new_templates = self._changed_templates()
        """The name of a member's deployed templates, if they are not its last good ones."""
        self.exposures = {**self._exposures_before_renaming(), **self._stored.exposures}
        """The exposure of each member, living or dead, whether it is recorded or inferred."""

    def _has_read_latest(self, status: HostStatus) -> bool:
        """Whether a member has the newest staged keys of all its subtrees."""
        for subtree_id, version in status.subtrees.items():
            if not version.name or version.name != self.latest[subtree_id].name:
                return False
        return status.state != HostState.STARTING and self.has_read_held_parts(status)

    def has_read_held_parts(self, status: HostStatus) -> bool:
        """Whether a member goes by the newest record of the held parts, or needs no such record."""
        if not status.patterns:  # It cannot leave writes out, and so takes no change while any is held.
            return not self._stored.held.parts or status.state == HostState.STARTING
        return self._stored.held_revision in (0, status.held_revision)

    def _changed_versions(self) -> dict[str, Version]:
        """Return the newest versions whose staged keys are not those of the last good state."""
        return {
            subtree_id: version
            for subtree_id, version in self.latest.items()
            if version.name != self._stored.good_name(root_of(subtree_id))
        }

    def _changed_templates(self) -> dict[str, str]:
        """Return the deployed templates of each member that has other ones in the last good state."""
        return {
            member: status.template
            for member, status in self.statuses.items()
            if status.template and self._stored.good_template(member) not in ("", status.template)
        }

    def _exposures_before_renaming(self) -> dict[str, Exposure]:
        """Return the exposures of the ``former_resources``.

        The resource file may have been renamed during a rollout, which must not release the change.
        """
        return {
            member: replace(exposure, ticket=0, rollout=0)
            for former in self.former_resources()
            for member, exposure in former.exposures.items()
        }

    def former_resources(self) -> Iterator[ResourceState]:
        """Yield, for a new resource, the records of each resource that its members no longer have."""
        if self._stored.progress.number or self._stored.last_good:
            return
        for other in self._group.resources.values():
            without_other = self.statuses.keys() - other.statuses.keys()
            if any(member in other.exposures or other.good_template(member) for member in without_other):
                yield other

    # --- about several members ---

    @property
    def living_count(self) -> int:
        """How many living members have the resource."""
        return len(self.statuses)

    @property
    def have_all_looked(self) -> bool:
        """Whether each member has shown what the newest keys mean for its files."""
        return all(self.is_done(member) or self.wants_change(member) for member in self.statuses)

    @property
    def exposed_living(self) -> set[str]:
        """The exposed members that are alive and have the resource."""
        return self.exposures.keys() & self.statuses.keys()

    @property
    def exposed_dead(self) -> set[str]:
        """The exposed members that are not alive, or no longer have the resource."""
        return self.exposures.keys() - self.statuses.keys()

    @property
    def new_template_texts(self) -> set[str]:
        """The text hashes of ``new_templates``. One deployment gives one."""
        return set(map(text_hash, self.new_templates.values()))

    def some_hosts(self, members: Iterable[str]) -> tuple[str, ...]:
        """Return the hosts of these members for a record: sorted, and at most ``MOST_NAMES``."""
        return tuple(sorted(map(self.host_of, members))[:MOST_NAMES])

    def one_for_each_key_list(self, members: Iterable[str]) -> list[HostStatus]:
        """Return the statuses of these members, without those that only repeat a long list of keys."""
        statuses = {}
        for member in members:
            status = self.statuses[member]
            statuses[status.key_list or member, status.last_effective_write] = status
        return list(statuses.values())

    def changed_keys(self, members: Iterable[str], *, by_first_put: bool = False) -> dict[str, int]:
        """Return the revision of each key that is not last good on these members; 0 for a deleted key.

        ``by_first_put``: a later put of the same value does not count.
        """
        statuses = self.one_for_each_key_list(members)
        writes = sorted((it.revision, it.keys) for each in statuses for it in each.changes)
        puts = {key: at for at, keys in (reversed(writes) if by_first_put else writes) for key in keys}
        return {key: puts.get(key, 0) for each in statuses for key in each.keys}

    def subtree_ids(self, members: Iterable[str]) -> set[str]:
        """Return the ids of the subtrees that any of these living members follows."""
        return {subtree_id for member in members for subtree_id in self.statuses[member].subtrees}

    def roots(self, members: Iterable[str]) -> set[str]:
        """Return the roots of the subtrees that any of these living members follows."""
        return set(map(root_of, self.subtree_ids(members)))

    # --- about one member ---

    def host_of(self, member: str) -> str:
        """Return the host of a member; "" if it is neither alive nor exposed."""
        record = self._group.members.get(member) or self.exposures.get(member)
        return record.host if record else ""

    def is_done(self, member: str) -> bool:
        """Whether the member's files are those of the newest keys."""
        return member in self.up_to_date and self.statuses[member].state == HostState.DONE

    def wants_change(self, member: str) -> bool:
        """Whether the newest version needs a stage on the member: it changes files there, or is refused."""
        status = self.statuses[member]
        has_rendered = status.state in (HostState.READY, HostState.REFUSED)
        return member in self.up_to_date and has_rendered and status.request == ApplyKind.CHANGE

    def must_retry(self, member: str) -> bool:
        """Whether the member has refused its version before an operator last asked for another try."""
        group, paths = self._group, self._group.paths
        refuses = self.statuses[member].state == HostState.REFUSED or self.statuses[member].left_out
        if not refuses:
            return False
        requested = group.revision_of(paths.retry)
        if self.statuses[member].is_refusal_old:  # A failure after the request would have ended that.
            return bool(requested)
        return group.revision_of(paths.status(self._resource, member)) < requested

    def has_untested_inputs(self, member: str) -> bool:
        """Whether the member follows a changed subtree, or has new templates."""
        return member in self.new_templates or not self.targets.keys().isdisjoint(
            self.statuses[member].subtrees
        )

    def changed_roots(self, member: str) -> dict[str, Version]:
        """Return the member's version of each root in which an untested write may change its files."""
        status, changed = self.statuses[member], {}
        for subtree_id, version in status.subtrees.items():
            if subtree_id not in self.targets:
                continue
            root = root_of(subtree_id)
            has_other_values = not status.has_all_keys or any(in_subtree(key, root) for key in status.keys)
            is_without_effect = (
                max(version.since, status.first_revision) <= self._stored.good_version(root).revision
            )
            if has_other_values and not is_without_effect:
                changed[root] = version
        return changed

    def new_template_text(self, member: str) -> str:
        """Return the text hash of the member's templates if they are new and may change a file, or ""."""
        deployed = self.new_templates.get(member, "")
        is_new = deployed and may_render_differently(deployed, self._stored.good_template(member))
        return text_hash(deployed) if is_new else ""

    def has_templates_of(self, member: str, part: HeldPart | None) -> bool:
        """Whether the host ``member`` has new templates deployed that are among those which the hold ``part``
        stops.
        """
        names = part.templates if part else ()
        return is_among(self.statuses[member].template, self._stored.good_template(member), names)

    def is_changing(self, member: str) -> bool:
        """Whether the member is using its grant for the change. After a restart it has another ticket."""
        exposure = self.exposures.get(member)
        return exposure is not None and exposure.is_baking and exposure.ticket == self.statuses[member].ticket

    def has_unfinished_bake(self, member: str) -> bool:
        """Whether the member's latest attempt has no result: it still runs, or was cut short."""
        return member in self.exposures and self.exposures[member].is_baking

    def runs_present(self, member: str) -> bool:
        """Whether the member's files are those of its present version, be its service well or not."""
        status = self.statuses[member]
        names = {root_of(subtree_id): version.name for subtree_id, version in status.subtrees.items()}
        return status.applied == {**names, templates_root(member): status.template}

    def has_tried_present(self, member: str) -> bool:
        """Whether the latest attempt of a living, exposed member was with its present version."""
        return is_of_present_version(self.exposures[member], self.statuses[member])


def is_of_present_version(attempt: Exposure | HostFailure, status: HostStatus) -> bool:
    """Whether an attempt was made with the staged keys and the templates that the member has now."""
    template = earlier_records.tried_template(attempt, status)
    return attempt.change == status.change and not may_render_differently(template, status.template)
