"""Destinations as hosts have them: mounted files, default ACLs, set-group-id folders and SELinux labels."""

from __future__ import annotations

import errno
import os
import stat
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_agent.disk import attributes, paths
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_agent.model.results import APPLIED, ROLLED_BACK, UNCHANGED, FileState
from tests.unit.agent.support import (
    ROOT,
    Crash,
    CrashingFileSystem,
    Host,
    configure,
    load_config,
    snapshot,
)
from tests.unit.agent.test_complaints_operation import can_mount
from tests.waiting import WAIT_S

IN_PLACE = "in_place = true"
ORIGINAL = "the administrator's own, longer content\n"
OTHER = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def host_of(folder, template="", files=None):
    return Host(folder, configure(folder, template=template), files)


def existing(folder, mode=0o644):
    path = folder / "a.conf"
    path.write_text(ORIGINAL)
    path.chmod(mode)
    return path


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


class Observed(FileSystem):
    """Calls ``observe(what, path)`` before each step."""

    def __init__(self, observe):
        self.step = observe


# --- in_place


def test_an_open_file_follows_through_applies_and_rollbacks(tmp_path):
    path, touched = existing(tmp_path), set()
    host = host_of(tmp_path, IN_PLACE, Observed(lambda what, path: touched.add(Path(path))))
    with path.open() as mounted:

        def seen():
            return os.pread(mounted.fileno(), 100, 0).decode()

        assert (host.apply("one"), seen()) == (APPLIED, "one\n")
        assert (host.apply("BAD"), seen()) == (ROLLED_BACK, "one\n")
        assert (host.applier.roll_back(host.resource, 1).kind, seen()) == (APPLIED, ORIGINAL)
    assert {each.name for each in touched if each.parent == tmp_path} <= {"a.conf", "state"}


def test_a_rollback_keeps_the_access_that_an_administrator_has_set_since(tmp_path):
    path, host = existing(tmp_path), host_of(tmp_path, "")
    path.chmod(0o644)
    assert (host.apply("one"), host.apply("two")) == (APPLIED, APPLIED)
    path.chmod(0o600)
    assert host.applier.roll_back(host.resource, None).detail.startswith("restored generation 2;")
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("one\n", 0o600)
    assert host.applier.intact(host.resource)


def test_files_of_for_each_keep_their_inodes_back_to_before_the_first_apply(tmp_path):
    resource = f"""[resource]\nkeys = ["/app"]\n[[template]]\ncontents = "{{{{ item.value }}}}"
for_each = "/app/*"\ndest = "{tmp_path}/{{{{ item.name }}}}.conf"\n{IN_PLACE}"""
    path, host = existing(tmp_path), Host(tmp_path, load_config(tmp_path, {"app": resource}, {}))
    with path.open() as mounted:
        host.applier.run(host.resource, snapshot({"/app/a": "one", "/app/new": "two"}))
        assert (path.read_text(), (tmp_path / "new.conf").read_text()) == ("one", "two")
        host.applier.roll_back(host.resource, 1)
        assert mounted.read() == ORIGINAL and os.path.samestat(os.fstat(mounted.fileno()), path.stat())


@pytest.mark.parametrize("change", ["two", "BAD", "rollback"])
def test_a_torn_file_is_repaired_after_a_crash_at_any_step(tmp_path, change):
    def run(folder, files):
        host = host_of(folder, IN_PLACE, files)
        host.revision += 1
        host.applier.roll_back(host.resource, 1) if change == "rollback" else host.apply(change)

    def prepared(name):
        (folder := tmp_path / name).mkdir()
        existing(folder)
        host_of(folder, IN_PLACE).apply("the first")
        return folder

    run(prepared("whole"), whole := CrashingFileSystem(sys.maxsize))
    steps = [at for at, step in enumerate(whole.steps) if step.endswith("/whole/a.conf")]
    assert len(steps) >= 3, "write, truncate, sync"
    new = {"two": "two\n", "BAD": "the first\n", "rollback": ORIGINAL}[change]
    for at in steps:
        folder = prepared(str(at))
        with (folder / "a.conf").open() as mounted:
            with pytest.raises(Crash):
                run(folder, CrashingFileSystem(at))
            restarted = host_of(folder, IN_PLACE)
            restarted.executor.begin(restarted.resource).finish_pending()
            assert mounted.read() in ("the first\n", new), whole.steps[at]
            assert os.path.samestat(os.fstat(mounted.fileno()), (folder / "a.conf").stat())


def test_a_full_disk_during_the_overwrite_leaves_the_old_content(tmp_path):
    path, failures = existing(tmp_path), [OSError(errno.ENOSPC, "No space left on device")]

    def fail_once(what, _):
        if what == "truncate" and failures:
            raise failures.pop()

    with pytest.raises(FilesError, match="cannot be overwritten: No space left"):
        host_of(tmp_path, IN_PLACE, Observed(fail_once)).apply("one")
    assert path.read_text() == ORIGINAL


def test_a_secret_is_never_in_a_file_with_the_old_mode(tmp_path):
    path = existing(tmp_path)

    def check(*_):
        assert "secret" not in path.read_text() or mode_of(path) == 0o600

    assert host_of(tmp_path, f"{IN_PLACE}\nsensitive = true", Observed(check)).apply("secret") == APPLIED
    assert (path.read_text(), mode_of(path)) == ("secret\n", 0o600)


def test_a_hard_link_is_followed_only_where_no_other_user_can_make_one(tmp_path):
    (folder := tmp_path / "etc").mkdir()
    os.link(existing(folder), tmp_path / "other")
    host = host_of(folder, IN_PLACE)
    host.apply("one")
    folder.chmod(0o1777)
    with pytest.raises(FilesError, match="several hard links"):
        host.apply("two")
    assert (tmp_path / "other").read_text() == "one\n"


@needs_root
def test_a_user_overwrites_its_read_only_file_in_a_folder_that_it_cannot_list(tmp_path, monkeypatch):
    path = existing(tmp_path, 0o400)
    os.chown(path, OTHER, 0)
    tmp_path.chmod(0o711)
    monkeypatch.chdir(tmp_path)
    files = FileSystem()
    directory = os.open(tmp_path, os.O_PATH)
    # The folders above pytest's are closed to other users.
    monkeypatch.setattr(paths, "_direct", lambda name: paths.Place(os.dup(directory), "a.conf", name))
    os.seteuid(OTHER)
    try:
        files.sync_above([files.commit("./a.conf", FileState(b"new", 0o400, OTHER, 0), in_place=True)])
    finally:
        os.seteuid(0)
        os.close(directory)
    assert (path.read_text(), mode_of(path)) == ("new", 0o400)


IN_READ_ONLY_FOLDER = """
import sys
from pathlib import Path
from etcd_agent.errors import FilesError
from tests.unit.agent.support import Host, load_config
top = Path(sys.argv[1])
def host(line):
    resource = f'[resource]\\nkeys = ["/app"]\\n[[template]]\\nsrc = "a"\\ndest = "{top}/etc/a.conf"\\n{line}'
    return Host(top, load_config(top, {"app": resource}, {"a": '{{ getv("/app/value") }}'}))
try:
    host("").apply("one")
except FilesError as error:
    print(error)
print(host("in_place = true").apply("two"), host("in_place = true").apply("BAD"))
"""


@pytest.mark.skipif(not can_mount(), reason="needs the right to make a mount namespace")
def test_a_writable_mount_in_a_read_only_folder(tmp_path):
    (folder := tmp_path / "etc").mkdir()
    real, dest = existing(tmp_path), existing(folder)
    script = f"""mount --bind {folder} {folder} && mount -o remount,bind,ro {folder} &&
        mount --bind {real} {dest} && exec "$0" -c "$1" {tmp_path}"""
    command = ["unshare", "--mount", "sh", "-c", script, sys.executable, IN_READ_ONLY_FOLDER]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S)
    assert result.returncode == 0, result.stderr
    refusal, outcomes = result.stdout.splitlines()
    assert "Read-only file system" in refusal and "in_place = true" in refusal
    assert (outcomes, real.read_text()) == (f"{APPLIED} {ROLLED_BACK}", "two")


# --- ACLs


def allow(path, user, kind="access"):
    """As ``setfacl -m u:USER:r``."""
    entries = [(1, 6, -1), (2, 4, user), (4, 4, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)
    try:
        os.setxattr(path, f"system.posix_acl_{kind}", acl)
    except OSError as error:
        pytest.skip(f"no ACLs here: {error}")


def readers(path):
    """The users who can read the file only by its ACL."""
    if attributes.ACL not in os.listxattr(path) or not mode_of(path) & stat.S_IRGRP:
        return set()
    entries = struct.iter_unpack("<HHi", os.getxattr(path, attributes.ACL)[4:])
    return {who for tag, allowed, who in entries if tag == 2 and allowed & 4}


@pytest.mark.parametrize("template", ["", "sensitive = true", IN_PLACE])
@pytest.mark.parametrize("own", [set(), {4711}])
def test_a_replaced_file_gains_no_reader_from_a_default_acl(tmp_path, template, own):
    path = existing(tmp_path, 0o640)
    for user in own:
        allow(path, user)
    allow(tmp_path, OTHER, "default")

    def check(*_):
        assert all(readers(each) <= own for each in tmp_path.glob("*a.conf*"))

    host = host_of(tmp_path, template, Observed(check))
    for value in ("one", "BAD", "two"):
        host.apply(value)
        assert readers(path) == own
    path.unlink()
    host.applier.roll_back(host.resource, 1)
    assert (path.read_text(), readers(path)) == (ORIGINAL, own)


@pytest.mark.parametrize("template", ["", IN_PLACE])
def test_a_deleted_file_gets_its_acl_back(tmp_path, template):
    path, host = existing(tmp_path, 0o600), host_of(tmp_path, template)
    host.apply("one")
    allow(path, 4711)
    host.again("one")
    path.unlink()
    assert (host.again("one"), readers(path)) == (APPLIED, {4711})


@needs_root
@pytest.mark.parametrize("template", ["", IN_PLACE])
def test_the_file_of_another_user_keeps_no_acl_and_gets_none(tmp_path, template):
    path = existing(tmp_path)
    allow(path, 4711)
    os.chown(path, 4711, 0)
    allow(tmp_path, OTHER, "default")
    host_of(tmp_path, f'owner = "root"\n{template}').apply("one")
    assert (readers(path), mode_of(path)) == (set(), 0o640)


def test_a_kept_acl_does_not_bring_back_the_old_mode_for_a_moment(tmp_path):
    allow(existing(tmp_path), OTHER)

    def check(*_):
        assert all(mode_of(each) == 0o600 for each in tmp_path.glob(".a.conf*"))

    assert host_of(tmp_path, 'mode = "0600"', Observed(check)).apply("one") == APPLIED


@pytest.mark.parametrize(("template", "expected"), [("", {OTHER}), ("sensitive = true", set())])
def test_a_new_file_gets_the_default_acl_within_its_mode(tmp_path, template, expected):
    allow(tmp_path, OTHER, "default")
    host_of(tmp_path, template).apply("one")
    assert readers(tmp_path / "a.conf") == expected


# --- set-group-id folders


@needs_root
@pytest.mark.parametrize(
    ("name", "template", "group"),
    [
        ("new.conf", 'mode = "0640"', OTHER),
        ("new.conf", "sensitive = true", OTHER),
        ("new.conf", 'sensitive = true\nmode = "0640"', OTHER),
        ("sub/sub/new.conf", "make_directories = true", OTHER),
        ("new.conf", "group = 4711", 4711),
        ("a.conf", "", 0),
        ("a.conf", 'sensitive = true\nmode = "0640"', 0),
    ],
)
def test_only_a_new_file_takes_the_group_of_its_folder(tmp_path, name, template, group):
    (folder := tmp_path / "etc").mkdir()
    existing(folder, 0o600)
    os.chown(folder, 0, OTHER)
    folder.chmod(0o2750)
    resource = f'[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "a"\ndest = "{folder / name}"\n{template}'
    host = Host(tmp_path, load_config(tmp_path, {"app": resource}, {"a": '{{ getv("/app/value") }}'}))
    assert (host.apply("one"), host.again("one"), host.apply("two")) == (APPLIED, UNCHANGED, APPLIED)
    assert (folder / name).stat().st_gid == group


# --- labels


@pytest.mark.parametrize("number", [errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.EINVAL])
@pytest.mark.parametrize("selinux", ["disabled", "permissive", "enforcing", "in a container"])
def test_only_an_enforced_label_can_refuse_a_write(tmp_path, monkeypatch, selinux, number):
    path = existing(tmp_path)
    if selinux in ("permissive", "enforcing"):
        (tmp_path / "enforce").write_text(str(int(selinux == "enforcing")))

    def labels(file):
        if isinstance(file, str):
            return {attributes.LABEL: b"etc_t\0"} if file.endswith("/a.conf") else {}
        return {} if selinux == "disabled" else {attributes.LABEL: b"tmp_t\0"}

    def refuse(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(attributes, "_SELINUX_MODE", str(tmp_path / "enforce"))
    monkeypatch.setattr(attributes, "read", labels)
    monkeypatch.setattr(os, "setxattr", refuse)
    host = host_of(tmp_path)
    if selinux in ("disabled", "permissive"):
        assert (host.apply("one"), host.apply("BAD"), host.text) == (APPLIED, ROLLED_BACK, "one\n")
    else:
        with pytest.raises(FilesError, match="its SELinux label etc_t cannot be set"):
            host.apply("one")
        assert path.read_text() == ORIGINAL
