"""The reader of files that people write: it reads what was meant, or names the line and the cause."""

from __future__ import annotations

import sys
import tomllib
from typing import Any

import pytest
import tomli_w
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_common.textfiles import TextError, parse_json, text_of
from etcd_common.textfiles.toml_text import parse_toml
from etcd_common.textfiles.yaml_text import parse_yaml

SEEDED = settings(max_examples=100, derandomize=True, database=None, deadline=None)
LINES = st.lists(st.text("a =#\t\x0c\x85\u00e9\u2028\u4e00\u4e2d\U0001f600", min_size=1), min_size=1)
# What the package toml stumbles over.
TEXT = st.text("a ,\"'\\#[]{}=\n.\u4e2d", max_size=6)
VALUE = st.one_of(TEXT, st.integers(0, 99999), st.lists(TEXT, max_size=3), st.lists(st.integers(0, 99999)))
DOCUMENT = st.dictionaries(st.sampled_from("abc"), st.dictionaries(TEXT, VALUE, max_size=3), min_size=1)


@SEEDED
@given(LINES, st.sampled_from(["\n", "\r\n", "\r"]), st.integers(0, 2))
def test_marks_and_line_ends_change_nothing(lines: list[str], end: str, marks: int) -> None:
    assert text_of(("\ufeff" * marks + end.join(lines)).encode()) == "\n".join(lines)


@SEEDED
@given(LINES, st.sampled_from(["16-le", "16-be", "32-le", "32-be"]), st.sampled_from(["\ufeff", "{"]))
def test_wide_encodings_are_refused(lines: list[str], codec: str, first: str) -> None:
    with pytest.raises(TextError, match=r"line \d+: not UTF-8 at byte"):
        text_of((first + "\n".join(lines)).encode(f"utf-{codec}"))


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (
            "a = 1\n# \u6570\u636e\u5e93\n".encode("gbk"),
            r"line 2: not UTF-8 at byte 8 \(invalid continuation byte\); save it as UTF-8",
        ),
        ("# caf\u00e9\n".encode("cp1252"), "line 1: not UTF-8 at byte 5"),
        ("\u5bc6\u7801\r\n".encode("utf-16-le"), "not UTF-8"),
    ],
)
def test_other_encodings_are_refused_with_the_place(content: bytes, expected: str) -> None:
    with pytest.raises(TextError, match=expected):
        text_of(content)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('cmd = ["touch", "/x/nginx"', r"the bracket \[ is not closed"),
        ('keys = [\n  "/a",\n  "/b"\n\n[check]\ncmd = ["x"]\n', r"the bracket \[ is not closed"),
        ("ports = [23791\n", r"the bracket \[ is not closed"),
        ('wait = {min = "1s"\n', "the bracket { is not closed"),
        ('a = [{key = "/a"]\n', "the bracket { is not closed"),
        ('keys = ["/a"]]\n', r"the bracket \] closes nothing"),
        ("[template\nb = 1\n", r"the bracket \[ is not closed"),
        ('src = "a\nb = "c"\n', 'the quote " is not closed'),
        ('text = """a\nb = 1\n', 'the quote " is not closed'),
        ('src = "a\u201d\n', "is not closed by a curly quote"),
        ("src = \u201ca\u201d\n", "a curly quote"),
        ('keys = [\u201c/a", "/b"]\n', "a curly quote"),
        ('keys = ["/a"\uff0c"/b"]\n', "FULLWIDTH COMMA; expected ,"),
        ('src =\u00a0"a"\n', "NO-BREAK SPACE"),
        ("prefix = /app\n", "straight quotes"),
        ("mode = 0644\n", "leading 0"),
        ('path = "C:\\dir"\n', "for a backslash"),
        ('keys = ["/a" "/b"]\n', "expected a comma"),
        ("first = 2\n", "twice"),
        ('a = [{b = 1} "lost" {b = 2}]\n', "expected a comma"),
    ],
)
def test_a_slip_in_toml_is_named_with_its_line(text: str, expected: str) -> None:
    with pytest.raises(TextError, match=f"^line 2: not TOML: .*{expected}"):
        parse_toml(f"first = 1 # it's [\n{text}", pytest.fail)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('keys = ["/a",, "/b"]', {"keys": ["/a", "/b"]}),
        ('\u673a\u623f = "a"', {"\u673a\u623f": "a"}),
        ('a = "b"\u00a0', {"a": "b"}),
        ('a = "\x1b[0m" # \x0c', {"a": "\x1b[0m"}),
        ("a = {b = 1}\na.c = 2", {"a": {"b": 1, "c": 2}}),
    ],
)
def test_older_toml_is_read_with_a_warning(text: str, expected: dict[str, Any]) -> None:
    warnings: list[TextError] = []
    assert parse_toml(text, warnings.append) == expected
    assert [each.reason.partition(",")[0] for each in warnings] == ["not TOML 1.0"]
    with pytest.raises(TextError):
        parse_toml(text)


def test_an_inline_table_may_have_several_lines() -> None:
    """It is TOML 1.1, which Python reads since 3.15; before that, it gets a warning."""
    warnings: list[TextError] = []
    assert parse_toml('a = [{b = 1,\n c = "d"}]', warnings.append) == {"a": [{"b": 1, "c": "d"}]}
    expected = [] if sys.version_info >= (3, 15) else ["not TOML 1.0"]
    assert [each.reason.partition(",")[0] for each in warnings] == expected


@SEEDED
@given(DOCUMENT, st.booleans())
def test_the_values_of_older_toml_are_whole(document: dict[str, Any], multiline: bool) -> None:
    text = "old = [1,, 2]\n" + tomli_w.dumps(document, multiline_strings=multiline)
    assert parse_toml(text, lambda _: None) == {"old": [1, 2], **document}


@SEEDED
@given(DOCUMENT)
def test_no_lost_bracket_or_quote_is_forgiven(document: dict[str, Any]) -> None:
    whole = tomli_w.dumps(document)
    for text in (whole[:at] + whole[at + 1 :] for at, each in enumerate(whole) if each in '[]"'):
        try:
            expected = tomllib.loads(text)
        except tomllib.TOMLDecodeError:
            with pytest.raises(TextError, match=r"^line \d+: "):
                parse_toml(text, lambda _: None)
        else:
            assert parse_toml(text, lambda _: None) == expected


@settings(SEEDED, max_examples=300)
@given(st.text("a1 :=-,.\"'\\#[]{}!&*|>%\n\t\u201c\x85\x00", max_size=14))
def test_any_text_is_read_or_refused_in_one_line(text: str) -> None:
    for parse in (parse_toml, parse_yaml, lambda text, _: parse_json(text)):
        try:
            parse(text, lambda _: None)
        except TextError as error:
            assert "\n" not in str(error)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: \u201cb\u201d", "curly quotes"),
        ("a: [\u2018b, c]", "curly quotes"),
        ("a: &b", "anchor"),
        ("a: #b", "comment"),
        ("a: b\u00a0", "NO-BREAK SPACE"),
        ("a: 0123", "other digits"),
        ("a: 1.10", "other digits"),
        ("first: 2", "twice"),
    ],
)
def test_a_doubt_in_yaml_is_a_warning(text: str, expected: str) -> None:
    warnings: list[TextError] = []
    parse_yaml(f"first: &used '\u201cx\u201d' # fine\n{text}\nlast: *used\n", warnings.append)
    assert [(each.line, expected in each.reason) for each in warnings] == [(2, True)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a:\u00a01\nb: 2\n", "line 1 has an invisible character"),
        ("a:\n\tb: 2\n", "line 2: a tab"),
        ('{"a": 1,\n}', "line 2: not JSON: a comma"),
        ("{\n// note\n}", "line 2: not JSON: JSON has no comments"),
        ("{\n\u201ca\u201d: 1}", "line 2: not JSON: a curly quote"),
    ],
)
def test_the_cause_is_named_in_yaml_and_json(text: str, expected: str) -> None:
    with pytest.raises(TextError, match=expected):
        parse_json(text) if text.startswith("{") else parse_yaml(text, lambda _: None)
