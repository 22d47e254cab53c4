"""The hooks of a pass share one reading of nginx's files, and still see each change of them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from etcd_agent.containers.files import HostFiles
from tests.unit.agent.support import nginx_module, write_tree
from tests.waiting import wait_until

FILES = {
    "nginx.conf": "include sites/*; include extra; include link;",
    "sites/a": "a;",
    "sites/b": "b;",
    "future": "old;",
    "other": "other;",
}


@pytest.fixture
def reads(tmp_path: Path) -> Iterator[mock.Mock]:
    """Write the files, wait until they have signatures, and count how often any is read."""
    write_tree(tmp_path, FILES)
    (tmp_path / "link").symlink_to("future")
    wait_until(lambda: all(HostFiles().signature(f"{tmp_path}/{name}") for name in FILES), "signatures")
    with mock.patch.object(HostFiles, "read", autospec=True, side_effect=HostFiles.read) as read:
        yield read


def shared(folder: Path, **contents: bytes):
    by_dest = {f"{folder}/{name}": content for name, content in contents.items()}
    return nginx_module("configuration").Configuration.shared(f"{folder}/nginx.conf", by_dest)


def words(configuration) -> str:
    return " ".join(each.name for each in configuration.directives() if each.name != "include")


def test_unchanged_files_are_read_once(tmp_path: Path, reads: mock.Mock) -> None:
    assert {words(shared(tmp_path, future=b"new;")) for _ in range(4)} == {"a b new"}
    assert reads.call_count == 3


def test_they_are_read_again_after_a_while(tmp_path: Path, reads: mock.Mock, monkeypatch) -> None:
    monkeypatch.setattr(nginx_module("configuration"), "_SHARED_S", 0)
    for _ in range(2):
        shared(tmp_path, future=b"new;")
    assert reads.call_count == 6


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda folder: (folder / "sites/a").write_text("c;"), "c b new"),
        (lambda folder: (folder / "sites/a").unlink(), "b new"),
        (lambda folder: (folder / "sites/c").write_text("c;"), "a b c new"),
        (lambda folder: (folder / "other").rename(folder / "sites/b"), "a other new"),
        (lambda folder: (folder / "extra").write_text("extra;"), "a b extra new"),
        (lambda folder: ((folder / "link").unlink(), (folder / "link").symlink_to("other")), "a b other"),
    ],
)
def test_each_change_on_disk_is_seen(tmp_path: Path, reads: mock.Mock, change, expected: str) -> None:
    assert words(shared(tmp_path, future=b"new;")) == "a b new"
    change(tmp_path)
    assert words(shared(tmp_path, future=b"new;")) == expected


def test_the_old_and_the_new_files_are_each_parsed_and_described_once(tmp_path: Path) -> None:
    write_tree(tmp_path, {"nginx.conf": "include a;", "a": "old;"})
    grammar, describe = nginx_module("grammar"), mock.Mock(side_effect=words)
    with mock.patch.object(grammar, "statements", wraps=grammar.statements) as parse:
        for _ in range(2):
            assert shared(tmp_path).derived(describe) == "old"
            assert shared(tmp_path, a=b"new;").derived(describe) == "new"
        (tmp_path / "a").write_text("new;")
        on_disk = shared(tmp_path)
        assert on_disk.derived(describe) == "new"
    assert (parse.call_count, describe.call_count) == (3, 2)
    assert all(map(on_disk.is_on_disk, on_disk.files.values()))
