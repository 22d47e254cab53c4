"""Which variables a replica must get from the agent's files. All others stay as the container has them.

The definition says how a variable is made, and the container shows the parts that the deployment gave.
No message has a value.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
from collections import ChainMap
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from etcd_agent.containers.compose.definition import Definition, scalar, text_in
from etcd_agent.containers.compose.interpolation import (
    Origin,
    Part,
    Value,
    escaped,
    expanded,
    has_own,
    splits,
    text_of,
)

_MOST_SPLITS = 10_000
_ONE_WORD = re.compile(r"""[^\s'"\\]+""")
_OF_OTHERS = (Origin.ASSUMED, Origin.UNKNOWN)


def digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()


@dataclass(frozen=True, slots=True)
class OwnFile:
    """An environment file of the agent.

    ``names``: the variables that the agent sets or has set there. ``meant``: the values that it has quoted.
    """

    dest: str
    text: str = field(repr=False)
    names: Collection[str]
    meant: Mapping[str, str] = field(repr=False)
    is_mounted: bool = False


@dataclass(slots=True)
class Needs:
    """What a container lacks. ``changes`` has None for a variable that must go.

    ``problems``: why a value cannot reach the container. ``reached``: the files that it gets values from.
    """

    changes: dict[str, str | None] = field(default_factory=dict, repr=False)
    problems: list[str] = field(default_factory=list)
    reached: set[str] = field(default_factory=set)


class Variables:
    """The variables of a service with these files, for a container that has ``present``.

    ``earlier`` has the digests of the values that each variable has had in the agent's files.
    """

    def __init__(
        self,
        definition: Definition,
        files: Sequence[OwnFile],
        earlier: Mapping[str, Collection[str]],
        present: Mapping[str, str],
    ) -> None:
        self._definition, self._earlier, self._present = definition, earlier, present
        self._files = {os.path.realpath(file.dest): file for file in files}
        named = definition.env_files([file.dest for file in files])
        self._env_files = {os.path.realpath(path): reader for path, reader in named.items()}
        self._scope_files = list(map(os.path.realpath, definition.scope_files))
        for path, file in self._files.items():
            # The container shows a way that the definition does not: a shell, or a path that has changed.
            if path not in self._scope_files and self._is_filled_in(path):
                self._scope_files.append(path)
            is_named = path in self._env_files or (definition.service and path in self._scope_files)
            if not is_named and not file.is_mounted and any(map(self._is_passed_on, file.names)):
                self._env_files[path] = "compose"
        self.scope = self._scope(self._scope_files)

    def values(self, scope: Mapping[str, Value]) -> dict[str, Value]:
        """Return the variables that compose would give to a new container."""
        found: dict[str, Value] = {}
        for path, reader in self._env_files.items():
            found |= self._assigned(path, reader, ChainMap(found, dict(scope)))
        for name, template in self._definition.environment.items():
            if template is not None:
                found[name] = expanded(template, scope)
            elif name in scope and not _is_removed(scope[name]):
                found[name] = expanded(f"${name}", scope)
        return found

    def needs(self, *, removes: bool) -> Needs:
        """Return what the container lacks. ``removes``: it is older than the files, so deletions count."""
        needs, values = Needs(), self.values(self.scope)
        wanted: dict[str, str | None] = {}
        for name, value in values.items():
            is_undeployed = name not in self._present and self._definition.environment.get(name) is not None
            if has_own(value) and not is_undeployed:
                wanted[name] = self._filled(name, value, needs)
        used = {part.name for name in wanted for part in values[name] if part.is_own}
        for path, file in self._files.items():
            if path in self._env_files or not used.isdisjoint(file.names):
                needs.reached.add(file.dest)
            passed = [name for name in file.names if self._definition.environment.get(name, "") is None]
            lines = self._assigned(path, self._env_files.get(path, "compose"), self.scope)
            for name in sorted(set(file.names if path in self._env_files else passed) - wanted.keys()):
                if name in lines:
                    wanted |= self._despite(values.get(name, ()), name, text_of(lines[name]), file, needs)
                elif removes and self._has_had(name, self._present.get(name)):
                    wanted[name] = text_of(values[name]) if name in values else None
        needs.changes = {name: text for name, text in wanted.items() if self._present.get(name) != text}
        return needs

    def pieces(self, value: Value, text: str | None) -> list[tuple[str, ...]]:
        """Return the likeliest ways in which a container's text is made of the parts of this value."""

        def likelihood(pieces: tuple[str, ...]) -> tuple[int, int]:
            pairs = list(zip(value, pieces, strict=True))
            own = sum(part.is_own and self._has_had(part.name, piece) for part, piece in pairs)
            return own, sum(part.origin is Origin.ASSUMED and part.text == piece for part, piece in pairs)

        found = [] if text is None else list(islice(splits(value, text), _MOST_SPLITS))
        best = max(map(likelihood, found), default=None)
        return [pieces for pieces in found if likelihood(pieces) == best]

    def command(self, present: Sequence[str]) -> list[str] | None:
        """Return a container's command with the agent's parts; None if only compose can tell its words."""
        given = self._definition.service.get("command") or []
        try:
            templates = shlex.split(given) if isinstance(given, str) else map(scalar, given)
            pairs = list(zip((expanded(str(each), self.scope) for each in templates), present, strict=True))
        except ValueError:
            return None
        own = (part.text for value, _ in pairs for part in value if part.is_own)
        if isinstance(given, str) and not all(map(_ONE_WORD.fullmatch, own)):  # Compose splits afterwards.
            return None
        words = [self._with_own_parts(value, word) if has_own(value) else {word} for value, word in pairs]
        return [each.pop() for each in words] if all(len(each) == 1 for each in words) else None

    def _with_own_parts(self, value: Value, text: str | None) -> set[str]:
        """Return what a container's text can become with the agent's parts of this value."""
        return {
            "".join(part.text if part.is_own else piece for part, piece in zip(value, pieces, strict=True))
            for pieces in self.pieces(value, text)
        }

    def _filled(self, name: str, value: Value, needs: Needs) -> str | None:
        """Return the value with the agent's parts, and with the container's other parts."""
        others = [part for part in value if part.origin in _OF_OTHERS]
        if not others:
            return text_of(value)
        texts = self._with_own_parts(value, self._present.get(name))
        if len(texts) == 1:
            return texts.pop()
        unknown = [each.name for each in others if each.origin is Origin.UNKNOWN]
        if missing := [each for each in unknown if each not in self._present]:
            needs.problems.append(
                f"{name} also has ${{{missing[0]}}}, whose value the container does not show: "
                f"set {missing[0]} in {self._scope_files[0]}"
            )
            return self._present.get(name)
        return "".join(self._present[part.name] if part.name in unknown else part.text for part in value)

    def _despite(self, other: Value, name: str, text: str, file: OwnFile, needs: Needs) -> dict[str, str]:
        """Return a variable of the agent that the definition also sets, unless that setting is deployed."""
        present = self._present.get(name)
        if present in (None, text) or not self.pieces(other, present):
            return {name: text}
        needs.problems.append(
            f"the compose file also sets {name}, which overrides {file.dest}: "
            "remove the variable there, and deploy the service again"
        )
        return {}

    def _has_had(self, name: str, text: str | None) -> bool:
        return text is not None and digest(text) in self._earlier.get(name, ())

    def _is_passed_on(self, name: str) -> bool:
        return name not in self._definition.environment and self._has_had(name, self._present.get(name))

    def _is_filled_in(self, path: str) -> bool:
        """Whether a variable under ``environment`` has a value that this file has had."""
        scope = self._scope([*self._scope_files, path])
        for name, template in self._definition.environment.items():
            value = expanded(f"${name}" if template is None else template, scope)
            for pieces in self.pieces(value, self._present.get(name)) if has_own(value) else ():
                own = [pair for pair in zip(value, pieces, strict=True) if pair[0].is_own]
                if any(
                    part.name in self._files[path].names and self._has_had(part.name, piece)
                    for part, piece in own
                ):
                    return True
        return False

    def _scope(self, paths: Sequence[str]) -> dict[str, Value]:
        scope: dict[str, Value] = {}
        for path in paths:
            scope |= self._assigned(path, "compose", scope)
            names = self._files[path].names if path in self._files else ()
            scope |= {name: [Part("", Origin.REMOVED, name)] for name in names if name not in scope}
        return scope

    def _assigned(self, path: str, reader: str, scope: Mapping[str, Value]) -> dict[str, Value]:
        """Return the variables of a file, whose lines may refer to earlier lines and to ``scope``."""
        file = self._files.get(path) or OwnFile(path, text_in(path), (), {})
        found: dict[str, Value] = {}
        for name, template in self._definition.assignments(file.text, reader).items():
            meant = escaped(file.meant[name]) if name in file.meant else template
            value = expanded(meant, ChainMap(found, dict(scope)))
            if name in file.names:
                value = [part if part.name else Part(part.text, Origin.OWN, name) for part in value]
                value += [] if has_own(value) else [Part("", Origin.OWN, name)]
            found[name] = value
        return found


def _is_removed(value: Value) -> bool:
    return [part.origin for part in value] == [Origin.REMOVED]
