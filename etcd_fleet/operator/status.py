"""The state of a rollout group for people: its records, compared with the keys and the reports. No I/O.

The rule for that state stands here for all commands and for the console.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple
from urllib.parse import unquote

from etcd_fleet.operator.stored_keys import StoredKeys
from etcd_fleet.protocol.changes import MOST_NAMES, HeldPart
from etcd_fleet.protocol.codes import HostState, Reason, RolloutPhase, State
from etcd_fleet.protocol.group_log import Write, merged
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import HostFailure
from etcd_fleet.protocol.reports import HostReports, ResourceReport
from etcd_fleet.protocol.template_names import text_hash
from etcd_fleet.protocol.wording import Wording
from etcd_fleet.state.group import Group, ResourceState

_MOST_HOSTS_IN_WARNING = 20

Reports = Mapping[str, Mapping[str, ResourceReport]]
"""The reports of a group's living hosts, by host and resource."""


class Trouble(NamedTuple):
    """What keeps a group from going on, other than a planned pause."""

    phase: RolloutPhase
    text: str


@dataclass(frozen=True, slots=True)
class GroupView:
    """All that the status of a group shows at one moment."""

    group: Group
    rollouts: Sequence[Progress]
    """The latest rollout of each resource, from ``rollouts_of``."""
    hosts: Sequence[HostReports]
    """The living hosts that report to be in the group."""
    now: float
    stopped: Sequence[str] = ()
    """The hosts that have reports of the group's resources, but no running agent."""
    program: str = "etcd-py-agent"
    """The program that advice names."""
    substitutes: Mapping[str, str] = field(default_factory=dict)
    """What to advise in place of a command that this user cannot run."""

    def usable(self, advice: str) -> str:
        """Return the advice, or its substitute."""
        return self.substitutes.get(advice, advice)

    @property
    def state(self) -> RolloutPhase:
        """The state of the whole group: the first of halted, blocked, paused and in progress that applies."""
        if trouble := self.trouble:
            return trouble.phase
        for phase in (RolloutPhase.PAUSED, RolloutPhase.IN_PROGRESS):
            if self._resources_in(phase):
                return phase
        return RolloutPhase.DONE

    @property
    def trouble(self) -> Trouble | None:
        """Why the group is halted or blocked; None if it is neither."""
        if self.group.halt is not None:
            return Trouble(RolloutPhase.HALTED, self.group.halt.reason)
        if self.group.awaits_upgrade:
            return Trouble(RolloutPhase.BLOCKED, self.group.old_agents_text)
        for phase in (RolloutPhase.HALTED, RolloutPhase.BLOCKED):
            if resources := self._resources_in(phase):
                return Trouble(phase, f"the rollout of {', '.join(resources)}")
        if held := list({f"{part.name} of {resource}": None for resource, part in all_held(self.group)}):
            return Trouble(RolloutPhase.BLOCKED, f"only the held parts: {', '.join(held[:MOST_NAMES])}")
        return None

    @property
    def rolled_back(self) -> dict[str, list[str]]:
        """The living hosts that have rolled a change back and lack it, by resource."""
        found = {}
        for resource in sorted(self.group.resources):
            hosts = set(hosts_rolled_back(self.group, resource))
            reports = {host: resources.get(resource, {}) for host, resources in self.reports.items()}
            if (
                not self.group.resources[resource].progress.is_open
                and not self.group.resources[resource].held.parts
            ):
                hosts.update(host for host, each in reports.items() if each.get("state") == State.ROLLED_BACK)
            found[resource] = sorted(hosts)
        return {resource: hosts for resource, hosts in found.items() if hosts}

    @property
    def is_well(self) -> bool:
        """Whether nothing is stopped, and no host is rolled back."""
        return self.trouble is None and not self.rolled_back

    def _resources_in(self, phase: RolloutPhase) -> list[str]:
        """Return the resources whose latest rollout is in this phase."""
        return [rollout.resource for rollout in self.rollouts if rollout.state == phase]

    @property
    def reports(self) -> Reports:
        """The reports of the group's living hosts."""
        return {host.name: host.resources for host in self.hosts}

    @property
    def failures(self) -> list[HostFailure]:
        """The recorded rollbacks, ordered by resource."""
        return [
            failure
            for _, state in sorted(self.group.resources.items())
            for failure in state.failures.values()
        ]

    @property
    def warnings(self) -> list[str]:
        """The lines about hosts that the guarantees do not hold for."""
        return list(warnings_of(self.group, self.reports, self.stopped))


def hosts_rolled_back(group: Group, resource: str) -> Iterator[str]:
    """Yield the members' hosts that have a failure of the resource, or hold writes by themselves."""
    for member, status in group.living(resource).items():
        host = group.members[member].host
        if status.left_out or (
            status.state == HostState.REFUSED and host in group.resources[resource].failures
        ):
            yield host


def rollout_behind_halt(group: Group) -> Progress | None:
    """Return the failed rollout that has caused the group's halt, if it would continue once the halt ends.

    Returns None if there is no halt, if an operator has ordered it, or if the rollout has ended or is undone.
    """
    if group.halt is None or group.halt.is_by_operator or group.halt.resource not in group.resources:
        return None
    rollout = group.resources[group.halt.resource].progress
    return rollout if rollout.is_open and not rollout.is_undone else None


def all_held(group: Group) -> Iterator[tuple[str, HeldPart]]:
    """Yield each held part with its resource, unless the living members have dropped that resource."""
    for resource, state in sorted(group.resources.items()):
        if state.settings is not None or not group.members:
            yield from ((resource, part) for part in state.held.parts)


def view_of(
    group: Group, hosts: Sequence[HostReports], now: float, stored: StoredKeys | None = None
) -> GroupView:
    """Combine a group's records with the reports of all hosts, and with the stored keys if they are given."""
    return GroupView(
        group=group,
        rollouts=rollouts_of(group, stored),
        hosts=[host for host in hosts if host.group == group.paths.group],
        now=now,
        stopped=sorted({host for host, _ in former_reports(group, hosts)}),
    )


def rollouts_of(group: Group, stored: StoredKeys | None = None) -> list[Progress]:
    """Return the latest rollout of each resource, corrected by what its record cannot know.

    Keys that the log lacks are shown as the next rollout. A rollout is blocked if the log has an error, and
    if it was in progress and the group has no coordinator.
    """
    rollouts = []
    for resource, state in sorted(group.resources.items()):
        rollout = state.progress
        following = Progress(resource=resource, number=rollout.number + 1, reason_code=Reason.UNREPORTED)
        if state.log.error:
            rollout = replace(
                rollout if rollout.is_open else following,
                state=RolloutPhase.BLOCKED,
                reason=state.log.error,
                reason_code=Reason.NONE,
            )
        elif not rollout.is_running and _has_unreported_change(group, resource, stored):
            rollout = replace(following, reason="the keys have changed, and no host has reported that yet")
        if rollout.is_running and not group.has_coordinator:
            rollout = replace(
                rollout,
                state=RolloutPhase.BLOCKED,
                reason="no agent coordinates the group",
                reason_code=Reason.NO_COORDINATOR,
                next="etcd-py-agent fleet",
            )
        if rollout.number:
            rollouts.append(rollout)
    return rollouts


def _has_unreported_change(group: Group, resource: str, stored: StoredKeys | None) -> bool:
    """Whether the resource has staged keys that the log lacks. With quiet hosts, that is no news."""
    statuses = group.living(resource).values()
    if stored is None or not statuses or any(status.is_quiet for status in statuses):
        return False
    state = group.resources[resource]
    is_of_earlier_release = state.progress.number and not state.log.revision
    return not is_of_earlier_release and bool(stored.unlogged_keys(state))


def has_stable_bundle(state: ResourceState, member: str) -> bool:
    """Whether a host's files for a resource include all writes of the group's last good state.

    The files may also include newer writes that are still being rolled out. ``member`` is the ID of the
    host's agent in the group, and ``state`` has the group's records of the resource.
    """
    log, status, roots = state.log, state.statuses[member], state.roots_of(member)
    if status.state == HostState.DONE and status.bundle >= state.due_for(member):
        return bool(log.stable)
    own = (each for each in log.writes if each.is_read_with(roots) or status.template in each.templates)
    last = max((write.bundle for write in own if write.stable and write.bundle), default=log.stable)
    return 0 < min(log.stable, max(log.withdrawn, last)) <= (status.running or 0)


def runs_stable_bundle(state: ResourceState, member: str) -> bool:
    """Whether a host's files for a resource are those of the group's last good state, with no
    newer change on trial.

    A change that is being rolled out does not count if it leaves this host's files the same. ``member`` is
    the ID of the host's agent in the group.
    """
    is_testing = member in state.exposures and (state.statuses[member].running or 0) > state.log.stable
    return has_stable_bundle(state, member) and not is_testing


def writes_run_by(state: ResourceState, member: str) -> list[Write]:
    """Return those writes in the coordinator's log that a host's files for the resource now include.

    That covers writes that were stopped or undone, if the host has not gone back yet. ``member`` is the ID of
    the host's agent in the group.
    """
    running, rollout = state.statuses[member].running or 0, state.progress
    has_stable = has_stable_bundle(state, member)
    may_have_rollout = running >= rollout.bundle or (rollout.is_undone and not running)
    has_rollout = rollout.is_open and may_have_rollout and not runs_stable_bundle(state, member)
    withdrawn = {change.revision for change in rollout.changes if has_rollout}
    return [
        write
        for write in state.log.writes
        if (write.stable and has_stable)
        or (write.bundle <= running if write.bundle else write.revision in withdrawn)
    ]


def revision_run_by(state: ResourceState, member: str) -> int:
    """Return the revision of the newest write that a host's files for the resource include,
    ignoring urgent keys.

    ``member`` is the ID of the host's agent in the group.
    """
    written = (write.revision for write in writes_run_by(state, member) if write.keys)
    return max((*merged(state.bases).values(), *written), default=0)


def hosts_by_version(group: Group, resource: str) -> dict[str, list[str]]:
    """Return the living hosts, grouped by a description of the version that they run."""
    hosts = defaultdict(list)
    for member in group.living(resource):
        hosts[_describe_version(group.resources[resource], member)].append(group.members[member].host)
    return {version: sorted(hosts[version]) for version in sorted(hosts)}


def _describe_version(state: ResourceState, member: str) -> str:
    """Return a few words for the version that a member runs."""
    status = state.statuses[member]
    if member in state.exposures and state.exposures[member].is_baking:
        return "changing"
    if status.running is None:
        return "no files yet"
    if status.left_out:
        return f"rolled back, without {', '.join(status.left_out)}"
    if not runs_stable_bundle(state, member):
        has_deployed = any(status.template in write.templates for write in writes_run_by(state, member))
        names = status.templates[:1] if has_deployed else status.templates[:2][-1:]
        return ", templates ".join([f"revision {revision_run_by(state, member)}", *map(text_hash, names)])
    pending = {text_hash(name) for write in state.log.pending for name in write.templates}
    if len(status.templates) == 1 and text_hash(status.template) in pending:
        return "last good keys with the newer templates"  # A new host has no others.
    return "last good"


def warnings_of(group: Group, reports: Reports, stopped: Collection[str] = ()) -> Iterator[str]:
    """Yield lines about hosts that the guarantees do not hold for. ``stopped`` is as in ``GroupView``."""
    if names := _listed(stopped):
        yield f"these hosts have no running agent, and may have an older version: {names}"
    for host in sorted(_hosts_with_two_agents(group)):
        yield f"two agents have the same id {host}; give each its own [host] id"
    reporting = {host for host, resources in reports.items() if resources.keys() & group.resources.keys()}
    if names := _listed(reporting - group.living_hosts() - group.old_hosts):
        yield f"the guarantees do not hold for hosts that have not joined the group: {names}"
    if group.old_members and not group.awaits_upgrade:
        yield group.old_agents_text
    yield from policy_warnings(group)
    yield from template_remarks(group)


def template_remarks(group: Group) -> Iterator[str]:
    """Yield a line for each resource whose hosts differ in their templates. That can be intended."""
    for resource, state in sorted(group.resources.items()):
        if state.settings is not None and state.settings.other_templates and not state.progress.is_open:
            names = ", ".join(state.settings.other_templates)
            yield Wording.OTHER_TEMPLATES(group=group.paths.group, name=resource, names=names)


def shared_names(group: Group, reporting: Collection[str]) -> list[str]:
    """Return those of the reporting hosts that several members claim to be. One hides the other's reports."""
    agents = Counter(member.host for member in group.members.values())
    return sorted(host for host, count in agents.items() if count > 1 and host in reporting)


def policy_warnings(group: Group) -> Iterator[str]:
    """Yield lines about hosts that disagree on the settings."""
    for resource, state in sorted(group.resources.items()):
        if state.settings is not None and state.settings.overruled:
            yield Wording.OVERRULED(group=group.paths.group, name=resource, names=state.settings.overruled)


def lacks_canary(group: Group) -> bool:
    """Whether the group has several hosts, and a resource whose first stage takes a change to them all."""
    in_force = [state.settings.settings for state in group.resources.values() if state.settings]
    return len(group.members) > 1 and not all(settings.has_several_stages for settings in in_force)


def former_reports(group: Group, hosts: Iterable[HostReports]) -> Iterator[tuple[str, ResourceReport]]:
    """Yield (host name, last status report) for each of the group's resources on hosts whose
    agent no longer runs.
    """
    living, name = group.living_hosts(), group.paths.group
    for host in (host for host in hosts if not host.is_alive and host.name not in living):
        for resource, report in host.resources.items():
            # A report of 0.7.0 names no group, but that release has a record of each member's templates.
            earlier = group.resources[resource].earlier_records if resource in group.resources else ()
            is_named = any(f"/@{host.name}~" in unquote(unquote(key)) for key in earlier)
            if resource in group.resources and (report.get("group") == name or is_named):
                yield host.name, report


def _hosts_with_two_agents(group: Group) -> set[str]:
    """Return the host ids under which several living members have the same resource."""
    hosts: set[str] = set()
    for resource in group.resources:
        agents = Counter(group.members[member].host for member in group.living(resource))
        hosts.update(host for host, count in agents.items() if count > 1)
    return hosts


def _listed(hosts: Iterable[str]) -> str:
    """Return the first hosts in alphabetical order, as a list for a warning."""
    return ", ".join(sorted(hosts)[:_MOST_HOSTS_IN_WARNING])
