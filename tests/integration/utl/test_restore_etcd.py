"""From a real etcd to etcd-py: by a snapshot, and by the data directory of a stopped etcd."""

from __future__ import annotations

import itertools
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import bcrypt
import grpc
import pytest
from click.testing import CliRunner

from etcd_client import Client
from etcd_server.api.proto import rpc_pb2
from etcd_server.utl.main import commands
from tests.ctl import run_ctl
from tests.etcd_programs import Programs, newest_utility, releases
from tests.integration.server.test_snapshot_rpc import add_users, content, fill, log_in, save
from tests.live import STATUS, Calls, LiveServer
from tests.servers import RealEtcd, Server, available_servers, start_server
from tests.unit.server.test_restore import rows
from tests.waiting import WAIT_S, wait_until


def run(*words: object, status: int = 0) -> str:
    """Run `etcd-pyutl`; returns its output, or its complaint, which is one line."""
    command = [sys.executable, "-m", "etcd_server.utl.main", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert done.returncode == status, done.stderr
    if status:
        assert done.stdout == "" and done.stderr.count("\n") == 1 and done.stderr.startswith("Error: ")
        return done.stderr
    return done.stdout


def promoted(calls: Calls, request: rpc_pb2.MemberPromoteRequest) -> bool:
    try:
        calls.call("/etcdserverpb.Cluster/MemberPromote", request)
    except grpc.RpcError as error:
        assert "can only promote a learner member which is in sync" in str(error)
        return False
    return True


def flags_of(server: Server) -> list[object]:
    return [
        *("--data-dir", server.data_dir, "--name", server.name),
        *("--initial-cluster", f"{server.name}={server.peer_url}"),
        *("--initial-advertise-peer-urls", server.peer_url),
    ]


@pytest.mark.parametrize("etcd", releases(), ids=lambda etcd: etcd.version)
def test_a_member_takes_over_the_data_of_an_etcd(etcd: Programs, tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    saved = tmp_path / "saved.db"
    with Server([str(etcd.folder / "etcd")], tmp_path / "etcd") as real, Calls(real.address) as calls:
        fill(calls)
        add_users(calls)
        log_in(calls, "root", "secret")
        expected = content(calls)
        etcd.run("etcdctl", "--endpoints", real.url, "--user", "root:secret", "snapshot", "save", saved)
    for name, words in (
        ("restored", ("snapshot", "restore", saved)),
        ("imported", ("import", real.data_dir)),
    ):
        (tmp_path / name).mkdir()
        server = LiveServer(tmp_path / name)
        run(*words, *flags_of(server))
        with server, server.calls() as calls:
            log_in(calls, "root", "secret")
            assert content(calls) == expected, name
            assert calls.put(b"new", b"").header.revision == expected["hash"][2] + 1
            log_in(calls, "reader", "word")
            assert calls.get(b"many/000") == b"value 0"


@pytest.mark.parametrize("etcd", releases(), ids=lambda etcd: etcd.version)
def test_a_crashed_etcd_loses_nothing(etcd: Programs, tmp_path: Path) -> None:
    """Changes of every kind that were made right before SIGKILL are only in the log."""
    (tmp_path / "etcd").mkdir()
    with Server([str(etcd.folder / "etcd")], tmp_path / "etcd") as real, Calls(real.address) as calls:
        # Nothing is written to the database between two commits, which depend on time or 10,000 changes.
        real.stop()
        real.add_flags("--backend-batch-interval", "1h")
        real.start()
        fill(calls)
        add_users(calls)
        log_in(calls, "root", "secret")
        calls.put(b"last", b"1")
        expected = content(calls)
        real.kill()
    server = LiveServer(tmp_path)
    told = run("import", real.data_dir, *flags_of(server))
    assert f"revision {expected['hash'][2]}, {len(expected['keys'])} keys, 1 leases" in told
    with server, server.calls() as calls:
        log_in(calls, "root", "secret")
        assert content(calls) == expected


@pytest.mark.parametrize("etcd", releases(), ids=lambda etcd: etcd.version)
def test_a_crashed_etcd_with_a_log_directory(etcd: Programs, tmp_path: Path) -> None:
    """It gives the same cluster as its snapshot, also with a higher revision, and keeps a new password."""
    log, saved = tmp_path / "log", tmp_path / "saved.db"
    program, flags = [str(etcd.folder / "etcd")], ("--wal-dir", str(log), "--backend-batch-interval", "1h")
    with Server(program, tmp_path, flags=flags) as real, Calls(real.address) as calls:
        calls.put(b"a", b"1")
        calls.put(b"a", b"2")
        real.kill()
        shutil.copytree(real.data_dir, tmp_path / "crashed")
        shutil.copytree(log, tmp_path / "crashed-log")
        real.start()
        etcd.run("etcdctl", "--endpoints", real.url, "snapshot", "save", saved)
        etcd.run("etcdctl", "--endpoints", real.url, "user", "add", "app:word")
        real.kill()
    numbers = itertools.count()

    def imported(*words: object) -> tuple[str, list[Any]]:
        """The IDs and figures, and the rows of the state that raft and logins depend on."""
        new = tmp_path / f"new{next(numbers)}"
        done = CliRunner().invoke(commands, ["import", *map(str, words), "--data-dir", str(new)])
        assert done.exit_code == 0, done.output
        found = rows(new, "SELECT applied_index FROM meta; SELECT password_hash FROM users")
        return done.stdout.partition(": ")[2], found

    crashed = (tmp_path / "crashed", "--source-wal-dir", tmp_path / "crashed-log")
    for bump in ((), ("--bump-revision", 1000, "--mark-compacted")):
        assert imported(*crashed, *bump) == imported(saved, *bump)
    figures, found = imported(real.data_dir, "--source-wal-dir", log)
    assert "revision 3, 1 keys, 0 leases, 1 users" in figures
    assert bcrypt.checkpw(b"word", found[1][0].encode())
    assert imported(real.data_dir, "--wal-dir", log) == (figures, found), "as on etcd's own command line"
    assert not list(log.glob("raft.db*"))


def test_a_log_directory_that_is_missing_or_wrong(tmp_path: Path) -> None:
    program = [str(releases()[0].folder / "etcd")]
    one, other = (
        Server(program, tmp_path, name=name, flags=("--wal-dir", str(tmp_path / name))) for name in "ab"
    )
    with one, other:
        pass
    words = ("import", one.data_dir, "--data-dir", tmp_path / "new")
    assert "give that as --source-wal-dir" in run(*words, status=1)
    assert "no *.wal files" in run(*words, "--source-wal-dir", tmp_path, status=1)
    assert "the --wal-dir of the same etcd" in run(*words, "--source-wal-dir", tmp_path / "b", status=1)
    assert not (tmp_path / "new").exists()


def test_the_figures_are_those_of_etcdutl(tmp_path: Path) -> None:
    etcd = newest_utility()
    if etcd is None:
        pytest.skip("etcdutl is not installed")
    saved = tmp_path / "saved.db"
    with LiveServer(tmp_path) as server, server.calls() as calls:
        fill(calls)
        etcd.run("etcdctl", "--endpoints", server.url, "snapshot", "save", saved)
    if etcd.version < "3.6":
        # It counts the entries of all buckets as keys, and has no version and no hashkv.
        theirs = json.loads(etcd.run("etcdutl", "snapshot", "status", saved, "-w", "json"))
        ours = json.loads(run("snapshot", "status", saved, "-w", "json"))
        del theirs["totalKey"]
        assert ours.items() >= theirs.items()
        return
    for form in ("simple", "json", "fields") + (("table",) if etcd.version >= "3.7" else ()):
        theirs = etcd.run("etcdutl", "snapshot", "status", saved, "-w", form)
        assert run("snapshot", "status", saved, "-w", form) == theirs
    ours = run("-w", "json", "hashkv", saved)
    assert json.loads(ours) == json.loads(etcd.run("etcdutl", "hashkv", saved, "-w", "json"))


def test_the_status_of_a_snapshot_with_a_wrong_checksum_fails(tmp_path: Path) -> None:
    saved = tmp_path / "saved.db"
    with start_server("etcd-py", tmp_path) as server:
        assert run_ctl(server.url, "snapshot", "save", str(saved)).returncode == 0
    run("snapshot", "status", saved)
    saved.write_bytes(saved.read_bytes()[:-32] + bytes(32))
    assert "expected sha256" in run("snapshot", "status", saved, status=1)


def test_what_cannot_be_used_is_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(512 + 32))
    target = ("--data-dir", tmp_path / "new")
    assert "No such file" in run("snapshot", "restore", tmp_path / "none", *target, status=1)
    assert "expected sha256" in run("snapshot", "restore", tmp_path / "file", *target, status=1)
    assert "not a database" in run("snapshot", "status", tmp_path / "file", status=1)
    assert "missing hash" in run("snapshot", "restore", Path(__file__), *target, status=1)
    assert "not the data directory" in run("import", tmp_path, *target, status=1)
    assert "--mark-compacted" in run("import", tmp_path / "file", "--bump-revision", 5, *target, status=128)
    assert "--help" in run("version", "--nonsense", status=1)
    assert "not one of" in run("-w", "xml", "version", status=4)


def test_a_member_that_is_added_later_gets_the_restored_state(tmp_path: Path) -> None:
    """The log of a restored member begins behind its state, so another one needs a snapshot."""
    with LiveServer(tmp_path, name="old") as server, server.calls() as calls:
        fill(calls)
        expected = content(calls)
        path = tmp_path / "saved.db"
        with path.open("wb") as file:
            file.writelines(part.blob for part in save(calls))
    first = LiveServer(tmp_path, name="first")
    run("snapshot", "restore", path, *flags_of(first))
    with first, first.calls() as calls:
        second = LiveServer(tmp_path, name="second")
        request = rpc_pb2.MemberAddRequest(peerURLs=[second.peer_url], isLearner=True)
        added = calls.call("/etcdserverpb.Cluster/MemberAdd", request).member
        cluster = f"first={first.peer_url},second={second.peer_url}"
        second.add_flags("--initial-cluster", cluster, "--initial-cluster-state", "existing")
        with second, second.calls() as others:
            assert len(save(others)) > 2  # a learner has snapshots, too
            promotion = rpc_pb2.MemberPromoteRequest(ID=added.ID)
            wait_until(lambda: promoted(calls, promotion), "the learner is ready")
            # The leader answers before the learner has applied its promotion.
            wait_until(lambda: not others.call(STATUS, rpc_pb2.StatusRequest()).isLearner, "it is a voter")
            assert content(others) == content(calls) == expected


@pytest.mark.parametrize("snapshot_count", [2, 10_000], ids=["in a snapshot", "in the log"])
def test_keys_of_the_v2_api_are_not_left_behind_unasked(snapshot_count: int, tmp_path: Path) -> None:
    if "3.4" not in available_servers():
        pytest.skip("etcd 3.4 is not installed")
    real = RealEtcd("3.4", tmp_path, flags=("--enable-v2", f"--snapshot-count={snapshot_count}"))
    with real, Client(real.url) as client:
        keys = client.keys_v2()
        for key in ("/a/gone", "/b/copied", "/c/left"):
            keys.request("PUT", key, value="1")
        keys.request("PUT", "/a/expiring", value="1", ttl=600)
        keys.request("DELETE", "/a/gone")
        for _ in range(5):
            client.put("/b/copied", "1")
    words = ("import", real.data_dir, "--data-dir", tmp_path / "new")
    assert "keys of the v2 API, such as /c/left;" in run(*words, status=1)
    assert not (tmp_path / "new").exists()
    run(*words, "--leave-v2")
