"""Keeps a backend defined while any of HAProxy's files names it. Reads these files and their maps.

A backend whose only keys were its servers vanishes with the last of them. HAProxy would then refuse its whole
configuration, or, if a map chooses the backend, send its clients to the default backend of another site.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_agent import Adapted, Resource

from ..common import resolver, undefined
from . import check, fields, names, runtime

_RELEVANT = re.compile(
    r"^[ \t]*(?:defaults|frontend|backend|listen|mode|use_backend|default_backend)\b.*", re.MULTILINE
)
# Samples, ACLs and rules that take the name of a backend or of its stick table.
_ARGUMENT = re.compile(r"(?:[(,]|\btable[ \t]+)([\w.-]+)(?![\w.(-])")
_COMMENT = re.compile(r"(?:^|[ \t])#.*", re.MULTILINE)
_EXPRESSION = re.compile(r"%\[.*?\]|%\w+|\$\{.*?\}|\$\w+")
_MAP = re.compile(r"\bmap\w*\(([^,)]+),?([^)]*)\)\]\Z")
_BACKEND = re.compile(r"^backend (\S+)\n((?: .*\n)*)", re.MULTILINE)
# What other sections depend on.
_LASTING = re.compile(r"^ +(?:mode|stick-table) .*\n", re.MULTILINE)


@dataclass(slots=True)
class _Uses:
    """The backends that a configuration defines and names.

    ``named`` has the mode of the section that names a backend. ``patterns`` match computed names.
    """

    defined: set[str] = field(default_factory=set)
    named: dict[str, str] = field(default_factory=dict)
    arguments: set[str] = field(default_factory=set)
    patterns: list[str] = field(default_factory=list)

    def may_use(self, name: str) -> bool:
        is_named = name in self.named or name in self.arguments
        return is_named or any(re.fullmatch(pattern, name) for pattern in self.patterns)


def adapt(
    resource: Resource, conf: Sequence[str], files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Adapted:
    """The hook ``agent_adapt``: adds the missing backends, and resolves the names of servers."""
    added = resolver.contents(_with_named_backends(resource, conf, files, previous))
    adapted = names.adapt(
        {**files, **added}, previous, resource.check.timeout_s, keeps_missing=resource.probe is not None
    )
    return Adapted({**added, **adapted.files}, adapted.warnings)


def _with_named_backends(
    resource: Resource, conf: Sequence[str], files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> dict[str, str]:
    for dest, text in resolver.texts(files).items():
        if wanted := runtime.wanted(text):
            before = previous.get(dest, b"").decode(errors="surrogateescape")
            sections = "".join(_missing(resource, conf, files, before))
            if not sections:
                break
            # Only a reload adds a backend, so these are part of the structure.
            digest = hashlib.sha256(os.fsencode(wanted.structure + sections)).hexdigest()[:16]
            return {dest: text.replace(wanted.structure, digest) + sections}
    return {}


def _missing(
    resource: Resource, conf: Sequence[str], files: Mapping[str, bytes], before: str
) -> Iterator[str]:
    staged = {os.path.realpath(dest): content for dest, content in files.items()}
    texts = {path: future_text(path, staged) for entry in conf for path in check.expanded(entry, staged)}
    uses = _uses("\n".join(texts.values()), staged)
    bodies = {name: "".join(_LASTING.findall(body)) for name, body in _BACKEND.findall(before)}
    # With a second resource, a name that never had keys may be meant for that one.
    if sum(runtime.wanted(text) is not None for text in texts.values()) == 1:
        bodies = {name: f"    mode {mode}\n" for name, mode in uses.named.items()} | bodies
    for name in sorted(bodies.keys() - uses.defined):
        if uses.may_use(name) and undefined.could_get_servers(resource, fields.PLUGIN, "/backends", name):
            yield f"\nbackend {name}\n{bodies[name]}"


def _uses(text: str, staged: Mapping[str, bytes]) -> _Uses:
    uses = _Uses(arguments=set(_ARGUMENT.findall(_COMMENT.sub("", text))))
    defaults: dict[str, list[str]] = {}
    modes = latest = ["tcp"]  # of a section; the last one counts, also for the lines before it
    named: dict[str, list[str]] = {}
    for keyword, *arguments in filter(None, map(words, _RELEVANT.findall(text))):
        first = arguments[0] if arguments else ""
        inherited = defaults.get(arguments[-1]) if "from" in arguments[-2:-1] else None
        if keyword == "defaults":
            modes = latest = defaults[first] = list(inherited or ["tcp"])
        elif keyword in ("frontend", "backend", "listen"):
            modes = list(inherited or latest)
            uses.defined.update([first] if keyword != "frontend" else [])
        elif keyword == "mode":
            modes.append(first)
        elif _EXPRESSION.search(first):
            uses.patterns.append(_pattern(first, staged))
        else:
            named[first] = modes
    uses.named = {name: each[-1] for name, each in named.items()}
    return uses


def _pattern(computed: str, staged: Mapping[str, bytes]) -> str:
    """A regular expression for the names that a rule can compute, such as ``app_%[src,map(FILE)]``."""
    pattern, position = "", 0
    for expression in _EXPRESSION.finditer(computed):
        values = ".*"
        if (lookup := _MAP.search(expression[0])) and (entries := future_text(lookup[1], staged)):
            known = [line.split()[-1] for line in entries.splitlines() if line.strip()]
            values = f"(?:{'|'.join(map(re.escape, [*known, lookup[2]]))})"
        pattern += re.escape(computed[position : expression.start()]) + values
        position = expression.end()
    return pattern + re.escape(computed[position:])


def words(line: str) -> list[str]:
    try:
        return shlex.split(line, comments=True)
    except ValueError:  # an open quote, which the check reports
        return []


def future_text(path: str, staged: Mapping[str, bytes]) -> str:
    """The future text of a file; "" for one that cannot be read, which the check reports."""
    content = staged.get(os.path.realpath(path))
    if content is None:
        try:
            with open(path, "rb") as file:
                content = file.read()
        except OSError:
            return ""
    return content.decode(errors="surrogateescape")
