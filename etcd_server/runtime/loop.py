"""The main loop of a member: waits for events, calls `engine.handle`, and performs the effects.

The loop runs in the main thread and owns the engine, the state database and the transport. Other threads
write the raft log, maintain the files and answer long reads. They report through `Transport.post`, which
wakes the loop.

A failed sync ends the process, because it is then unknown what is on disk; the next start reads it again. A
full disk does not: the write is repeated until there is space, and the engine refuses writes meanwhile. A
member that starts on a full disk serves reads.
"""

from __future__ import annotations

import logging
import signal
import time
from collections.abc import Callable
from contextlib import nullcontext
from types import FrameType

from etcd_server.runtime.audit.trail import AuditTrail
from etcd_server.runtime.disk_maintenance import DiskMaintenance
from etcd_server.runtime.disk_tasks import DiskTasks
from etcd_server.runtime.event_log import EventLog
from etcd_server.runtime.log_writer import LogWriter
from etcd_server.runtime.passwords import PasswordDone, Passwords
from etcd_server.runtime.readers import Done, LongReadDone, Readers
from etcd_server.runtime.releases import KeptReleases
from etcd_server.runtime.reports import DiskState, Durable, Failed, JournalRestartEnded, Persisted
from etcd_server.runtime.snapshots.backups import BackupRead
from etcd_server.runtime.snapshots.exchange import SnapshotExchange
from etcd_server.runtime.systemd import Systemd
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.events import Batch, Effects
from etcd_server.storage.database import StateDatabase
from etcd_server.transport.grpc import Transport
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.http.front import HttpFront
from etcd_server.transport.peer.links import Links
from etcd_server.transport.peer.snapshots import Copied, Inspected

log = logging.getLogger("etcd_server")

# The limit for each step of a stop: running calls, and the end of each thread.
STOP_GRACE_S = 5.0
# Time for connected clients to send a request that is on its way, and to learn from its answer to leave.
DRAIN_S = 0.2
# Time for clients to receive the last responses before their connections are closed.
CLOSE_GRACE_S = 1.0
# How long a removed member waits until another member confirms the removal.
REMOVAL_GRACE_S = 60.0
MAX_WAIT_S = 0.5
# Applying pauses for a restart of the journal of state.db if at most this much is left to copy ...
SHORT_REST_BYTES = 4 * 1024 * 1024
# ... or when the journal has reached this size.
MAX_JOURNAL_BYTES = 256 * 1024 * 1024
MAX_TICKS_PER_TURN = 100
# The interval for recording round trips to other members, and for asking systemd for more time.
OBSERVE_INTERVAL_S = 1.0
# Entries of at most this size are taken for those of a single client.
SINGLE_CLIENT_BYTES = 2048
# The time that systemd allows for the start, counted from the latest request for it.
START_LIMIT_S = 30.0


class Loop:
    """The main loop of one member."""

    def __init__(
        self,
        *,
        engine: Engine,
        transport: Transport,
        front: HttpFront,
        links: Links,
        exchange: SnapshotExchange,
        database: StateDatabase,
        writer: LogWriter,
        maintenance: DiskMaintenance,
        disk_tasks: DiskTasks,
        readers: Readers,
        passwords: Passwords,
        audit: AuditTrail,
        releases: KeptReleases,
        on_serving: Callable[[], None],
        on_ready: Callable[[], None],
        on_removed: Callable[[], None],
        on_reload: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._transport = transport
        self._front = front
        self._links = links
        self._exchange = exchange
        self._database = database
        self._writer = writer
        self._maintenance = maintenance
        self._disk_tasks = disk_tasks
        self._readers = readers
        self._passwords = passwords
        self._audit = audit
        self._releases = releases
        self._on_serving = on_serving
        self._on_ready = on_ready
        self._on_removed = on_removed
        self._on_reload = on_reload
        self._event_log = EventLog(engine, lambda: links.reached)
        self._systemd = Systemd()
        self._full: set[str] = set()
        self._signals: list[int] = []
        self._restart_is_due = False
        self._is_ready = False
        self._observed_s = 0.0
        self._refused_total = 0
        self._refusals = SparingLog()
        self._removed_s: float | None = None
        self._reported_removed_s: float | None = None
        self._tick_s = engine.settings.heartbeat_interval_s
        self._last_tick_s = 0.0
        self._again_within_s = 0.0
        self._acknowledgements_can_wait = False

    def catch_signals(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._signalled)

    def _signalled(self, number: int, frame: FrameType | None) -> None:
        self._signals.append(number)

    def run(self) -> int:
        """Serve until a signal arrives or the member is removed; returns the exit status."""
        engine, transport = self._engine, self._transport
        now = time.monotonic()
        self._last_tick_s = now - self._tick_s
        # Apply the committed entries before the first event, because they determine the members.
        self._perform(engine.handle(Batch(), now))
        self._begin_journal()
        self._links.follow_members()
        while True:
            until_tick_s = max(0.0, self._last_tick_s + self._tick_s - time.monotonic())
            batch, now = self._gather(min(until_tick_s, self._again_within_s, MAX_WAIT_S))
            effects = engine.handle(batch, now)
            self._perform(effects, alone=self._is_alone(effects))
            if engine.state.state_full != ("state" in self._full):
                self._take_disk_state("state", engine.state.state_full)
                self._maintenance.state_is_full = engine.state.state_full
            if self._signals and not self._handle_signal(self._signals.pop(0)):
                return self._stop()
            if not transport.is_serving and (engine.takes_clients or "log" in self._full):
                transport.is_serving = True
                self._again_within_s = 0.0
                self._on_serving()
                self._systemd.tell("READY=1")
            if not self._is_ready and engine.is_ready:
                self._is_ready = True
                self._maintenance.note_revision()  # The times of the first changes need a record before them.
                self._on_ready()
            if batch.ticks:
                self._observe(now)
                if self._must_exit(now):
                    self._on_removed()
                    return self._stop()

    def _is_alone(self, effects: Effects) -> bool:
        """Whether the loop has nothing to do until the entries of this turn are on disk.

        So it is if all open calls wait for changes. Watches, snapshots and long reads do not count: they can
        wait for a write. A member without calls can only judge by the size of the entries.
        """
        if not effects.persist:
            return False
        engine = self._engine
        patient_calls = engine.hub.stream_count + len(engine.state.reading) + self._exchange.running_backups
        open_calls = self._transport.open_calls - patient_calls
        if open_calls > 0:
            return open_calls == 1 or open_calls == len(engine.state.proposals)
        return _is_short(effects)

    def _gather(self, wait_s: float) -> tuple[Batch, float]:
        """Wait for events; returns the batch of the turn, and its time."""
        batch, posted, http = self._transport.gather(wait_s, defer=self._acknowledgements_can_wait)
        now = time.monotonic()
        batch.unix_time_s = time.time()
        for news in posted:
            self._take(news, batch)
        self._front.resume(batch, now)
        for event in http:
            self._front.take(event, batch, now)
        passed = int((now - self._last_tick_s) / self._tick_s)
        if passed:
            batch.ticks = min(passed, MAX_TICKS_PER_TURN)
            self._last_tick_s += passed * self._tick_s
            self._front.tick(batch, now)
        self._audit.requests(batch)
        return batch, now

    def _observe(self, now: float) -> None:
        """At each tick: log changes, inform systemd, and record the round trips to other members."""
        self._event_log.look(now)
        self._releases.look()
        self._systemd.ping(now)
        self._systemd.status(self._describe())
        if now - self._observed_s >= OBSERVE_INTERVAL_S:
            self._observed_s = now
            self._links.observe()
            self._log_refused_connections()
            if not self._transport.is_serving:
                self._systemd.extend_timeout(START_LIMIT_S)

    def _log_refused_connections(self) -> None:
        total = self._transport.statistics()["connections_refused_total"]
        if total > self._refused_total:
            self._refused_total = total
            text = "refused connections: too few file descriptors; raise LimitNOFILE= or ulimit -Hn"
            self._refusals.write(logging.WARNING, text, {"refused-total": total})

    def _must_exit(self, now: float) -> bool:
        """Whether the member has been removed from the cluster, and another member has applied the removal.

        Until then the others may need this member's vote to elect a leader. A member that has applied the
        removal refuses the link of the removed one. The wait is limited to REMOVAL_GRACE_S; etcd always exits
        after one second.
        """
        engine, links = self._engine, self._links
        if links.is_removed:
            self._reported_removed_s = now if self._reported_removed_s is None else self._reported_removed_s
            return now - self._reported_removed_s >= CLOSE_GRACE_S
        if not engine.machine.members.is_removed(engine.settings.member_id):
            return False
        self._removed_s = now if self._removed_s is None else self._removed_s
        return now - self._removed_s >= REMOVAL_GRACE_S

    def _take(self, news: object, batch: Batch) -> None:
        match news:
            case Persisted(number):
                batch.persisted = max(batch.persisted, number)
            case Durable(applied_index, left_size_bytes):
                batch.durable_index = applied_index
                is_used = self._database.journal_size_bytes > 0
                self._restart_is_due = is_used and left_size_bytes <= SHORT_REST_BYTES
            case JournalRestartEnded(succeeded):
                batch.resume_applying = True
                self._restart_is_due = False
                if succeeded:
                    self._database.journal_restarted()
                    self._readers.follow_journal(0)
            case DiskState(finder, full):
                self._take_disk_state(finder, full)
                batch.disk_full = bool(self._full & {"device", "log"})
                batch.log_full = "log" in self._full
            case LongReadDone(call_id, outcome):
                self._readers.taken()
                batch.long_reads.append((call_id, outcome))
            case PasswordDone(number, result):
                batch.passwords += ((number, result),)
            case Done(then):
                then()
            case Copied() | Inspected() | BackupRead():
                self._exchange.take(news, batch)
            case Failed(error):
                raise error

    def _take_disk_state(self, finder: str, full: bool) -> None:
        was_full = bool(self._full)
        (self._full.add if full else self._full.discard)(finder)
        if self._full and not was_full:
            log.warning("no space left for writes; they are refused until there is room")
        elif was_full and not self._full:
            log.warning("there is room again; writes are taken")

    def _perform(self, effects: Effects, *, alone: bool = False) -> None:
        self._audit.responses(effects)
        self._transport.peers.send(effects)
        for message, reason in effects.protocol_violations:
            self._links.distrust(message, reason)
        self._again_within_s = 0.0 if effects.more_work else effects.again_within_s
        self._acknowledgements_can_wait = effects.acknowledgements_can_wait
        writes_itself = alone and self._writer.is_quick
        if effects.install is not None:
            self._exchange.install(effects.install, effects)
        elif effects.persist and not writes_itself:
            self._writer.append(effects.persist)
        self._transport.perform(effects)
        self._exchange.perform(effects)
        if effects.long_reads:
            self._readers.read(effects.long_reads)
        if effects.passwords:
            self._passwords.work(effects.passwords)
        if effects.members_changed:
            self._links.follow_members()
        if effects.checkpoint:
            self._maintenance.checkpoint()
        if effects.cut_log_to:
            self._maintenance.cut(effects.cut_log_to)
        if effects.committed or (self._restart_is_due and not self._database.in_transaction):
            self._checkpoint_wal()
        if effects.install is not None:
            self._perform(self._engine.handle(Batch(restored=True), time.monotonic()))
            self._begin_journal()
        elif writes_itself:
            self._write(effects)

    def _write(self, effects: Effects) -> None:
        """Append to the log in this thread, and then let the engine handle the completed write."""
        if self._writer.append_here(effects.persist):
            self._perform(self._engine.persisted(effects.persist[-1].number, time.monotonic(), effects))

    def _checkpoint_wal(self) -> None:
        """Checkpoint the journal of state.db after a commit.

        `DiskMaintenance` copies most of it to the database while the loop writes. The journal is restarted
        when little is left, or when it has become too long.
        """
        journal_bytes = self._database.journal_size_bytes
        self._readers.follow_journal(journal_bytes)
        if self._restart_is_due or journal_bytes >= MAX_JOURNAL_BYTES:
            self._restart_journal()
        elif self._database.checkpoint_is_due:
            self._maintenance.checkpoint()

    def _begin_journal(self) -> None:
        """Have the first write to a new journal of state.db made beside the loop, because it syncs."""
        if self._database.has_new_journal:
            self._restart_journal()

    def _restart_journal(self) -> None:
        """Pause applying while another thread restarts the journal. Raft and reads continue."""
        if self._engine.pause_applying():
            self._restart_is_due = False
            self._disk_tasks.submit(self._maintenance.restart_journal)

    def _handle_signal(self, number: int) -> bool:
        """SIGHUP reloads; returns False for the other signals, which stop the member."""
        if number != signal.SIGHUP:
            log.info(
                "received signal; shutting down", extra={"signal": (signal.strsignal(number) or "").lower()}
            )
            return False
        # READY=1 also ends the start, which has to wait for a quorum.
        with self._systemd.reloading() if self._transport.is_serving else nullcontext():
            self._on_reload()
        return True

    def _describe(self) -> str:
        state, machine = self._engine.state, self._engine.machine
        if self._full:
            return f"disk full: writes are refused, reads are served (revision {machine.revision})"
        if state.disk_stalled:
            return f"disk stalled: a write has not completed (revision {machine.revision})"
        if state.lost_entries:
            return f"a disk has lost entries of the log: see endpoint status (revision {machine.revision})"
        if not state.leader_id:
            reached, size = self._links.reached + 1, self._links.size + 1
            return "waiting for a leader" if size == 1 else f"waiting for quorum {reached}/{size}"
        if not self._is_ready:
            return "starting: catching up with the leader"
        if state.is_wrongly_alone:
            return state.alone_error
        role = "leader" if state.is_leader else "learner" if state.is_learner else "follower"
        return f"{role} of term {state.header.term}, revision {machine.revision}"

    def _stop(self) -> int:
        """Refuse new calls, transfer the leadership, finish the running calls, write everything to disk."""
        engine, transport = self._engine, self._transport
        self._systemd.tell("STOPPING=1")
        transport.stop_accepting()
        transport.is_serving = True
        self._transfer_leadership()
        stopped_s = time.monotonic()
        while not self._full and time.monotonic() < stopped_s + STOP_GRACE_S:
            may_hear = transport.statistics()["connections_open"] and time.monotonic() < stopped_s + DRAIN_S
            if not may_hear and not engine.is_busy:
                break
            self._finish_calls(self._tick_s)
        transport.perform(engine.stop())
        deadline_s = time.monotonic() + CLOSE_GRACE_S
        while transport.statistics()["streams_open"] and time.monotonic() < deadline_s:
            self._finish_calls(CLOSE_GRACE_S / 20)
        transport.close(CLOSE_GRACE_S)
        self._readers.close(STOP_GRACE_S)
        self._passwords.close()
        self._writer.close(STOP_GRACE_S)
        self._exchange.close(STOP_GRACE_S)
        self._disk_tasks.close(STOP_GRACE_S)
        self._maintenance.close(STOP_GRACE_S)
        return 0

    def _transfer_leadership(self) -> None:
        """If this member leads, let another one lead before it stops, which avoids an election."""
        engine = self._engine
        if not engine.transfer_leadership():
            return
        own_id = engine.settings.member_id
        deadline_s = time.monotonic() + engine.settings.election_timeout_s
        wait_s = 0.0
        while engine.state.leader_id in (0, own_id) and time.monotonic() < deadline_s:
            self._finish_calls(wait_s)
            wait_s = self._tick_s
            if engine.state.is_leader and not engine.transfer_leadership():
                break  # The other voters have stopped too.
        if engine.state.leader_id in (0, own_id):
            log.warning("could not hand the leadership over in time")
        else:
            log.info("handed the leadership over", extra={"leader-id": f"{engine.state.leader_id:x}"})

    def _finish_calls(self, wait_s: float) -> None:
        """Run a turn that continues the running calls and refuses new ones."""
        batch, now = self._gather(wait_s)
        self._perform(self._engine.handle_while_stopping(batch, now))


def _is_short(effects: Effects) -> bool:
    """Whether the new entries of a turn are as short as those of a single client."""
    size_bytes = 0
    for ready in effects.persist:
        for entry in ready.entries:
            size_bytes += len(entry.data)
    return size_bytes <= SINGLE_CLIENT_BYTES
