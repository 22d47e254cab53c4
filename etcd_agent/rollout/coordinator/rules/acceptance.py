"""Makes the writes of the candidate stable, at the end of their rollout or because they change no file."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules import candidates, writes
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import HostState, Reason, RolloutResult
from etcd_fleet.protocol.group_log import Write


def _visible(decision: Decision, members: Iterable[str], write: Write) -> set[str]:
    """Return the keys of ``write`` that can reach the files of any of the agents in ``members``."""
    observed = decision.observed
    kinds = {
        (observed.roots[member], observed.statuses[member].hidden, observed.statuses[member].template): member
        for member in members
    }
    return set[str]().union(*(observed.visible_keys(member, write) for member in kinds.values()))


def _is_proven(decision: Decision, write: Write, done: Collection[str]) -> bool:
    """Whether ``write`` is fully tested by the agents in ``done``, not counting those that report an error.

    Together they must have run every key of the write that reaches any living host.
    """
    statuses = decision.observed.statuses
    run = _visible(decision, (member for member in done if not statuses[member].error), write)
    return bool(run) and run >= _visible(decision, statuses, write)


def can_finish(decision: Decision, tally: Tally) -> bool:
    """Whether the rollout can end without giving any host a part of the change that has run nowhere.

    Hosts that lack the change later take the stable bundle without a stage. A write that only dead hosts read
    stays pending, and gets a rollout when one returns.
    """
    observed, done = decision.observed, {*tally.tested, *tally.untouched}
    lacking = [
        each
        for each in observed.statuses.keys() - done
        if observed.carried_for(each) or not decision.log.stable
    ]
    unproven = [write for write in decision.log.carried if not _is_proven(decision, write, done)]
    if any(_visible(decision, lacking, write) for write in unproven):
        return False
    if tally.tested:
        return True
    has_never_passed = not decision.log.stable and not tally.has_passed
    return not lacking and not (tally.dead and (unproven or has_never_passed))


def finish(decision: Decision, tally: Tally) -> None:
    """End the rollout, make its proven writes stable, and clear all exposures.

    It is completed if a host has the change, and withdrawn if no file differs any longer.
    """
    observed, done, log = decision.observed, {*tally.tested, *tally.untouched}, decision.log
    is_completed = bool(tally.tested or tally.dead)
    proven = [write for write in log.carried if not log.stable or _is_proven(decision, write, done)]
    _accept(decision, proven, candidates.writes_of_rollout(decision) if is_completed else ())
    decision.clear_exposures(observed.exposures)
    failed = (*decision.progress.failed, *observed.some_hosts(tally.unfinished))[:MOST_NAMES]
    decision.progress = replace(decision.progress, known_hosts=observed.living_count, failed=failed)

    left_out = len(tally.failed) + len(tally.refusing) + len(tally.unfinished)
    if not is_completed:
        decision.end_rollout(
            RolloutResult.WITHDRAWN, Reason.WITHDRAWN, "the files are the last good ones again"
        )
    elif left_out:
        text = f"{left_out} of {tally.affected} hosts did not apply it"
        decision.end_rollout(RolloutResult.COMPLETED, Reason.HOSTS_LEFT_OUT, text)
    else:
        decision.end_rollout(RolloutResult.COMPLETED)


def accept_without_rollout(decision: Decision) -> None:
    """Add pending writes to the last good state without a rollout if they changed no file on any host."""
    observed, log = decision.observed, decision.log
    if decision.progress.is_open or not log.candidate or not observed.statuses:
        return
    if not log.stable:
        if all(
            observed.is_done(member) and not observed.statuses[member].error for member in observed.statuses
        ):
            _accept(decision, log.carried, ())
        return

    def has_run(member: str, write: Write) -> bool:
        status = observed.statuses[member]
        return status.state == HostState.DONE and status.bundle >= max(write.bundle, log.withdrawn)

    pairs = ((write, observed.readers_of(write)) for write in log.carried)
    silent = [
        write
        for write, readers in pairs
        if all(has_run(member, write) for member in readers) and _is_proven(decision, write, readers)
    ]
    if silent:
        _accept(decision, silent, ())


def _accept(decision: Decision, proven: Collection[Write], of_rollout: Collection[Write]) -> None:
    """Add the ``proven`` writes to the last good state, and mark those in ``of_rollout`` as this rollout's.

    A write stays pending if an earlier write to one of its keys does.
    """
    log, number = decision.log, decision.next_number
    accepted, own, staying = set(map(id, proven)), set(map(id, of_rollout)), set[str]()
    changed = []
    for write in log.writes:
        is_accepted = id(write) in accepted and staying.isdisjoint(write.keys)
        rollout = decision.progress.number if id(write) in own else 0
        changed.append(replace(write, stable=number, rollout=rollout, undone=0) if is_accepted else write)
        staying.update(() if changed[-1].stable else write.keys)
    if not log.stable:  # No undo goes back before the first bundle.
        decision.bases |= writes.folded(decision.bases, [write for write in changed if write.stable])
        changed = [write for write in changed if not write.stable]
    elif changed == list(log.writes):
        return
    remaining = [write for write in changed if not write.stable]
    pending = {key for write in remaining for key in write.keys}
    names = {name for write in remaining for name in write.templates}
    has_waiting_writes = any(write in log.free for write in remaining)
    decision.change_log(
        writes=tuple(changed),
        holds=tuple(
            it for it in log.holds if pending.intersection(it.keys) or names.intersection(it.templates)
        ),
        stable=number,
        candidate=log.candidate if any(write.bundle for write in remaining) else 0,
        replacements=log.replacements if has_waiting_writes else 0,
        corrected=(),
    )
