"""This host as a member of its group: it writes its positions, follows its order, and holds its slot.

A slot is taken in a transaction that succeeds only if it is free, the order is still the one that was seen,
and the group has not been halted since. So no mistake or delay of a coordinator lets too many hosts change.
The slot belongs to the host: several resources may change under it. A failure is recorded before it is
released, so that the next order is given with knowledge of it.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_agent.errors import AgentError, HealthError, ReloadError, StoreError
from etcd_agent.fleet.last_good import Entries, Versions, revisions_of
from etcd_agent.fleet.records import (
    MAX_ERROR,
    Attempt,
    Failure,
    Member,
    Order,
    Paths,
    Position,
    Progress,
    Slot,
    Step,
    Turn,
    Verdict,
    Version,
    dump,
    load,
)
from etcd_agent.fleet.report import SENSITIVE
from etcd_agent.fleet.track import Track, Use
from etcd_agent.model.results import HELD, ROLLED_BACK, WRITTEN, Detour, Entry, PassOutcome
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import with_remedy
from etcd_client import Client, EtcdError, KeyValue, Lease, NotFound, PermissionDenied, compare, ops

logger = logging.getLogger(__name__)

NO_ANSWER = "the coordinator of the group has not answered yet"
CLAIM_S = 15.0
"""A turn that no pass claims in this time is given back, so that it cannot keep a slot from other hosts."""
REPEAT_S = 30.0
_OPERATIONS = 100
_NEVER = float("inf")


@dataclass(slots=True)
class _Leased:
    lease: Lease
    renew_at: float
    index: int = 0


def member_id(config: AgentConfig) -> str:
    """Several agents of one host differ in their state directories."""
    return f"{config.host_id}~{zlib.crc32(config.state_dir.encode()):08x}"


class Membership:
    """For one thread at a time. ``clock`` is monotonic, ``wall`` gives seconds since the epoch."""

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        wake: Callable[[str], None],
        *,
        session: int,
        clock: Callable[[], float],
        wall: Callable[[], float],
    ) -> None:
        rollout = config.rollout
        self.id = member_id(config)
        self.paths = Paths(rollout.prefix, rollout.group)
        self.order: Order | None = None
        self.written_revision = 0
        self.is_closed = False
        self.tracks = {each.name: Track(each, session) for each in config.resources if each.rollout.group}
        self._config, self._client, self._wake, self._clock, self._wall = config, client, wake, clock, wall
        self._about = Member(config.host_id, config.labels.get(rollout.spread, ""), session)
        self._order_revision = 0
        self._life: _Leased | None = None
        self._is_listed = False
        self._slot: _Leased | None = None
        self._may_copy = True

    # --- orders -------------------------------------------------------------------------------------------

    def take_order(self, kv: KeyValue | None) -> None:
        """None: the order is deleted. Wakes the passes that it concerns."""
        before = {name: self.turn(name) for name in self.tracks}
        self.order = load(Order, kv.value) if kv else None
        self._order_revision = kv.mod_revision if kv else 0
        for name, track in self.tracks.items():
            turn = self.turn(name)
            if turn is None or turn == before[name]:
                continue
            if track.use is not None:
                track.is_interrupted |= turn.verdict == Verdict.BACK != track.use.turn.verdict
            elif not track.is_asking:
                if turn.verdict != Verdict.WAIT:
                    track.claim_by = self._clock() + CLAIM_S
                self._wake(name)

    def turn(self, name: str) -> Turn | None:
        """The answer to the resource's present ticket."""
        turn = self.order.turns.get(name) if self.order else None
        return turn if turn is not None and turn.ticket == self.tracks[name].position.ticket else None

    def write_again(self) -> None:
        """The store may have lost what was written."""
        self._is_listed = False

    # --- what passes call ---------------------------------------------------------------------------------

    def detour(self, name: str) -> Detour | None:
        """See ``Gate.detour``. Raises EtcdError, and StoreError for values that are gone."""
        track, turn = self.tracks[name], self.turn(name)
        track.is_interrupted = False
        if track.claim_by < _NEVER:
            track.claim_by = self._clock() + CLAIM_S + track.resource.check.timeout_s
        if turn is not None and turn.verdict == Verdict.BACK:
            return self._go_back(track, turn)
        if track.use is not None:  # its bake was interrupted
            if track.names(revisions_of(track.use.entries)) == track.wanted:
                return None
            return Detour(track.with_urgent(track.use.entries), is_gated=True, uses_slot=True)
        if track.standing.keys is None:
            return self._first_keys(track)
        if not track.has_urgent_work:
            return None
        if track.is_applied:
            return Detour(track.present, is_final=True)
        return self._urgent_keys(track)

    def _urgent_keys(self, track: Track) -> Detour:
        """With the other keys in force. Those of a replaced rollout may be gone: then the last good ones."""
        parts = track.position.parts.items()
        in_force = {each: Version(part.has, track.standing.revision) for each, part in parts}
        if (entries := self._values(track, in_force)) is not None:
            return Detour(track.with_urgent(entries))
        goods = {each: good.version for each, good in self._versions(track).goods(track.subjects).items()}
        if (entries := self._values(track, in_force | goods)) is None:
            raise StoreError("rollout: urgent keys wait, because the store no longer has the keys in force")
        return Detour(track.with_urgent(entries), goes_back=True)

    def _first_keys(self, track: Track) -> Detour | None:
        """A host without files gets the last good state."""
        goods = self._versions(track).goods(track.subjects)
        if not goods:
            return None
        if self._is_on_trial(track.resource.name, track.subjects.keys() - goods.keys()):
            return None
        if all(good.version.name == track.wanted[subject] for subject, good in goods.items()):
            return Detour(track.present, is_final=True)
        entries = self._values(track, {subject: good.version for subject, good in goods.items()})
        return None if entries is None else Detour(track.with_urgent(entries), goes_back=True)

    def _is_on_trial(self, name: str, subjects: set[str]) -> bool:
        """Whether one of these subjects is being rolled out to other hosts too. This host's own ones are
        part of an open rollout as soon as it has written its position."""
        kv = self._client.get(self.paths.key("state", name)) if subjects else None
        progress = load(Progress, kv.value if kv else b"")
        if not progress.is_open or not (targets := subjects & progress.targets.keys()):
            return False
        own = self.paths.key("position", name, self.id).encode()
        others = (
            kv for kv in self._client.get_prefix(self.paths.key("position", name, "")).kvs if kv.key != own
        )
        return any(not targets.isdisjoint(load(Position, kv.value).parts) for kv in others)

    def _go_back(self, track: Track, turn: Turn) -> Detour | None:
        goods = self._versions(track).goods(track.subjects)
        entries = self._values(track, {subject: good.version for subject, good in goods.items()})
        if entries is None:
            self._returned(track, turn, "the store no longer has the last good keys")
            return None
        if track.use is None and not self._take(track, turn):
            return None
        track.use = Use(turn, "", track.present.revision, entries, 0.0)
        return Detour(track.with_urgent(entries), goes_back=True, uses_slot=True)

    def _returned(self, track: Track, turn: Turn, error: str) -> None:
        track.position = replace(track.position, returned=turn.rollout, stuck=error, took=0)
        track.return_again_at = self._clock() + REPEAT_S if error else _NEVER
        track.claim_by = _NEVER
        track.move(Step.PENDING, anew=True)

    def _values(self, track: Track, versions: dict[str, Version]) -> Entries | None:
        """The keys of these versions, and the present keys of other subjects."""
        present = track.present.entries
        entries: dict[str, Entry] = {}
        for key, subject in track.subjects.items():
            version = versions.get(key, Version(track.wanted[key]))
            found = self._versions(track).values(subject, version, (track.in_force, present))
            if found is None:
                return None
            entries.update(found)
        return entries

    def _versions(self, track: Track) -> Versions:
        return Versions(self._client, self.paths, track.resource.name, self._config.rollout.last_good_prefix)

    def ask(self, name: str) -> None:
        """Request a turn. Raises EtcdError."""
        track = self.tracks[name]
        if track.use is None:
            track.position = replace(track.position, error="")
            track.move(Step.READY)
            self.flush()

    def claim(self, name: str, revision: int) -> str | None:
        """Take the slot if it is this resource's turn; otherwise the reason to wait. Raises EtcdError."""
        track, turn = self.tracks[name], self.turn(name)
        if track.use is not None:
            return None
        if turn is None or turn.verdict == Verdict.WAIT:
            return turn.reason if turn else NO_ANSWER
        if turn.verdict == Verdict.BACK:
            track.claim_by = self._clock() + CLAIM_S
            self._wake(name)
            return "the rollout is being undone"
        if not self._take(track, turn):
            return "slot: another host was faster"
        track.position = replace(track.position, returned=0, stuck="")
        track.use = Use(turn, track.position.change, revision, track.present.entries, turn.bake_s)
        return None

    def _take(self, track: Track, turn: Turn) -> bool:
        assert self.order is not None
        paths, name, held = self.paths, track.resource.name, self._slot
        conditions = [compare.mod_revision(paths.order(self.id)) == self._order_revision]
        if turn.verdict == Verdict.GO:
            conditions.append(compare.mod_revision(paths.halt) == turn.halt)
        attempt = Attempt(self._about.host, turn.ticket, turn.rollout)
        writes = [ops.put(paths.key("attempt", name, self.id), dump(attempt))]
        slot = held or self._leased(track.resource.rollout.lease_ttl_s, self.order.slot)
        if held is None:
            about = Slot(
                attempt.host, name, track.present.revision, round(self._wall(), 3), self._about.session
            )
            conditions.append(compare.missing(paths.slot(slot.index)))
            writes.append(ops.put(paths.slot(slot.index), dump(about), lease=slot.lease.lease_id))
        else:
            conditions.append(compare.lease(paths.slot(slot.index)) == slot.lease.lease_id)
        self._slot, track.has_attempt, track.claim_by = slot, True, _NEVER
        try:
            is_taken = self._client.txn(conditions, writes).succeeded
        except EtcdError:
            track.move(Step.PENDING, anew=True)  # the next flush undoes what may have been written
            raise
        if is_taken:
            logger.info("%s: took slot %d of group %s", name, slot.index, paths.group)
            return True
        track.move(Step(track.position.step), anew=True)
        self.flush()
        return False

    def release(self, name: str, outcome: PassOutcome | AgentError) -> None:
        """A pass has ended. ``flush`` writes what follows from it."""
        track = self.tracks[name]
        use = track.use
        if use is not None and isinstance(outcome, PassOutcome) and outcome.kind == WRITTEN:
            return  # its bake was interrupted
        track.use, track.claim_by = None, _NEVER
        if not track.present.revision:
            return
        error = _error_of(outcome, track.resource)
        if use is not None and use.turn.verdict == Verdict.BACK:
            self._returned(track, use.turn, error)
            return
        if use is not None and _is_blamed(outcome):
            retries = not isinstance(outcome, PassOutcome) or outcome.retry
            at, number = round(self._wall(), 3), use.turn.rollout
            track.failure = Failure(
                self._about.host, name, use.revision, use.change, error, at, retries, number
            )
        is_outdated = use is not None and use.change != track.position.change
        step = Step.REFUSED if error and not is_outdated else Step.DONE if track.is_applied else Step.PENDING
        took = use.turn.rollout if use is not None and step is Step.DONE else track.position.took
        track.position = replace(track.position, error=error if step is Step.REFUSED else "", took=took)
        track.move(step, anew=use is not None)
        turn = self.turn(name)
        if turn is not None and turn.verdict == Verdict.BACK:  # it arrived during the pass
            track.claim_by = self._clock() + CLAIM_S

    # --- writing ------------------------------------------------------------------------------------------

    def flush(self) -> None:
        """Bring the store up to date, and release a slot that is not used. Raises EtcdError."""
        for track in self.tracks.values():
            if track.unsaved:
                self._save(track)
        try:
            self._write()
        except NotFound:  # the lease has expired
            self._life = None
            self._write()
        if self._slot is not None and not self.is_changing:
            slot, self._slot = self._slot, None
            self._revoke(slot)

    @property
    def is_changing(self) -> bool:
        return any(track.use is not None for track in self.tracks.values())

    def _write(self) -> None:
        if self._life is None and not self.is_closed:
            config = self._config
            self._life, self._is_listed = (
                self._leased(min(config.rollout.lease_ttl_s, config.report.ttl_s)),
                False,
            )
        lease = self._life.lease.lease_id if self._life else 0
        writes = [each for track in self.tracks.values() for each in self._writes(track, lease)]
        if lease and not self._is_listed:
            # Last, because a member without a position counts as one that lacks the resource.
            writes.append(ops.put(self.paths.key("member", self.id), dump(self._about), lease=lease))
        for first in range(0, len(writes), _OPERATIONS):
            self.written_revision = self._client.txn(success=writes[first : first + _OPERATIONS]).revision
        for track in self.tracks.values():
            if track.written != track.position or not self._is_listed:
                track.repeat_at = self._clock() + REPEAT_S
            track.has_failed = track.failure is not None or (track.has_failed and not _is_cleared(track))
            track.written, track.failure, track.has_attempt = track.position, None, _keeps_attempt(track)
        self._is_listed = True

    def _writes(self, track: Track, lease: int) -> Iterable[ops.Operation]:
        paths, name = self.paths, track.resource.name
        if track.failure is not None:
            yield ops.put(paths.failure(name, self._about.host), dump(track.failure))
        elif track.has_failed and _is_cleared(track):
            yield ops.delete(paths.failure(name, self._about.host))
        if lease and (track.position != track.written or not self._is_listed):
            yield ops.put(paths.key("position", name, self.id), dump(track.position), lease=lease)
        if track.has_attempt and not _keeps_attempt(track):
            yield ops.delete(paths.key("attempt", name, self.id))

    def _save(self, track: Track) -> None:
        """Copy the keys in force, before the position can make them the last good ones."""
        config = self._config
        if self._may_copy and (config.safety.sensitive_backups or not track.resource.sensitive):
            names = track.names(revisions_of(track.in_force))
            try:
                for key, subject in track.subjects.items():
                    self._versions(track).save(subject, names[key], track.in_force)
            except PermissionDenied as error:
                self._may_copy = False
                logger.warning("rollout: the last good keys end with a compaction: %s", with_remedy(error))
        track.unsaved = False

    def _leased(self, ttl_s: float, index: int = 0) -> _Leased:
        lease = self._client.lease(max(1, round(ttl_s)))
        return _Leased(lease, self._clock() + lease.ttl_s / 3, index)

    def _revoke(self, leased: _Leased) -> None:
        try:
            with suppress(NotFound):
                leased.lease.revoke()
        except EtcdError as error:
            logger.warning("rollout: %s; its lease ends in %d s", error, leased.lease.ttl_s)

    # --- time ---------------------------------------------------------------------------------------------

    def tick(self) -> float:
        """Renew the leases, act on time limits, and flush. Returns the time of the next call.
        Raises EtcdError."""
        if self._slot is not None and not self._renew(self._slot):
            logger.error(
                "slot %d of group %s was lost while this host changed; another one may change meanwhile",
                self._slot.index,
                self.paths.group,
            )
            self._slot = None
        if self._life is not None and not self._renew(self._life):
            self._life = None
        times = [time for track in self.tracks.values() for time in self._tick(track)]
        self.flush()
        return min([*times, *(each.renew_at for each in (self._slot, self._life) if each)], default=_NEVER)

    def _tick(self, track: Track) -> Sequence[float]:
        now, name = self._clock(), track.resource.name
        turn = self.turn(name)
        if now >= track.claim_by:
            track.claim_by = _NEVER
            if turn is not None and turn.verdict == Verdict.BACK:
                self._returned(track, turn, "the resource waits for something else")
            elif turn is not None and turn.verdict == Verdict.GO:
                track.move(Step.PENDING)
            self._wake(name)
        if now >= track.return_again_at:
            track.position, track.return_again_at = replace(track.position, returned=0), _NEVER
        if now >= track.repeat_at:
            track.repeat_at = now + REPEAT_S
            if track.position.step == Step.READY and turn is None and track.use is None:
                self._is_listed = False  # someone has deleted or overwritten the request
        is_waiting = track.position.step == Step.READY
        return track.claim_by, track.return_again_at, track.repeat_at if is_waiting else _NEVER

    def _renew(self, leased: _Leased) -> bool:
        if self._clock() >= leased.renew_at:
            try:
                leased.lease.keep_alive_once()
            except NotFound:
                return False
            leased.renew_at = self._clock() + leased.lease.ttl_s / 3
        return True

    def leave(self) -> None:
        """The agent stops. Passes that still run keep their slot, and record their failures."""
        self.is_closed = True
        life, self._life = self._life, None
        if life is not None:
            self._revoke(life)


def _keeps_attempt(track: Track) -> bool:
    """One from before a restart stays until the unfinished change has an end."""
    is_unfinished = track.position.step == Step.STARTING or track.standing.target is not None
    return track.use is not None or (track.has_attempt and is_unfinished and track.failure is None)


def _is_cleared(track: Track) -> bool:
    return track.position.step == Step.DONE and track.failure is None


def _error_of(outcome: PassOutcome | AgentError, resource: Resource) -> str:
    if isinstance(outcome, AgentError):
        error = str(outcome) or "failed"
    else:
        error = outcome.error or "rolled back" if outcome.kind in (ROLLED_BACK, HELD) else outcome.held
    return SENSITIVE if error and resource.sensitive else " ".join(error.split())[:MAX_ERROR]


def _is_blamed(outcome: PassOutcome | AgentError) -> bool:
    """After any other error, a busy service included, the old files are still in force."""
    if isinstance(outcome, PassOutcome):
        return outcome.kind == ROLLED_BACK and not outcome.blameless
    return type(outcome) in (ReloadError, HealthError)
