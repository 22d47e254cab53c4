"""``targets.json`` of a resource: what its latest files point to, by the hash of those files.

Keys are not saved, and a plugin cannot read every format back, so only this file lets the agent probe old
files. It is not synced: without it, the present targets are probed once more.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, replace
from functools import cache
from typing import Any, NamedTuple

from etcd_agent.disk.files import FileSystem
from etcd_agent.model.probe import Probe, ProbeResult, SavedTarget, Target


class _Entry(NamedTuple):
    """One probe target of ``targets.json``, both as JSON text and parsed."""

    text: str
    saved: SavedTarget


_Contents = Mapping[str, Mapping[str, _Entry]]
"""The entries by the hash of their files, the oldest first, and by the name of their target."""


class TargetsFile:
    """Reads and writes a resource's ``targets.json``, which lists the probe targets of its latest sets of
    files.

    The file is parsed again only if someone else has changed it. Equal entries are shared in memory.
    Thread-safe.
    """

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._files = files
        self._folder = folder
        self._path = f"{folder}/targets.json"
        self._known: tuple[bytes, _Contents] = (b"", {})

    def read(self) -> _Contents:
        """Return the saved probe targets, by the hash of their set of files; empty if the file is missing or
        damaged.
        """
        state, (known_text, contents) = self._files.read(self._path), self._known
        text = state.content if state else b""
        if text != known_text:
            contents = _contents_of(text)
            self._known = text, contents
        return contents

    def write(self, contents: _Contents) -> None:
        """Overwrite ``targets.json`` with these probe targets, given by the hash of their files. Raises
        FilesError.
        """
        members = (
            f"{json.dumps(name)}: [{', '.join([entry.text for entry in entries.values()])}]"
            for name, entries in contents.items()
        )
        text = f"{{{', '.join(members)}}}".encode()
        self._files.make_directory(self._folder)
        self._files.write_unsynced(self._path, text)
        self._known = text, contents


class SavedTargets:
    """Keeps the targets of ``most`` contents in a resource's file."""

    def __init__(self, file: TargetsFile, *, most: int, keeps_logins: bool) -> None:
        self._file = file
        self._most = most
        self._keeps_logins = keeps_logins

    def of(self, files_hash: str) -> dict[str, SavedTarget] | None:
        """Return the targets of these files by name; None if they are not known."""
        entries = self._file.read().get(files_hash)
        return None if entries is None else {name: entry.saved for name, entry in entries.items()}

    def save(self, files_hash: str, targets: Mapping[str, SavedTarget], *, keep: str) -> None:
        """Record the targets of these files. Those of the files ``keep`` stay. Raises FilesError."""
        contents = dict(self._file.read())
        known = contents.get(files_hash) or contents.get(keep, {})
        entries = {name: self._entry(each, known.get(name)) for name, each in targets.items()}
        if contents.get(files_hash) == entries:
            return
        if keep in contents:
            contents[keep] = contents.pop(keep)
        contents.pop(files_hash, None)
        self._file.write(dict([*contents.items(), (files_hash, entries)][-self._most :]))

    def _entry(self, saved: SavedTarget, known: _Entry | None) -> _Entry:
        """Return the entry of ``targets.json`` for a probe target, without its login unless logins are saved.

        The existing entry ``known`` is reused if neither the target nor its probe result has changed.
        """
        if not self._keeps_logins and saved.target.login is not None:
            saved = replace(saved, target=replace(saved.target, login=None))
        # Equal probes can differ in fields that are saved.
        if known and saved.probe is known.saved.probe and saved == known.saved:
            return known
        return _entry_of(json.dumps(_dumped(saved)))


def _contents_of(text: bytes) -> _Contents:
    """Parse the text of ``targets.json`` into probe targets by the hash of their files; empty if it is
    damaged.
    """
    entry_of = cache(_entry_of)
    try:
        return {
            name: {each["target"]["name"]: entry_of(json.dumps(each)) for each in saved}
            for name, saved in json.loads(text).items()
        }
    except (ValueError, TypeError, KeyError, AttributeError):
        return {}


def _entry_of(text: str) -> _Entry:
    return _Entry(text, _parsed(json.loads(text)))


def _dumped(saved: SavedTarget) -> dict[str, Any]:
    """Return one JSON object of the file. The last release refuses further fields in target and probe."""
    dumped = asdict(saved)
    dumped["is_routed"] = dumped["target"].pop("is_routed")
    if requests := dumped["target"].pop("requests"):
        dumped["requests"] = requests
    if not dumped["earlier"]:
        del dumped["earlier"]
    if saved.last_working and saved.last_working.tolerated:
        dumped["tolerated"] = saved.last_working.tolerated
    for probe in filter(None, (dumped["probe"], dumped.get("earlier"))):
        del probe["tolerated"]
    if dumped["probe"]:
        if rights := dumped["probe"].pop("rights"):
            dumped["rights"] = rights
        for name in ("counts_against", "server_marks", "is_locked", "ruled_out", "minor_doubts"):
            del dumped["probe"][name]
    return dumped


def _parsed(saved: Mapping[str, Any]) -> SavedTarget:
    """Return the value of one JSON object of the file."""
    target, probe = saved["target"], saved["probe"]
    if target["plugin"] == "database" and "reader" not in target["settings"]:
        probe = None  # Release 0.5.0 has looked for fewer doubts, so today's doubts would all seem new.
    lists = {name: tuple(target[name]) for name in ("addresses", "drained")}
    tolerated = {"tolerated": tuple(saved.get("tolerated", ()))}
    is_routed = saved.get("is_routed", True)  # If that is unknown, no route to it may count as new.
    return SavedTarget(
        Target(**{**target, **lists}, requests=saved.get("requests", {}), is_routed=is_routed),
        saved["digest"],
        probe and _parsed_probe({**probe, **tolerated, "rights": saved.get("rights", {})}),
        _parsed_probe(saved["earlier"] | tolerated) if "earlier" in saved else None,
    )


def _parsed_probe(saved: Mapping[str, Any]) -> Probe:
    lists = {name: tuple(saved.get(name, ())) for name in ("doubts", "server_marks", "ruled_out")}
    return Probe(**{**saved, **lists, "result": ProbeResult(saved["result"])})
