"""The state of a group for people and pipelines: its records, compared with the keys and the reports."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent.fleet.definitions import is_rolling_out, text_of
from etcd_agent.fleet.group import RESTORED, Group
from etcd_agent.fleet.last_good import entries_of, read_all, reads_of
from etcd_agent.fleet.observed import ObservedState
from etcd_agent.fleet.records import HostState, HostStatus, Phase, Progress, Version
from etcd_agent.fleet.stages import has_applied
from etcd_agent.fleet.subtrees import subtree_of, templates_top
from etcd_agent.fleet.versions import revisions_of
from etcd_agent.model.results import State
from etcd_agent.model.settings import Rollout
from etcd_client import Client, PermissionDenied

UNREPORTED = "the keys have changed, and no host has reported that yet"
UNCOORDINATED = "no agent coordinates the group"
NO_HOST = "no host of the group is alive"
LAST_GOOD = "last good"
MOMENT_S = 20.0
"""An election, a restart or a report takes no longer."""
_NOT_FAILED = (State.APPLIED, State.DRIFTED, State.PENDING, State.APPLYING, State.WAITING_SLOT)

Reports = Mapping[str, Mapping[str, Mapping[str, Any]]]
"""Of the living hosts of the group, by host and resource."""


@dataclass(frozen=True, slots=True)
class Doubt:
    """Why it is not certain that all hosts have the keys. ``patience_s``: so long it may take to pass."""

    reason: str
    patience_s: float = 0.0


class StoredKeys:
    """The versions that the store held when a command began, as far as its user may read them.

    Its methods raise EtcdError.
    """

    def __init__(self, client: Client, key: str) -> None:
        self._client, self._revision = client, client.range(key).revision
        self._versions: dict[str, Version] = {}
        self.unreadable: set[str] = set()

    def read(self, group: Group) -> None:
        """The subtrees that living hosts follow in v3, unless they are known."""
        statuses = (each for name in group.resources for each in group.living(name).values())
        wanted = {key for each in statuses if not each.is_v2 for key in each.subtrees}
        self._read(sorted(wanted - self._versions.keys() - self.unreadable))

    def _read(self, keys: list[str], reads_tops: bool = True) -> None:
        """A permission for a prefix leaves out the key at its top, which seldom exists."""
        subtrees, count = [subtree_of(key) for key in keys], 1 + reads_tops
        try:
            reads = (reads_of(each.trigger or each.top, keys_only=True)[-count:] for each in subtrees)
            parts = read_all(self._client, [read for each in reads for read in each])
        except PermissionDenied:
            if len(keys) > 1:
                self._read(keys[: len(keys) // 2])
                self._read(keys[len(keys) // 2 :])
            elif reads_tops and not subtrees[0].trigger:
                self._read(keys, reads_tops=False)
            else:
                self.unreadable.update(keys)
            return
        for index, (key, subtree) in enumerate(zip(keys, subtrees, strict=True)):
            revisions = revisions_of(entries_of(parts[count * index : count * (index + 1)]))
            is_idle = subtree.trigger and subtree.trigger not in revisions
            self._versions[key] = Version() if is_idle else subtree.version(revisions)

    def has(self, key: str, version: Version, *, with_urgent: bool = True) -> bool:
        """Whether a host's version is the stored one or a later one, or nothing is known against it."""
        stored = self._versions.get(key, Version())
        is_same = stored.name == version.name and (not with_urgent or version.urgent in ("", stored.urgent))
        return not stored.name or is_same or version.revision >= self._revision


def rollouts_of(group: Group, stored: StoredKeys | None = None) -> list[Progress]:
    """The latest rollout of each resource, corrected by what its record cannot know.

    console/src/model/rollouts.ts makes the same corrections.
    """
    found = []
    for resource, state in sorted(group.resources.items()):
        progress, latest = state.progress, ObservedState(group, resource).latest.items()
        is_reported = (
            stored is None
            or not group.living(resource)
            or all(stored.has(key, each, with_urgent=False) for key, each in latest)
        )
        if not is_reported and (progress.state, progress.is_open) != (Phase.IN_PROGRESS, True):
            progress = Progress(resource, progress.number + 1, reason=UNREPORTED)
        if progress.is_open and progress.state == Phase.IN_PROGRESS and not group.has_coordinator:
            progress = replace(
                progress, state=Phase.BLOCKED, reason=UNCOORDINATED, next="etcd-py-agent fleet"
            )
        if progress.number:
            found.append(progress)
    return found


def doubts(group: Group, stored: StoredKeys, reports: Reports) -> Iterator[Doubt]:
    """None if a host lives, and each living host has applied what the store held."""
    deadline_s, rollouts = Rollout().deadline_s, rollouts_of(group, stored)
    is_stopped = group.halt is not None or any(
        each.state not in (Phase.DONE, Phase.IN_PROGRESS) for each in rollouts
    )
    if not any(map(group.living, group.resources)):
        yield Doubt(NO_HOST, MOMENT_S)
    for each in rollouts:
        if each.state != Phase.DONE:
            patience_s = {UNREPORTED: deadline_s, UNCOORDINATED: MOMENT_S}.get(each.reason, 0.0)
            is_moving = each.state == Phase.IN_PROGRESS and not patience_s
            yield Doubt(
                f"the rollout of {each.resource} is {each.state}", float("inf") if is_moving else patience_s
            )
    for resource, state in group.resources.items():
        if state.promotion or (state.undo and not state.progress.is_undone):
            yield Doubt(f"a request for {resource} has not been carried out yet", MOMENT_S)
        living = group.living(resource)
        for member, status in living.items():
            if doubt := _doubt_of(status, stored, MOMENT_S if is_stopped else deadline_s):
                yield replace(doubt, reason=f"{group.members[member].host}: {resource}: {doubt.reason}")
        members = {group.members[member].host for member in living}
        # Their reports need no time to catch up: they would say the same.
        failed = {group.members[member].host for member, status in living.items() if status.error}
        without = {each.host for each in group.members.values() if each.protocol} - members
        since = max((each.since for each in ObservedState(group, resource).latest.values()), default=0)
        for host, by_resource in reports.items():
            if host in without or host in failed or (report := by_resource.get(resource)) is None:
                continue
            if not (report.get("state") in _NOT_FAILED if host in members else has_applied(report, since)):
                yield Doubt(f"{host}: {resource} is {report.get('state')}", 0.0 if is_stopped else MOMENT_S)


def _doubt_of(status: HostStatus, stored: StoredKeys, patience_s: float) -> Doubt | None:
    if status.error == RESTORED:
        return Doubt(RESTORED)
    is_behind = status.is_stale or not all(stored.has(key, each) for key, each in status.subtrees.items())
    if is_behind and status.state != HostState.STARTING:
        return Doubt("it has not looked at the newest keys yet", patience_s)
    if status.error:
        return Doubt(status.error)
    if status.state == HostState.READY:
        return Doubt("it waits for its turn", 0.0 if patience_s == MOMENT_S else patience_s)
    if status.state != HostState.DONE:
        return Doubt("it has not applied the keys yet", MOMENT_S)
    if status.subtrees and stored.unreadable >= status.subtrees.keys():
        return Doubt("this user may read none of its keys, and so cannot know whether it has the newest")
    return None


def versions_of(group: Group, resource: str) -> dict[str, list[str]]:
    """The living hosts by the version that they run."""
    state, found = group.resources[resource], defaultdict(list)
    for member, status in group.living(resource).items():
        template = status.applied.get(templates_top(member), "")
        is_changing = member in state.exposures and state.exposures[member].is_baking
        if is_changing or not status.applied:
            name = "changing" if is_changing else "no files yet"
        elif state.is_off_last_good(member) or state.last_good.keys().isdisjoint(status.applied):
            name = f"revision {status.applied_revision}" + (
                f", templates {text_of(template)}" if template else ""
            )
        else:
            is_newer = not state.good_template(member) and is_rolling_out(state.progress, template)
            name = f"{LAST_GOOD} keys with the newer templates" if is_newer else LAST_GOOD
        found[name].append(group.members[member].host)
    return {name: sorted(hosts) for name, hosts in sorted(found.items())}


def warnings_of(group: Group, reports: Reports, stopped: Collection[str] = ()) -> Iterator[str]:
    """About hosts that the rules do not hold for. ``stopped``: hosts of any group without an agent."""
    tops = (top for each in group.resources.values() for top in each.last_good if top.startswith("@"))
    known = {top[1:].partition("~")[0] for top in tops} - {each.host for each in group.members.values()}
    if names := ", ".join(sorted(known.intersection(stopped))[:20]):
        yield f"these hosts have no running agent, and may have an older version: {names}"
    hosts = (Counter(group.members[each].host for each in group.living(name)) for name in group.resources)
    for host in sorted({host for each in hosts for host, count in each.items() if count > 1}):
        yield f"two agents have the same id {host}; give each its own [host] id"
    newer = {each.host for each in group.members.values() if each.protocol}
    older = {each.host for each in group.members.values()} | {
        host for host, each in reports.items() if each.keys() & group.resources.keys()
    }
    if names := ", ".join(sorted(older - newer)[:20]):
        yield f"the guarantees do not hold for older agents, and those that have not joined: {names}"
