"""Adds the addresses of instances that have registered under a host name to rendered files. Asks DNS.

The templates write a comment for each. The lines after it have its addresses, and so record the last ones.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping

from etcd_agent import Adapted

from ..common import resolver

_COMMENT = re.compile(r"^# (\S+) has the addresses of (\S+)$", re.MULTILINE)
_RESOLVED = re.compile(rf"{_COMMENT.pattern}((?:\n.*)*?)\n# end$", re.MULTILINE)


def adapt(
    files: Mapping[str, bytes], previous: Mapping[str, bytes], dnsmasq: Collection[str], timeout_s: float
) -> Adapted:
    """Resolve the host names in the files.

    ``dnsmasq``: the destinations that are dnsmasq's configuration; the others are hosts files.
    """
    texts = {dest: text for dest, text in resolver.texts(files).items() if _COMMENT.search(text)}
    names = (name for text in texts.values() for _, name in _COMMENT.findall(text))
    answers = resolver.resolve(names, _known(previous), timeout_s)

    def with_addresses(text: str, pattern: str) -> str:
        def lines(found: re.Match[str]) -> str:
            added = (pattern.format(found[1], each) for each in sorted(answers[found[2]].addresses))
            return "\n".join([found[0], *added, "# end"])

        return _COMMENT.sub(lines, text)

    adapted = {
        dest: with_addresses(text, "host-record={0},{1}" if dest in dnsmasq else "{1} {0}")
        for dest, text in texts.items()
    }
    return Adapted(resolver.contents(adapted), tuple(resolver.warnings(answers)))


def _known(previous: Mapping[str, bytes]) -> Iterator[tuple[str, str]]:
    for text in resolver.texts(previous).values():
        for _, name, lines in _RESOLVED.findall(text):
            yield from (
                (name, each) for each in re.findall(r"(?:^|,)([0-9a-f.:]+)(?= |$)", lines, re.MULTILINE)
            )
