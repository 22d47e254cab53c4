"""The commands of etcd-pyctl that etcdctl does not have: history, diff, tree, edit, export, apply, top."""

from __future__ import annotations

import json
import os
import signal
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_client.past import revision_at, times_of
from tests.ctl import Done, run_ctl
from tests.limits import expiring
from tests.servers import Server, available_servers, start_server
from tests.waiting import WAIT_S, wait_until


class Store:
    """A server, and commands with it."""

    def __init__(self, kind: str, server: Server) -> None:
        self.kind = kind
        self.url = server.url

    def run(self, *arguments: str, **environment: str) -> Done:
        return run_ctl(self.url, *arguments, **environment)

    def __call__(self, *arguments: str, **environment: str) -> str:
        done = self.run(*arguments, **environment)
        # The tests share a store, and one of them compacts it.
        told = [line for line in done.stderr.splitlines() if not line.startswith("The history begins after")]
        assert (done.returncode, told) == (0, []), done
        return done.stdout

    def put(self, key: str, value: str) -> int:
        """The revision."""
        return int(json.loads(self("put", key, value, "-w", "json"))["header"]["revision"])


@pytest.fixture(scope="module", params=available_servers())
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    with start_server(request.param, tmp_path_factory.mktemp("server")) as server:
        yield Store(request.param, server)


def test_the_history_of_a_key(store: Store, tmp_path: Path) -> None:
    first = store.put("/h/a", "1")
    store.put("/h/other", "x")
    store.put("/h/a", "2\n")
    store("del", "/h/a")
    last = store.put("/h/a", "3")
    everything = f"{first} PUT 1\n{first + 2} PUT 2\\n\n{first + 3} DELETE\n{last} PUT 3\n"
    assert store("history", "/h/a") == everything
    assert "│ DELETE │" in store("history", "/h/a", "-w", "table")
    line = {
        "time": "2026-12-22T10:00:00Z",
        "user": "alice",
        "rpc": "KV/Put",
        "keys": ["/h/a"],
        "revision": last,
    }
    (tmp_path / "audit.log").write_text(json.dumps(line))
    assert store("history", "/h/a", "--audit-log", str(tmp_path / "audit.log")).count("│ alice │") == 1
    events = json.loads(store("history", "/h/a", "-w", "json"))["Events"]
    assert [event["kv"]["mod_revision"] for event in events] == [first, first + 2, first + 3, last]
    store("del", "/h/a")
    assert store("history", "/h/a") == f"{everything}{last + 1} DELETE\n", "a deleted key"
    assert store("history", "/h/none") == ""


def test_the_history_begins_with_the_last_compaction(store: Store) -> None:
    store.put("/c/a", "1")
    kept = store.put("/c/a", "2")
    middle = store.put("/c/other", "x")
    last = store.put("/c/a", "3")
    store("compaction", str(middle))
    assert store("history", "/c/a") == f"{kept} PUT 2\n{last} PUT 3\n"
    assert store("history", "/c/other") == f"{middle} PUT x\n"


def test_two_revisions_are_compared(store: Store) -> None:
    store.put("/d/changed", "one\ntwo")
    before = store.put("/d/removed", "old")
    store.put("/d/changed", "one\n2")
    store("del", "/d/removed")
    after = store.put("/d/new", "x")
    expected = [
        f"--- /d/changed (revision {before})",
        f"+++ /d/changed (revision {after})",
        "@@ -1,2 +1,2 @@",
        " one",
        "-two",
        "+2",
        "--- /dev/null",
        f"+++ /d/new (revision {after})",
        "@@ -0,0 +1 @@",
        "+x",
        f"--- /d/removed (revision {before})",
        "+++ /dev/null",
        "@@ -1 +0,0 @@",
        "-old",
    ]
    assert store("diff", "--rev", str(before), "/d/").splitlines() == expected
    assert store("diff", "--rev", str(before), "--rev", str(after), "/d/").splitlines() == expected
    assert store.run("diff", "/d/").returncode == 128


def test_keys_as_they_were_at_a_time(store: Store) -> None:
    store.put("/at/a", "first")
    refused = store.run("get", "/at/a", "--at", "2020-01-01T00:00:00Z")
    assert (refused.returncode, refused.stderr.count("\n")) == (1, 1)
    assert "not recorded the times of revisions" in refused.stderr
    assert "; give a revision: " in refused.stderr
    if store.kind != "etcd-py":
        return
    with Client(store.url) as client:
        revisions: list[int] = []

        def recorded() -> datetime | None:
            revisions.append(client.put("/at/a", str(len(revisions))).revision)
            return next(filter(None, times_of(client, revisions)), None)

        moment = wait_until(recorded, "the time of a revision")
        revision = revision_at(client, moment)
    store.put("/at/a", "last")
    at, then = (
        ("--at", moment.replace(microsecond=moment.microsecond + 1).isoformat()),
        ("--rev", str(revision)),
    )
    assert store("get", "/at/a", *at) == store("get", "/at/a", *then) != store("get", "/at/a")
    assert store("export", "/at/", *at) == store("export", "/at/", *then)
    assert store("diff", "/at/", *at) == store("diff", "/at/", *then) != ""
    assert store("tree", "/at/", *at).endswith("\n1 key\n")
    assert moment.astimezone().strftime(" %Y-%m-%d %H:%M:%S ") in store("history", "/at/a", "-w", "table")
    assert store.run("get", "/at/a", *at, *then).returncode == 128
    assert store.run("get", "/at/a", "--at", "soon").returncode == 1


def test_keys_as_a_tree(store: Store) -> None:
    for name in ("a", "b/c", "b/d/e", "b"):
        store.put(f"/t/{name}", "")
    assert store("tree", "/t/").splitlines() == [
        "/t/",
        "├── a",
        "├── b",
        "└── b/",
        "    ├── c",
        "    └── d/",
        "        └── e",
        "",
        "4 keys",
    ]
    assert "└── b/ (2 keys)" in store("tree", "/t/", "--depth", "1")
    store.put("/deep/" + "a/" * 5_000 + "b", "")
    assert store("tree", "/deep/").endswith("└── a/ (1 key)\n\n1 key\n")
    assert store("tree", "\udcff") == "\\xff\n\n0 keys\n"


def editor(folder: Path, script: str) -> str:
    path = folder / "editor"
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(path.stat().st_mode | stat.S_IXUSR)
    return str(path)


def test_a_value_is_edited(store: Store, tmp_path: Path) -> None:
    store.put("/e/a", "old")
    assert "saved at revision" in store("edit", "/e/a", EDITOR=editor(tmp_path, "sed -i s/old/new/ $1"))
    assert store("get", "/e/a") == "/e/a\nnew\n"
    assert store("edit", "/e/a", EDITOR="true") == "not changed\n"
    assert "saved" in store("edit", "/e/fresh", EDITOR=editor(tmp_path, "printf x > $1"))
    assert store("get", "/e/fresh") == "/e/fresh\nx\n"


def test_a_change_during_the_edit_is_not_overwritten(store: Store, tmp_path: Path) -> None:
    store.put("/e/b", "old")
    change = f'curl -s {store.url}/v3/kv/put -d \'{{"key": "L2UvYg==", "value": "dGhlaXJz"}}\' > /dev/null'
    done = store.run("edit", "/e/b", EDITOR=editor(tmp_path, f"{change}; printf mine > $1"))
    assert done.returncode == 1 and "-old\n+theirs\n" in done.stderr
    assert store("get", "/e/b") == "/e/b\ntheirs\n"
    path = Path(done.stderr.rpartition("--file ")[2].partition("`")[0])
    store.put("/e/b", "theirs again")
    done = store.run("edit", "/e/b", "--file", str(path), EDITOR="true")
    assert done.returncode == 1 and "-theirs\n+theirs again\n" in done.stderr
    path = Path(done.stderr.rpartition("--file ")[2].partition("`")[0])
    assert path.read_text() == "mine"
    assert "saved" in store("edit", "/e/b", "--file", str(path), EDITOR="true")
    assert store("get", "/e/b") == "/e/b\nmine\n"
    path.unlink()


def test_an_edit_that_fails_keeps_the_text(store: Store, tmp_path: Path) -> None:
    large = editor(tmp_path, "head -c 2000000 /dev/zero | tr '\\0' x > $1")
    done = store.run("edit", "/e/c", EDITOR=large)
    assert done.returncode == 1 and "too large" in done.stderr
    path = Path(done.stderr.partition("your text is in ")[2].partition("\n")[0])
    assert path.stat().st_size == 2_000_000
    path.unlink()
    failing = editor(tmp_path, f"echo $1 > {tmp_path}/name; exit 1")
    assert "Editing failed" in store.run("edit", "/e/c", EDITOR=failing).stderr
    assert not Path((tmp_path / "name").read_text().strip()).exists(), "nothing was written in it"
    assert store("edit", "/e/mistyped", EDITOR="true") == "not changed\n"
    assert store("get", "/e/mistyped") == ""


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_exported_keys_can_be_applied(store: Store, tmp_path: Path, form: str) -> None:
    for name, value in (("a", "1.10"), ("b", "x: y\n"), ("c", "")):
        store.put(f"/x/{name}", value)
    run_ctl(store.url, "put", "/x/bytes", stdin=b"\xff\x00")
    file = tmp_path / f"keys.{form}"
    file.write_text(store("export", "--as", form, "/x/"))
    assert store("apply", str(file)) == "the keys are as in the files\n"
    store("del", "/x/b")
    store.put("/x/a", "2")
    store.put("/x/more", "")
    changes = "~ /x/a\n+ /x/b\n"
    assert store("apply", str(file), "--dry-run") == changes
    refused = store.run("apply", str(file))
    assert refused.returncode == 128 and "--yes or --dry-run" in refused.stderr
    assert store("apply", str(file), "--yes") == f"{changes}2 changes made\n"
    assert store("get", "/x/bytes", "--hex") == "\\x2f\\x78\\x2f\\x62\\x79\\x74\\x65\\x73\n\\xff\\x00\n"
    assert store("get", "/x/a", "/x/b0", "--print-value-only") == "1.10\nx: y\n\n"
    assert store("get", "/x/more") == "/x/more\n\n", "only --prune deletes keys"


def test_variables_and_folders_are_applied(store: Store, tmp_path: Path) -> None:
    store.put("/v/OLD", "1")
    (tmp_path / "a.env").write_text("# a comment\nA=1\nexport B='x y'\n")
    (tmp_path / "b.json").write_text('{"C": 8080, "D": true}')
    (tmp_path / "notes.txt").write_text("is ignored")
    done = store.run("apply", str(tmp_path), "--prefix", "/v/", "--prune", "--yes")
    assert done.returncode == 0 and "notes.txt is not read" in done.stderr
    assert done.stdout == "+ /v/A\n+ /v/B\n+ /v/C\n+ /v/D\n- /v/OLD\n5 changes made\n"
    assert store("export", "--as", "env", "/v/") == "A=1\nB='x y'\nC=8080\nD=true\n"
    (tmp_path / "c.yaml").write_text("A: 2\n")
    assert "A is in another file" in store.run("apply", str(tmp_path), "--yes").stderr
    assert "--prune needs --prefix" in store.run("apply", str(tmp_path), "--prune").stderr
    (tmp_path / "c.yaml").write_text("")
    refused = store.run("apply", str(tmp_path / "c.yaml"), "--prefix", "/v/", "--prune", "--yes")
    assert refused.returncode == 128 and "has no keys" in refused.stderr


def test_many_large_values_are_applied(store: Store, tmp_path: Path) -> None:
    """Together they are larger than one request can be."""
    keys = {f"/large/{number}": "x" * 100_000 for number in range(20)}
    (tmp_path / "a.json").write_text(json.dumps(keys))
    assert "--in-parts" in store.run("apply", str(tmp_path), "--yes").stderr
    done = store.run("apply", str(tmp_path), "--yes", "--in-parts")
    assert done.returncode == 0 and done.stdout.endswith("20 changes made\n")


def test_the_state_of_the_members(store: Store) -> None:
    table = store("top", "--interval", "0.1", "--count", "2")
    assert table.count("PUTS/S") == 2 and "leader" in table
    done = store.run(
        "--endpoints", "127.0.0.1:1", "top", "--interval", "0.1", f"--command-timeout={expiring(0.3)}s"
    )
    assert "cannot connect" in done.stdout


def test_a_signal_gives_the_terminal_back(store: Store) -> None:
    terminal, other_end = os.openpty()
    command = [
        sys.executable,
        "-c",
        "from etcd_ctl import main; main()",
        "--endpoints",
        store.url,
        "top",
    ]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=other_end) as process:
        os.close(other_end)
        shown = b""
        with suppress(OSError):  # The other end is closed when the program has ended.
            while part := os.read(terminal, 65_536):
                if not shown:
                    process.terminate()
                shown += part
        assert process.wait(WAIT_S) == -signal.SIGTERM
    os.close(terminal)
    assert shown.startswith(b"\x1b[?1049h") and shown.endswith(b"\x1b[?1049l")


def test_the_speed_is_judged(store: Store) -> None:
    done = store.run("check", "perf", "--seconds", "1", "--prefix", "/p/")
    assert "Throughput" in done.stdout and done.stdout.endswith(("\nPASS\n", "\nFAIL\n"))
    assert done.returncode == (1 if done.stdout.endswith("FAIL\n") else 0)
    assert store("get", "--prefix", "/p/") == "", "its keys are deleted"
    store.put("/p/mine", "")
    done = store.run("check", "perf", "--prefix", "/p/")
    assert (done.returncode, store("get", "/p/mine")) == (3, "/p/mine\n\n")
    assert store.run("check", "perf", "--load", "huge").returncode == 4


def test_the_shell_completes_keys(store: Store) -> None:
    for name in ("/k/app/a", "/k/app/b", "/k/web"):
        store.put(name, "")
    for typed, expected in (("/k/", ["/k/app/", "/k/web"]), ("/k/app/", ["/k/app/a", "/k/app/b"])):
        words = {"COMP_WORDS": f"etcd-pyctl get {typed}", "COMP_CWORD": "2"}
        done = store("", _ETCD_PYCTL_COMPLETE="bash_complete", **words)
        assert done.splitlines() == [f"plain,{name}" for name in expected]
    assert "_ETCD_PYCTL_COMPLETE" in store("completion", "bash")
