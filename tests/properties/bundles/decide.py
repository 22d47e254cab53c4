"""The coordinator's rules: which values go out, and to which hosts (decision 55). Pure.

A host without a group calls the same `decide`, with its own report as the only one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from tests.properties.bundles.records import (
    ABSENT,
    TEMPLATES,
    Assignment,
    Bundle,
    Failure,
    Reports,
    Rollout,
    Stop,
    Store,
    Value,
    Values,
    Write,
    is_expired,
    is_same,
    part_of,
    parts_of,
)

KEPT_ROLLOUTS = 5


class CannotUndo(Exception):
    """The rollout is too old, or a later rollout has changed one of its keys."""


def decide(rollout: Rollout, store: Store, reports: Reports, max_concurrent: int = 1) -> Rollout:
    """Return the next state of a rollout. `reports` has the latest report of each known host."""
    rollout = take_writes(rollout, store)
    for host, report in reports.items():
        rollout = take_failures(rollout, store, host, report.failures)
    rollout = _update_exposures(rollout, reports)
    rollout = _choose_candidate(rollout, store, reports)
    rollout = _advance(rollout, reports, max_concurrent)
    return _trim_log(rollout, reports)


def undo(rollout: Rollout, store: Store, number: int) -> Rollout:
    """Stop the writes of an open or completed rollout, and send all hosts back. Later rollouts stay."""
    rollout = take_writes(rollout, store)
    if rollout.candidate and rollout.candidate.number == number:
        writes = _carried(rollout, rollout.candidate)
    else:
        writes = [write for write in rollout.log if write.rollout == number]
    if not writes or any(write.rollout > number for write in _with_dependents(rollout, writes)):
        raise CannotUndo(number)
    stops = {key: Stop(value, frozenset(), True) for key, value in _staged_values(writes).items()}
    return _stop(_take_back(rollout, writes), store, stops)


def wanted(rollout: Rollout, reports: Reports) -> list[Write]:
    """Return the pending writes that may go out. While one of them can end an outage, only such writes do."""
    living = [report for report in reports.values() if report.is_alive]
    latest = _staged_values(rollout.pending)
    waiting = parts_of(key for each in living for key in each.refused if each.refused[key] == latest.get(key))
    needs_test = {key for each in reports.values() for key in each.reads}
    needs_test |= {key for key in latest if part_of(key) == TEMPLATES and latest[key] != ABSENT}
    untestable = needs_test.difference(*(each.reads for each in living))
    left_out = {*rollout.stopped, *untestable, *(key for key in latest if part_of(key) in waiting)}
    staying = linked(rollout.pending, left_out)
    free = [write for write in rollout.pending if write not in staying]
    outage = _outage(reports)
    return linked(free, {key for key in latest if part_of(key) in outage}) or free


def linked(writes: Sequence[Write], keys: Iterable[str]) -> list[Write]:
    """Return the writes to these keys, and those that share a key with them, however indirectly."""
    reached = set(keys)
    while more := [write.keys for write in writes if write.keys & reached and write.keys - reached]:
        reached = reached.union(*more)
    return [write for write in writes if write.keys & reached]


def named_values(rollout: Rollout) -> set[tuple[str, Value]]:
    """Return the values that need a copy, because a compaction may remove them from the history."""
    sources = [rollout.base, {key: stop.value for key, stop in rollout.stopped.items()}]
    sources += [values for write in rollout.log for values in (write.values, write.before)]
    return {pair for values in sources for pair in values.items()}


def unused_templates(rollout: Rollout, reports: Reports) -> set[str]:
    """Return the keys to delete: those of pending templates that all hosts have replaced."""
    latest = _staged_values(rollout.pending)
    pending = {key for key in latest if part_of(key) == TEMPLATES and latest[key] != ABSENT}
    return pending.difference(*(report.reads for report in reports.values()))


# --- writes and failures ----------------------------------------------------------------------------------


def take_writes(rollout: Rollout, store: Store) -> Rollout:
    """Log the new writes that change a staged key, and release the values that are corrected or retried."""
    if listing := store.listing_after(rollout.revision):
        rollout = _take_write(rollout, store, _missed_write(rollout, store, listing))
        rollout = replace(rollout, revision=listing.revision)
    writes = store.writes_since(rollout.revision)
    for write in writes:
        rollout = _take_write(rollout, store, write)
    return _stop(rollout, store, {}) if listing or writes else rollout


def _take_write(rollout: Rollout, store: Store, write: Write) -> Rollout:
    values = {key: new for key, new in write.values.items() if _differ(store, key, write.before[key], new)}
    staged = frozenset(key for key in values if _is_staged(rollout, store, key, values[key]))
    retried = {
        key: stop.value for key, stop in rollout.stopped.items() if write.retried.get(key) == stop.value
    }
    stopped = {
        key: stop
        for key, stop in rollout.stopped.items()
        if key not in retried and is_same(store, key, stop.value, values.get(key, stop.value))
    }
    log = [_without_deletions(earlier, () if staged else values) for earlier in rollout.log]
    if staged:
        log.append(Write(write.revision, values, {key: write.before[key] for key in values}, retried, staged))
    return replace(rollout, revision=write.revision, log=tuple(log), stopped=stopped)


def _missed_write(rollout: Rollout, store: Store, listing: Write) -> Write:
    """Return the staged changes of a compacted stretch as one write, which therefore tears no transaction."""
    known = {**rollout.base, **_staged_values(rollout.log)}
    values = {**dict.fromkeys(known, ABSENT), **listing.values}
    values = {key: value for key, value in values.items() if _is_staged(rollout, store, key, value)}
    before = {key: known.get(key, ABSENT) for key in values}
    return Write(rollout.revision + 1, values, before, listing.retried)


def _differ(store: Store, key: str, old: Value, new: Value) -> bool:
    is_renewed = is_expired(store, key, old) and not is_expired(store, key, new)
    return old.is_leased != new.is_leased or is_renewed or not is_same(store, key, old, new)


def _is_staged(rollout: Rollout, store: Store, key: str, value: Value) -> bool:
    """Whether a value needs a rollout: it is a setting, or it replaces one."""
    is_setting = value != ABSENT and not value.is_leased
    has_setting = key in rollout.stable.values or any(key in write.staged for write in rollout.pending)
    return not store.is_listed(key) and (is_setting or has_setting)


def _without_deletions(write: Write, keys: Collection[str]) -> Write:
    """Forget that a write has deleted these urgent keys. A later deletion would look like the same one."""
    gone = [key for key in keys if write.values.get(key) == ABSENT and key not in write.staged]
    return replace(write, values=_without(write.values, gone)) if gone else write


def _without(values: Values, keys: Collection[str]) -> Values:
    return {key: value for key, value in values.items() if key not in keys}


def take_failures(rollout: Rollout, store: Store, host: str, failures: Sequence[Failure]) -> Rollout:
    """Stop what a host has rolled back, whether that is urgent, in a candidate, or stable by now."""
    for failure in failures:
        if failure.number <= rollout.seen_failures.get(host, 0):
            continue
        suspects, stable = failure.suspects, rollout.stable.values
        if any(write.staged & suspects.keys() for write in rollout.log):
            newest = {key: write for write in rollout.log if write.rollout for key in write.staged}
            keys = (key for key in suspects if is_same(store, key, suspects[key], stable.get(key, ABSENT)))
            rollout = _take_back(rollout, [newest[key] for key in keys if key in newest])
        # A deletion has no revision, so it counts as a write of its own.
        is_alone = len({value.revision or key for key, value in suspects.items()}) == 1
        stops = {key: Stop(value, frozenset({host}), is_alone) for key, value in suspects.items()}
        seen = {**rollout.seen_failures, host: failure.number}
        rollout = _stop(replace(rollout, seen_failures=seen), store, stops)
    return rollout


def _stop(rollout: Rollout, store: Store, stops: Mapping[str, Stop]) -> Rollout:
    """Add stops. Keep only those whose value the store still has, and the stable bundle does not."""
    stopped: dict[str, Stop] = {}
    log = rollout.log
    for key, stop in (*rollout.stopped.items(), *stops.items()):
        if store.is_listed(key):
            log = tuple(_without_way_back(write, store, key, stop.value) for write in log)
        is_stored = is_same(store, key, stop.value, store.present().get(key, ABSENT))
        is_stable = is_same(store, key, stop.value, rollout.stable.values.get(key, ABSENT))
        if is_stored and (store.is_listed(key) or not is_stable):
            first = stopped.get(key, stop)
            stopped[key] = Stop(first.value, first.hosts | stop.hosts, first.is_certain or stop.is_certain)
    return replace(rollout, stopped=stopped, log=log)


def _without_way_back(write: Write, store: Store, key: str, stopped: Value) -> Write:
    if key in write.before and is_same(store, key, write.before[key], stopped):
        return replace(write, before=_without(write.before, [key]))
    return write


def _take_back(rollout: Rollout, writes: Sequence[Write]) -> Rollout:
    """Drop the candidate, and cut a stable bundle without these writes, which are then pending again."""
    lost = {write.revision for write in _with_dependents(rollout, writes)}
    log = tuple(replace(write, rollout=0) if write.revision in lost else write for write in rollout.log)
    rollout = replace(rollout, log=log)
    return replace(rollout, stable=_cut(rollout, []), candidate=None, assigned={}, correctable=None)


def _with_dependents(rollout: Rollout, writes: Sequence[Write]) -> list[Write]:
    """Return the stable ones of these writes, and those that share their keys in that or a later rollout."""
    found: list[Write] = []
    for number in sorted({write.rollout for write in rollout.log} - {0}):
        own = [write for write in rollout.log if write.rollout == number]
        causes = (*found, *(write for write in writes if write.rollout == number))
        found += linked(own, (key for write in causes for key in write.keys))
    return found


# --- bundles ----------------------------------------------------------------------------------------------


def _choose_candidate(rollout: Rollout, store: Store, reports: Reports) -> Rollout:
    """Begin a rollout of the wanted writes. It replaces an unfinished rollout, and begins with a canary.

    The hosts go back first if it lacks a write of that rollout, so that each candidate contains the last one.
    """
    writes, carried = wanted(rollout, reports), _carried(rollout, rollout.candidate or rollout.stable)
    if any(write not in writes for write in carried):
        rollout, carried = _take_back(rollout, []), []
    if writes == carried:
        return rollout
    newer = _staged_values(write for write in writes if write not in carried).keys()
    hosts = [reports[host] for host in rollout.assigned]
    is_stuck = rollout.is_halted or any(each.refused or not each.is_healthy for each in hosts)
    # No host loads a value whose lease has ended, so none could test it.
    is_stuck |= any(is_expired(store, key, value) for key, value in _staged_values(carried).items())
    if rollout.candidate is None or is_stuck:
        correctable = None
    elif rollout.correctable is None:
        correctable = frozenset(_staged_values(writes))
    elif newer & rollout.correctable or parts_of(newer) & _outage(reports):
        correctable = rollout.correctable.difference(newer)
    else:
        return rollout
    return replace(rollout, candidate=_cut(rollout, writes), correctable=correctable)


def _cut(rollout: Rollout, pending: Sequence[Write]) -> Bundle:
    """Return the next bundle, which has the stable writes and these pending ones."""
    writes = [write for write in rollout.log if write.rollout or write in pending]
    number = (rollout.candidate or rollout.stable).number + 1
    return Bundle(number, _applied(rollout.base, writes), frozenset(write.revision for write in writes))


def _trim_log(rollout: Rollout, reports: Reports) -> Rollout:
    """Forget the oldest rollout beyond those that `undo` reaches, unless a crash could still take it back."""
    numbers = sorted({write.rollout for write in rollout.log} - {0})
    if len(numbers) <= KEPT_ROLLOUTS:
        return rollout
    oldest = [write for write in rollout.log if write.rollout == numbers[0]]
    if any(_staged_values(oldest).items() & report.on_probation.items() for report in reports.values()):
        return rollout
    log = tuple(write for write in rollout.log if write.rollout != numbers[0])
    return replace(rollout, base=_applied(rollout.base, oldest), log=log)


def _carried(rollout: Rollout, bundle: Bundle) -> list[Write]:
    return [write for write in rollout.pending if write.revision in bundle.writes]


def _staged_values(writes: Iterable[Write]) -> dict[str, Value]:
    return {key: write.values[key] for write in writes for key in write.staged}


def _applied(base: Values, writes: Iterable[Write]) -> Values:
    return {key: value for key, value in {**base, **_staged_values(writes)}.items() if value != ABSENT}


def _outage(reports: Reports) -> set[str]:
    return {part for report in reports.values() if report.is_alive for part in report.outage}


# --- hosts ------------------------------------------------------------------------------------------------


def _update_exposures(rollout: Rollout, reports: Reports) -> Rollout:
    """Drop the hosts that are forgotten, and the values that a host has reported to have left."""
    assigned = {host: each for host, each in rollout.assigned.items() if host in reports}
    exposed = {
        host: _changes(report.running) if report.running == rollout.assignment_of(host) else earlier
        for host, report in reports.items()
        if (earlier := rollout.exposed.get(host))
    }
    return replace(rollout, assigned=assigned, exposed=exposed)


def _advance(rollout: Rollout, reports: Reports, max_concurrent: int) -> Rollout:
    """Admit a canary until each changed key is tested, then the other hosts, and complete the rollout."""
    if (candidate := rollout.candidate) is None:
        return rollout
    changed = _staged_values(_carried(rollout, candidate))
    turns = {host: Assignment(candidate, each.reads.intersection(changed)) for host, each in reports.items()}
    turns = {host: turn for host, turn in turns.items() if turn.keys or host in rollout.assigned}
    running = [host for host in turns if reports[host].running == turns[host]]
    if not all(reports[host].is_healthy for host in running):
        return rollout
    baked = [host for host in running if reports[host].is_baked]
    tested = {pair for host in baked for pair in _changes(turns[host])}
    untested = {pair for turn in turns.values() for pair in _changes(turn)} - tested
    unfinished = [host for host in turns if reports[host].is_alive and host not in baked]
    if not untested and not unfinished:
        return _complete(rollout, candidate)
    if rollout.is_halted:
        return rollout

    waiting = {host: turns[host] for host in unfinished if rollout.assigned.get(host) != turns[host]}
    queue, slots = list(waiting), max_concurrent
    if untested or not all(reports[host].is_healthy for host in waiting):
        queue, slots = _canaries(rollout, reports, waiting, untested), 1
    chosen = queue[: max(0, slots - len(unfinished) + len(waiting))]
    repaired = {part for host in running for part in reports[host].repaired}
    chosen += [host for host in waiting if parts_of(turns[host].keys) <= repaired & reports[host].failing]
    admitted = {host: turns[host] for host in chosen}
    exposed = {host: _changes(turns[host]).union(rollout.exposed.get(host, ())) for host in chosen}
    return replace(rollout, assigned={**rollout.assigned, **admitted}, exposed={**rollout.exposed, **exposed})


def _canaries(
    rollout: Rollout, reports: Reports, turns: Mapping[str, Assignment], untested: set[tuple[str, Value]]
) -> list[str]:
    """Return the hosts that may go first: unhealthy ones, those with untested values, those with an outage.

    A host that has an untested value stays its only canary, even if it is dead, except for a repair.
    So a host that no longer reads such a value goes too: it must leave the value before another can test it.
    """
    ranks = {}
    for host, turn in turns.items():
        due = untested & _changes(turn)
        new = due.difference(rollout.exposed.get(host, ()))
        is_taken = any(new & pairs for pairs in rollout.exposed.values())
        may_repair = parts_of(turn.keys) <= reports[host].failing
        is_unhealthy = not reports[host].is_healthy
        has_untested = not untested.isdisjoint(rollout.exposed.get(host, ()))
        if (due or has_untested or is_unhealthy) and (may_repair or not is_taken):
            ranks[host] = is_unhealthy, len(due - new), may_repair
    return sorted(ranks, key=ranks.__getitem__, reverse=True)


def _complete(rollout: Rollout, candidate: Bundle) -> Rollout:
    carried = _carried(rollout, candidate)
    log = tuple(replace(each, rollout=candidate.number) if each in carried else each for each in rollout.log)
    return replace(rollout, log=log, stable=candidate, candidate=None, assigned={}, correctable=None)


def _changes(assignment: Assignment) -> frozenset[tuple[str, Value]]:
    return frozenset((key, assignment.bundle.values.get(key, ABSENT)) for key in assignment.keys)
