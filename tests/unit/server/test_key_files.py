"""A member notices that a key file would no longer open its data."""

import os
from contextlib import closing

import pytest

from etcd_server.runtime import key_files
from etcd_server.storage.encryption import DataKey
from tests.waiting import wait_until


@pytest.mark.parametrize(
    "harm",
    [
        lambda path: path.write_text(DataKey.random().to_hex()),
        lambda path: path.write_text(""),
        lambda path: path.chmod(0o666),
        os.unlink,
    ],
    ids=["another key", "emptied", "opened to all", "deleted"],
)
def test_a_changed_key_file_counts_until_it_is_back(harm, tmp_path, monkeypatch):
    monkeypatch.setattr(key_files, "INTERVAL_S", 0.01)
    key, path = DataKey.random(), tmp_path / "data.key"

    def write():
        path.write_text(key.to_hex())
        path.chmod(0o600)

    write()
    with closing(key_files.KeyFiles([(str(path), key), ("", None)], print)) as files:
        harm(path)
        wait_until(lambda: files.count_changed() == 1, "the change is noticed")
        write()
        wait_until(lambda: files.count_changed() == 0, "the file is back")
