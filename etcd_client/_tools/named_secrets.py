"""Finds the keys and fields that are named like a password, a secret or a token. Pure, and linear in time.

The name must end with such a word: `db_password` and `apiToken` are secrets, `token_ttl` and `password_file`
are not.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from etcd_client._tools.sealed_text import LINE
from etcd_client._tools.secret_places import Place
from etcd_client.internal_keys import PREFIXES

_WORDS = (
    rb"(?:password|passwd|passphrase|secret|token|requirepass|masterauth|auth[_.-]?pass"
    rb"|(?:api|secret|secret[_.-]?access)[_.-]?key(?:[_.-]?base)?)"
)
_KEY = re.compile(rb"(?i)%b\Z|(?:\A|/)(?:passwords|secrets|tokens)/" % _WORDS)
_FIELD = re.compile(
    rb"""(?ix) %b (?:
        (?:\\?["'])? ,? \s{0,99}+ "?value"? [ \t]*+ [:=] [ \t]*+  # {name: DB_PASSWORD, value: x}
      | \\?["'] \s{0,99}+ (?:=>|[:=]) \s*+
      | [ \t]*+ (?:=>?|:(?=[ \t"'])) [ \t]*+
      | > (?=[^<]{1,999}+</)
      | (?P<spaces>[ \t]++)
    )"""
    % _WORDS
)
_STARTS_LINE = re.compile(rb"""(?P<indent>[ \t]*+(?:- )?)(?:export )?["']?[\w./-]*+""")
_QUOTED = re.compile(
    rb"""(?sx) \"\"\"(.*?)(?:\"\"\"|\Z) | '''(.*?)(?:'''|\Z) | \\"((?:[^"\\]++|\\[^"])*+)
    | "((?:[^"\\]++|\\.)*+) | '((?:[^'\\]++|\\.|'')*+)"""
)
_LAST_WORD = re.compile(rb"""(?m)(?:["'].*|[^\s;]++);?(?=[ \t\r]*+(?:#.*)?$)""")
_REST_OF_LINE = re.compile(rb"[^\r\n]*+")
_WORD = re.compile(rb"""[^\s"'<&;]*+""")
_ELEMENT = re.compile(rb"[^<]*+")
_JSON_SCALAR = re.compile(rb"[^\s,}\]]*+")
_NO_SECRET = re.compile(
    rb"(?i)\s*+(?:true|false|yes|no|on|off|null|none|\*\*\*|\$\{\w+\}|%b)?,?\s*+" % LINE.pattern
)
_LONGEST_START = 200


def is_secret_key(key: bytes) -> bool:
    """Whether the name of a key, or of a directory above it, suggests a secret, such as `db_password`.

    The internal keys of etcd-py never count.
    """
    return bool(_KEY.search(key)) and not key.startswith(PREFIXES)


def may_be_secret(value: bytes) -> bool:
    """Whether a value could be a plain-text secret: it is not empty, an on/off value, a placeholder or
    encrypted.
    """
    return not _NO_SECRET.fullmatch(value)


def named_places(value: bytes) -> Iterator[Place]:
    """Yield the position of each value of a field that is named like a password, a secret or a token.

    It understands JSON, YAML, TOML, XML and lines of settings.
    """
    at = 0
    while field := _FIELD.search(value, at):
        place = _value_of(value, field)
        at = max(place.end, field.end())
        if may_be_secret(value[place.start : place.end]):
            yield place


def _value_of(text: bytes, field: re.Match[bytes]) -> Place:
    """Return the start and end, in `text`, of the value that follows the matched field name.

    The range is empty if the name turns out to be just a word in a sentence.
    """
    start, near = field.end(), max(0, field.start() - _LONGEST_START)
    line_start = text.rfind(b"\n", near, field.start()) + 1 or near
    setting = _STARTS_LINE.fullmatch(text, line_start, field.start())
    if field["spaces"] and not (setting and _LAST_WORD.match(text, start)):
        return Place(start, start)
    if quoted := _QUOTED.match(text, start):
        return Place(*quoted.span(quoted.lastindex or 0))
    if field[0].endswith(b">") and b"=" not in field[0]:
        return Place(start, _end(_ELEMENT, text, start))
    if field["spaces"]:
        return Place(start, _end(_WORD, text, start))
    if b'"' in field[0] and text.startswith((b"{", b"["), start):
        return Place(start, _end_of_brackets(text, start), b'"***"')
    if b'":' in field[0] and not setting:
        return Place(start, _end(_JSON_SCALAR, text, start))
    if not setting:
        return Place(start, _end(_WORD, text, start))
    end = _end(_REST_OF_LINE, text, start)
    if start < end and b":" in field[0]:  # In YAML, lines with a deeper indentation continue the value.
        deeper = rb"(?:(?:\r?\n)++[ \t]{%d}[^\r\n]*+)*" % (len(setting["indent"]) + 1)
        end = _end(re.compile(deeper), text, end)
    return Place(start, end)


def _end_of_brackets(text: bytes, start: int) -> int:
    depth = 0
    for token in re.compile(rb'"(?:[^"\\]++|\\.)*+"?|([\[{])|([\]}])').finditer(text, start):
        depth += bool(token[1]) - bool(token[2])
        if not depth:
            return token.end()
    return len(text)


def _end(pattern: re.Pattern[bytes], text: bytes, start: int) -> int:
    found = pattern.match(text, start)
    assert found is not None
    return found.end()
