"""The VFS of the crate `rows/` stores what SQLite's own does, with fewer writes, also when writes fail."""

import re
import resource
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import apsw
import pytest

from etcd_server.storage.directory.files import connect, copy_journal
from etcd_server.storage.extensions.rows import coalesce_next_checkpoint, yield_while_reading
from tests.waiting import WAIT_S

PUT = "INSERT OR REPLACE INTO rows VALUES (?, ?)"


def opened(path: Path) -> apsw.Connection:
    """The cache is so small that most transactions write pages before their commit."""
    connection = connect(str(path), synchronous="NORMAL", cache_size_bytes=32 << 10)
    connection.execute("CREATE TABLE IF NOT EXISTS rows (key INTEGER PRIMARY KEY, value BLOB)")
    return connection


def content(connection: apsw.Connection) -> dict[int, bytes]:
    return dict(connection.execute("SELECT key, value FROM rows").fetchall())  # type: ignore[arg-type]


def after_a_crash(path: Path) -> dict[int, bytes]:
    """What SQLite's own VFS finds in a copy of the files."""
    copy = path.with_name("copy")
    for suffix in ("", "-wal"):
        shutil.copy(f"{path}{suffix}", f"{copy}{suffix}")
    with closing(apsw.Connection(str(copy), vfs="unix")) as connection:
        assert connection.pragma("integrity_check") == "ok"
        return content(connection)


@contextmanager
def files_limited_to(size_bytes: int) -> Iterator[None]:
    """Python ignores SIGXFSZ, so writes beyond the size fail."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def transaction(connection: apsw.Connection, rows: dict[int, bytes], random: Random) -> dict[int, bytes]:
    """Random changes of `rows`, of which some are undone; returns the rows after it."""
    changed = dict(rows)
    connection.execute("BEGIN IMMEDIATE")
    for _ in range(random.randrange(12)):
        key, value = random.randrange(20), random.randbytes(random.choice([10, 3000, 9000, 70_000]))
        connection.execute("SAVEPOINT one")
        connection.execute(PUT, (key, value))
        if random.random() < 0.2:
            connection.execute("ROLLBACK TO one")
        else:
            changed[key] = value
        connection.execute("RELEASE one")
        if random.random() < 0.1:
            assert content(connection) == changed
    is_committed = random.random() < 0.7
    connection.execute("COMMIT" if is_committed else "ROLLBACK")
    return changed if is_committed else rows


@pytest.mark.parametrize("seed", range(20))
def test_connections_that_take_turns_agree_with_a_dict(tmp_path: Path, seed: int) -> None:
    path, random = tmp_path / "a.db", Random(seed)
    rows: dict[int, bytes] = {}
    with closing(opened(path)) as first, closing(opened(path)) as second, closing(opened(path)) as reader:
        pinned = None
        for _ in range(60):
            one, other = random.sample([first, second], 2)
            room_bytes = random.choice([1 << 30, random.randrange(200_000)])
            try:
                with files_limited_to(Path(f"{path}-wal").stat().st_size + room_bytes):
                    rows = transaction(one, rows, random)
            except (apsw.IOError, apsw.FullError):
                if one.in_transaction:
                    one.execute("ROLLBACK")
            if random.random() < 0.2:  # A reader lets checkpoints copy only a part.
                reader.execute("BEGIN" if pinned is None else "COMMIT")
                pinned = rows if pinned is None else None
            assert content(reader) == (rows if pinned is None else pinned)
            if random.random() < 0.3:
                coalesce_next_checkpoint(other)
                copy_journal(other)
            assert content(other) == rows
        assert after_a_crash(path) == rows


def writes() -> int:
    """The number of this thread's system calls that write."""
    found = re.search(r"syscw: (\d+)", Path("/proc/thread-self/io").read_text())
    assert found
    return int(found[1])


def test_a_megabyte_takes_few_writes(tmp_path: Path) -> None:
    with closing(connect(str(tmp_path / "a.db"), synchronous="NORMAL", cache_size_bytes=4 << 20)) as database:
        database.execute("CREATE TABLE rows (key, value)")
        before = writes()
        database.execute(PUT, (1, bytes(1 << 20)))
        coalesce_next_checkpoint(database)
        copy_journal(database)
        assert writes() - before < 50  # 780 without coalescing


CHECKPOINT_BEYOND_THE_LIMIT = """
import resource, sys
from pathlib import Path
from tests.properties.test_coalescing import PUT, coalesce_next_checkpoint, opened
path = Path(sys.argv[1])
connection = opened(path)
connection.execute(PUT, (1, b"x" * 100_000))
most_bytes = connection.pragma("page_count") * 4096 - 1
resource.setrlimit(resource.RLIMIT_FSIZE, (most_bytes, resource.RLIM_INFINITY))
coalesce_next_checkpoint(connection)
connection.wal_checkpoint()
"""


def test_the_process_ends_if_the_last_write_of_a_checkpoint_fails(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    command = [sys.executable, "-c", CHECKPOINT_BEYOND_THE_LIMIT, str(path)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert ended.returncode == 1
    reason = "File too large (os error 27)"
    assert (
        ended.stderr
        == f"etcd-py: {path}: a checkpoint failed ({reason}); check the disk before starting again\n"
    )
    assert after_a_crash(path) == {1: b"x" * 100_000}


def test_only_this_vfs_yields_while_reading_and_reads_the_same(tmp_path: Path) -> None:
    rows = {key: Random(key).randbytes(70_000) for key in range(20)}
    with closing(opened(tmp_path / "db")) as connection:
        connection.executemany(PUT, rows.items())
        assert yield_while_reading(connection)
        assert content(connection) == rows
    with closing(apsw.Connection(str(tmp_path / "db"), vfs="unix")) as connection:
        assert not yield_while_reading(connection)
