"""Finds the values in the store that this host keeps out of its files, and an earlier release might load.

Releases before 0.6.0 know only the hold of a whole resource, which ends with any other key or template. They
also take the keys of programs for such a change. 0.6.0 ends a hold with any write to its part.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from etcd_agent.apply.alone.held_file import HeldFile
from etcd_agent.daemon.status import read_status
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.record_file import read_manifest
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.errors import AgentError, FilesError
from etcd_agent.model.results import ResourceStatus, State
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_client import EtcdError
from etcd_fleet.operator.held import advice_about, command_for
from etcd_fleet.operator.queries import read_group
from etcd_fleet.protocol.advice import revert
from etcd_fleet.protocol.parts import SINGLE_PART
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import MOST_NAMES
from etcd_fleet.state.group import Group

_CORRECT = "write a value that works, or put the old value back with etcd-pyctl revert"


class StoppedValue(NamedTuple):
    """What is kept out of a resource's files, and what ends that."""

    resource: str
    what: str
    cure: str
    would_be_loaded: bool
    """False if the earlier release may keep the value out too."""

    def lines(self) -> tuple[str, str]:
        """Return a line about the value, and a line with its cure."""
        return f"{self.resource}: {self.what}", f"  next: {self.cure}"


def find_stopped_values(
    config: AgentConfig, resources: Sequence[Resource], edited: Collection[str]
) -> list[StoppedValue]:
    """Ask the group's records and the host's own state, so that no agent has to run.

    ``edited``: the files that lose settings, and with them perhaps a probe.
    """
    statuses: dict[str, ResourceStatus] = {}
    with contextlib.suppress(FilesError):  # Only `run` writes that file.
        statuses = {each.name: each for each in read_status(config.state_dir).resources}
    group, unknown = _read_group(config, resources)
    found: list[StoppedValue] = []
    for resource in resources:
        name, status = resource.name, statuses.get(resource.name, ResourceStatus(resource.name))
        folder = f"{config.state_dir}/resources/{name}"
        if not resource.rollout.group:
            own = list(_held_alone(resource, folder))
        elif group is not None:
            own = [*_stopped_in_group(group, name), *_held_on_host(name, folder)]
        else:
            cure = f"start the store, and do what `etcd-pyctl rollout status {resource.rollout.group}` says"
            own = [StoppedValue(name, str(part), cure, True) for part in status.held]
        if status.state is State.WAITING_PROBE and not any(each.would_be_loaded for each in own):
            cure = own[0].cure if own else _CORRECT
            own = [StoppedValue(name, "a change waits for its probe", cure, resource.source in edited)]
        if not own and (not resource.rollout.group or status.state is State.ROLLED_BACK):
            own = list(_rolled_back_on_host(resource, folder))
        found += own
    return found + unknown


def _read_group(
    config: AgentConfig, resources: Sequence[Resource]
) -> tuple[Group | None, list[StoppedValue]]:
    """Return the records of the host's group, or else the doubt that their absence leaves."""
    names = [each.name for each in resources if each.rollout.group]
    if not names:
        return None, []
    try:
        with contextlib.closing(Store(config)) as store:
            return read_group(store.client, Paths(config.rollout.prefix, config.rollout.group)), []
    except (EtcdError, AgentError) as error:
        what = f"the group may have a held or undone value, but its records cannot be read: {error}"
        return None, [
            StoppedValue(", ".join(names), what, "repeat this command when the store answers", False)
        ]


def _stopped_in_group(group: Group, name: str) -> Iterator[StoppedValue]:
    """Yield the held parts of a resource, and its open rollout if that has failed or was undone."""
    state = group.resources[name]
    for part in state.held.parts:
        yield StoppedValue(name, str(part), advice_about(group, name, part), True)
    rollout = state.progress
    if rollout.is_open and (rollout.is_undone or rollout.cause or state.undo or state.failures):
        parts = "; ".join(map(str, rollout.blamed))
        keys = ", ".join(rollout.keys[:MOST_NAMES]) or "new templates"
        undo = f"etcd-py-agent {command_for('undo', group.paths.group, name, rollout.number)} --keys"
        # An older agent would name another version, and so begin a new rollout with the stopped value.
        has_automatic_keys = any(version.urgent for version in rollout.targets.values())
        yield StoppedValue(
            name,
            parts or f"rollout #{rollout.number} is stopped ({keys}): {rollout.cause or 'undone'}",
            rollout.next or undo,
            bool(parts) or rollout.is_pinned or has_automatic_keys,
        )


def _held_alone(resource: Resource, folder: str) -> Iterator[StoppedValue]:
    """Yield the holds of a host without a group. Each release knows the hold of a whole resource."""
    whole = list(_rolled_back_on_host(resource, folder))
    names = {part.name for part in HeldFile(FileSystem(), folder).held.parts}
    yield from whole if whole and names == {SINGLE_PART} else _held_on_host(resource.name, folder)


def _held_on_host(name: str, folder: str) -> Iterator[StoppedValue]:
    """Yield the writes that the host holds by itself."""
    held = HeldFile(FileSystem(), folder).held
    for part in (*held.parts, *(hold.report for hold in held.holds)):
        revisions = sorted({change.revision for change in part.changes})
        yield StoppedValue(name, str(part), revert(revisions) or _CORRECT, True)


def _rolled_back_on_host(resource: Resource, folder: str) -> Iterator[StoppedValue]:
    """Yield the hold of the whole resource. A write of an urgent key would end it."""
    files = FileSystem()
    with contextlib.suppress(FilesError, ValueError):  # A damaged manifest holds nothing.
        if state := files.read(f"{folder}/manifest.json"):
            manifest, record = read_manifest(state.content)
            saved = SavedVersions(files, f"{folder}/versions", resource, most=0, keeps_values=False)
            version = saved.of(manifest.current)
            if hold := record.hold:
                what = f"the keys of revision {hold.data_revision} are held: {hold.error}"
                yield StoppedValue(
                    resource.name, what, _CORRECT, bool(version and version.expects_urgent_keys)
                )
