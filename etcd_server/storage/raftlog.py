"""raft.db: the log entries and the hard state of one member, synced before they are used.

Each `append` is one transaction and one sync (journal WAL, `synchronous=FULL`). The journal is allocated in
advance and reused, because syncing a growing file takes half as long again. Every entry has a checksum over
its index, term, kind and data, which is verified with every read.

Threads, each with its own connection:

- log thread: `append`. While it is idle, the loop may call it, too.
- loop: `initial`, `first_index`, `last_index`, `term`, `entries`. They see an append once it has returned. An
  entry that is being overwritten must not be read meanwhile (raft has the new one in memory).
- maintenance (any other thread): `cut`, `checkpoint`, `release_space`, `free_size_bytes`, one at a time. They
  delay an append by a few milliseconds at most.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
from bisect import bisect_right
from collections.abc import Sequence
from struct import Struct
from types import TracebackType
from zlib import crc32

import apsw

from etcd_server.raft.messages import Entry, EntryKind, HardState, Snapshot
from etcd_server.storage.directory.files import (
    FRAME_SIZE_BYTES,
    JOURNAL_SHARE,
    PAGE_SIZE_BYTES,
    abandon,
    connect,
    copy_journal,
    lengthen,
    share_of_device,
)
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.directory.upgrade import connect_current
from etcd_server.storage.errors import StorageError, SyncFailed, damaged, opening, translate, translated
from etcd_server.storage.extent import Extent

APPLICATION_ID = 0x65747072  # "etpr"
SCHEMA_VERSION = 2
SCHEMA = """
CREATE TABLE entries (
    "index" INTEGER PRIMARY KEY,
    term INTEGER NOT NULL,
    kind INTEGER NOT NULL,      -- 0 normal, 1 change of membership, 2 empty
    "commit" INTEGER NOT NULL,  -- commit index known when it was written
    checksum INTEGER NOT NULL,  -- CRC-32 of index, term, kind, commit, data
    data BLOB NOT NULL
) STRICT;
-- One row. The log begins after (start_index, start_term): rows of entries up to there wait to be dropped.
-- vote, member and cluster are IDs in hexadecimal, the last two of whose log this is; 0: none. A commit index
-- that comes with entries, while term and vote stay, is in the rows of the entries alone: one page less to
-- sync for each append.
CREATE TABLE state (
    id INTEGER PRIMARY KEY CHECK (id = 0),
    term INTEGER NOT NULL,
    vote TEXT NOT NULL,
    "commit" INTEGER NOT NULL,
    start_index INTEGER NOT NULL,
    start_term INTEGER NOT NULL,
    member TEXT NOT NULL DEFAULT '0',
    cluster TEXT NOT NULL DEFAULT '0'
) STRICT;
INSERT INTO state VALUES (0, 0, '0', 0, 0, 0, '0', '0');
"""

# The initial length of the journal; a checkpoint is due when half of it is in use.
JOURNAL_SIZE_BYTES = 16 << 20
_LARGEST_SHARE = 8  # at most one part in eight of the free space is allocated in advance
# Entries of clients leave this much space in the journal. A member with a full disk can then still save its
# term and vote, lead (five pages), and append the deletion that frees space (half of it).
_OWN_ROOM_BYTES = 64 * FRAME_SIZE_BYTES
_CACHE_SIZE_BYTES = 1 << 20
_ROWS_PER_CUT = 128

_INSERT = "INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)"
_INSERT_ZEROS = "INSERT INTO entries VALUES (-1, 0, 0, 0, 0, zeroblob(?))"
_DELETE_SUFFIX = 'DELETE FROM entries WHERE "index" >= ?'
_DELETE_PREFIX = (
    'DELETE FROM entries WHERE "index" IN (SELECT "index" FROM entries WHERE "index" <= ? LIMIT ?)'
)
_SET_HARD_STATE = 'UPDATE state SET term = ?, vote = ?, "commit" = ? WHERE id = 0'
_SET_START = "UPDATE state SET start_index = ?, start_term = ? WHERE id = 0"
_GET_STATE = 'SELECT term, vote, "commit", start_index, start_term FROM state WHERE id = 0'
_SET_IDENTITY = "UPDATE state SET member = ?, cluster = ? WHERE id = 0"
_GET_IDENTITY = "SELECT member, cluster FROM state WHERE id = 0"
_GET_LAST = 'SELECT max("index") FROM entries'
_GET_COMMIT = 'SELECT "commit" FROM entries WHERE "index" = ?'
_GET_TERM = 'SELECT term FROM entries WHERE "index" = ?'
_GET_ENTRIES = """
SELECT "index", term, kind, "commit", checksum, data FROM entries
WHERE "index" >= ? AND "index" < ? ORDER BY "index"
"""
_ENTRY_HEADER = Struct("<qqqq")


def checksum(index: int, term: int, kind: int, commit: int, data: bytes) -> int:
    """CRC-32 of an entry: index, term, kind and commit as 8 bytes little-endian each, then the data."""
    return crc32(data, crc32(_ENTRY_HEADER.pack(index, term, kind, commit)))


class RaftLog:
    """The open raft.db, made by `open`. Implements `raft.log.LogStorage`."""

    def __init__(
        self,
        path: str,
        connections: tuple[apsw.Connection, apsw.Connection, apsw.Connection],
        hard_state: HardState,
        extent: Extent,
        journal_size_bytes: int,
    ) -> None:
        self.path = path
        self._checkpoint_at_bytes = journal_size_bytes // 2
        self._journal_path = f"{path}-wal"
        self._allocated_bytes = 0
        self._append_connection, self._read_connection, self._maintenance_connection = connections
        self._append_cursor = self._append_connection.cursor()
        self._hard_state = hard_state
        self._extent = extent
        self._writing = _FairLock()
        self._maintaining = threading.Lock()
        self._failure: SyncFailed | None = None
        self._journal_pages = 0
        self._append_connection.set_wal_hook(self._committed)
        self._maintenance_connection.set_wal_hook(self._committed)

    @classmethod
    def open(
        cls,
        path: str,
        *,
        journal_size_bytes: int = JOURNAL_SIZE_BYTES,
        is_synced: bool = True,
        vfs: str | None = None,
    ) -> RaftLog:
        """Open the file, or create it.

        journal_size_bytes: allocated in advance, as far as the device has space.
        is_synced: False: an append does not wait for the disk, so a power failure loses the latest ones.
        vfs: name of SQLite's VFS to use.
        Raises UnknownFormat, DamagedFile, DiskFull, DiskFailed, DirectoryInUse.
        """
        connections: list[apsw.Connection] = []
        try:
            with opening(path):
                journal_size_bytes = share_of_device(path, journal_size_bytes, JOURNAL_SHARE)
                append = connect_current(
                    path,
                    SCHEMA,
                    APPLICATION_ID,
                    SCHEMA_VERSION,
                    synchronous="FULL" if is_synced else "NORMAL",
                    cache_size_bytes=_CACHE_SIZE_BYTES,
                    vfs=vfs,
                )
                connections.append(append)
                keep_journal(append)
                # A journal that has grown beyond this is truncated to it when it is reset.
                append.pragma("journal_size_limit", 4 * journal_size_bytes)
                _allocate_journal(append, journal_size_bytes)
                hard_state, extent = load(append, path)
                for _ in ("read", "maintain"):
                    other = connect(path, synchronous="NORMAL", cache_size_bytes=_CACHE_SIZE_BYTES, vfs=vfs)
                    connections.append(other)
                    keep_journal(other)
        except BaseException:
            for connection in connections:
                abandon(connection)
            raise
        append, read, maintenance = connections
        return cls(path, (append, read, maintenance), hard_state, extent, journal_size_bytes)

    # Used by the loop

    def initial(self) -> tuple[HardState, int, int]:
        """(hard state, first index, last index) as they are on disk."""
        return self._hard_state, self.first_index(), self.last_index()

    def first_index(self) -> int:
        """Index of the first entry; last_index() + 1 when there is none."""
        return self._extent.start_index + 1

    def last_index(self) -> int:
        """Index of the last entry; first_index() - 1 when there is none."""
        return self._extent.last_index

    def term(self, index: int) -> int:
        """Term of the entry at `index`, or of the position before the first entry. Raises IndexError."""
        extent = self._extent
        if not extent.start_index <= index <= extent.last_index:
            raise IndexError(f"index {index} is not in the log ({extent})")
        return extent.term(index)

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries with low <= index < high, in order: at least one, and no more than `max_bytes` of data.

        Raises IndexError when the log does not have all of them, DamagedFile, DiskFailed.
        """
        extent = self._extent
        if not extent.start_index < low < high <= extent.last_index + 1:
            raise IndexError(f"entries {low}..{high - 1} are not all in the log ({extent})")
        with translated(self.path):
            return read_entries(self._read_connection, self.path, low, high, max_bytes)

    def check_joins(self, applied_index: int) -> None:
        """Raises DamagedFile when entries are missing between the applied state and this log."""
        extent = self._extent
        if not extent.start_index <= applied_index <= extent.last_index:
            raise damaged(self.path, f"the state has applied entry {applied_index}, but it holds {extent}")

    def identity(self) -> Identity | None:
        """The member that this log belongs to; None: not set yet. Raises StorageError."""
        with opening(self.path):
            return load_identity(self._read_connection)

    # Used by the log thread

    def set_identity(self, identity: Identity) -> None:
        """Store the member that this log belongs to, synced. Raises StorageError."""
        with self._writing, translated(self.path):
            member, cluster = f"{identity.member_id:x}", f"{identity.cluster_id:x}"
            self._append_connection.execute(_SET_IDENTITY, (member, cluster))

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], snapshot: Snapshot | None = None
    ) -> None:
        """Write everything in one synced transaction; it is on disk when this returns.

        entries: replace all entries of the log from the first of them on. They are
        consecutive, or those of several
            Readys joined, where an entry with a lower index replaces the earlier ones from that index on.
        hard_state: None if unchanged.
        snapshot: the log is emptied first, and begins after the snapshot. Raises DiskFull (nothing was
        changed; the same call can be repeated), SyncFailed (also for every later call: the process must end),
        DiskFailed, DamagedFile, ValueError (entries that do not follow the log).
        """
        entries = _joined(entries)
        with self._writing:
            if self._failure is not None:
                raise self._failure
            self._leave_room(entries)
            before = self._extent
            if snapshot is not None:
                before = Extent(snapshot.index, ((snapshot.index, snapshot.term),))
            after = before.appended(entries) if entries else before
            statements = self._statements(hard_state, entries, before)
            if snapshot is not None:
                start = snapshot.index, snapshot.term
                statements = [("DELETE FROM entries", ()), (_SET_START, start), *statements]
            execute = self._append_cursor.execute
            # A single statement is a transaction of its own, which saves a lone put two statements.
            is_single = len(statements) == 1
            try:
                if not is_single:
                    execute("BEGIN IMMEDIATE")
                for statement, values in statements:
                    execute(statement, values)
                if not is_single:
                    execute("COMMIT")
            except apsw.Error as error:
                raise self._append_failed(error) from error
            if hard_state is not None:
                self._hard_state = hard_state
            self._extent = after

    # Maintenance

    def cut(self, index: int) -> None:
        """Delete the entries up to `index`, a few at a time, so that appends can run in between.

        `index` must not be beyond the applied index of a synced checkpoint of the state. The deletion is not
        synced. Raises DiskFull, DiskFailed, DamagedFile, ValueError (beyond the last entry).
        """
        connection = self._maintenance_connection
        with self._maintaining, translated(self.path):
            with self._writing:
                extent = self._extent
                if index > extent.last_index:
                    raise ValueError(f"cannot cut the log at {index}, beyond its end ({extent})")
                if index > extent.start_index:
                    connection.execute(_SET_START, (index, extent.term(index)))
                    self._extent = extent.cut(index)
            while True:
                with self._writing:
                    connection.execute(_DELETE_PREFIX, (self._extent.start_index, _ROWS_PER_CUT))
                    if connection.changes() < _ROWS_PER_CUT:
                        return

    @property
    def journal_size_bytes(self) -> int:
        """Bytes of the journal that are in use (any thread)."""
        return self._journal_pages * FRAME_SIZE_BYTES

    @property
    def checkpoint_is_due(self) -> bool:
        """Whether half of the journal is in use (any thread)."""
        return self.journal_size_bytes >= self._checkpoint_at_bytes

    def checkpoint(self) -> bool:
        """Copy the journal into the file, synced, and reset it; returns False if a reader still needs it.

        Most of it is copied while appends continue. They wait only for the last few pages and two syncs.
        Raises DiskFull, SyncFailed (after which `append` raises it, too), DiskFailed.
        """
        connection = self._maintenance_connection
        try:
            with self._maintaining:
                copy_journal(connection)
                with self._writing:
                    in_journal, copied = copy_journal(connection)
                    if in_journal == copied:
                        self._journal_pages = self._allocated_bytes = 0
                    return in_journal == copied
        except apsw.Error as error:
            raise self._failed(error) from error

    def release_space(self, pages: int) -> int:
        """Release up to `pages` free pages; returns how many were released. Raises StorageError."""
        connection = self._maintenance_connection
        with self._maintaining, self._writing, translated(self.path):
            before = int(connection.pragma("freelist_count"))
            if before == 0:
                return 0
            # Each step of the statement frees one page, so all its rows have to be fetched.
            connection.execute(f"PRAGMA incremental_vacuum({int(pages)})").fetchall()
            return before - int(connection.pragma("freelist_count"))

    @property
    def free_size_bytes(self) -> int:
        """Size of the file's free pages. Raises StorageError."""
        with self._maintaining, translated(self.path):
            return int(self._maintenance_connection.pragma("freelist_count")) * PAGE_SIZE_BYTES

    def close(self) -> None:
        """Close the file. No other thread may use it any more. Raises StorageError."""
        with translated(self.path), contextlib.ExitStack() as stack:
            # The last connection to close checkpoints the journal, and the appending one would truncate it.
            for connection in (self._maintenance_connection, self._read_connection, self._append_connection):
                stack.callback(connection.close)

    def _leave_room(self, entries: Sequence[Entry]) -> None:
        """Allocate enough space in the journal's file for these entries. Raises DiskFull."""
        size_bytes = sum([len(entry.data) for entry in entries])
        if size_bytes == 0:
            return  # entries of raft itself use the reserved space
        own_bytes = _OWN_ROOM_BYTES if size_bytes > PAGE_SIZE_BYTES else _OWN_ROOM_BYTES // 2
        pages = size_bytes // PAGE_SIZE_BYTES + 2 * len(entries) + 2
        wanted_bytes = self.journal_size_bytes + pages * FRAME_SIZE_BYTES + own_bytes
        if wanted_bytes > self._allocated_bytes and os.path.exists(self._journal_path):
            self._allocated_bytes = lengthen(self._journal_path, wanted_bytes)

    def _statements(
        self, hard_state: HardState | None, entries: Sequence[Entry], before: Extent
    ) -> list[tuple[str, tuple[int | str | bytes, ...]]]:
        """The statements, with their values, that write entries and a hard state."""
        statements: list[tuple[str, tuple[int | str | bytes, ...]]] = []
        if entries and entries[0].index <= before.last_index:
            statements.append((_DELETE_SUFFIX, (entries[0].index,)))
        was = self._hard_state
        commit = was.commit if hard_state is None else hard_state.commit
        for entry in entries:
            index, term, kind, data = entry.index, entry.term, entry.kind.value, entry.data
            crc = checksum(index, term, kind, commit, data)
            statements.append((_INSERT, (index, term, kind, commit, crc, data)))
        if hard_state is not None and not (
            entries and hard_state.term == was.term and hard_state.vote == was.vote
        ):
            values = hard_state.term, f"{hard_state.vote:x}", hard_state.commit
            statements.append((_SET_HARD_STATE, values))
        return statements

    def _append_failed(self, error: apsw.Error) -> StorageError:
        if self._append_connection.in_transaction:
            # SQLite has usually rolled back already. If this fails, the next append raises the error.
            with contextlib.suppress(apsw.Error):
                self._append_connection.execute("ROLLBACK")
        return self._failed(error)

    def _failed(self, error: apsw.Error) -> StorageError:
        meaning = translate(error, self.path)
        if isinstance(meaning, SyncFailed):
            self._failure = meaning
        return meaning

    def _committed(self, connection: apsw.Connection, name: str, pages: int) -> int:
        self._journal_pages = pages
        return apsw.SQLITE_OK


class _FairLock:
    """A lock that a waiting thread gets before the last owner can take it again."""

    def __init__(self) -> None:
        self._queue = threading.Lock()
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        with self._queue:
            self._lock.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lock.release()


def read_entries(connection: apsw.Connection, path: str, low: int, high: int, max_bytes: int) -> list[Entry]:
    """The entries of `RaftLog.entries`. Raises DamagedFile when one is missing, apsw.Error."""
    found: list[Entry] = []
    cursor = connection.execute(_GET_ENTRIES, (low, high))
    try:
        for index, term, kind, commit, crc, data in cursor:
            max_bytes -= len(data)
            if max_bytes < 0 and found:
                break
            if index != low + len(found):
                raise damaged(path, f"entry {low + len(found)} is missing")
            if crc != checksum(index, term, kind, commit, data):
                raise damaged(path, f"entry {index} does not match its checksum")
            found.append(Entry(index, term, EntryKind(kind), data))
    finally:
        # An unfinished statement would prevent the reset of the journal.
        cursor.close(True)
    if not found:
        raise damaged(path, f"entry {low} is missing")
    return found


def load_identity(connection: apsw.Connection) -> Identity | None:
    """The member that the log belongs to; None: not set yet. Raises ValueError, apsw.Error."""
    member, cluster = connection.execute(_GET_IDENTITY).get or ("0", "0")
    return Identity(int(member, 16), int(cluster, 16)) if int(member, 16) else None


def load(connection: apsw.Connection, path: str) -> tuple[HardState, Extent]:
    """Hard state and extent of the log. Finds the changes of term by bisection
    instead of reading all entries.

    Raises DamagedFile when they contradict each other or an entry is missing, apsw.Error.
    """
    row = connection.execute(_GET_STATE).fetchone()
    if row is None:
        raise damaged(path, "the hard state is missing")
    term, vote, commit, start_index, start_term = row
    last_index = max(start_index, connection.execute(_GET_LAST).get or 0)
    commit = max(commit, connection.execute(_GET_COMMIT, (last_index,)).get or 0)

    def term_at(index: int) -> int:
        found = connection.execute(_GET_TERM, (index,)).get
        if found is None:
            raise damaged(path, f"entry {index} is missing")
        return int(found)

    runs = [(start_index, start_term)]
    index = start_index + 1
    while index <= last_index:
        run_term = term_at(index)
        if run_term < runs[-1][1]:
            raise damaged(path, f"entry {index} is of term {run_term}, the one before of term {runs[-1][1]}")
        if run_term > runs[-1][1]:
            runs.append((index, run_term))
        index = bisect_right(range(last_index + 1), run_term, lo=index + 1, key=term_at)
    extent = Extent(last_index, tuple(runs))
    if last_index > start_index and term_at(last_index) != extent.last_term:
        raise damaged(path, f"entry {last_index} is of a term below {extent.last_term}")
    if commit > last_index:
        raise damaged(path, f"it says committed up to {commit}, but holds {extent}")
    if extent.last_term > term:
        raise damaged(path, f"it holds an entry of term {extent.last_term}, but has only seen term {term}")
    # Only committed entries are cut, so the log's start may be ahead of the saved commit index.
    return HardState(term, int(vote, 16), max(commit, start_index)), extent


def _joined(entries: Sequence[Entry]) -> Sequence[Entry]:
    if not entries or entries[-1].index == entries[0].index + len(entries) - 1:
        return entries
    joined: list[Entry] = []
    for entry in entries:
        if joined and entry.index <= joined[-1].index:
            del joined[max(0, entry.index - joined[0].index) :]
        joined.append(entry)
    return joined


def keep_journal(connection: apsw.Connection) -> None:
    """Keep the journal's file when it is closed, so that the next start need not allocate it again."""
    keep = ctypes.c_int(1)
    connection.file_control("main", apsw.SQLITE_FCNTL_PERSIST_WAL, ctypes.addressof(keep))


def _allocate_journal(connection: apsw.Connection, size_bytes: int) -> None:
    """Extend the journal's file to `size_bytes`, by a transaction of that size that is rolled back.

    A device with little free space gets a shorter journal, which only makes long appends slower.
    Raises apsw.Error.
    """
    path = connection.filename_wal
    status = os.statvfs(os.path.dirname(path))
    size_bytes = min(size_bytes, status.f_bavail * status.f_frsize // _LARGEST_SHARE)
    if size_bytes == 0 or (os.path.exists(path) and os.path.getsize(path) >= size_bytes):
        return
    cache_pages = connection.pragma("cache_size")
    connection.pragma("cache_size", 16)
    try:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute(_INSERT_ZEROS, (size_bytes,))
    except apsw.FullError:
        # Another process has used the space meanwhile. The allocation is optional, so ignore the error.
        return
    finally:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        connection.pragma("cache_size", cache_pages)
