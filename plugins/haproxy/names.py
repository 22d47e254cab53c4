"""Gives each server with a host name an ``init-addr``, in rendered files. Asks the resolver.

Without it HAProxy refuses all its files for one name that does not resolve: in a check, a reload and at its
start. The name stays, because extra lines may give the server ``resolvers``. HAProxy is not made to look up a
name that has just failed, which could take longer than the check may.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping

from etcd_agent import Adapted

from ..common import resolver
from . import runtime

_NAMED = re.compile(rf"^    server \S+ ({resolver.NAME}):\d+ weight (?!.* init-addr ).*$", re.MULTILINE)
_RESOLVED = re.compile(r"^    server \S+ (\S+):\d+ .* init-addr last,(?:libc,)?([0-9a-f.:]+)$", re.MULTILINE)
_BACKEND = re.compile(r"^backend (\S+)\n((?: .*\n)*)", re.MULTILINE)
_SERVER = re.compile(r"^ +server(?:-template)? ", re.MULTILINE)


def adapt(
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    timeout_s: float,
    *,
    keeps_missing: bool = False,
) -> Adapted:
    texts = resolver.texts(files)
    known = [pair for text in resolver.texts(previous).values() for pair in _RESOLVED.findall(text)]
    names = (name for text in texts.values() for name in _NAMED.findall(text))
    answers = resolver.resolve(names, known, timeout_s, keeps_missing=keeps_missing)
    methods = _methods(answers, dict(known))
    adapted = {dest: _with_methods(text, methods) for dest, text in texts.items() if _NAMED.search(text)}
    empty = (warning for text in texts.values() for warning in _empty(text))
    return Adapted(resolver.contents(adapted), (*empty, *resolver.warnings(answers)))


def _methods(answers: Mapping[str, resolver.Answer], last: Mapping[str, str]) -> dict[str, str]:
    """The last address stays while the name has it, so that answers in rotating order cause no reloads."""
    found = {}
    for name, answer in answers.items():
        address = last[name] if last.get(name) in answer.addresses else next(iter(answer.addresses), "none")
        found[name] = f"last,{address}" if answer.problem else f"last,libc,{address}"
    return found


def _with_methods(text: str, methods: Mapping[str, str]) -> str:
    """Add to each named server the methods that find its address.

    Only a reload makes HAProxy look again, so the methods are part of the structure.
    """
    used = [methods[name] for name in _NAMED.findall(text)]
    text = _NAMED.sub(lambda found: f"{found[0]} init-addr {methods[found[1]]}", text)
    if wanted := runtime.wanted(text):
        digest = hashlib.sha256(" ".join([wanted.structure, *used]).encode()).hexdigest()[:16]
        return text.replace(wanted.structure, digest)
    return text


def _empty(text: str) -> Iterator[str]:
    for name, body in _BACKEND.findall(text):
        if not _SERVER.search(body):
            yield f"backend {name} has no servers; its clients are refused"
