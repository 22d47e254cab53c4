"""The commands of docs/how-to/backups.md and docs/how-to/by-hand.md, with a running server."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from etcd_server.api.proto import rpc_pb2
from etcd_server.storage.archive import folder as archive
from etcd_server.utl.root_password import reset_root_password
from tests.archives import Member, flip, keys_of, last_entry, restored
from tests.ctl import run_ctl
from tests.integration.utl.test_restore_etcd import run
from tests.live import STATUS, LiveServer
from tests.live_cluster import LiveCluster
from tests.markdown import blocks, code, read, rows, section
from tests.waiting import wait_until

REFUSED = "of another cluster, or of this one before it was restored"
PAGE = read("docs/how-to/backups.md")
CHAPTER = section(PAGE, "Retention and verification")
CHAPTER += section(read("docs/how-to/by-hand.md"), "Restoring all members")
DOCUMENTED = "/var/backups/etcd-py"
MOMENT = "2026-07-01T12:00:00Z"


def documented() -> Iterator[list[str]]:
    """The words of each `etcd-pyutl` in the chapter."""
    for block in blocks(CHAPTER):
        for line in block.text.replace("\\\n", " ").splitlines():
            if line.startswith("$ etcd-pyutl "):
                yield shlex.split(line)[2:]


def with_each_option() -> Iterator[list[str]]:
    """The same; `restore` for a single member, with each option that selects a state."""
    for words in documented():
        if words[1] != "restore":
            yield words
            continue
        for option, _ in rows(section(PAGE, "Restoring the cluster")):
            yield [*words[:3], "--data-dir", "", *shlex.split(" ".join(code(option)))]


def test_the_commands_of_the_chapter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archived = tmp_path / "archive"
    archived.mkdir()
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3]))
    with LiveServer(tmp_path, flags=("--archive-dir", str(archived))) as server, server.calls() as calls:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        for value in (b"1", b"2", b"3"):
            revision = calls.put(b"/app/config", value).header.revision
        index = calls.call(STATUS, rpc_pb2.StatusRequest()).raftIndex
        wait_until(lambda: (last := last_entry(str(archived))[0]) and last.index >= index, "the last put")
        done = {}
        for words in with_each_option():
            name = words[1]
            words = [str(archived) if word == DOCUMENTED else word for word in words]
            if name == "restore":
                name = words[5].lstrip("-") if len(words) > 5 else "latest"
                words[4] = str(tmp_path / name)
            if name == "to-time":
                words[-1] = archive.shown(last_entry(str(archived))[1])
            done[name] = run(*words)
    assert len(done) == 7
    assert f"revision {revision}, " in done["create"]
    assert done["list"].count("\n") == 2
    assert done["verify"].startswith("complete from ") and done["verify"].count("\n") == 1
    assert f"revision {revision}, " in done["latest"] and f"revision {revision}, " in done["to-time"]
    assert "revision 3, " in done["to-revision"]
    assert f"revision {revision - 1}, " in done["before-key-change"]
    for name, value in (("latest", b"3"), ("to-revision", b"2"), ("before-key-change", b"2")):
        other = LiveServer(tmp_path, data_dir=tmp_path / name, flags=("--archive-dir", str(archived)))
        other.log_path.unlink()
        with other, other.calls() as calls:
            assert calls.get(b"/app/config") == value
            wait_until(lambda server=other: REFUSED in server.output, "the archive of the former cluster")


def test_each_restore_of_a_single_member_is_another_cluster(tmp_path: Path) -> None:
    """Agents that have followed the first restore must not take the second one for it."""
    archived = Member(tmp_path / "former", 1).live(1).archive
    printed = "".join(run("backup", "restore", archived, "--data-dir", tmp_path / name) for name in "ab")
    assert len(set(re.findall(r"member 8e9e05c52164694d of cluster (\w+)", printed))) == 2


def test_three_members_are_restored_as_printed(tmp_path: Path) -> None:
    """Each host has a copy of the archive, and they reach the state by different base copies."""
    former = Member(tmp_path / "former", 1).live(2)
    time_ms = former.now_ms - 1
    (example,) = (" ".join(words) for words in documented() if words[1] == "restore")
    with LiveCluster(tmp_path) as cluster:
        urls = {f"http://10.0.0.{at}:2380": each.peer_url for at, each in enumerate(cluster.members, 1)}
        for number, member in enumerate(cluster.members, 1):
            copy = shutil.copytree(former.archive, member.folder / "archive")
            for base in sorted(copy.glob("base-*"), reverse=True)[: number - 1]:
                flip(base, 5000)
            line = example.replace("--name m1", f"--name m{number}")
            line = line.replace("-urls http://10.0.0.1:", f"-urls http://10.0.0.{number}:")
            places = {DOCUMENTED: copy, "/var/lib/etcd-py": member.data_dir, MOMENT: archive.shown(time_ms)}
            for text, value in (urls | places).items():
                line = line.replace(text, str(value))
            words = line.split()
            run(*words)
            member.add_flags(*words[words.index("--name") :])
        cluster.start()
        expected = keys_of(former.lab, former.revisions[former.now_ms - 1000 - 10_000])
        for member in cluster.members:
            with member.calls() as calls:
                assert [(kv.key, kv.value, kv.mod_revision) for kv in calls.everything().kvs] == expected
        with cluster.members[0].calls() as first, cluster.members[2].calls() as last:
            first.put(b"new", b"1")
            assert last.get(b"new") == b"1"


def test_a_server_continues_a_damaged_archive(tmp_path: Path) -> None:
    archived = tmp_path / "archive"
    archived.mkdir()
    server = LiveServer(tmp_path, flags=("--archive-dir", str(archived)))
    with server, server.calls() as calls:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        for value in (b"kept", b"lost value", b"last"):
            revision = calls.put(b"key", value).header.revision
        assert server.stop() == 0
        (segment,) = archived.glob("log-*")
        flip(segment, segment.read_bytes().index(b"lost value"))
        restore = ("backup", "restore", archived, "--data-dir", tmp_path / "new" / "data")
        refusal = run(*restore, status=1)
        assert f"{segment}: the file is damaged" in refusal and "--allow-earlier" in refusal
        assert f"revision {revision - 2}, 1 keys" in run(*restore, "--allow-earlier")
        server.start()
        wait_until(lambda: len(archive.bases(str(archived))) == 2, "a new base copy")
        calls.put(b"key", b"after")
    assert "the archive is damaged" in server.warnings
    assert restored(archived, tmp_path / "work")[1] == [(b"key", b"after", revision + 1)]


def test_what_is_refused(tmp_path: Path) -> None:
    tmp_path.joinpath("full").mkdir()
    tmp_path.joinpath("full", "state.db").touch()
    tmp_path.joinpath("empty").mkdir()
    missing = tmp_path / "missing"
    assert "No such file" in run("backup", "verify", missing, status=1)
    assert "is ETCD_ARCHIVE_DIR set?" in run("backup", "create", "", status=128)
    assert "there is no base copy" in run("backup", "verify", tmp_path / "empty", status=1)
    restore = ("backup", "restore", tmp_path / "empty", "--data-dir")
    assert "not empty" in run(*restore, tmp_path / "full", status=1)
    assert "there is no base copy" in run(*restore, tmp_path / "new", status=1)
    assert "expected a time such as" in run(*restore, tmp_path / "new", "--to-time", "noon", status=128)
    both = ("--to-revision", 5, "--before-key-change", "a")
    assert "cannot be combined" in run(*restore, tmp_path / "new", *both, status=128)
    create = ("backup", "create", tmp_path / "empty", "--timeout", 0)
    assert "does a server write there" in run(*create, status=1)


def test_some_keys_are_restored_without_a_login_of_that_time(tmp_path):
    archived = tmp_path / "archive"
    archived.mkdir()
    with LiveServer(tmp_path, flags=("--archive-dir", str(archived), "--bcrypt-cost=4")) as server:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        for words in (("put", "/shop/motd", "hello"), ("user", "add", "root:forgotten"), ("auth", "enable")):
            assert run_ctl(server.url, *words).returncode == 0
        assert server.stop() == 0
    scratch = tmp_path / "scratch"
    run("backup", "restore", archived, "--data-dir", scratch)
    reset = CliRunner().invoke(reset_root_password, ["--data-dir", str(scratch)], input="chosen\n")
    assert reset.exit_code == 0, reset.output
    with LiveServer(tmp_path, data_dir=scratch) as member:
        export = ("--user", "root:chosen", "export", "/shop/")
        wait_until(lambda: "hello" in run_ctl(member.url, *export).stdout, "root has the new password")
