"""Many files share their syncs and one saved generation; none of them is renamed before it is durable."""

from __future__ import annotations

import errno
import json
import os
from pathlib import Path

import pytest

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generation, Generations
from etcd_agent.disk.manifest import Content
from etcd_agent.errors import FilesError
from etcd_agent.model.results import APPLIED, ROLLED_BACK, FileState
from tests.unit.agent.support import CrashingFileSystem, Service, load_config, make_applier, snapshot

COUNT = 70  # more than one batch


def test_more_files_than_a_batch_are_replaced_and_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    out = tmp_path / "out"
    template = f'src = "a"\nfor_each = "/a/*"\ndest = "{out}/{{{{ item.name }}}}"\nmake_directories = true'
    resource = f'[resource]\nkeys = ["/a"]\n[[template]]\n{template}'
    config = load_config(tmp_path, {"app": resource}, {"a": "{{ item.value }}"})
    files = CrashingFileSystem(10**6)
    applier, _ = make_applier(config, Service(), files)

    def apply(value: str, revision: int) -> str:
        values = {f"/a/{number}": f"{value} {number}" for number in range(COUNT)}
        return applier.run(config.resources[0], snapshot(values, revision)).kind

    def sync(descriptor: int) -> None:
        if os.readlink(f"/proc/self/fd/{descriptor}").startswith(f"{out}/.7."):
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    assert apply("old", 10) == APPLIED
    steps = [step.split(f" {out}")[0] for step in files.steps if f" {out}" in step]
    assert steps.count("sync") == COUNT
    assert steps[-COUNT - 1 :] == [*["rename"] * COUNT, "sync directory"]
    old = {path.name: path.read_text() for path in out.iterdir()}
    assert old == {str(number): f"old {number}" for number in range(COUNT)}
    assert apply("BAD", 11) == ROLLED_BACK
    monkeypatch.setattr("os.fsync", sync)
    with pytest.raises(FilesError, match="out/7: cannot be written: Input/output error"):
        apply("new", 12)
    assert {path.name: path.read_text() for path in out.iterdir()} == old


def test_a_generation_that_is_cut_short_is_refused(tmp_path: Path) -> None:
    generations = Generations(FileSystem(), str(tmp_path))
    states = {"/a": FileState(b"\n\xff", 0o600, 1, 2), "/b": None, "/c": FileState(b"c\n", 0o644, 0, 0)}
    generations.save(Generation(1, Content(), 5.0, states))
    assert generations.read(1) == Generation(1, Content(), 5.0, states)
    path = tmp_path / "1.saved"
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(FilesError, match="damaged: it ends within /c"):
        generations.read(1)


def test_the_generations_of_earlier_versions_are_read_and_removed(tmp_path: Path) -> None:
    (tmp_path / "1").mkdir()
    (tmp_path / "2.partial").mkdir()
    (tmp_path / "1/0").write_text("old")
    index = [{"dest": "/a", "file": "0", "mode": 0o644, "uid": 0, "gid": 0}, {"dest": "/b", "file": None}]
    document = {"content": {"files": {}}, "applied_at": 5.0, "files": index}
    (tmp_path / "1/index.json").write_text(json.dumps(document, indent=1))
    generations = Generations(FileSystem(), str(tmp_path))
    generations.save(Generation(2, Content(), 6.0, {}))
    assert generations.numbers() == [1, 2]
    assert generations.read(1).states == {"/a": FileState(b"old", 0o644, 0, 0), "/b": None}
    generations.keep(1)
    assert [path.name for path in tmp_path.iterdir()] == ["2.saved"]


def test_only_an_undamaged_generation_counts_for_its_hash(tmp_path: Path) -> None:
    generations = Generations(FileSystem(), str(tmp_path))
    generations.save(Generation(1, Content(hash="abc"), 5.0, {"/def": FileState(b"text", 0o600, 0, 0)}))
    assert generations.has_hash("abc")
    assert not generations.has_hash("def") and not generations.has_hash("123")
    path = tmp_path / "1.saved"
    path.write_bytes(path.read_bytes()[:-1])
    assert not generations.has_hash("abc")
