"""Input past a limit is refused before it is read or parsed, and input at the limit is taken."""

import io
import os
from pathlib import Path

import pytest

from etcd_client._tools.keyimport import keys_of
from etcd_client.errors import InputError
from etcd_common import limits
from etcd_common.documents import nested_formats
from etcd_common.textfiles import TextError, counting
from etcd_ctl.data.key_folders import list_files
from etcd_ctl.data.sealed_files import SealedFiles
from etcd_ctl.data.whole_files import read_files


def sparse(path, size_bytes):
    path.parent.mkdir(exist_ok=True)
    path.touch()
    os.truncate(path, size_bytes)


def test_the_reference_states_the_limits():
    page = (Path(__file__).parents[3] / "docs/reference/limits.md").read_text()
    sizes = [f"| {each >> 20} MiB |" for each in (limits.MAX_INPUT_BYTES, limits.MAX_TOTAL_BYTES)]
    numbers = [f"| {each:,}" for each in (limits.MAX_FILES, limits.MAX_KEYS, limits.MAX_DEPTH)]
    assert [each for each in sizes + numbers if each not in page] == []


def test_a_stream_is_read_up_to_the_limit():
    assert len(limits.read_stream(io.BytesIO(bytes(limits.MAX_INPUT_BYTES)))) == limits.MAX_INPUT_BYTES
    with open("/dev/zero", "rb") as endless, pytest.raises(OSError, match="at most 32 MiB"):
        limits.read_stream(endless)


def test_aliases_count_as_what_they_stand_for():
    def file(aliases):
        return ("/a: &a " + "x" * 100_000 + "".join(f"\n/k{n}: *a" for n in range(aliases))).encode()

    assert len(keys_of("a.yaml", file(50), print)) == 51
    with pytest.raises(InputError, match=r"a\.yaml: line 6\d\d: expected at most 100000 keys and 64 MiB"):
        keys_of("a.yaml", file(30_000), print)


@pytest.mark.parametrize(
    ("form", "start", "line", "end"),
    [
        ("json", "{", '"k%d": "a,b,c",', '"z": ""}'),
        ("toml", "", 'k%d = "a=b,c,d" # =,\n', "z = '''\n=,=,'''"),
        ("toml", "a = [", "%d,", "0,]"),
        ("properties", "", "# a comment\nk%d = a,\\\n  b\n", "z = 1"),
        ("yaml", "", "k%d: {a: [b]}\n", "z: []"),
    ],
)
def test_values_are_counted_before_they_are_parsed(monkeypatch, form, start, line, end):
    def read(count):
        text = start + "".join(line % number for number in range(count - 1)) + end
        return nested_formats.read(form, text.encode(), "drop", print)

    monkeypatch.setattr(counting, "MAX_KEYS", 50)
    monkeypatch.setattr(limits, "MAX_KEYS", 50)
    assert len(read(50)) == 50
    monkeypatch.setattr(nested_formats.nested, "keys_of", None)
    with pytest.raises(TextError, match="expected at most"):
        read(52)


@pytest.mark.parametrize("name", ["a.yaml", "a.json"])
def test_deep_nesting_is_refused(name):
    with pytest.raises(InputError, match="nested too deeply"):
        keys_of(name, b"[" * 1_000_000, print)


@pytest.mark.parametrize(
    "read",
    [lambda top: read_files(top, lambda name: False), lambda top: list_files(top, ["json"], recursive=True)],
    ids=["files", "keys"],
)
def test_a_folder_is_measured_before_it_is_read(tmp_path, monkeypatch, read):
    sparse(tmp_path / "one/dump.json", 2 << 30)
    with pytest.raises(InputError, match=r"dump\.json: too large: expected at most 32 MiB"):
        read(tmp_path / "one")
    for number in range(3):
        sparse(tmp_path / f"all/{number}.json", 30 << 20)
    with pytest.raises(InputError, match="its files have 90 MiB: expected at most 64 MiB"):
        read(tmp_path / "all")
    monkeypatch.setattr(limits, "MAX_FILES", 2)
    with pytest.raises(InputError, match="too many files and subdirectories: expected at most 2"):
        read(tmp_path / "all")


def test_what_is_excluded_is_not_read(tmp_path):
    for number in range(5):
        sparse(tmp_path / f"dumps/{number}.json", 30 << 20)
    (tmp_path / "a.json").write_text("{}")
    (tmp_path / "link").symlink_to("dumps/0.json")
    files = read_files(tmp_path, lambda name: name.startswith("dumps"))
    assert files.values == {"a.json": b"{}", "link": b"etcd-py-link: dumps/0.json"}
    listing = list_files(tmp_path, ["json"], recursive=True, is_excluded=b"dumps/".__eq__)
    assert listing.files == [tmp_path / "a.json"]


def test_a_fifo_is_never_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe.yaml")
    (tmp_path / "a.yaml").touch()
    listing = list_files(tmp_path, ["yaml"], recursive=False)
    assert listing.skipped == {tmp_path / "pipe.yaml": "it is no regular file"}
    with pytest.raises(OSError, match="no regular file"):
        limits.read_file(tmp_path / "pipe.yaml")


def test_reseal_skips_a_huge_file(tmp_path):
    sparse(tmp_path / "dump", 2 << 30)
    assert SealedFiles(tmp_path).too_large == [tmp_path / "dump"]


@pytest.mark.parametrize("part", [".a", ' . "a"', ".'a'"])
def test_a_deep_key_of_toml_is_refused_before_it_is_parsed(part):
    def read(parts):
        text = f"b = '{'.b' * 99}' # {'.c' * 99}\na{part * (parts - 1)} = 1"
        return nested_formats.read("toml", text.encode(), None, print)

    assert len(read(limits.MAX_DEPTH)) == 2
    with pytest.raises(TextError, match="line 2: nested too deeply"):
        read(2000)
