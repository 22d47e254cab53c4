"""A pass reads its manifest and record once for each write, and never goes by an outdated one."""

from collections import Counter
from pathlib import Path

import pytest

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.ownership import Owners
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import FilesError
from etcd_agent.model.service import Owed

OWED = ServiceRecord(owed=Owed.RELOAD)


class Counting(FileSystem):
    def __init__(self):
        self.reads = Counter()
        self.after_read = self.after_write = lambda: None

    def read(self, path, **options):
        self.reads[Path(path).name] += 1
        state = super().read(path, **options)
        then, self.after_read = self.after_read, lambda: None
        then()
        return state

    def write_private(self, path, content):
        super().write_private(path, content)
        self.after_write()


def folder_in(path, files):
    return StateFolder(files, str(path), "app", Owners([], lambda resource: ()))


def test_a_pass_reads_again_only_for_a_write(tmp_path):
    state = folder_in(tmp_path, files := Counting())
    with state.in_pass():
        assert state.record() == state.record() == ServiceRecord()
        assert files.reads["manifest.json"] == 1
        state.save_record(OWED)
        assert state.record() == OWED
        assert files.reads["manifest.json"] == 2


def test_a_change_between_passes_is_read(tmp_path):
    state, other = folder_in(tmp_path, Counting()), folder_in(tmp_path, Counting())
    with state.in_pass():
        assert state.record() == ServiceRecord()
    other.save_record(OWED)
    assert state.record() == OWED
    with state.in_pass():
        assert state.record() == OWED


def test_a_write_that_has_failed_in_the_middle_is_read(tmp_path):
    def fail():
        raise FilesError("no space left")

    state = folder_in(tmp_path, files := Counting())
    files.after_write = fail
    with state.in_pass():
        with pytest.raises(FilesError):
            state.save_record(OWED)
        assert state.record() == OWED


def test_a_read_that_a_write_overtakes_is_not_kept(tmp_path):
    state = folder_in(tmp_path, files := Counting())
    manifest = state.manifest()
    with state.in_pass():
        files.after_read = lambda: state.save(manifest, OWED)
        assert state.record() == ServiceRecord()
        assert state.record() == OWED
