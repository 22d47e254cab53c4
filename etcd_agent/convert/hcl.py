"""Parses HCL 1, the language of consul-template's configuration, into the values of JSON. Pure.

A block is a list of maps, because it can be repeated: ``a { b = 1 }`` is ``{"a": [{"b": 1}]}``.
"""

from __future__ import annotations

import re
from typing import Any, NoReturn

from etcd_agent.convert.go_lexer import SourceError, unquoted
from etcd_common.textfiles import look_alike

_MAX_DEPTH = 20
_TOKEN = re.compile(
    r"(?P<skip>\s+|(?:#|//)[^\n]*|/\*.*?\*/)"
    r'|(?P<string>"(?:\$\{[^}\n]*\}|[^"\\\n]|\\.)*+")'
    r"|(?P<heredoc><<(?P<dedent>-?)(?P<mark>\w+)\r?\n"
    r"(?P<lines>(?:[^\n]*\n)*?)(?P<indent>[ \t]*)(?P=mark)\r?$)"
    r"|(?P<word>[-\w.]+)|(?P<sign>[={}\[\],])",
    re.DOTALL | re.MULTILINE,
)


def parse(source: str) -> dict[str, Any]:
    """Parse a text of HCL. Raises SourceError."""
    return _HclParser(source).members("", 0)


class _HclParser:
    def __init__(self, source: str) -> None:
        self._source = source
        self._at = 0

    def _fail(self, reason: str) -> NoReturn:
        raise SourceError(self._source.count("\n", 0, self._at) + 1, reason)

    def _peek(self) -> re.Match[str] | None:
        while (token := _TOKEN.match(self._source, self._at)) and token["skip"]:
            self._at = token.end()
        if token is None and self._at < len(self._source):
            self._fail(look_alike(self._source[self._at]) or f"unexpected {self._source[self._at]!r}")
        return token

    def _take(self, text: str) -> bool:
        """Skip the token if it is next; "" is the end of the file."""
        token = self._peek()
        is_next = (token[0] if token else "") == text
        self._at += len(text) * is_next
        return is_next

    def members(self, closing: str, depth: int) -> dict[str, Any]:
        found: dict[str, Any] = {}
        while not self._take(closing):
            name = str(self._scalar(is_name=True))
            has_sign = self._take("=")
            value = self._value(depth) if has_sign else self._block(depth)
            if isinstance(value, dict):
                earlier = found.get(name)
                value = [*earlier, value] if isinstance(earlier, list) else [value]
            found[name] = value
            self._take(",")
        return found

    def _block(self, depth: int) -> dict[str, Any]:
        if depth > _MAX_DEPTH:
            self._fail("the blocks are nested too deeply")
        if self._take("{"):
            return self.members("}", depth + 1)
        label = str(self._scalar(is_name=True))
        return {label: [self._block(depth + 1)]}

    def _value(self, depth: int) -> Any:
        token = self._peek()
        if depth > _MAX_DEPTH or (token and token[0] == "{"):
            return self._block(depth)
        if not self._take("["):
            return self._scalar(is_name=False)
        values = []
        while not self._take("]"):
            values.append(self._value(depth + 1))
            self._take(",")
        return values

    def _scalar(self, *, is_name: bool) -> Any:
        token = self._peek()
        if token is None or token["sign"]:
            self._fail(f"expected a {'name' if is_name else 'value'}")
        self._at = token.end()
        if token["heredoc"]:
            return re.sub(f"(?m)^{token['indent'] if token['dedent'] else ''}", "", token["lines"])
        try:
            if token["string"]:
                return unquoted(token[0])
            if is_name or token[0] in ("true", "false"):
                return token[0] if is_name else token[0] == "true"
            return (
                float(token[0])
                if "." in token[0]
                else int(token[0], 8 if token[0].isdecimal() and token[0][0] == "0" else 0)
            )
        except ValueError:
            self._fail("expected a string in quotes, a number, true or false")
