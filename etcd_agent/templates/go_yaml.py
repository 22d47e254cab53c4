"""``parseYAML`` and ``toYAML``: YAML as consul-template reads and writes it. Pure.

Its library differs from PyYAML in the words that are numbers or booleans, in the order of names (a2 before
a10), and in where it folds and escapes. Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

import datetime
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import cmp_to_key
from typing import Any

import yaml

from etcd_agent.errors import RenderError
from etcd_agent.templates.go_format import is_nil, text

_TAG = "tag:yaml.org,2002:"
_PLAIN = "!plain"
_WORDS: Mapping[str, Any] = (
    {
        form: value
        for words, value in (
            ("y yes true on", True),
            ("n no false off", False),
            ("~ null", None),
            (".inf +.inf", math.inf),
            ("-.inf", -math.inf),
        )
        for word in words.split()
        for form in (word, word.title(), word.upper())
    }
    | {"": None}
    | dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan)
)
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_BASE_60 = re.compile(r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
_TIME = re.compile(
    r"(\d{4})-(\d\d?)-(\d\d?)(?:([Tt ])(\d\d?):(\d\d?):(\d\d?)(?:[.,]\d+)?(Z|[-+]\d\d:\d\d)?)?", re.ASCII
)
_UNPRINTABLE = re.compile("[^\n\x20-\x7e\xa0-\ud7ff\ue000-\ufefe\uff00-\ufffd]")
_ESCAPED = re.compile(f'{_UNPRINTABLE.pattern}|[\n\u2028\u2029"\\\\]')
_WIDTH = 80


def _resolved(word: str) -> Any:
    """What a scalar without quotes means."""
    if word in _WORDS:
        return _WORDS[word]
    if word[0] not in "+-.0123456789" or not re.fullmatch(r"[-+.\w]+", word, re.ASCII):
        return word
    digits = word.replace("_", "")
    with suppress(ValueError):
        number = int(digits, 8 if re.fullmatch(r"[-+]?0[0-9]+", digits) else 0)
        if -(2**63) <= number < 2**64:
            return number
    return float(digits) if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)) else word


def _is_time(word: str) -> bool:
    found = _TIME.fullmatch(word)
    if found is None or (found[4] and (found[4] == " ") == bool(found[8])):
        return False
    try:
        year, month, day, hour, minute, second = (int(found[at] or 0) for at in (1, 2, 3, 5, 6, 7))
        datetime.datetime(year, month, day, hour, minute, second)
    except ValueError:
        return False
    return True


class _YamlLoader(yaml.SafeLoader):
    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and implicit[0] and value != "<<":
            return _PLAIN
        return super().resolve(kind, value, implicit)


_YamlLoader.add_constructor(_PLAIN, lambda _, node: _resolved(node.value))
_YamlLoader.add_constructor(f"{_TAG}merge", lambda _, node: node.value)


def parse_yaml(source: str) -> Any:
    """The first document."""
    try:
        return next(iter(yaml.load_all(source, _YamlLoader)), None) if source else {}
    except (yaml.YAMLError, ValueError, KeyError, AttributeError) as error:  # the last two: wrong tags
        mark = getattr(error, "problem_mark", None)
        raise RenderError(f"parseYAML: not YAML{f' at line {mark.line + 1}' if mark else ''}") from error


class _Dumper(yaml.SafeDumper):
    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        """`_node` has chosen the quotes, so no tag needs to be written."""
        return _PLAIN

    def analyze_scalar(self, scalar: str) -> Any:
        found = super().analyze_scalar(scalar)
        if _UNPRINTABLE.search(scalar):
            found.allow_block_plain = found.allow_single_quoted = found.allow_block = False
        return found

    def check_simple_key(self) -> bool:
        name = str(getattr(self.event, "value", "\n"))
        return len(name.encode()) <= 128 and not re.search("[\n\r\x85\u2028\u2029]", name)

    def write_double_quoted(self, scalar: str, split: bool = True) -> None:
        """Folds only at spaces."""
        self.write_indicator('"', True)
        for found in re.finditer(" +|[^ ]+", scalar):
            part = _ESCAPED.sub(_escape, found[0])
            is_inside = found.start() > 0 and found.start() < len(scalar) - 1
            if part[0] == " " and split and is_inside and self.column > _WIDTH:
                self.write_indent()
                part = "\\" * (len(part) > 1) + part[1:]
            self.column += len(part)
            self.stream.write(part)
            self.whitespace = self.indention = False
        self.write_indicator('"', False)

    def expect_document_start(self, first: bool = False) -> None:
        self.open_ended = False  # no "..." after the document
        super().expect_document_start(first)


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    number = f"x{code:02X}" if code < 0x100 else f"u{code:04X}" if code < 0x10000 else f"U{code:08X}"
    return "\\" + _Dumper.ESCAPE_REPLACEMENTS.get(found[0], number)


def _order(left: Any, right: Any) -> int:
    """Compare two names of a map.

    Other names come before texts. In texts, digits count as a number, and letters come last.
    """
    if not isinstance(left, str) or not isinstance(right, str):
        ranks = [(isinstance(each, str), 0 if isinstance(each, str) else each or 0) for each in (left, right)]
        return -1 if ranks[0] < ranks[1] else 1
    at = next((at for at, pair in enumerate(zip(left, right, strict=False)) if pair[0] != pair[1]), None)
    if at is None:
        return len(left) - len(right)
    # Within a number, a zero is a digit like any other.
    lead = "1" if re.search(r"[1-9][0-9]*\Z", left[:at]) else "0"

    def rank(name: str) -> tuple[bool, int, int, str]:
        digits = re.split("[^0-9]", name[at:], maxsplit=1)[0]
        return name[at].isalpha(), int(lead + digits), len(digits), name[at]

    return -1 if rank(left) < rank(right) else 1


def _node(value: Any) -> yaml.Node:
    if isinstance(value, Mapping):
        names = sorted(value, key=cmp_to_key(_order))
        return yaml.MappingNode(
            _PLAIN, [(_node(name), _node(value[name])) for name in names], flow_style=False
        )
    if isinstance(value, list):
        return yaml.SequenceNode(_PLAIN, list(map(_node, value)), flow_style=False)
    if isinstance(value, str):
        is_text = isinstance(_resolved(value), str) and not _BASE_60.fullmatch(value) and not _is_time(value)
        return yaml.ScalarNode(_PLAIN, value, style="|" if "\n" in value else None if is_text else '"')
    if isinstance(value, float) and not math.isfinite(value):
        return yaml.ScalarNode(_PLAIN, re.sub("(?=[in])", ".", repr(value), count=1))
    if is_nil(value) or isinstance(value, int | float):
        return yaml.ScalarNode(_PLAIN, "null" if is_nil(value) else text(value))
    raise RenderError("toYAML: expected strings, numbers, booleans, lists and maps")


def to_yaml(value: Any) -> str:
    return str(yaml.serialize(_node(value), Dumper=_Dumper, allow_unicode=True, width=_WIDTH)).strip()
