"""The folder that `etcd-py setup` and `join` give to the archive, on backup devices and network folders."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from etcd_client.certificates.cluster import Member
from etcd_fleet.setup import SetupError, host
from etcd_server.setup import archive, unit
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.owner import Owner, lock, note_owner, owner_of
from tests.live import LiveServer, in_mount_namespace
from tests.waiting import WAIT_S, wait_until

FILES = ["archive.manifest", "base-1.db", "log-1.segment"]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The default folder, which does not exist yet."""
    for module in (archive, unit):
        monkeypatch.setattr(module, "ARCHIVE", tmp_path / "backups/etcd-py")
    monkeypatch.setattr(unit, "_UNITS", tmp_path)
    monkeypatch.setattr(shutil, "chown", Mock())
    monkeypatch.setattr(host, "run", Mock())
    return archive.ARCHIVE


def unit_of(name: str, work: Path, **variables: str) -> unit.Unit:
    return unit.Unit(Member(name, ("10.0.0.2",)), {"ETCD_DATA_DIR": str(work / name), **variables}, [], [])


def fill(folder: Path, owner: Owner | None = None) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for name in FILES:
        (folder / name).touch()
    manifest.store(str(folder), manifest.Manifest("a1"))
    if owner:
        note_owner(str(folder), owner)


def configured(member: unit.Unit) -> Path:
    """Prepare the archive; returns the folder that both units get."""
    member.prepare_archive()
    member.write_drop_ins()
    (found,) = {unit._written(name, "ETCD_ARCHIVE_DIR=") for name in ("etcd-py", "etcd-py-backup")}
    assert found is not None and Path(found).is_dir()
    return Path(found)


def test_the_archive_of_a_stopped_member_stays(folder: Path, tmp_path: Path) -> None:
    fill(folder, Owner("m1", "another host"))
    second = unit_of("m2", tmp_path)
    assert second.check_archive() == folder.with_name("etcd-py-m2") and os.listdir(folder.parent) == [
        folder.name
    ]
    assert configured(second) == folder.with_name("etcd-py-m2")
    assert set(FILES) < set(os.listdir(folder))
    shutil.rmtree(folder.parent)
    assert not second.write_drop_ins(), "a later run keeps the folder, also while its device is missing"


def test_the_archive_of_a_running_earlier_version_stays(folder: Path, tmp_path: Path) -> None:
    fill(folder)
    with os.fdopen(lock(str(folder))):
        assert configured(unit_of("m2", tmp_path)) == folder.with_name("etcd-py-m2")
        with pytest.raises(SetupError, match="another member writes"):
            unit_of("m2", tmp_path, ETCD_ARCHIVE_DIR=str(folder)).check_archive()
    assert set(FILES) < set(os.listdir(folder))


@pytest.mark.parametrize("owner", [None, Owner("m2", "a lost host"), Owner("m1", socket.gethostname())])
def test_the_archive_of_a_predecessor_is_moved(folder: Path, tmp_path: Path, owner: Owner | None) -> None:
    fill(folder, owner)
    assert configured(unit_of("m2", tmp_path)) == folder
    (moved,) = folder.parent.glob("etcd-py.until-*")
    assert os.listdir(folder) == [] and set(FILES) <= set(os.listdir(moved))


def test_an_interrupted_move_is_completed(folder: Path, tmp_path: Path) -> None:
    fill(folder)
    folder.with_name("etcd-py.until").mkdir()
    (folder / FILES[0]).rename(folder.with_name("etcd-py.until") / FILES[0])
    configured(unit_of("m1", tmp_path))
    (moved,) = folder.parent.glob("etcd-py.until*")
    assert sorted(os.listdir(moved)) == FILES


def test_a_member_keeps_its_own_archive(folder: Path, tmp_path: Path) -> None:
    folder.mkdir(parents=True)
    with LiveServer(tmp_path, name="m1", data_dir=tmp_path / "m1", flags=("--archive-dir", str(folder))):
        wait_until(lambda: owner_of(str(folder)) == Owner("m1", socket.gethostname()), "the owner is noted")
        assert unit_of("m1", tmp_path).check_archive() == folder
        assert unit_of("m2", tmp_path).check_archive() != folder
    assert configured(unit_of("m1", tmp_path)) == folder
    assert os.listdir(folder.parent) == [folder.name] and manifest.load(str(folder))


@pytest.mark.parametrize("make", [Path.touch, lambda path: path.symlink_to("missing")])
def test_what_is_no_folder_is_refused(folder: Path, tmp_path: Path, make) -> None:
    folder.parent.mkdir()
    make(folder)
    with pytest.raises(SetupError, match="ETCD_ARCHIVE_DIR"):
        unit_of("m1", tmp_path).check_archive()


def scenario_mounted(kind: str, work: str) -> None:
    def mount(*words: object) -> None:
        subprocess.run(["mount", *map(str, words)], check=True, timeout=WAIT_S)

    folder, device, data_dir = Path(work, "the backups/etcd-py"), Path(work, "device"), Path(work, "data")
    folder.mkdir(parents=True)
    device.mkdir()
    mount(*(("--bind", device) if kind == "bind" else ("-t", "tmpfs", "disk")), folder)
    (folder / "lost+found").mkdir()
    with patch.object(archive, "ARCHIVE", folder), patch.object(shutil, "chown"):
        archive.prepare(archive.choose("m1", data_dir, is_fixed=False), data_dir, "etcd-py")
        assert os.listdir(folder) == ["lost+found"]
        fill(folder, Owner("m1", "another host"))
        assert archive.choose("m2", data_dir, is_fixed=False) == folder / "etcd-py-m2"
        archive.prepare(archive.choose("m1", data_dir, is_fixed=False), data_dir, "etcd-py")
        moved, left = sorted(folder.iterdir())
        assert set(FILES) < set(os.listdir(moved)) and left.name == "lost+found"
        mount("-o", "remount,bind,ro", folder)
        with pytest.raises(SetupError, match="in which root can write"):
            archive.choose("m1", data_dir, is_fixed=False)


@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a small file system needs root")
@pytest.mark.parametrize("kind", ["tmpfs", "bind"])
def test_a_device_at_the_folder(kind: str, tmp_path: Path) -> None:
    in_mount_namespace("tests.unit.setup.test_setup_archive", "scenario_mounted", kind, str(tmp_path))
