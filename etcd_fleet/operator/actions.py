"""What an operator can do, besides an undo: halt, resume, promote, force, and forget a host.

Every function raises EtcdError. ``by`` names the operator, for people.
"""

from __future__ import annotations

import shlex

from etcd_client import Client, compare, ops
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.operator.held import command_for
from etcd_fleet.operator.queries import await_group, read_group
from etcd_fleet.operator.status import rollout_behind_halt
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.paths import Paths, host_key
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Force, Halt, RolloutRequest, load_halt
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import undo_targets

_HEALTH_S = 60.0


def halt_group(client: Client, paths: Paths, *, by: str, reason: str, now: float) -> None:
    """Prevent all hosts of the group from starting a change, until ``end_halt``."""
    with needing(f"write {paths.halt}", "--group", paths.group):
        client.put(paths.halt, dump(Halt(host=by, error=reason, at=round(now, 3))))


def end_halt(client: Client, paths: Paths) -> bool:
    """Let a halted group continue its rollouts, without retrying stopped writes. Returns whether
    it was halted.

    Raises NotApplicable if a failed rollout has caused the halt, and ending the halt would send the failed
    change to more hosts.
    """
    with needing(f"read and write {paths.halt}", "--group", paths.group):
        stored = client.get(paths.halt)
        if stored is None:
            return False
        halt, deletions = load_halt(stored.value), [ops.delete(paths.halt)]
        if not halt.is_by_operator:
            if failed := rollout_behind_halt(read_group(client, paths)):
                undo = command_for("undo", paths.group, failed.resource, failed.number)
                raise NotApplicable(
                    f"group {paths.group} stays {halt.reason}, and further hosts would get that change. "
                    f"Correct it, or take it back with `{undo} --keys`. "
                    f"If it is right after all, run `rollout resume {shlex.quote(paths.group)} --retry`"
                )
            # Otherwise the coordinator would halt the group again.
            deletions.append(ops.delete_prefix(paths.failure(halt.resource, "")))
        if not client.txn([compare.mod_revision(paths.halt) == stored.mod_revision], deletions).succeeded:
            return end_halt(client, paths)
    return True


def resume_and_retry(client: Client, paths: Paths, *, by: str) -> None:
    """End a halt and each undo, forget the failures, and make the hosts try again what they refuse."""
    deletions = [ops.delete(paths.halt), *map(ops.delete_prefix, (paths.failures, paths.folder("undo")))]
    with needing(f"resume the group, and write {paths.retry}", "--group", paths.group):
        client.txn(success=[*deletions, ops.put(paths.retry, dump(RolloutRequest(by=by)))])


def retry_rollout(client: Client, group: Group, resource: str, *, by: str) -> None:
    """As ``resume_and_retry``, but end only the undo, the failures and the halt of one change."""
    paths, writes = group.paths, []
    for name in undo_targets(group, [group.resources[resource].progress]):
        writes += [ops.delete(paths.undo(name)), ops.delete_prefix(f"{paths.key('failed', name)}/")]
    with needing(f"resume the group, and write {paths.retry}", "--group", paths.group):
        client.txn(success=[*writes, ops.put(paths.retry, dump(RolloutRequest(by=by)))])


def check_is_latest(group: Group, resource: str, number: int) -> None:
    """Raise NotApplicable unless the resource's latest rollout is the one that the operator has seen."""
    latest = group.resources[resource].progress
    if latest.number != number:
        revisions = ", ".join(str(change.revision) for change in latest.changes)
        carried = f", with the changes of revision {revisions}" if revisions else ""
        raise NotApplicable(
            f"the latest rollout of {resource} is #{latest.number}{carried}, not #{number}; "
            f"nothing was done. Review it with `rollout status {group.paths.group}`"
        )


def await_health(client: Client, paths: Paths, resource: str, requested_after: int) -> list[str]:
    """Wait a while for the health checks that precede a promotion. Returns the hosts' errors."""
    group = await_group(client, paths, lambda group: not group.resources[resource].promotion, _HEALTH_S)
    return [
        f"{group.members[member].host} is {status.health.error}"
        for member, status in group.living(resource).items()
        if status.health.promotion > requested_after and status.health.error
    ]


def promotable(group: Group, *, to_all: bool) -> list[Progress]:
    """Return the rollouts that a promotion would let go on."""
    return [
        state.progress for state in group.resources.values() if _can_promote(state.progress, to_all=to_all)
    ]


def promote(client: Client, group: Group, *, by: str, to_all: bool, is_now: bool = False) -> list[Progress]:
    """Ask the coordinator to promote each rollout that allows it, and return those rollouts."""
    promoted = promotable(group, to_all=to_all)
    for rollout in promoted:
        request = RolloutRequest(
            rollout=rollout.number, stage=rollout.stage, by=by, to_all=to_all, is_now=is_now
        )
        with needing(f"write {group.paths.folder('promote')}", "--group", group.paths.group):
            client.put(group.paths.promotion(rollout.resource), dump(request))
    return promoted


def _can_promote(rollout: Progress, *, to_all: bool) -> bool:
    """Whether the rollout is paused or blocked, or for ``to_all`` in progress. An undo is never promoted."""
    if not rollout.is_open or rollout.is_undone:
        return False
    if rollout.state == RolloutPhase.IN_PROGRESS:
        return to_all
    return rollout.state in (RolloutPhase.PAUSED, RolloutPhase.BLOCKED)


def forcible(group: Group) -> list[Progress]:
    """Return the rollouts whose change waits for a probe."""
    return [
        state.progress
        for resource, state in group.resources.items()
        if any(status.refusal.waits_for for status in group.living(resource).values())
    ]


def force(client: Client, group: Group, *, by: str) -> dict[str, str]:
    """Let all hosts apply each change that waits for a probe. Returns why each resource has waited."""
    forced = {}
    for resource in list(group.resources):
        statuses = group.living(resource).values()
        if waiting := [status for status in statuses if status.refusal.waits_for]:
            targets = {target for status in waiting for target in status.refusal.waits_for}
            record = Force(by=by, targets=tuple(sorted(targets)))
            with needing(f"write {group.paths.folder('promote')}", "--group", group.paths.group):
                client.put(group.paths.force(resource), dump(record))
            forced[resource] = waiting[0].error
    return forced


def forget_host(client: Client, report_prefix: str, host: str) -> int:
    """Delete a host's reports, and return their number. Raises NotApplicable if it is alive."""
    key = host_key(report_prefix, host)
    with needing(f"read {key}, and write {key}/"):
        if client.get(key) is not None:
            raise NotApplicable(f"{host} is alive and would report again; stop its agent first")
        return client.delete_prefix(f"{key}/").deleted


def forget_exposures(client: Client, group: Group, host: str) -> int:
    """Free the places that a dead host fills in the group's stages, and return their number."""
    freed = 0
    for resource, state in group.resources.items():
        for member, exposure in state.exposures.items():
            if exposure.host == host:
                is_dead = compare.missing(group.paths.member(member))
                with needing(f"write {group.paths.folder('exposed')}"):
                    freed += client.txn(
                        [is_dead], [ops.delete(group.paths.exposure(resource, member))]
                    ).succeeded
    return freed
