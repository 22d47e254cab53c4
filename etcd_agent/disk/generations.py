"""Saved generations: the contents of a resource's destinations before an apply.

A generation is the file ``generations/N.saved`` of the resource's state (0600, whatever the destinations'
modes): one line of JSON, the index, and then the contents one after the other. One file takes one sync,
however many destinations there are. It is written under a temporary name and renamed, so it is either
complete or missing. It contains its ``Content``, so that an operator can restore it by number.

Earlier versions wrote a directory ``generations/N`` with ``index.json`` and a file for each destination. It
is still read, so that a rollback works after an upgrade.
"""

from __future__ import annotations

import base64
import io
import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from json.encoder import encode_basestring_ascii as quoted
from typing import Any

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Content, content_from, json_line
from etcd_agent.errors import FilesError
from etcd_agent.model.results import FileState

_SUFFIX = ".saved"


@dataclass(frozen=True, slots=True)
class Generation:
    """``states`` holds every destination that the resource owned or was about to own; None: no file.

    ``written`` has the contents that the apply has put in their place.
    """

    number: int
    content: Content
    applied_at: float
    states: Mapping[str, FileState | None]
    written: Mapping[str, bytes] = field(default_factory=dict)

    def has_files_of(self, content: Content) -> bool:
        """Whether this backup has exactly the files that ``content`` describes, without any manual edit."""
        saved = {dest: sha256(state.content).hexdigest() for dest, state in self.states.items() if state}
        written = {dest: record.sha256 for dest, record in content.files.items()}
        return self.content.hash == content.hash and saved == written


class Generations:
    """The saved generations of one resource, below ``directory``."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._directory = directory

    def numbers(self) -> list[int]:
        return sorted({_number(name) for name in self._files.names(self._directory)} - {0})

    def save(self, generation: Generation) -> None:
        """Write a generation durably. Raises FilesError; nothing is saved then."""
        self._files.make_directory(self._directory)
        states = sorted(generation.states.items())
        index = ", ".join([_index_entry(dest, state) for dest, state in states])
        sizes = {dest: len(content) for dest, content in generation.written.items()}
        head = json_line(
            {"content": generation.content, "applied_at": generation.applied_at, "written": sizes}
        )
        contents = [
            *(state.content for _, state in states if state is not None),
            *generation.written.values(),
        ]
        parts = (head.removesuffix(b"}\n"), f', "files": [{index}]}}\n'.encode(), *contents)
        self._files.write_private(f"{self._directory}/{generation.number}{_SUFFIX}", b"".join(parts))

    def read(self, number: int) -> Generation:
        """Read a saved generation. Raises FilesError if the generation is missing or damaged."""
        path = f"{self._directory}/{number}"
        saved = self._files.read(path + _SUFFIX)
        rest = io.BytesIO(saved.content if saved else b"")
        try:
            document = json.loads(rest.readline() if saved else self._content(f"{path}/index.json"))
            states = {entry["dest"]: self._state(path, entry, rest) for entry in document["files"]}
            written = {dest: rest.read(size) for dest, size in document.get("written", {}).items()}
            return Generation(
                number, content_from(document["content"]), document["applied_at"], states, written
            )
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise FilesError(f"{path}: this saved generation is damaged: {error}") from error

    def has_hash(self, files_hash: str) -> bool:
        """Whether the resource has an undamaged backup of the set of files with this hash."""
        for number in self.numbers():
            with suppress(FilesError):
                saved = self._files.read(f"{self._directory}/{number}{_SUFFIX}", only_first_line=True)
                # Searching the index is much faster than parsing it.
                may_have = saved is None or files_hash.encode() in saved.content
                if may_have and self.read(number).content.hash == files_hash:
                    return True
        return False

    def remove(self, number: int) -> None:
        for name in (f"{number}{_SUFFIX}", str(number)):
            self._remove(name)

    def keep(self, count: int) -> None:
        """Remove all but the newest ``count``, and incomplete ones that a kill left."""
        newest = self.numbers()[-count:] if count else []
        for name in self._files.names(self._directory):
            if _number(name) not in newest:
                self._remove(name)

    def _remove(self, name: str) -> None:
        remove = self._files.remove if _SUFFIX in name else self._files.remove_directory
        remove(f"{self._directory}/{name}")

    def _state(self, directory: str, entry: Mapping[str, Any], rest: io.BytesIO) -> FileState | None:
        if "mode" not in entry:
            return None
        attributes = {name: base64.b64decode(value) for name, value in entry.get("attributes", {}).items()}
        if "file" in entry:
            content = self._content(f"{directory}/{entry['file']}")
        elif len(content := rest.read(entry["size"])) != entry["size"]:
            raise ValueError(f"it ends within {entry['dest']}")
        return FileState(content, entry["mode"], entry["uid"], entry["gid"], tuple(attributes.items()))

    def _content(self, path: str) -> bytes:
        state = self._files.read(path)
        if state is None:
            raise FilesError(f"{path}: is missing")
        return state.content


def _index_entry(dest: str, state: FileState | None) -> str:
    """JSON, written by hand for the same reason as ``Content.as_json``."""
    if state is None:
        return f'{{"dest": {quoted(dest)}}}'
    return (
        f'{{"dest": {quoted(dest)}, "size": {len(state.content)}, "mode": {state.mode}, "uid": {state.uid}, '
        f'"gid": {state.gid}, "attributes": {_attributes_json(state.attributes)}}}'
    )


@lru_cache(maxsize=64)  # most files have the same
def _attributes_json(attributes: tuple[tuple[str, bytes], ...]) -> str:
    return json.dumps({name: base64.b64encode(value).decode() for name, value in attributes})


def _number(name: str) -> int:
    """The number of the generation with this name; 0 for an incomplete one."""
    digits = name.removesuffix(_SUFFIX)
    return int(digits) if digits.isdecimal() else 0
