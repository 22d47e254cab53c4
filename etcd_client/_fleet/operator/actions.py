"""What an operator can do, besides an undo: halt, resume, promote, and forget a host.

The console writes the same keys. Every function raises EtcdError. ``by`` names the operator, for people.
"""

from __future__ import annotations

from etcd_client import Client, DeleteResult, ops
from etcd_client._fleet import legacy
from etcd_client._fleet.operator.errors import NotApplicable
from etcd_client._fleet.protocol.codec import dump
from etcd_client._fleet.protocol.codes import RolloutPhase
from etcd_client._fleet.protocol.paths import Paths, host_key
from etcd_client._fleet.protocol.progress import Progress
from etcd_client._fleet.protocol.records import Halt, RolloutRequest
from etcd_client._fleet.state.group import Group


def halt_group(client: Client, paths: Paths, *, by: str, reason: str, now: float) -> None:
    """Prevent all hosts of the group from starting a change, until ``resume_group``."""
    client.put(paths.halt, dump(Halt(host=by, error=reason, at=round(now, 3))))


def resume_group(client: Client, paths: Paths) -> bool:
    """End a halt and each undo, and delete the recorded failures. Returns whether there was any of these."""
    operations = [ops.get(paths.halt), ops.delete(paths.halt), ops.delete_prefix(paths.failures)]
    responses = client.txn(success=operations).responses
    deleted = sum(response.deleted for response in responses if isinstance(response, DeleteResult))
    with legacy.tolerate_old_role():
        deleted += client.delete_prefix(paths.folder("undo")).deleted
    return deleted > 0


def promote(client: Client, group: Group, *, by: str, to_all: bool) -> list[Progress]:
    """Ask the coordinator to promote each rollout that allows it, and return those rollouts."""
    promoted = []
    for state in group.resources.values():
        rollout = state.progress
        if _can_promote(rollout, to_all=to_all):
            request = RolloutRequest(rollout=rollout.number, stage=rollout.stage, by=by, to_all=to_all)
            client.put(group.paths.promotion(rollout.resource), dump(request))
            promoted.append(rollout)
    return promoted


def _can_promote(rollout: Progress, *, to_all: bool) -> bool:
    """Whether the rollout is paused or blocked, or for ``to_all`` in progress. An undo is never promoted."""
    if not rollout.is_open or rollout.is_undone:
        return False
    if rollout.state == RolloutPhase.IN_PROGRESS:
        return to_all
    return rollout.state in (RolloutPhase.PAUSED, RolloutPhase.BLOCKED)


def forget_host(client: Client, report_prefix: str, host: str) -> int:
    """Delete a host's reports, and return their number. Raises NotApplicable if it is alive or has none."""
    key = host_key(report_prefix, host)
    if client.get(key) is not None:
        raise NotApplicable(f"{host} is alive and would report again; stop its agent first")
    deleted = client.delete_prefix(f"{key}/").deleted
    if not deleted:
        raise NotApplicable(f"{host} has not reported under {report_prefix}")
    return deleted
