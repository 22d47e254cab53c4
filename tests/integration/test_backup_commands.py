"""The commands of docs/backups.md, with a running server."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.storage.archive import folder as archive
from tests.integration.test_restore_etcd import run
from tests.live import LiveServer, wait_until
from tests.markdown import blocks, code, read, rows, section

REFUSED = "of another cluster, or of this one before it was restored"
CHAPTER = section(read("docs/backups.md"), "Backups")
DOCUMENTED = "/var/backups/etcd-py"


def documented() -> Iterator[list[str]]:
    """The words of each `etcd-pyutl` in the chapter; `restore` with each of its options."""
    for block in blocks(CHAPTER):
        for line in block.text.splitlines():
            if line.startswith("$ etcd-pyutl backup restore "):
                words = shlex.split(line)[2:]
                for option, _ in rows(CHAPTER):
                    yield [*words[: words.index("--to-time")], *shlex.split(" ".join(code(option)))]
            elif line.startswith("$ etcd-pyutl "):
                yield shlex.split(line)[2:]


def test_the_commands_of_the_chapter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archived = tmp_path / "archive"
    archived.mkdir()
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    with LiveServer(tmp_path, flags=("--archive-dir", str(archived))) as server, server.calls() as calls:
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        for value in (b"1", b"2", b"3"):
            revision = calls.put(b"/app/config", value).header.revision
        wait_until(lambda: archive.last_entry(str(archived))[0] is not None, "the archive has entries")
        done = {}
        for words in documented():
            name = words[1]
            words = [str(archived) if word == DOCUMENTED else word for word in words]
            if name == "restore":
                name = words[5].lstrip("-") if len(words) > 5 else "latest"
                words[4] = str(tmp_path / name)
            if name == "to-time":
                words[-1] = archive.shown(archive.last_entry(str(archived))[1])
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
