"""The offline check of `etcd-py verify DATA-DIR`: reads everything, changes nothing, and reports problems.

Checks:

- the structure of both files, with SQLite's integrity_check
- every log entry against its checksum and its neighbours, and the hard state
- that no entry is missing between the log and the state
- the tables of the state against each other: every key and every old revision has its row; the stored
  KeyValues agree with the columns beside them; superseded rows refer to their successors; attached leases
  exist; nothing is newer than the state's revision; and the users and roles that are referred to exist
- the tree of the v2 API: each node is in a directory, none is newer than the latest event, and their number
  is that of this event
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

import apsw
from google.protobuf.message import DecodeError

from etcd_server.api.proto import kv_pb2
from etcd_server.raft.messages import EntryKind
from etcd_server.storage import database, raftlog
from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.datadir import DataDirectory, is_of_format_1
from etcd_server.storage.directory.files import abandon, check_format, connect_read_only
from etcd_server.storage.directory.identity import IDENTITY_FILE, Identity
from etcd_server.storage.directory.upgrade import FORMER_VERSION, has_former_format
from etcd_server.storage.encryption import DataKey
from etcd_server.storage.errors import StorageError, opening
from etcd_server.storage.extensions.checksums import PLAIN_VFS
from etcd_server.storage.extent import Extent
from etcd_server.storage.install import pending_plan
from etcd_server.storage.schema import (
    FIRST_VERSION_WITH_AUTH,
    FIRST_VERSION_WITH_V2,
    STATE_SCHEMA_VERSION,
    last_of,
    main_revision,
)

Found = TypeVar("Found")

_MOST_OF_A_KIND = 10
_ENTRIES = (
    'SELECT "index", term, kind, "commit", checksum, data FROM entries WHERE "index" > ? ORDER BY "index"'
)
_META = "SELECT applied_index, applied_term, revision, compacted_revision, finished_compaction FROM meta"
_REVISIONS = "SELECT revision, previous, value_size, kv FROM revisions ORDER BY revision"
_CURRENT = """
SELECT c.key, c.revision, c.create_revision, c.version, c.lease, r.value_size, r.kv
FROM current c LEFT JOIN revisions r ON r.revision = c.revision
"""
_HISTORY = """
SELECT h.key, h.revision, h.create_revision, h.version, r.value_size, r.kv, h.superseded, s.previous FROM
history h LEFT JOIN revisions r ON r.revision = h.revision LEFT JOIN revisions s ON s.revision = h.superseded
"""
_LOST_PREVIOUS = """
SELECT r.revision, r.previous FROM revisions r LEFT JOIN revisions p ON p.revision = r.previous
WHERE r.previous <> 0 AND r.revision > ? AND p.revision IS NULL
"""
# `guard` is the last byte of a row. It is 0 when the last page of a long row was lost and reads as zeros.
_LOST_ENDS = "SELECT revision FROM revisions WHERE guard = 0"
_LOST_LEASES = """
SELECT c.lease, count(*) FROM current c LEFT JOIN leases l ON l.id = c.lease
WHERE c.lease <> 0 AND l.id IS NULL GROUP BY c.lease
"""
# What is asked gives the names for the text after it.
_AUTH = (
    (
        "SELECT DISTINCT user FROM user_roles WHERE user NOT IN (SELECT name FROM users)",
        "roles are granted to the user {!r}, which does not exist",
    ),
    (
        "SELECT DISTINCT role FROM user_roles WHERE role <> 'root' AND role NOT IN (SELECT name FROM roles)",
        "the role {!r} is granted to users, but does not exist",
    ),
    (
        "SELECT DISTINCT role FROM role_permissions WHERE role NOT IN (SELECT name FROM roles)",
        "permissions are granted to the role {!r}, which does not exist",
    ),
    (
        "SELECT name FROM users, auth WHERE users.valid_from > auth.revision",
        "the user {!r} is newer than the revision of users and roles",
    ),
    (
        "SELECT 'root' FROM auth WHERE enabled AND NOT EXISTS"
        " (SELECT 1 FROM user_roles JOIN users ON name = user WHERE user = 'root' AND role = 'root')",
        "authentication is on, but there is no user {!r} with the role 'root'",
    ),
)
_COUNTS = """
SELECT (SELECT count(*) FROM current), (SELECT count(*) FROM history), (SELECT count(*) FROM leases),
       (SELECT count(*) FROM revisions WHERE value_size IS NOT NULL)
"""


@dataclass(slots=True)
class Report:
    """The result of verifying a data directory.

    facts: a summary, one line for each file. problems: one line each.

    identity: the member that the log belongs to, if it could be read.
    """

    facts: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    identity: Identity | None = None

    @property
    def is_sound(self) -> bool:
        return not self.problems

    def lines(self) -> list[str]:
        """The report as text, with advice at its end."""
        if self.is_sound:
            return [*self.facts, "no problem was found"]
        return [
            *self.facts,
            *(f"problem: {problem}" for problem in self.problems),
            "what to do: keep a copy of the directory as it is, and do not start a server on it. Where other "
            "members are healthy, remove this one from the cluster, add it again and let it start with an "
            "empty directory. A single member is restored from its latest backup.",
        ]


def verify(data_dir: str | os.PathLike[str], key: DataKey | None = None) -> Report:
    """Check a data directory that no server uses. key: that of its data, if they are encrypted.

    Raises WrongKey, DirectoryInUse, UnknownFormat, DiskFailed, StorageError (a snapshot is partly installed).
    """
    directory = DataDirectory.open_offline(data_dir, key)
    try:
        if (pending := pending_plan(directory)) is not None:
            raise pending
        paths, is_former = directory.database_paths, is_of_format_1(directory.path)
        copied = [path for path in paths if journal_link.is_repairable(path, is_of_format_1=is_former)]
        report = verify_files(*paths, repairable=copied)
        _check_identity(report, directory)
        return report
    finally:
        directory.close()


def _check_identity(report: Report, directory: DataDirectory) -> None:
    """Check that the file `identity` can be read and agrees with the log, and that there is a log."""
    path = directory.path / IDENTITY_FILE
    if not path.exists():
        return
    try:
        directory.check_log_is_there()
        stored = Identity.from_text(path.read_text(encoding="utf-8", errors="replace"))
    except (StorageError, ValueError, OSError) as error:
        report.problems.append(f"{IDENTITY_FILE}: {error}")
        return
    logged = report.identity
    if logged is not None and logged != stored:
        report.problems.append(f"{IDENTITY_FILE}: it names {stored}, and raft.db {logged}")


def verify_files(
    raft_log_path: str, state_path: str, *, vfs: str | None = None, repairable: Sequence[str] = ()
) -> Report:
    """Check the two files of a member.

    vfs: name of SQLite's VFS to use. repairable: those of the paths whose checksums need no other check.
    """
    report = Report()
    for name in map(os.path.basename, repairable):
        report.facts.append(f"{name}: another SQLite has left old checksums; the next start corrects them")
    log_vfs, state_vfs = (PLAIN_VFS if path in repairable else vfs for path in (raft_log_path, state_path))
    extent = _read(report, raft_log_path, log_vfs, lambda log: _check_log(report, log, raft_log_path))
    _read(report, state_path, state_vfs, lambda state: _check_state(report, state, state_path, extent))
    return report


def damage_in_use(path: str) -> list[str]:
    """The problems that SQLite finds when it reads all pages of a file in use. Raises StorageError."""
    return _problems_in_use(path, lambda report, connection: _check_integrity(report, connection, path))


def problems_of_log(path: str) -> list[str]:
    """The problems of a raft.db that is in use, one line each. Raises StorageError."""
    return _problems_in_use(path, lambda report, log: _check_log(report, log, path))


def problems_of_state(path: str) -> list[str]:
    """The problems of a state.db that is in use, one line each. Raises StorageError."""
    return _problems_in_use(path, lambda report, state: _check_state(report, state, path, None))


def _problems_in_use(path: str, check: Callable[[Report, apsw.Connection], object]) -> list[str]:
    report = Report()
    with opening(path):
        connection = connect_read_only(path, None)
        try:
            connection.execute("BEGIN")  # One transaction, so that all reads see the same commit.
            check(report, connection)
        finally:
            abandon(connection)
    return report.problems


def _read(
    report: Report, path: str, vfs: str | None, check: Callable[[apsw.Connection | None], Found]
) -> Found | None:
    """Call `check` with a read-only connection, or with None for an empty file. Errors are added as problems.

    An interrupted creation leaves an empty file or none, which is not a problem: the next start creates it.
    """
    connection = None
    try:
        with opening(path):
            # A rollback journal exists only until a new file has been switched to WAL.
            if os.path.exists(path) and not os.path.exists(f"{path}-journal"):
                connection = connect_read_only(path, vfs)
                if _holds_anything(connection):
                    if has_former_format(connection, STATE_SCHEMA_VERSION):
                        name = os.path.basename(path)
                        report.facts.append(f"{name}: has no checksums; the next start writes it anew")
                    return check(connection)
            report.facts.append(f"{os.path.basename(path)}: holds nothing")
            return check(None)
    except StorageError as error:
        report.problems.append(str(error))
        return None
    finally:
        if connection is not None:
            abandon(connection)


def _holds_anything(connection: apsw.Connection) -> bool:
    tables = connection.execute("SELECT count(*) FROM sqlite_schema").get
    return bool(tables or connection.pragma("application_id"))


def _check_integrity(report: Report, connection: apsw.Connection, path: str) -> bool:
    found = [str(line) for (line,) in connection.execute("PRAGMA integrity_check(20)").fetchall()]
    if found == ["ok"]:
        return True
    name = os.path.basename(path)
    report.problems.extend(f"{name}: {line}" for text in found for line in text.splitlines())
    return False


def _check_log(report: Report, connection: apsw.Connection | None, path: str) -> Extent | None:
    """Check the log and return its extent; None if it cannot be read."""
    if connection is None:
        return Extent(0, ((0, 0),))
    version = raftlog.SCHEMA_VERSION
    check_format(connection, path, raftlog.APPLICATION_ID, version, oldest_version=FORMER_VERSION)
    if not _check_integrity(report, connection, path):
        return None
    hard_state, extent = raftlog.load(connection, path)
    if not has_former_format(connection, version):
        report.identity = raftlog.load_identity(connection)
    name = os.path.basename(path)
    problems = _Problems(report, name)
    expected, term_before = extent.start_index + 1, extent.term(extent.start_index)
    for index, term, kind, commit, crc, data in connection.execute(_ENTRIES, (extent.start_index,)):
        if index != expected:
            problems("gap", f"entries {expected}..{index - 1} are missing")
        if crc != raftlog.checksum(index, term, kind, commit, data):
            problems("checksum", f"entry {index} does not match its checksum")
        elif kind not in (member.value for member in EntryKind):
            problems("kind", f"entry {index} is of the unknown kind {kind}")
        if not term_before <= term <= hard_state.term:
            problems("term", f"entry {index} is of term {term}, outside of {term_before}..{hard_state.term}")
        expected, term_before = index + 1, max(term, term_before)
    problems.close()
    report.facts.append(
        f"{name}: {extent.last_index - extent.start_index} {extent}, term {hard_state.term}, "
        f"committed {hard_state.commit}"
    )
    return extent


def _check_state(
    report: Report, connection: apsw.Connection | None, path: str, extent: Extent | None
) -> None:
    """Check the state. extent: of the log; None if it is not known."""
    name = os.path.basename(path)
    if connection is not None:
        version = STATE_SCHEMA_VERSION
        check_format(connection, path, database.APPLICATION_ID, version, oldest_version=FORMER_VERSION)
        if _check_integrity(report, connection, path):
            _State(report, connection, name).check(extent)
    elif extent is not None and extent.start_index > 0:
        report.problems.append(f"{name}: holds nothing, and the log ({extent}) does not begin at 1")


class _Problems:
    """Adds the problems of one file to a report: the first few of each kind, and the number of the others."""

    def __init__(self, report: Report, name: str) -> None:
        self._report = report
        self._name = name
        self._counts: dict[str, int] = {}

    def __call__(self, kind: str, what: str) -> None:
        self._counts[kind] = self._counts.get(kind, 0) + 1
        if self._counts[kind] <= _MOST_OF_A_KIND:
            self._report.problems.append(f"{self._name}: {what}")

    def close(self) -> None:
        for kind, count in self._counts.items():
            if count > _MOST_OF_A_KIND:
                self._report.problems.append(
                    f"{self._name}: {count - _MOST_OF_A_KIND} more of the kind '{kind}'"
                )


class _State:
    """Checks the tables of state.db against each other and against the log."""

    def __init__(self, report: Report, connection: apsw.Connection, name: str) -> None:
        self._report = report
        self._execute: Callable[..., apsw.Cursor] = connection.execute
        self._is_former = has_former_format(connection, STATE_SCHEMA_VERSION)
        self._version = connection.pragma("user_version")
        self._name = name
        self._complain = _Problems(report, name)

    def check(self, extent: Extent | None) -> None:
        row = self._execute(_META).fetchone()
        if row is None:
            self._complain("meta", "the row of 'meta' is missing")
            return
        applied_index, applied_term, revision, compacted, finished = row
        if not -1 <= finished <= compacted <= revision:
            self._complain("meta", f"compacted at {compacted} (done: {finished}), beyond revision {revision}")
        if extent is not None:
            self._check_joined(extent, applied_index, applied_term)
        self._check_revisions(revision, compacted)
        self._check_current()
        self._check_history()
        for lease, keys in self._execute(_LOST_LEASES):
            self._complain("lease", f"{keys} keys are attached to lease {lease:016x}, which does not exist")
        if self._version >= FIRST_VERSION_WITH_V2:
            self._check_v2()
        if self._version >= FIRST_VERSION_WITH_AUTH:
            for question, text in _AUTH:
                for (found,) in self._execute(question):
                    self._complain("auth", text.format(found))
        current, history, leases, values = self._execute(_COUNTS).get
        if current + history != values:
            self._complain(
                "count",
                f"{values} revisions hold a value, but {current} + {history} are in current and history",
            )
        self._complain.close()
        self._report.facts.append(
            f"{self._name}: applied {applied_index}, revision {revision}, compacted {max(compacted, 0)}, "
            f"{current} keys, {history} old values, {leases} leases"
        )

    def _check_joined(self, extent: Extent, applied_index: int, applied_term: int) -> None:
        if not extent.start_index <= applied_index <= extent.last_index:
            self._complain("joined", f"applied up to {applied_index}, which the log ({extent}) does not join")
        elif extent.term(applied_index) != applied_term:
            self._complain(
                "joined",
                f"entry {applied_index} was applied as one of term {applied_term}, "
                f"but in the log it is of term {extent.term(applied_index)}",
            )

    def _check_revisions(self, last_revision: int, compacted: int) -> None:
        for packed, previous, value_size, kv in self._execute(_REVISIONS):
            where = f"revision {_shown(packed)}"
            if main_revision(packed) > last_revision:
                self._complain("newer", f"{where} is newer than the state, which is at {last_revision}")
            if previous >= packed:
                self._complain("previous", f"{where} supersedes {_shown(previous)}, which is not older")
            found = _parsed(kv)
            if found is None:
                self._complain("unreadable", f"{where} cannot be read")
            elif found.mod_revision != main_revision(packed):
                self._complain("mod", f"{where} holds the KeyValue of revision {found.mod_revision}")
            elif value_size is None:
                if found.value or found.version or found.create_revision:
                    self._complain("tombstone", f"{where} is a deletion, but holds a value")
            elif len(found.value) != value_size or not kv.endswith(found.value):
                self._complain(
                    "size", f"{where}: its value of {value_size} bytes is not at the end of its KeyValue"
                )
        if not self._is_former:
            for (packed,) in self._execute(_LOST_ENDS):
                self._complain("end", f"revision {_shown(packed)}: the end of its value is lost")
        for packed, previous in self._execute(_LOST_PREVIOUS, (last_of(max(compacted, 0)),)):
            self._complain(
                "lost", f"{_shown(previous)}, which revision {_shown(packed)} supersedes, is missing"
            )

    def _check_current(self) -> None:
        for key, packed, create, version, lease, value_size, kv in self._execute(_CURRENT):
            self._check_row(f"key {_readable(key)}", (key, packed, create, version, lease), value_size, kv)

    def _check_v2(self) -> None:
        is_directory = "SELECT parent, name FROM v2_nodes WHERE value IS NULL"
        directories = {"", *(f"{parent}/{name}" for parent, name in self._execute(is_directory))}
        for (parent,) in self._execute("SELECT DISTINCT parent FROM v2_nodes"):
            if parent not in directories:
                self._complain("v2", f"the v2 API has nodes in {parent!r}, which is no directory")
        newest = 'SELECT "index", nodes FROM v2_events ORDER BY "index" DESC LIMIT 1'
        index, expected = self._execute(newest).get or (0, 0)
        nodes, modified = self._execute("SELECT count(*), ifnull(max(modified), 0) FROM v2_nodes").get
        if nodes != expected:
            self._complain("v2", f"the v2 API has {nodes} nodes, and its latest event says {expected}")
        if modified > index:
            self._complain(
                "v2", f"the v2 API has a node of index {modified}, beyond its latest event {index}"
            )

    def _check_history(self) -> None:
        for key, packed, create, version, value_size, kv, superseded, back in self._execute(_HISTORY):
            where = f"key {_readable(key)} at revision {_shown(packed)}"
            self._check_row(where, (key, packed, create, version, None), value_size, kv)
            if back != packed:
                self._complain("link", f"{where}: revision {_shown(superseded)} should have superseded it")

    def _check_row(
        self,
        where: str,
        columns: tuple[bytes, int, int, int, int | None],
        value_size: int | None,
        kv: bytes | None,
    ) -> None:
        """Check a row of `current` or `history` (which has no lease: None) against its row of `revisions`."""
        key, packed, create, version, lease = columns
        if kv is None or value_size is None:
            self._complain("row", f"{where}: its revision {_shown(packed)} is missing, or a deletion")
            return
        found = _parsed(kv)
        if found is None:
            return  # `_check_revisions` has reported it.
        stored = (found.key, found.create_revision, found.version)
        if stored != (key, create, version) or (lease is not None and found.lease != lease):
            self._complain("columns", f"{where} does not agree with its KeyValue, revision {_shown(packed)}")


def _parsed(kv: bytes) -> kv_pb2.KeyValue | None:
    try:
        return kv_pb2.KeyValue.FromString(kv)
    except DecodeError:
        return None


def _shown(packed: int) -> str:
    """A packed revision as main.sub."""
    return f"{main_revision(packed)}.{packed - (packed >> 24 << 24)}"


def _readable(key: bytes) -> str:
    return repr(key)[1:] if len(key) <= 80 else f"{key[:80]!r}..."[1:]
