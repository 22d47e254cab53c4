"""A plan of edits to the agent's own files, which is carried out whole or not at all."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace

from etcd_agent.adopt import backup as backups
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.adopt.undo import changing
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import AgentError, FilesError, GuardError
from etcd_agent.model.results import FileState
from etcd_agent.model.settings import AgentConfig


@dataclass(slots=True)
class Edits:
    """What is to become of each file, in the order of the writes."""

    reasons: dict[str, list[str]] = field(default_factory=dict)
    """By path: a line for each change of the file."""
    warnings: list[str] = field(default_factory=list)
    """What is left to a person."""
    _before: dict[str, FileState | None] = field(default_factory=dict)
    _after: dict[str, FileState | None] = field(default_factory=dict)
    _renames: dict[str, str] = field(default_factory=dict)

    def text_of(self, path: str) -> str:
        """Return the text of a file with the edits so far. Raises ConfigError."""
        if (planned := self._after.get(path)) is not None:
            return planned.content.decode()
        self._state_of(path)
        return tables.read_text(path)

    def change(self, path: str, text: str, reason: str) -> None:
        """Plan another text for a file, which keeps its owner and mode."""
        if text != self.text_of(path):
            self._after[path] = replace(self._state_of(path), content=text.encode())
            self.reasons.setdefault(path, []).append(reason)

    def copy(self, path: str, to: str) -> None:
        """Plan a copy of a file as it is now."""
        self._before[to], self._after[to] = FileSystem().read(to), self._state_of(path)

    def remove(self, path: str) -> None:
        """Plan the removal of a copy."""
        self._state_of(path)
        self._after[path] = None

    def rename(self, path: str, to: str, reason: str) -> None:
        """Plan another name for a file. Raises GuardError if that name is taken."""
        if os.path.lexists(to):
            raise GuardError(f"both {path} and {to} exist: remove the outdated file. Nothing was changed")
        self._renames[path] = to
        self.reasons.setdefault(path, []).append(reason)

    def carry_out(self, place: AgentPlace, config: AgentConfig) -> None:
        """Write the files. If a write fails or the result does not load, restore all files and raise."""
        with changing(config), ExitStack() as undo:
            for path in self._edited_meanwhile():
                raise GuardError(f"{path} has changed since the plan. Nothing was changed")
            try:
                for path, to in self._renames.items():
                    _rename(path, to)
                    undo.callback(_rename, to, path)
                for path, state in self._after.items():
                    _put(path, state)
                    undo.callback(_put, path, self._before[path])
                applier_of(load(place.path, place.instance))  # the plugins check their settings
            except AgentError as error:
                raise type(error)(f"{error}. Nothing was changed") from error
            undo.pop_all()
            for resource in config.resources:
                if backup := backups.latest(config.state_dir, resource.name):
                    backup.follow_edits(_contents(self._before), _contents(self._after))

    def _state_of(self, path: str) -> FileState:
        """Return a file as it was when the plan first read it. Raises FilesError."""
        state = self._before.setdefault(path, FileSystem().read(path))
        if state is None:
            raise FilesError(f"{path}: expected a regular file")
        return state

    def _edited_meanwhile(self) -> Iterator[str]:
        return (path for path in self._after if FileSystem().read(path) != self._before[path])


def _contents(states: Mapping[str, FileState | None]) -> dict[str, bytes]:
    return {path: state.content for path, state in states.items() if state is not None}


def _put(path: str, state: FileState | None) -> None:
    if state is None:
        FileSystem().remove(path)
    else:
        FileSystem().write(path, state)


def _rename(path: str, to: str) -> None:
    try:
        os.rename(path, to)
    except OSError as error:
        raise FilesError(f"{path}: cannot be renamed: {error.strerror}") from error
