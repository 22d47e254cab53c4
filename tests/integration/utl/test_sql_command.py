"""`etcd-pyutl sql` on the data of a member that runs, was killed, or is stopped."""

from __future__ import annotations

import json
import signal
from pathlib import Path

from tests.integration.utl.test_restore_etcd import run
from tests.live import LiveServer
from tests.waiting import wait_until


def test_queries_on_a_member(tmp_path: Path) -> None:
    with LiveServer(tmp_path) as server:
        directory = ("--data-dir", server.data_dir)

        def value() -> str:
            """Of the key /app/a, as committed by the member."""
            found = json.loads(
                run("sql", "SELECT value FROM keys WHERE key = '/app/a'", *directory, "-w", "json")
            )
            return str(found[0]["value"]) if found else ""

        with server.calls() as calls:
            for expected in ("1", "2"):
                calls.put(b"/app/a", expected.encode())
                wait_until(lambda wanted=expected: value() == wanted, "the commit of the state")
        server.signal(signal.SIGKILL)
        server.wait_for_exit()
        assert value() == "2"
        server.start()
        assert server.calls().get(b"/app/a") == b"2"
        assert "only SELECT is possible" in run("sql", "DELETE FROM main.current", *directory, status=1)
        assert "took too long" in run(
            "sql",
            "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT max(n) FROM r",
            *directory,
            *("--timeout", 0.1),
            status=1,
        )
    assert value() == "2"
    assert run("-w", "json", "sql", "SELECT 1 AS a", *directory) == '[\n{"a": 1}\n]\n'
    assert run("sql", "SELECT 'x' AS a", *directory, "-w", "csv") == "a\nx\n"
    assert "No such file; expected --data-dir" in run("sql", "SELECT 1", "--data-dir", tmp_path, status=1)
    assert server.verify().returncode == 0
