"""Resources and processes may create the same directory at the same time."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_agent.adopt.settings_files import make_folder
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError


@pytest.mark.parametrize(
    ("mode", "moment"), [(0o700, "mkdir"), (0o755, "mkdir"), (0o755, "chmod"), (0o755, "rename")]
)
def test_another_writer_creates_the_parent_first(tmp_path: Path, mode: int, moment: str) -> None:
    class Overtaken(FileSystem):
        def step(self, what: str, path: str) -> None:
            if what == moment:
                FileSystem().make_directory(f"{tmp_path}/shared/other", mode)

    Overtaken().make_directory(f"{tmp_path}/shared/own", mode)
    modes = {str(path.relative_to(tmp_path)): path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}
    assert modes == dict.fromkeys(("shared", "shared/other", "shared/own"), mode)


@pytest.mark.parametrize("mode", [0o700, 0o755])
def test_a_file_in_the_way_is_an_error(tmp_path: Path, mode: int) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(FilesError, match="cannot be made"):
        FileSystem().make_directory(f"{tmp_path}/file", mode)


def test_an_undo_keeps_the_folder_of_a_faster_command(tmp_path: Path, monkeypatch) -> None:
    mkdir = Path.mkdir
    monkeypatch.setattr(Path, "mkdir", lambda path, mode: [mkdir(path, mode) for _ in range(2)])
    with ExitStack() as undo:
        assert not make_folder(tmp_path / "conf.d", undo)
    assert (tmp_path / "conf.d").is_dir()
