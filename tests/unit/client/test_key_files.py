"""The files of `export` and `apply`: what is written is read as the same bytes, and slips lose no text."""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

from etcd_client._tools.keyfiles import PARSERS, WRITERS, parse_env, parse_yaml
from etcd_client.admin.access import Change, User
from etcd_client.errors import InputError
from etcd_common.textfiles import TextError
from etcd_ctl.data.edit import edited
from etcd_ctl.data.transfer import read
from etcd_ctl.security.access import passwords
from tests.waiting import WAIT_S

SEEDED = settings(max_examples=150, derandomize=True, database=None, deadline=None)
PIECES = [
    *"a1 \t\n\r\0\x1b\x7f\x85\u00a0\u2028\ufeff\u201c\u201d\u4e2d\U0001f600!&*#|>%@`$'\"\\:-?=~[{,",
    *("\r\n", "---", "...", "<<", "null", "yes", "0123", "export", "word " * 20),
]
TEXT = (st.lists(st.sampled_from(PIECES), max_size=6).map("".join) | st.text(max_size=6)).map(str.encode)
BYTES = TEXT | st.binary(max_size=6)
NAMES = st.sampled_from([b"A", b"_b1", b"export"])


def read_back(folder: Path, form: str, text: str) -> dict[bytes, bytes]:
    file = folder / f"keys.{form}"
    file.write_bytes(text.encode())
    return read(file)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("files")


@pytest.mark.parametrize("form", list(WRITERS))
@SEEDED
@given(data=st.data())
def test_an_export_is_read_as_the_same_bytes(folder: Path, form: str, data: st.DataObject) -> None:
    names, values = (NAMES, TEXT) if form == "env" else (BYTES.filter(bool), BYTES)
    keys = data.draw(st.dictionaries(names, values, max_size=4))
    text = WRITERS[form](keys)
    assert read_back(folder, form, text) == keys
    warnings: list[TextError] = []
    PARSERS[form](text, warnings.append)
    assert not warnings
    if form != "env":
        assert read_back(folder, form, "\ufeff" + text.replace("\n", "\r\n")) == keys


@SEEDED
@given(TEXT.filter(bool), TEXT)
@example(b"/a", "x\x85y".encode())
@example(b"/a", "\u201cx\u201d".encode())
def test_exports_of_earlier_versions_are_read(folder: Path, key: bytes, value: bytes) -> None:
    document = {key.decode(): value.decode()}
    assert read_back(folder, "yaml", yaml.safe_dump(document, allow_unicode=True)) == {key: value}
    assert read_back(folder, "json", json.dumps(document, ensure_ascii=False)) == {key: value}
    assert read_back(folder, "env", f"A={shlex.quote(value.decode())}\n") == {b"A": value}


@pytest.mark.parametrize(
    "value",
    [
        *(
            "!Qaz2wsx",
            "!important note",
            "! a",
            "!",
            "!!Qaz",
            "!a!b",
            "&Qaz",
            "&a b",
            "*Qaz",
            "#ff0000",
            ">5",
        ),
        *("@a", "%a", "`a", "[a]", "{a}", "'a", '"a', "a: b", "- a", "!!binary no base64!", '"\\ud800"'),
    ],
)
def test_yaml_that_would_lose_text_is_refused(value: str) -> None:
    with pytest.raises(InputError, match=r"^line 2: ") as refused:
        parse_yaml(f"/first: 1\n/password: {value}\n/last: 1\n")
    assert "Qaz" not in str(refused.value)


def test_yaml_that_is_meant_stays() -> None:
    text = "---\na: &x 1\nb: *x\nc: !!str 2 # note\nd: # empty\ne: a#b\nf: ~\n"
    assert parse_yaml(text, pytest.fail) == {  # type: ignore[arg-type]
        b"a": b"1", b"b": b"1", b"c": b"2", b"d": b"", b"e": b"a#b", b"f": b"~",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("form", "line", "expected"),
    [
        ("yaml", "B: \u201cb\u201d", "curly quotes"),
        ("yaml", "\u2018B\u2019: b", "curly quotes"),
        ("yaml", "\ufeffB: b", "U+FEFF"),
        ("yaml", "B: a #b", "comment"),
        ("env", "B=\u201cb\u201d", "curly quotes"),
        ("env", "B=b\u00a0", "NO-BREAK SPACE"),
        ("env", "B=C:\\dir", "backslash"),
        ("env", "B='a\r\nb'", "CRLF"),
    ],
)
def test_doubtful_values_are_warned_of(
    folder: Path, capsys: pytest.CaptureFixture[str], form: str, line: str, expected: str
) -> None:
    read_back(folder, form, f"# first\r\n{line}\r\n")
    said = capsys.readouterr().err
    assert said.startswith(f"Warning: {folder}/keys.{form}: line 2: ") and expected in said


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("B=\u201ca b\u201d", "curly quote"),
        ('B="a\u201d', "curly quote"),
        ("B = 1", "NAME=value"),
        ("B\uff1d1", "FULLWIDTH EQUALS"),
        ("B=it's\nC=it's", "later line"),
        ('B="a\nC="b', "later line"),
        ("A=2", "twice"),
    ],
)
def test_slips_in_variables_are_refused(line: str, expected: str) -> None:
    with pytest.raises(InputError, match=f"^line 3: .*{expected}"):
        parse_env(f"A='\n'\n{line}\n")


def test_quotes_are_read_as_by_a_shell() -> None:
    text = 'A="a\\$b\\`c\\"d\\\\e\\f\\\ng"\\ h\'\\i\'\\\nj\n'
    shell = subprocess.run(
        ["sh", "-c", f'{text}printf %s "$A"'], capture_output=True, check=True, timeout=WAIT_S
    )
    assert parse_env(text) == {b"A": shell.stdout}


def test_what_an_editor_adds_is_dropped() -> None:
    assert edited("a\nb", b"\xef\xbb\xbfa\r\nc\r\n") == b"a\nc"
    assert edited("\ufeffa\r\n", b"\xef\xbb\xbfb\r\n") == b"\xef\xbb\xbfb\r\n"


@pytest.mark.parametrize("name", [".env", "KEYS.ENV"])
def test_other_names_of_a_file(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text("A=1\n")
    assert read(tmp_path / name) == {b"A": b"1"}


def test_a_space_in_a_new_password_is_warned_of(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "password").write_text("secret \n")
    change = Change("add_user", ("app", User(password_file="password")), "")
    assert passwords([change], tmp_path) == {"app": "secret "}
    assert "spaces or curly quotes" in capsys.readouterr().err
