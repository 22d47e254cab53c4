"""The fields that need a later HAProxy than 1.8, the oldest that the plugin writes for.

What an old release can do in other words, ``model.py`` and ``frontend.py`` write in those.
"""

from __future__ import annotations

import string
from collections.abc import Iterable, Iterator
from itertools import chain

from etcd_agent import syntax

from ..common.directives import Keys, Values
from ..common.versions import Program
from . import fields

# check_text: an old check has one expectation, so it would pass with the text in a page of status 500.
_FIELDS = {"metrics": "2.0", "check_text": "2.2", "replace_path": "2.2"}
_SAMPLES = {"%[uuid]": "2.1", "%[pathq]": "2.3"}
# For any other status an old release warns, and then answers 403.
_OLD_DENY = (400, 403, 405, 408, 425, 429, 500, 502, 503, 504)


class Release:
    """The installed HAProxy."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self._program = Program("HAProxy", keys.setting("binary", fields.BINARY))

    def has(self, version: str) -> bool:
        return self._program.has(version)

    def check(self, key: str, values: Values) -> None:
        """Refuse the values of a backend, a frontend or a rule if they need a later release."""
        for what, version in _needs(values):
            if lack := self._program.lacks(version):
                self._keys.fail(key, f"{what} {lack}")


def _needs(values: Values) -> Iterator[tuple[str, str]]:
    yield from ((name, version) for name, version in _FIELDS.items() if name in values)
    if values.get("balance") == "random":
        yield "balance random", "1.9"
    if "deny" in values and values["deny"] not in _OLD_DENY:
        yield f"deny {values['deny']}", "2.2"
    headers = (values.get(name, {}).values() for name in ("request_headers", "response_headers"))
    for text in (values.get("redirect", ""), values.get("replace_path", {}).get("to", ""), *chain(*headers)):
        yield from ((sample, version) for sample, version in _SAMPLES.items() if sample in text)


def status_pattern(statuses: Iterable[str]) -> syntax.Quoted:
    """A regular expression for statuses and ranges such as "200-399". It is one word for any of them."""
    codes = {str(code) for each in statuses for code in range(int(each[:3]), int(each[-3:]) + 1)}
    parts = []
    for first in "12345":
        digits = {
            tens: "".join(d for d in string.digits if f"{first}{tens}{d}" in codes) for tens in string.digits
        }
        if all(each == string.digits for each in digits.values()):
            parts.append(f"{first}..")
        else:
            parts += (f"{first}{tens}[{each}]" for tens, each in digits.items() if each)
    return syntax.Quoted(f"^({'|'.join(parts)})$")
