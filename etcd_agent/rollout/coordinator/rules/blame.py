"""Records what has stopped a rollout: its first cause, and the writes at fault.

Hosts name the writes, by their probes, checks and dry runs. Without such evidence, as after an undo by a
person, each write is at fault.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.codes import HostState, Reason, State
from etcd_fleet.protocol.holds import NEWEST, Holds, as_stopped, independent, keys_of, linked, without_keys
from etcd_fleet.protocol.logins import OLD_IS_REFUSED
from etcd_fleet.protocol.parts import SINGLE_PART, holds_of
from etcd_fleet.protocol.progress import Progress, merge_changes
from etcd_fleet.protocol.records import (
    MOST_NAMES,
    TEMPLATES,
    Change,
    HeldPart,
    HostFailure,
    HostStatus,
    PartPattern,
)
from etcd_fleet.protocol.subtrees import within
from etcd_fleet.protocol.template_names import text_hash

_REFUSED = (Reason.PROBE_FAILS, Reason.HOST_REFUSES)


def can_hold(decision: Decision) -> bool:
    """Whether each member can leave held writes out."""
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
    """Put the cause and the blamed writes into a stopped rollout, and take them out when it goes on."""
    progress = decision.progress
    if not progress.is_open or progress.overtaken:
        return
    if progress.is_undone or progress.reason_code == Reason.ROLLED_BACK:
        first = min(decision.failures.values(), key=lambda failure: failure.at, default=None)
        cause = f"{first.host}: {first.error}" if first else progress.reason.partition(";")[0]
        decision.progress = replace(progress, cause=progress.cause or cause)
        blamed = of_undo(decision) if progress.is_undone else _of_rollback(decision)
    elif progress.reason_code in _REFUSED:
        blamed = _of_refusals(decision)
    elif progress.is_running and decision.observed.have_all_looked:
        decision.progress, blamed = replace(progress, cause="", old_value_fails=False), ()
    else:
        return
    patterns = patterns_of(decision) if blamed else ()
    decision.progress = replace(
        decision.progress, blamed=with_dead_targets(decision, blamed), patterns=patterns
    )


def _cause(first: str, latest: str) -> str:
    """Return the first cause, unless the account in use has failed or recovered since."""
    return latest if not first or (latest and OLD_IS_REFUSED in first + latest) else first


def with_dead_targets(decision: Decision, parts: Iterable[HeldPart]) -> tuple[HeldPart, ...]:
    """Return the parts with what their testers report of the last good targets."""
    dead = {name for status in decision.observed.statuses.values() for name in status.dead_parts}
    return tuple(
        replace(part, is_old_target_dead=part.name in dead or OLD_IS_REFUSED in part.cause) for part in parts
    )


def _of_failures(decision: Decision, failures: Sequence[HostFailure]) -> Holds:
    """Return the writes that hosts have rolled back; if they name none, the new templates or all writes."""
    named = [replace(part, host=each.host) for each in failures for part in each.blamed]
    if named or not failures:
        return _completed(decision, named)
    templates = of_templates(decision, ()) if decision.progress.keys and can_hold(decision) else None
    return (templates,) if templates else _all_writes(decision)


def stopping_failures(decision: Decision) -> list[HostFailure]:
    """Return the rollbacks that stop the open rollout, even if a newer write has come meanwhile."""
    progress, failures = decision.progress, decision.stored.failures.values()
    of_changes = (each for each in failures if each.blamed or each.rollout == progress.number)
    own = [each for each in of_changes if not each.old_files_fail]
    is_untested = not progress.done or progress.stage == 0 < progress.last_stage
    return own if is_untested or len(own) > decision.policy.max_failures else []


def of_failed_canary(decision: Decision) -> Holds:
    """Return the writes that those rollbacks speak against."""
    return _of_failures(decision, stopping_failures(decision))


def _of_rollback(decision: Decision) -> Holds:
    # Newer keys outdate the failures before the halt ends, although they may correct nothing.
    return (
        _of_failures(decision, decision.blaming_failures) if decision.failures else decision.progress.blamed
    )


def of_undo(decision: Decision) -> Holds:
    """Return the undone writes. An undo that a rollback has caused is meant only for the writes at fault."""
    progress, request = decision.progress, decision.stored.undo
    if request is None or request.is_by_person:
        return _all_writes(decision)
    if progress.blamed:
        return as_stopped(progress.blamed, keys_of(progress.blamed))
    innocent = (
        key for each in progress.changes if each.revision not in request.suspects for key in each.keys
    )
    at_fault = {key for each in progress.changes if each.revision in request.suspects for key in each.keys}
    spared = set(innocent) - at_fault if at_fault else ()
    return _noting_others(decision, without_keys(_all_writes(decision), spared))


def of_templates(decision: Decision, blamed: Holds) -> HeldPart | None:
    """Return a hold that stops the new templates of a failed or undone rollout; None if they are not
    suspected.

    ``blamed`` has the holds for the writes that are already blamed for that rollout.
    """
    if known := [part for part in blamed if part.templates]:
        return known[0]
    progress, request, failures = decision.progress, decision.stored.undo, stopping_failures(decision)
    is_by_person = request is not None and request.is_by_person
    names = {each.template for each in failures if text_hash(each.template) in progress.templates}
    if progress.is_undone and (is_by_person or not failures):
        tried = (each.template for each in decision.observed.exposures.values())
        names |= {*progress.templates, *(name for name in tried if text_hash(name) in progress.templates)}
    if not names:
        return None
    first = failures[0] if failures and not is_by_person else HostFailure(host="")
    return HeldPart(
        name=SINGLE_PART,
        cause=first.error or progress.cause or progress.reason,
        changes=(Change(0, (TEMPLATES,)),),
        revision=progress.revision,
        rollout=progress.number,
        host=first.host,
        is_among_others=bool(blamed) and not is_by_person,
        templates=tuple(sorted(names)[:MOST_NAMES]),
    )


def in_way_of_repair(decision: Decision) -> Holds:
    """Return the writes to working parts, if another resource's halt keeps them and a repair behind them."""
    progress, observed = decision.progress, decision.observed
    if progress.reason_code != Reason.GROUP_HALTED or decision.halt is None or decision.is_halted_by_operator:
        return ()
    failing = {name for member in observed.up_to_date for name in observed.statuses[member].failing or ()}
    changed = _all_writes(decision) if failing else ()
    repair = keys_of(part for part in changed if part.name in failing)
    waiting = (part for part in changed if repair and repair.isdisjoint(part.keys))
    return tuple(replace(part, state=State.WAITING_SLOT, cause=decision.halt.reason) for part in waiting)


def _of_refusals(decision: Decision) -> Holds:
    """Note why members refuse the change, and return the writes that they blame."""
    progress, observed = decision.progress, decision.observed
    statuses = {observed.host_of(member): observed.statuses[member] for member in sorted(observed.up_to_date)}
    refusals = {host: status for host, status in statuses.items() if status.error}
    latest = next((f"{host}: {status.error}" for host, status in refusals.items()), "")
    fails = any(status.failing for status in refusals.values())
    decision.progress = replace(progress, cause=_cause(progress.cause, latest), old_value_fails=fails)
    if fails and progress.done:
        return ()  # Holding back what has repaired some hosts would break them again.
    return _completed(decision, [part for host, each in refusals.items() for part in _blamed_by(host, each)])


def _blamed_by(host: str, status: HostStatus) -> Iterator[HeldPart]:
    for part in status.blamed:
        yield replace(part, host=host, old_value_fails=part.name in (status.failing or ()))


def _changed_keys(decision: Decision) -> dict[str, int]:
    return decision.observed.changed_keys(decision.observed.up_to_date)


def _all_writes(decision: Decision) -> Holds:
    """Return all writes of the rollout, once the members' statuses show which keys are deleted."""
    progress = decision.progress
    if not progress.has_all_keys or not can_hold(decision):
        return ()
    changed = _changed_keys(decision)
    keys = changed.keys() & progress.keys
    last_seen = _last_write_seen(decision)
    listed = (change for change in progress.changes if change.revision <= last_seen)
    written = changed | {key: change.revision for change in listed for key in change.keys}
    # An undone version also has the later puts that have changed no file, which the rollout does not list.
    undone = min(progress.read_revision, progress.undo_revision, last_seen)
    written |= {key: changed[key] for key in keys if written[key] < changed[key] <= undone}
    if progress.is_undone:  # The rollout may not list the write that a later one has replaced.
        keys = {key for key in keys if written[key] <= progress.undo_revision}
    changes = merge_changes(Change(written[key], (key,)) for key in keys)
    common = HeldPart(
        cause=progress.cause or progress.reason,
        deleted=tuple(key for key in keys if not changed[key] and progress.may_delete(key)),
        revision=progress.read_revision,
    )
    return _completed(decision, holds_of(changes, patterns_of(decision), common))


def _last_write_seen(decision: Decision) -> int:
    """Return the revision up to which a person's undo stops writes. Its sender has seen no later write."""
    request = decision.stored.undo
    if request is None or not request.is_by_person:
        return NEWEST
    shown = (each for each in decision.stored.rollouts() if each.number <= request.rollout)
    seen = {change.revision for each in shown for change in each.changes}
    unseen = (change.revision for change in decision.progress.changes if change.revision not in seen)
    return min(unseen, default=NEWEST) - 1


def _can_be_held(decision: Decision, parts: Sequence[HeldPart]) -> bool:
    """Whether all members can leave the writes out. A refusal of new templates blames no write."""
    keys = dict.fromkeys(keys_of(parts))
    if decision.progress.templates and not all(part.is_stopped for part in parts):
        return False
    return can_hold(decision) and len(within(keys, decision.stored.last_good)) == len(keys)


def _completed(decision: Decision, parts: Sequence[HeldPart]) -> Holds:
    """Return each part once, with its authors and its first cause; none if the writes cannot be held."""
    progress = decision.progress
    if not parts or not _can_be_held(decision, parts):
        return ()
    # A host that has run the earlier writes blames fewer.
    by_name = {part.name: part for part in sorted(parts, key=lambda part: len(part.changes))[::-1]}
    deleted = {key for key, at in _changed_keys(decision).items() if not at and progress.may_delete(key)}
    whole = _whole_writes(decision)
    first = by_name | {part.name: part for part in progress.blamed}
    completed = tuple(
        replace(
            _with_writes(part, progress, whole, deleted),
            rollout=progress.number,
            cause=_cause(first[name].cause, part.cause),
            revision=max(first[name].revision, *part.revisions.values()),
        )
        for name, part in sorted(by_name.items())
    )
    return _noting_others(decision, completed)


def _noting_others(decision: Decision, parts: Holds) -> Holds:
    """Return the holds with ``is_among_others`` set if several unrelated writes were rolled back together.

    Any of those writes may be innocent. The flag is not set if a person has asked for the undo.
    """
    request = decision.stored.undo
    stopped = [change for part in parts if part.is_stopped for change in part.changes]
    is_among_others = len(independent(stopped)) > 1 and not (request and request.is_by_person)
    return tuple(replace(part, is_among_others=is_among_others) for part in parts)


def _whole_writes(decision: Decision) -> list[Change]:
    """Return the writes of the present rollout, each completed with its keys that earlier rollouts have
    recorded.

    A transaction can otherwise lack keys that were overwritten before this rollout began.
    """
    revisions = {change.revision for change in decision.progress.changes}
    earlier = (each for rollout in decision.stored.rollouts() for each in rollout.changes)
    return list(
        merge_changes([*decision.progress.changes, *(it for it in earlier if it.revision in revisions)])
    )


def _with_writes(part: HeldPart, progress: Progress, whole: Sequence[Change], deleted: set[str]) -> HeldPart:
    """Add what only the store's log knows: authors, deletions, and the writes that share a key with these."""
    last = {key: change for change in progress.changes for key in change.keys}
    revisions = {key: at or last.get(key, Change()).revision for key, at in part.revisions.items()}
    tied = {key for change in linked(whole, revisions) for key in change.keys}
    further = {key: last[key].revision for key in tied & last.keys() & set(progress.keys)}
    own = {*revisions.values(), *further.values()}
    writes = [Change(at, (key,)) for key, at in (further | revisions).items()]
    authors = [replace(change, keys=()) for change in progress.changes if change.revision in own]
    changes = merge_changes([*writes, *authors])
    return replace(
        part,
        changes=changes,
        deleted=tuple(sorted({*part.deleted, *(deleted & further.keys() - revisions.keys())})),
    )
