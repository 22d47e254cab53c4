"""Queries of users on state.db, through views that show keys as text. Nothing can be written.

The file is opened for reading only, and an authorizer allows only SELECT, without the hashes of passwords.
While a query reads, the member cannot reset its journal, which grows. Therefore a query has a time limit, and
the caller must read all rows at once.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final

import apsw
from google.protobuf.message import DecodeError

from etcd_server.api.proto import kv_pb2
from etcd_server.storage import revision_times
from etcd_server.storage.database import APPLICATION_ID
from etcd_server.storage.directory import journal_link
from etcd_server.storage.directory.datadir import is_of_format_1
from etcd_server.storage.directory.files import (
    abandon,
    check_format,
    connect_read_only,
)
from etcd_server.storage.directory.upgrade import FORMER_VERSION
from etcd_server.storage.encryption import key_of
from etcd_server.storage.errors import StorageError, translate
from etcd_server.storage.extensions.checksums import PLAIN_VFS
from etcd_server.storage.schema import FIRST_VERSION_WITH_AUTH, STATE_SCHEMA_VERSION

STEPS_BETWEEN_LOOKS = 10_000
"""Of SQLite's virtual machine: less than a millisecond."""
_SORTED_BYTES = 1 << 30
"""The most memory of SQLite for encrypted data, which it does not sort in temporary files."""
_READING = (apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_FUNCTION, apsw.SQLITE_RECURSIVE)
_VALUE = "substr(r.kv, length(r.kv) - r.value_size + 1)"

VIEWS: Final = {
    "keys": f"""
        SELECT text(c.key) AS key, text({_VALUE}) AS value, c.revision >> 24 AS revision,
               c.create_revision, c.version, nullif(printf('%x', c.lease), '0') AS lease,
               time_of(c.revision >> 24) AS time, c.key AS key_blob, {_VALUE} AS value_blob
        FROM main.current c LEFT JOIN main.revisions r ON r.revision = c.revision""",
    "history": f"""
        SELECT text(k.key) AS key, 'PUT' AS change, text({_VALUE}) AS value, k.revision >> 24 AS revision,
               k.version, time_of(k.revision >> 24) AS time, k.key AS key_blob, {_VALUE} AS value_blob
        FROM (SELECT key, revision, version FROM main.current
              UNION ALL SELECT key, revision, version FROM main.history) k
        LEFT JOIN main.revisions r ON r.revision = k.revision
        UNION ALL
        SELECT text(key_of(kv)), 'DELETE', NULL, revision >> 24, NULL,
               time_of(revision >> 24), key_of(kv), NULL
        FROM main.revisions WHERE value_size IS NULL""",
    "leases": """
        SELECT printf('%x', l.id) AS lease, l.ttl_s,
               (SELECT count(*) FROM main.current c WHERE c.lease = l.id AND c.lease <> 0) AS keys
        FROM main.leases l""",
    "members": "SELECT id AS member, name, peer_urls, client_urls, is_learner FROM main.members",
    "alarms": """
        SELECT member_id AS member,
               CASE alarm WHEN 1 THEN 'NOSPACE' WHEN 2 THEN 'CORRUPT' ELSE alarm END AS alarm
        FROM main.alarms""",
    "users": """
        SELECT name AS user, NOT no_password AS has_password,
               (SELECT group_concat(role, ',') FROM main.user_roles WHERE user = name) AS roles
        FROM main.users""",
    "permissions": """
        SELECT role, CASE kind WHEN 0 THEN 'read' WHEN 1 THEN 'write' ELSE 'readwrite' END AS permission,
               text(key) AS key, text(range_end) AS range_end
        FROM main.role_permissions""",
    "store": """
        SELECT revision, compacted_revision, applied_index, applied_term, cluster_version,
               (SELECT enabled FROM main.auth) AS authentication
        FROM main.meta""",
}
"""Name -> statement. `etcd-pyutl sql --help` has their columns."""

Value = str | int | float | bytes | None
_FILE_ERRORS = (
    apsw.IOError,
    apsw.CorruptError,
    apsw.NotADBError,
    apsw.CantOpenError,
    apsw.BusyError,
    apsw.LockedError,
    apsw.FullError,
)


class QueryFailed(StorageError):
    """The query has an error, is not allowed, or took too long."""


class Query:
    """A running query. titles: the names of the columns."""

    def __init__(self, path: str, connection: apsw.Connection, statement: str) -> None:
        """Raises QueryFailed, StorageError."""
        self._path = path
        self.titles: Sequence[str] = ()
        self._statements = 0
        cursor = connection.cursor()
        cursor.exec_trace = self._begin
        with self._translated():
            self._rows = cursor.execute(statement)
        if not self.titles:
            raise QueryFailed("expected a SELECT statement")

    def _begin(self, cursor: apsw.Cursor, statement: str, bindings: object) -> bool:
        self._statements += 1
        if self._statements > 1:
            raise QueryFailed("expected a single statement")
        self.titles = [column[0] for column in cursor.get_description()]
        return True

    def __iter__(self) -> Iterator[tuple[Value, ...]]:
        """The rows. Raises QueryFailed, StorageError."""
        with self._translated():
            yield from self._rows

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except (apsw.AuthError, apsw.ReadOnlyError):
            raise QueryFailed(f"only SELECT is possible, on {', '.join(VIEWS)}") from None
        except apsw.InterruptError:
            raise QueryFailed("the query took too long; add a condition, or use a copy of the file") from None
        except apsw.NoMemError:
            raise QueryFailed("the query needs too much memory; add a condition or a LIMIT") from None
        except _FILE_ERRORS as error:
            raise translate(error, self._path) from error
        except apsw.Error as error:
            hint = f"; the views are {', '.join(VIEWS)}" if "no such table" in str(error) else ""
            raise QueryFailed(f"{error}{hint}") from None
        except UnicodeDecodeError:
            raise QueryFailed("a text is not UTF-8: use text(COLUMN) instead of CAST") from None


@contextmanager
def query(path: str, statement: str, limit_s: float) -> Iterator[Query]:
    """Run a SELECT on the state.db at `path`, which a member may have open, for at most `limit_s` seconds.

    Raises QueryFailed, StorageError.
    """
    is_stopped, version = not os.path.exists(f"{path}-wal"), _version(path)
    connection = _open(path, time.monotonic() + limit_s)
    try:
        yield Query(path, connection, statement)
    finally:
        abandon(connection)
    # Without a journal SQLite takes no lock. A member that was also stopped again has removed its journal.
    if is_stopped and (os.path.exists(f"{path}-wal") or _version(path) != version):
        raise QueryFailed("the member was started during the query; run it again")


def _version(path: str) -> tuple[int, ...]:
    """Changes when the file at `path` is written or replaced. Empty if there is none."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns


def _views(version: int) -> Mapping[str, str]:
    """The first formats have no users."""
    if version >= FIRST_VERSION_WITH_AUTH:
        return VIEWS
    views = {name: statement for name, statement in VIEWS.items() if name not in ("users", "permissions")}
    return {**views, "store": VIEWS["store"].replace("main.auth", "(SELECT 0 AS enabled)")}


def _open(path: str, end_s: float) -> apsw.Connection:
    is_repairable = journal_link.is_repairable(path, is_of_format_1=is_of_format_1(os.path.dirname(path)))
    try:
        connection = connect_read_only(path, PLAIN_VFS if is_repairable else None)
    except apsw.Error as error:
        raise translate(error, path) from error
    try:
        check_format(
            connection,
            path,
            APPLICATION_ID,
            STATE_SCHEMA_VERSION,
            oldest_version=FORMER_VERSION,
        )
        if key_of(path) is not None:
            apsw.hard_heap_limit(_SORTED_BYTES)
        times = _Times(os.path.join(os.path.dirname(path), "times"))
        functions: dict[str, Any] = {"text": _text, "key_of": _key_of, "time_of": times.of}
        for name, function in functions.items():
            connection.create_scalar_function(name, function, 1, deterministic=True)
        for name, statement in _views(connection.pragma("user_version")).items():
            connection.execute(f"CREATE TEMP VIEW {name} AS {statement}")
        connection.pragma("query_only", True)
        connection.authorizer = _authorize
        connection.set_progress_handler(lambda: time.monotonic() > end_s, STEPS_BETWEEN_LOOKS)
    except apsw.Error as error:
        abandon(connection)
        raise translate(error, path) from error
    except BaseException:
        abandon(connection)
        raise
    return connection


def _authorize(
    action: int, first: str | None, second: str | None, database: str | None, through: str | None
) -> int:
    """Allow to read everything but the hashes of passwords. first, second: the table and the column."""
    is_secret = action == apsw.SQLITE_READ and second == "password_hash"
    return apsw.SQLITE_OK if action in _READING and not is_secret else apsw.SQLITE_DENY


def _text(value: Value) -> Value:
    """A blob as text; bytes that are not UTF-8 as \\xNN."""
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value


def _key_of(kv: Value) -> bytes | None:
    """The key in the column `kv` of a deletion."""
    try:
        return kv_pb2.KeyValue.FromString(kv).key if isinstance(kv, bytes) else None
    except DecodeError:
        return None


class _Times:
    """When revisions were made, as the member has recorded it."""

    def __init__(self, path: str) -> None:
        self._path = path

    @cached_property
    def _records(self) -> revision_times.Records:
        return revision_times.read(self._path)

    def of(self, revision: Value) -> str | None:
        """The time of a revision, as text. None if it is unknown."""
        time_ms = self._records.time_of(revision) if isinstance(revision, int) else None
        try:
            return None if time_ms is None else revision_times.shown(time_ms)
        except (OverflowError, ValueError):
            return None  # After the year 9999: the file is damaged.
