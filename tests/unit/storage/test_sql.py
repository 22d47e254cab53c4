"""Queries on state.db: the views, the formats, and what is refused."""

from __future__ import annotations

import json
import os
from array import array
from collections.abc import Iterator
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from click import ClickException

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.storage.errors import StorageError
from etcd_server.storage.revision_times import RevisionTimes
from etcd_server.storage.snapshot import make
from etcd_server.storage.sql import VIEWS, QueryFailed, query
from etcd_server.utl.sql import sql, write
from tests.unit.machine.auth_commands import READWRITE, add_role, add_user
from tests.unit.machine.machines import Lab
from tests.waiting import WAIT_S

TOO_LONG = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT max(n) FROM r"


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Of a state.db that is still open, as that of a running member."""
    folder = tmp_path_factory.mktemp("data")
    lab = Lab(folder)
    times = RevisionTimes(str(folder / "times"))
    times.note(1, 1_000)
    lab.grant(0x7F, 60)
    lab.put(b"/app/a", b"1", lease=0x7F)
    times.note(lab.machine.revision, 2_000)
    lab.put(b"/app/a", "é\n".encode(), lease=0x7F)
    lab.put(b"/app/\xff", b"\x00\xff")
    lab.delete(b"/app/\xff")
    lab.alarm(rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.NOSPACE, 0xAB)
    for command in (*add_role("reader", (READWRITE, b"/app/", b"/app0")), *add_user("bob", "reader")):
        lab.do(auth=command)
    member = rpc_pb2.Member(ID=0xAB, name="m1", peerURLs=["http://a:2380"], clientURLs=["http://a:2379"])
    change = command_pb2.ConfChange(kind=command_pb2.ConfChange.ADD_VOTER, member=member)
    lab.machine.apply_conf_change(lab.machine.applied_index + 1, 1, change)
    lab.machine.commit()
    yield str(folder / "state.db")
    times.close()
    lab.machine.database.close()


def rows(path: str, statement: str) -> list[tuple[Any, ...]]:
    with query(path, statement, WAIT_S) as found:
        return [*found]


def test_the_views(path: str) -> None:
    second = "1970-01-01T00:00:02Z"
    assert rows(path, "SELECT * FROM keys") == [
        ("/app/a", "é\n", 3, 2, 2, "7f", None, b"/app/a", "é\n".encode())
    ]
    assert rows(path, "SELECT * FROM history ORDER BY revision") == [
        ("/app/a", "PUT", "1", 2, 1, second, b"/app/a", b"1"),
        ("/app/a", "PUT", "é\n", 3, 2, None, b"/app/a", "é\n".encode()),
        ("/app/\\xff", "PUT", "\x00\\xff", 4, 1, None, b"/app/\xff", b"\x00\xff"),
        ("/app/\\xff", "DELETE", None, 5, None, None, b"/app/\xff", None),
    ]
    assert rows(path, "SELECT * FROM leases") == [("7f", 60, 1)]
    assert rows(path, "SELECT * FROM members") == [
        ("00000000000000ab", "m1", '["http://a:2380"]', '["http://a:2379"]', 0)
    ]
    assert rows(path, "SELECT * FROM alarms") == [("00000000000000ab", "NOSPACE")]
    assert rows(path, "SELECT * FROM users") == [("bob", 1, "reader")]
    assert rows(path, "SELECT * FROM permissions") == [("reader", "readwrite", "/app/", "/app0")]
    assert rows(path, "SELECT revision, compacted_revision, authentication FROM store") == [(5, -1, 0)]
    assert rows(path, "SELECT count(*) FROM keys, history") == [(4,)]
    assert rows(path, "SELECT text(5), text('a'), text(x'ff'), key_of(x'ff'), key_of(1), time_of('x')") == [
        (5, "a", "\\xff", None, None, None)
    ]


def test_the_columns_are_in_the_help(path: str) -> None:
    documented = {}
    for line in (sql.help or "").partition("Views:\n")[2].partition("\n\n")[0].splitlines():
        name, *columns = line.split()
        documented[name] = columns
    for name in VIEWS:
        with query(path, f"SELECT * FROM {name}", WAIT_S) as found:
            assert documented.pop(name) == [*found.titles]
    assert not documented


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("DELETE FROM main.current", "only SELECT is possible, on keys, history"),
        ("CREATE TABLE t (a)", "only SELECT"),
        ("DROP VIEW keys", "only SELECT"),
        ("ATTACH '/tmp/other.db' AS other", "only SELECT"),
        ("PRAGMA writable_schema = 1", "only SELECT"),
        ("VACUUM INTO '/tmp/copy.db'", "only SELECT"),
        ("BEGIN", "only SELECT"),
        ("SELECT password_hash FROM main.users", "only SELECT"),
        ("WITH users AS (SELECT * FROM main.users) SELECT * FROM users", "only SELECT"),
        ("DELETE FROM keys", "cannot modify keys because it is a view"),
        ("SELECT 1; SELECT 2", "expected a single statement"),
        ("", "expected a SELECT statement"),
        ("SELEC", 'near "SELEC": syntax error'),
        ("SELECT * FROM keyz", "no such table: keyz; the views are keys, history"),
        ("SELECT kee FROM keys", "no such column: kee"),
        ("SELECT CAST(key_blob AS TEXT) FROM history", "not UTF-8: use text"),
        ("SELECT ?", "1 bindings"),
        ("SELECT zeroblob(2000000000)", "too big"),
        ("SELECT load_extension('/tmp/x')", "not authorized|no such function|only SELECT"),
    ],
)
def test_what_is_refused(path: str, statement: str, text: str) -> None:
    with pytest.raises(QueryFailed, match=text):
        rows(path, statement)


def test_a_query_that_takes_too_long(path: str) -> None:
    with pytest.raises(QueryFailed, match="took too long"), query(path, TOO_LONG, 0.01) as found:
        assert not [*found]


def test_a_copy_stays_as_it_is(path: str, tmp_path: Path) -> None:
    copy = str(tmp_path / "copy ?#%.db")
    assert make(path, copy) is not None
    assert rows(copy, "SELECT key FROM keys") == [("/app/a",)]
    assert os.listdir(tmp_path) == ["copy ?#%.db"]
    with pytest.raises(QueryFailed, match="started during the query"), query(copy, "SELECT 1", WAIT_S):
        (tmp_path / "copy ?#%.db-wal").touch()
    os.unlink(f"{copy}-wal")
    with pytest.raises(QueryFailed, match="started during the query"), query(copy, "SELECT 1", WAIT_S):
        os.utime(copy, (1, 1))  # As a member that was started, wrote, and was stopped.


def test_damaged_times_are_unknown(path: str, tmp_path: Path) -> None:
    assert make(path, str(tmp_path / "state.db")) is not None
    for time_ms in (1 << 50, (1 << 64) - 1):
        (tmp_path / "times").write_bytes(array("Q", [time_ms, 1, time_ms, 9]).tobytes())
        assert rows(str(tmp_path / "state.db"), "SELECT time FROM keys") == [(None,)]


def test_the_formats() -> None:
    found = {}
    for form in ("table", "csv", "json"):
        output = StringIO()
        write(output, form, ("a", "b"), [("x,\n", b"\xff"), (None, 1.5)])
        found[form] = output.getvalue()
    assert found["csv"] == 'a,b\r\n"x,\n",ff\r\n,1.5\r\n'
    assert json.loads(found["json"]) == [{"a": "x,\n", "b": "ff"}, {"a": None, "b": 1.5}]
    assert r"│ x,\n │ ff  │" in found["table"]
    output = StringIO()
    write(output, "json", ("a",), [])
    assert json.loads(output.getvalue()) == []


def test_a_table_that_is_too_large() -> None:
    """A query of everything must not use the memory that the member needs."""
    taken = 0

    def rows_without_end() -> Iterator[tuple[str]]:
        nonlocal taken
        while taken < 1000:
            taken += 1
            yield ("x" * 1_000_000,)

    with pytest.raises(ClickException, match="add a LIMIT, or use -w csv"):
        write(StringIO(), "table", ("a",), rows_without_end())
    assert taken < 100


def test_a_file_of_another_kind(tmp_path: Path) -> None:
    (tmp_path / "state.db").write_bytes(b"x" * 5000)
    with pytest.raises(StorageError, match=r"damaged|not a database"):
        rows(str(tmp_path / "state.db"), "SELECT 1")
