"""Folders become values and folders again, whatever their files are called and contain."""

import os
import random

import pytest

from etcd_client.errors import InputError
from etcd_common import whole_files
from etcd_ctl.data.whole_files import read_files, write_files

SIGNS = ["a", "B", " ", "ä", "\n", "*", "[", "{{", "%H", "\udcff", "-", "'", "\\", ",", "$x", "."]


def tree(folder):
    return {
        str(path.relative_to(folder)): path.resolve().relative_to(folder)
        if path.is_symlink()
        else path.read_bytes()
        for path in folder.rglob("*")
        if not path.is_dir()
    }


@pytest.mark.parametrize("seed", range(20))
def test_a_folder_returns_with_the_same_bytes_and_links(tmp_path, seed):
    choice, files = random.Random(seed), []
    for number in range(12):
        parts = ["d" + "".join(choice.choices(SIGNS, k=2)) for _ in range(choice.randrange(3))]
        path = tmp_path.joinpath("in", *parts, f"f{number}" + "".join(choice.choices(SIGNS, k=3)))
        path.parent.mkdir(parents=True, exist_ok=True)
        if files and choice.random() < 0.3:
            target = choice.choice(files)
            path.symlink_to(choice.choice([target, os.path.relpath(target, path.parent)]))
        else:
            path.write_bytes(choice.choice([b"", b"\xef\xbb\xbfa\r\n", b"!!str x", choice.randbytes(50)]))
        files.append(path)
    values = read_files(tmp_path / "in", lambda name: False).values
    write_files(tmp_path / "out", values)
    assert tree(tmp_path / "out") == tree(tmp_path / "in") and len(values) == len(files)
    assert write_files(tmp_path / "out", values) == []


@pytest.mark.parametrize(
    "values",
    [
        {"../outside": b""},
        {"/outside": b""},
        {".git/hooks/pre-commit": b""},
        {"a": b"", "a/b": b""},
        {"a": whole_files.link_value("../outside")},
        {"present": b"other"},
        {"link/outside": b""},
    ],
    ids=str,
)
def test_an_export_writes_nothing_outside_or_over_a_file(tmp_path, values):
    (out := tmp_path / "out").mkdir()
    (out / "present").write_text("mine")
    (out / "link").symlink_to(tmp_path)
    with pytest.raises(InputError, match="nothing was written"):
        write_files(out, {"first": b"", **values})
    assert (sorted(os.listdir(out)), os.listdir(tmp_path)) == (["link", "present"], ["out"])


def test_what_the_hosts_would_miss_is_refused_by_name(tmp_path):
    (tmp_path / ".gitmodules").write_text('[submodule "a"]\n\tpath = edge/vendor\n')
    for name in ("vendor", "emptied"):
        (tmp_path / "edge" / name).mkdir(parents=True)
    (tmp_path / "edge/outside").symlink_to("../.gitmodules")
    (tmp_path / "edge/marked").write_bytes(whole_files.link_value("a"))
    os.mkfifo(tmp_path / "edge/pipe")
    names = {"vendor", "outside", "marked", "pipe"}
    for name in names:
        with pytest.raises(InputError, match=f"edge/{name}: .*--exclude"):
            read_files(tmp_path / "edge", (names - {name}).__contains__)
    assert read_files(tmp_path / "edge", names.__contains__).values == {}


@pytest.mark.parametrize("seed", range(20))
def test_any_names_return_from_their_list(seed):
    choice = random.Random(seed)
    names = {"".join(choice.choices([*SIGNS, "/", "\r", "%20"], k=4)) for _ in range(choice.randrange(9))}
    assert whole_files.names_in(whole_files.list_value(names)) == names
