"""Places where Go and Python differ. The expected texts are what Go's libraries print for them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from etcd_agent.convert.calls import CONSUL_TEMPLATE
from etcd_agent.convert.translator import translate
from etcd_agent.errors import RenderError
from tests.convert.support import output_of

WEB = {"/services/web/a": '{"Addr": "10.0.0.1:80", "Metadata": {"tags": "blue"}}'}
WORDS = "word " * 16


def output(source: str, value: str = "") -> str:
    translation = translate(source, CONSUL_TEMPLATE)
    assert not translation.problems
    return output_of(translation.text, {"/k": value, **WEB})


CASES: list[tuple[str, Any, str]] = [
    ("parseJSON).n | divide 2", {"n": 3}, "1.5"),
    ("parseJSON).n | multiply 1000", {"n": 1000}, "1e+06"),
    ('parseJSON).none | contains "a"', {}, "false"),
    ('parseJSON) | contains "a"', {"a": 1}, "false"),
    ("parseJSON) | toJSON", [123456789012345678901], "[123456789012345680000]"),
    (
        "parseJSON) | toTOML",
        {"z": 1, "a b": {"c": {"d": [1.5, "\x7f"]}, "e": None}, "l": [{"m": True}]},
        'z = 1.0\n\n["a b"]\n  ["a b".c]\n    d = [1.5, "\\u007f"]\n\n[[l]]\n  m = true',
    ),
    (
        "parseJSON) | toYAML",
        {"a10": "y", "a2": ["1e3", "1:30", "2020-1-2", 1e6, None], "B": "\U0001f600", "_": {}},
        '_: {}\nB: "\\U0001F600"\na2:\n- "1e3"\n- "1:30"\n- "2020-1-2"\n- 1e+06\n- null\na10: "y"',
    ),
    (
        "parseJSON) | toYAML",
        {"a": WORDS + "end", "b": "\t" + WORDS + " end", "c": "x\ny\n"},
        (
            "a: word word word word word word word word word word word word word word word word\n"
            "  end\n"
            'b: "\\tword word word word word word word word word word word word word word word word\n'
            '  \\ end"\n'
            "c: |\n"
            "  x\n"
            "  y"
        ),
    ),
    ('parseYAML) | printf "%v"', "[y, 0o17, 1e3, 1:30, 2020-01-02, '1']", "[true 15 1000 1:30 2020-01-02 1]"),
    ("toUpper)", "stra\u00dfe \ufb01", "STRA\xdfE \ufb01"),
    ("toLower)", "\u039f\u03a3 \u0130", "\u03bf\u03c3 i"),
    ("toTitle)", "1st it\u2019s \u4e2da", "1St It\u2019s \u4e2dA"),
    ("indent 2)", "\na\r\nb\x0cc\n", "\n  a\r\n  b\x0cc\n"),
    ('split "")', "ab", "[a b]"),
    ('printf "%q %#x" 65)', "a", "'A' 0x61"),
]


@pytest.mark.parametrize(("pipeline", "value", "expected"), CASES)
def test_functions_give_the_bytes_of_go(pipeline: str, value: Any, expected: str) -> None:
    text = value if isinstance(value, str) else json.dumps(value)
    assert output(f'{{{{(key "k" | {pipeline}}}}}', text) == expected


@pytest.mark.parametrize(
    "action",
    [
        "{{.ServiceMeta.weight}}",
        '{{index .ServiceMeta "weight"}}',
        "{{index .ServiceMeta .Name}}",
        '{{if ne (index .ServiceMeta "weight") ""}}wrong{{end}}',
        "{{$meta := .ServiceMeta}}{{$meta.weight | toUpper}}",
        '{{scratch.Set "s" .}}{{(scratch.Get "s").ServiceMeta.weight}}',
        '{{if ne (len (index (service "web" | byTag) "green")) 0}}wrong{{end}}',
    ],
)
def test_a_missing_name_gives_the_empty_value_of_its_map(action: str) -> None:
    assert output(f'{{{{range service "web"}}}}<{action}>{{{{end}}}}') == "<>"


@pytest.mark.parametrize(
    "source",
    [
        '{{service "web" | toJSON}}',
        '{{range ls "a"}}{{.}}{{end}}',
        '{{printf "%T" 1}}',
        '{{printf "%%%#v" 1}}',
    ],
)
def test_what_would_print_other_bytes_is_marked(source: str) -> None:
    assert len(translate(source, CONSUL_TEMPLATE).problems) == 1


def test_a_field_of_a_service_is_never_printed_as_missing() -> None:
    kept = '{{range service "web"}}{{scratch.Set "s" .}}{{end}}'
    assert output(kept + '{{(scratch.Get "s").ID}}') == "a"
    with pytest.raises(RenderError, match="has no field Status"):
        output(kept + '{{(scratch.Get "s").Status}}')
