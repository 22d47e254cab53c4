"""A pass does not read or stage unchanged files again, and still notices every change to them."""

from __future__ import annotations

import json
import mmap
import os
import shutil
import stat
from pathlib import Path

import pytest

from etcd_agent import Staged, hookimpl
from etcd_agent.daemon import passes
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.generations import Generation, Generations
from etcd_agent.disk.manifest import Content, FileRecord, Manifest
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.record_file import manifest_text, read_manifest
from etcd_agent.errors import FilesError
from etcd_agent.model.results import APPLIED, ROLLED_BACK, Entry, FileState, Snapshot
from tests.unit.agent.support import Service, load_config, make_applier
from tests.waiting import wait_until

NAMES = "abc"


class Recording(FileSystem):
    def __init__(self):
        self.touched = set()

    def step(self, what, path):
        self.touched.add(path)

    def read(self, path, **options):
        self.touched.add(path)
        return super().read(path, **options)


class Checking(Service):
    """Records what its check finds in the stage, and then lets ``meddle`` loose on it."""

    def __init__(self):
        super().__init__()
        self.found = {}
        self.meddle = lambda staged: None

    @hookimpl
    def agent_validate(self, staged: Staged):
        inside = [path for path in Path(staged.directory).rglob("*") if path.is_symlink() or path.is_file()]
        self.found = {path.name: (path.read_text(), path.lstat().st_mode) for path in inside}
        self.paths = {Path(file.dest).name: Path(file.path) for file in staged.files}
        self.meddle(staged)


class Host:
    """A file for each of the keys a, b and c, after the first apply."""

    def __init__(self, folder, template=""):
        self.out, self.stage = folder / "out", folder / "state/resources/app/stage"
        self.out.mkdir()
        resource = f"""[resource]\nkeys = ["/k"]\n[[template]]\ncontents = "{{{{ item.value }}}}"
for_each = "/k/*"\ndest = "{self.out}/{{{{ item.name }}}}"\nprune = true\n{template}"""
        self.config = load_config(folder, {"app": resource}, {})
        (self.resource,) = self.config.resources
        self.files, self.service = Recording(), Checking()
        self.applier, _ = make_applier(self.config, self.service, self.files)
        self.entries, self.revision = {}, 0
        assert self.put(**{name: f"old {name}" for name in NAMES}).kind == APPLIED
        self.settle()
        self.applier.prepare_next_pass(self.resource)

    def settle(self):
        """Until the files are old enough for their signatures to be trusted."""
        paths = [str(each) for top in (self.out, self.stage) for each in top.rglob("*") if is_regular(each)]
        wait_until(lambda: all(self.files.signatures(paths).values()), "the files have signatures")

    def put(self, **values):
        self.revision += 1
        self.entries |= {f"/k/{name}": Entry(text.encode(), self.revision) for name, text in values.items()}
        self.files.touched.clear()
        return self.applier.run(self.resource, Snapshot(7, self.revision, dict(self.entries)))

    def saved(self, name):
        return self.applier.history(self.resource)[-1].states[str(self.out / name)]


def is_regular(path):
    return stat.S_ISREG(path.lstat().st_mode)


@pytest.fixture(autouse=True)
def many_files(monkeypatch):
    monkeypatch.setattr("etcd_agent.disk.stage.MANY_FILES", 2)
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def private(**texts):
    return {name: (text, stat.S_IFREG | 0o600) for name, text in texts.items()}


def test_a_change_touches_only_its_own_file_but_checks_and_generations_have_all(host):
    assert host.put(a="new").changed == (str(host.out / "a"),)
    assert {Path(path).name for path in host.files.touched} & set(NAMES) == {"a"}
    assert host.service.found == private(a="new", b="old b", c="old c")
    assert [host.saved(name).content for name in NAMES] == [b"old a", b"old b", b"old c"]


def test_the_agent_prepares_for_the_next_change_after_a_large_one(host, monkeypatch):
    prepared = []
    monkeypatch.setattr(host.applier, "prepare_next_pass", prepared.append)
    for names, count in (("a", 0), (NAMES, 1)):
        host.entries |= {f"/k/{name}": Entry(names.encode(), 9 + count) for name in names}
        keys = Snapshot(7, 9 + count, dict(host.entries))
        options = {"defer": False, "order": None, "report": lambda finished: None}
        passes.run(host.config, host.applier, host.resource, lambda keys=keys: keys, **options)
        assert len(prepared) == count


def edit_without_a_trace(path):
    before = path.stat()
    path.write_text("EDITS")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert path.stat().st_size == before.st_size


def replace_by_a_copy(path):
    copy = Path(shutil.copy2(path, path.with_name("copy")))
    edit_without_a_trace(copy)
    copy.rename(path)


def replace_by_a_link(path):
    target = path.parent.parent.parent / f"{path.parent.name}-target"
    target.write_text("EDITS")
    path.unlink()
    path.symlink_to(target)


def replace_the_folder(path):
    moved = path.parent.rename(path.parent.with_name("moved"))
    shutil.copytree(moved, path.parent)
    edit_without_a_trace(path)


@pytest.mark.parametrize("waits", [False, True], ids=["at once", "later"])
@pytest.mark.parametrize("edit", [edit_without_a_trace, replace_by_a_copy, replace_the_folder, Path.unlink])
def test_a_file_that_was_changed_by_hand_is_saved_and_repaired(host, edit, waits):
    host.put(a="second")
    edit(host.out / "b")
    if waits:
        host.settle()
    assert str(host.out / "b") in host.put(a="third").changed
    assert (host.out / "b").read_text() == "old b"
    earlier, latest = (each.states[str(host.out / "b")] for each in host.applier.history(host.resource)[-2:])
    assert earlier.content == b"old b"
    assert latest is None if edit is Path.unlink else latest.content == b"EDITS"


def test_a_changed_mode_is_noticed(tmp_path):
    host = Host(tmp_path, 'mode = "0640"')
    (host.out / "b").chmod(0o666)
    host.settle()
    host.put(a="new")
    assert (stat.S_IMODE((host.out / "b").stat().st_mode), host.saved("b").mode) == (0o640, 0o666)


def test_a_new_attribute_is_saved(host):
    try:
        os.setxattr(host.out / "b", "user.note", b"mine")
    except OSError:
        pytest.skip("this file system has no user attributes")
    host.settle()
    host.put(a="new")
    assert ("user.note", b"mine") in host.saved("b").attributes


def test_an_edit_during_the_check_survives_a_rollback(host):
    def edit(staged):
        host.service.meddle = lambda staged: None
        edit_without_a_trace(host.out / "b")

    host.service.meddle = edit
    assert host.put(a="BAD").kind == ROLLED_BACK
    assert [(host.out / name).read_text() for name in NAMES] == ["old a", "EDITS", "old c"]


def test_a_write_that_leaves_no_time_is_found_by_the_next_pass_without_a_change(host):
    with (host.out / "b").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"old b"  # only the first write to a page sets the times
        host.settle()
        host.put(a="new")
        memory[:] = b"EDITS"
        assert host.put().changed == (str(host.out / "b"),)
    assert host.saved("b").content == b"EDITS"


def test_two_destinations_that_have_become_one_file_are_refused(host):
    (host.out / "c").unlink()
    os.link(host.out / "b", host.out / "c")
    host.settle()
    for value in ("second", "third"):
        with pytest.raises(FilesError, match="are one file"):
            host.put(a=value)


def litter(path):
    path.with_name("b.orig").write_text("litter")
    (folder := path.parent.parent / "cache/deep").mkdir(parents=True)
    (folder / "file").write_text("litter")
    folder.chmod(0)


def replace_by_a_folder(path):
    path.unlink()
    path.mkdir()


@pytest.mark.parametrize(
    "meddle",
    [
        edit_without_a_trace,
        replace_by_a_copy,
        replace_by_a_link,
        replace_by_a_folder,
        replace_the_folder,
        litter,
        Path.unlink,
        lambda path: path.chmod(0o644),
        lambda path: shutil.rmtree(path.parent.parent),
    ],
)
def test_what_a_check_does_to_the_stage_reaches_nothing_else(host, meddle):
    host.service.meddle = lambda staged: meddle(host.service.paths["b"])
    host.put(a="second")
    host.service.meddle = lambda staged: None
    host.settle()
    host.applier.prepare_next_pass(host.resource)
    host.put(a="third")
    assert host.service.found == private(a="third", b="old b", c="old c")
    assert (host.out / "b").read_bytes() == host.saved("b").content == b"old b"


def test_the_stage_is_not_written_or_emptied_through_a_link(host, tmp_path):
    kept = tmp_path / "kept"
    os.link(host.service.paths["a"], kept)
    host.put(a="second")
    assert kept.read_text() == "old a"
    folder = host.service.paths["a"].parent
    elsewhere = folder.rename(tmp_path / "elsewhere")
    folder.symlink_to(elsewhere)
    host.put(a="third")
    assert {path.name: path.read_text() for path in elsewhere.iterdir()} == {
        "a": "second", "b": "old b", "c": "old c"
    }  # fmt: skip


def test_a_pruned_file_leaves_the_stage_and_few_files_need_none(host):
    del host.entries["/k/c"]
    host.put(d="new")
    assert host.service.found == private(a="old a", b="old b", d="new") and host.stage.exists()
    del host.entries["/k/d"]
    host.put()
    assert not host.stage.exists()


def test_sensitive_files_do_not_stay_in_the_stage(tmp_path):
    assert not Host(tmp_path, "sensitive = true").stage.exists()


@pytest.mark.parametrize(
    ("part_ns", "age_s", "is_signed"),
    [(1, 0.01, False), (1, 0.1, True), (0, 1.9, False), (0, 2.1, True), (1, -5, False)],
)
def test_a_file_has_no_signature_while_a_change_could_get_the_same_ctime(
    tmp_path, monkeypatch, part_ns, age_s, is_signed
):
    """``part_ns`` 0: the file system keeps whole seconds."""
    ctime_ns = 1000 * 10**9 + part_ns
    status = os.stat_result((stat.S_IFREG, *[1] * 9), {"st_ctime_ns": ctime_ns})
    with monkeypatch.context() as patch:
        patch.setattr("os.lstat", lambda path, dir_fd: status)
        patch.setattr("time.time_ns", lambda: ctime_ns + int(age_s * 10**9))
        (signature,) = FileSystem().signatures([f"{tmp_path}/a"]).values()
    assert (signature is not None) == is_signed


def test_any_file_name_survives_in_manifests_and_generations(tmp_path):
    names = ['/a"b\\', "/\udcff\t", "/é€😀", "/{}"]
    content = Content(
        1, 2, 3, "h", dict.fromkeys(names, FileRecord("00", 0o644, 1, 2, 3)), dict.fromkeys(names, 4)
    )
    manifest = Manifest("app", content, Content())
    text = manifest_text(manifest, ServiceRecord())
    assert read_manifest(text)[0] == manifest and json.loads(text)["format"] == 2
    state = FileState(b"\n\xff", 0o600, 1, 2, (('user."', b"\0"),))
    generation = Generation(1, content, 5.0, {**dict.fromkeys(names, state), "/gone": None})
    generations = Generations(FileSystem(), str(tmp_path))
    generations.save(generation)
    assert (
        generations.read(1) == generation and generations.read(1).states["/{}"].attributes == state.attributes
    )
