"""Finds what is a secret whatever its key is called: a private key, and the password of a URL.

Pure, and linear in the size of the value.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from etcd_client._tools.secret_places import Place, whole
from etcd_common.whole_files import is_der_private_key

_BEGIN = re.compile(rb"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY[A-Z ]{0,10}-----\s*")
# JSON may escape the slashes. A URL ends with its line or string, or where the next URL begins.
_URL = re.compile(rb':\\?/\\?/((?:[^"\n\\:]+|\\.|:(?!\\?/\\?/))*)')
_USER = re.compile(rb"[^\s/:?#\[]*+:")
_PORT = re.compile(rb"[0-9]++(?:[\s/\\?#,;')]|\Z)")
_WORD = re.compile(rb"\S*+")
_PARAMETER = re.compile(rb"(?i)[?&](?:ssl)?(?:password|pwd)=([^&]++)|;(?:password|pwd)=([^;]++)")
_OF_GO = re.compile(rb"""(?<![^\s"'=])[\w.-]++:([^\s"]{1,256}?)@(?:tcp|unix)\(""")
_PLACEHOLDER = re.compile(rb"\$\{\w+\}")


def certain_places(value: bytes) -> list[Place]:
    """Return the places of the private keys and passwords, in ascending order."""
    if is_der_private_key(value):
        return whole(value)
    found = (*_private_keys(value), *_passwords(value))
    return merged(each for each in found if not _PLACEHOLDER.fullmatch(value, each.start, each.end))


def merged(places: Iterable[Place]) -> list[Place]:
    """Return the places in ascending order, with those that overlap joined."""
    joined: list[Place] = []
    for place in sorted(places, key=lambda place: (place.start, -place.end)):
        if joined and place.start < joined[-1].end:
            joined[-1] = joined[-1]._replace(end=max(joined[-1].end, place.end))
        elif place.start < place.end:
            joined.append(place)
    return joined


def _private_keys(value: bytes) -> Iterator[Place]:
    """Yield the text between the first and the last line of each key; the rest of a truncated value."""
    at = 0
    while begin := _BEGIN.search(value, at):
        at = value.find(b"-----END ", begin.end())
        at = len(value) if at < 0 else at
        yield Place(begin.end(), begin.end() + len(value[begin.end() : at].rstrip()))


def _passwords(value: bytes) -> Iterator[Place]:
    """Yield the passwords of logins, of parameters, and of the DSNs of Go's driver for MySQL."""
    for url in _URL.finditer(value):
        start, end = url.span(1)
        word_end = _end_of_word(value, start, end)
        if (user := _USER.match(value, start, end)) and not _PORT.match(value, user.end(), end):
            # People do not escape the @ and the spaces of a password. After a space, a comment may follow.
            at_sign = value.find(b"@", user.end(), end)
            if at_sign >= 0 and (at_sign < word_end or value[at_sign - 1 : at_sign].strip()):
                word_end = _end_of_word(value, at_sign, end)
                yield Place(user.end(), value.rfind(b"@", at_sign, word_end))
        for parameter in _PARAMETER.finditer(value, start, word_end):
            yield Place(*parameter.span(1 if parameter[1] else 2))
    if b"@tcp(" in value or b"@unix(" in value:
        yield from (Place(*dsn.span(1)) for dsn in _OF_GO.finditer(value) if not dsn[1].startswith(b"//"))


def _end_of_word(value: bytes, start: int, end: int) -> int:
    word = _WORD.match(value, start, end)
    assert word is not None
    return word.end()
