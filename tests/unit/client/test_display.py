"""Escaping, the width of columns, and cells of CSV."""

from __future__ import annotations

import csv
import io
import json
import logging

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent.daemon.logs import _FORMATTERS
from etcd_common.display import LineFormatter, printable, safe_line, safe_text
from etcd_common.display.columns import cut, width
from etcd_common.display.streams import joined, styled
from etcd_common.display.tables import drawn
from etcd_server.runtime.logs import ConsoleFormatter, JSONFormatter
from etcd_server.utl.sql import write

ACTIVE = "\x00\x07\n\r\x1b\x7f\x85\x9b\u2028\u202e\u2066\udc9b"


@settings(derandomize=True, deadline=None)
@given(st.text(st.sampled_from(ACTIVE + 'a中\\" ')))
def test_nothing_active_remains_and_json_keeps_its_meaning(text: str) -> None:
    document = safe_text(json.dumps(text, ensure_ascii=False))
    assert not set(printable(text) + safe_line(text) + document) & set(ACTIVE)
    assert json.loads(document) == text


def test_text_stays_text() -> None:
    assert printable("中\u3000文 e\u0301") == "中\u3000文 e\u0301"
    assert printable(b"\xff\xe2\x80\x8b") == r"\xff\u200b"
    assert safe_line("a\t\u200d\xa0") == "a\t\u200d\xa0"


def test_only_the_programs_own_styles_remain() -> None:
    line = joined(" ", ["\x1b[8m" + styled("\n", bold=True) + "\r", "\x9b"])
    assert line == "\\x1b[8m\x1b[1m\\n\x1b[0m\\r \\x9b"


@pytest.mark.parametrize(
    "kind", [*_FORMATTERS.values(), ConsoleFormatter, JSONFormatter, LineFormatter], ids=lambda k: k.__name__
)
def test_a_record_of_a_log_is_one_safe_line(kind: type[logging.Formatter]) -> None:
    line = kind().format(logging.makeLogRecord({"msg": f"key{ACTIVE}", "levelname": "INFO", "user": ACTIVE}))
    assert "key" in line and not set(line) & set(ACTIVE)


def test_wide_and_combining_characters_are_aligned() -> None:
    assert drawn(["a"], [["中文"], ["e\u0301"], ["abc"]], align="<").splitlines()[3:6] == [
        "│ 中文 │",
        "│ e\u0301    │",
        "│ abc  │",
    ]
    assert (width("\u1112\u1161\u11ab"), cut("a中文", 4)) == (2, "a中")


def test_a_large_cell_is_whole_and_widens_only_its_row() -> None:
    table = drawn(["a"], [["x" * 50_000], *[["v"]] * 100])
    assert "x" * 50_000 in table and len(table) < 51_000


@pytest.mark.parametrize("raw", [False, True])
def test_cells_of_csv_are_no_formulas(raw: bool) -> None:
    formulas = ["=1+1", "+A1", "-1+1", "@A1", "\tx", "\rx", " =1", "\n=1", "\uff1d1"]
    others = ["-5", "+1.5e3", -5, -0.5, "a=b", ""]
    output = io.StringIO(newline="")
    write(output, "csv", ["=a"], [[each] for each in formulas + others], raw=raw)
    expected = [each if raw else f"'{each}" for each in ["=a", *formulas]] + [*map(str, others)]
    assert [cell for (cell,) in csv.reader(io.StringIO(output.getvalue(), newline=""))] == expected
