"""Records what has stopped a rollout: its first cause, and the parts at fault.

Hosts name the parts, by their probes, checks and dry runs. Without such evidence, as after an undo by a
person, each changed part is at fault.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.codes import HostState, Reason, State
from etcd_fleet.protocol.logins import OLD_IS_REFUSED
from etcd_fleet.protocol.parts import stopped_parts
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Change, HeldPart, HostFailure, PartPattern
from etcd_fleet.protocol.subtrees import within

_REFUSED = (Reason.PROBE_FAILS, Reason.HOST_REFUSES)


def can_hold(decision: Decision) -> bool:
    """Whether each member knows the resource's parts. Older agents and other templates do not."""
    return all(
        each.patterns or each.state == HostState.STARTING for each in decision.observed.statuses.values()
    )


def patterns_of(decision: Decision) -> tuple[PartPattern, ...]:
    """Return the patterns that cover all changed keys. Each host can have a layer with further patterns."""
    by_keys = {
        each.keys: each.patterns for _, each in sorted(decision.observed.statuses.items()) if each.patterns
    }
    return tuple(dict.fromkeys(pattern for patterns in by_keys.values() for pattern in patterns))


def record(decision: Decision) -> None:
    """Put the cause and the blamed parts into a stopped rollout, and take them out when it goes on."""
    progress, observed = decision.progress, decision.observed
    if not progress.is_open or progress.overtaken:
        return
    if progress.is_undone or progress.reason_code == Reason.ROLLED_BACK:
        first = min(decision.failures.values(), key=lambda failure: failure.at, default=None)
        cause = f"{first.host}: {first.error}" if first else progress.reason.partition(";")[0]
        progress = decision.progress = replace(progress, cause=progress.cause or cause)
        blamed = of_undo(decision) if progress.is_undone else _of_rollback(decision)
    elif progress.reason_code in _REFUSED:
        refusing = sorted(member for member in observed.up_to_date if observed.statuses[member].error)
        causes = (f"{observed.host_of(member)}: {observed.statuses[member].error}" for member in refusing)
        fails = any(observed.statuses[member].failing for member in refusing)
        progress = replace(progress, cause=_cause(progress.cause, next(causes, "")), old_value_fails=fails)
        # Holding back what has repaired some hosts would break them again.
        blamed = () if fails and progress.done else _of_refusals(decision, refusing)
    elif progress.is_running and observed.have_all_looked:
        progress, blamed = replace(progress, cause="", old_value_fails=False), ()
    else:
        return
    blamed = with_dead_targets(decision, blamed)
    decision.progress = replace(progress, blamed=blamed, patterns=patterns_of(decision) if blamed else ())


def _cause(first: str, latest: str) -> str:
    """Return the first cause, unless the account in use has failed or recovered since."""
    return latest if not first or (latest and OLD_IS_REFUSED in first + latest) else first


def with_dead_targets(decision: Decision, parts: Iterable[HeldPart]) -> tuple[HeldPart, ...]:
    """Return the parts with what their testers report of the last good targets."""
    dead = {name for status in decision.observed.statuses.values() for name in status.dead_parts}
    return tuple(
        replace(part, is_old_target_dead=part.name in dead or OLD_IS_REFUSED in part.cause) for part in parts
    )


def of_failures(decision: Decision, failures: Iterable[HostFailure]) -> tuple[HeldPart, ...]:
    """Return the parts that hosts have rolled back. A failure with the old value too is no verdict."""
    named = [
        replace(part, host=each.host) for each in failures if not each.old_files_fail for part in each.blamed
    ]
    return _completed(decision, named)


def _of_rollback(decision: Decision) -> tuple[HeldPart, ...]:
    # Newer keys outdate the failures before the halt ends, although they may correct nothing.
    if not decision.failures:
        return decision.progress.blamed
    failures = decision.blaming_failures
    return (of_failures(decision, failures) or _all_parts(decision)) if failures else ()


def of_undo(decision: Decision) -> tuple[HeldPart, ...]:
    """Return the undone parts. An undo that a rollback has caused is meant only for the parts at fault."""
    blamed, request = decision.progress.blamed, decision.stored.undo
    if request is not None and request.by == "on_failure" and blamed:
        return tuple(replace(part, state=State.ROLLED_BACK) for part in blamed)
    parts = _all_parts(decision)
    if request is not None and request.suspects:
        return tuple(
            part for part in parts if any(each.revision in request.suspects for each in part.changes)
        )
    return parts


def _of_refusals(decision: Decision, refusing: Sequence[str]) -> tuple[HeldPart, ...]:
    observed = decision.observed
    named = [
        replace(
            part,
            host=observed.host_of(member),
            old_value_fails=part.name in (observed.statuses[member].failing or ()),
        )
        for member in refusing
        for part in observed.statuses[member].blamed
    ]
    return _completed(decision, named)


def _changed_keys(decision: Decision) -> dict[str, int]:
    return decision.observed.changed_keys(decision.observed.up_to_date)


def _all_parts(decision: Decision) -> tuple[HeldPart, ...]:
    """Return each part that the rollout changes, once the members' statuses show which keys are deleted."""
    progress = decision.progress
    if not progress.has_all_keys or not can_hold(decision):
        return ()
    changed = _changed_keys(decision)
    keys = changed.keys() & progress.keys
    written = changed | {key: change.revision for change in progress.changes for key in change.keys}
    changes = Progress().with_changes(Change(written[key], (key,)) for key in keys).changes
    common = HeldPart(
        cause=progress.cause or progress.reason,
        deleted=tuple(key for key in keys if not changed[key]),
        revision=max((target.revision for target in progress.targets.values()), default=0),
        old_value_fails=progress.old_value_fails,
    )
    return _completed(decision, stopped_parts((), changes, patterns_of(decision), common))


def _completed(decision: Decision, parts: Sequence[HeldPart]) -> tuple[HeldPart, ...]:
    """Return each part once, with its authors and its first cause; none if they cannot be held."""
    progress = decision.progress
    if not parts or progress.templates or not can_hold(decision):
        return ()
    by_name = {part.name: part for part in reversed(parts)}
    keys = dict.fromkeys(key for part in by_name.values() for key in part.keys)
    is_busy = any(
        not by_name.keys().isdisjoint(each.busy_parts) for each in decision.observed.statuses.values()
    )
    if is_busy or len(within(keys, decision.stored.last_good)) < len(keys):
        return ()
    deleted = {key for key, revision in _changed_keys(decision).items() if not revision}
    first = by_name | {part.name: part for part in progress.blamed}
    return tuple(
        replace(
            _with_writes(part, progress, deleted),
            rollout=progress.number,
            cause=_cause(first[name].cause, part.cause),
            revision=first[name].revision,
        )
        for name, part in sorted(by_name.items())
    )


def _with_writes(part: HeldPart, progress: Progress, deleted: set[str]) -> HeldPart:
    """Add what only the store's log knows: authors, and which deletions belong to a transaction."""
    last = {key: change for change in progress.changes for key in change.keys}
    revisions = {key: at or last.get(key, Change()).revision for key, at in part.revisions.items()}
    own = set(revisions.values())
    further = {key: last[key].revision for key in progress.keys if key in last and last[key].revision in own}
    writes = [Change(at, (key,)) for key, at in (further | revisions).items()]
    authors = [replace(change, keys=()) for change in progress.changes if change.revision in own]
    changes = Progress().with_changes([*writes, *authors]).changes
    return replace(
        part,
        changes=changes,
        deleted=tuple(sorted({*part.deleted, *(deleted & further.keys() - revisions.keys())})),
    )
