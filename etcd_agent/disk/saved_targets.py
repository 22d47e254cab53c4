"""``targets.json`` of a resource: what its latest files point to, by the hash of those files.

Keys are not saved, and a plugin cannot read every format back, so only this file lets the agent probe old
files. It is not synced: without it, the present targets are probed once more.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

from etcd_agent.disk.files import FileSystem
from etcd_agent.model.probe import Probe, ProbeResult, SavedTarget, Target


class SavedTargets:
    """The file in the folder of one resource. It keeps the targets of ``most`` contents."""

    def __init__(self, files: FileSystem, folder: str, *, most: int, keeps_logins: bool) -> None:
        self._files = files
        self._folder = folder
        self._path = f"{folder}/targets.json"
        self._most = most
        self._keeps_logins = keeps_logins

    def of(self, files_hash: str) -> dict[str, SavedTarget] | None:
        """Return the targets of these files by name; None if they are not known."""
        return self._read().get(files_hash)

    def save(self, files_hash: str, targets: Mapping[str, SavedTarget], *, keep: str) -> None:
        """Record the targets of these files. Those of the files ``keep`` stay. Raises FilesError."""
        if not self._keeps_logins:
            targets = {
                name: replace(each, target=replace(each.target, login=None)) for name, each in targets.items()
            }
        contents = self._read()
        if contents.get(files_hash) == targets:
            return
        if keep in contents:
            contents[keep] = contents.pop(keep)
        contents.pop(files_hash, None)
        newest = [*contents.items(), (files_hash, targets)][-self._most :]
        document = {name: list(map(_dumped, saved.values())) for name, saved in newest}
        self._files.make_directory(self._folder)
        self._files.write_unsynced(self._path, json.dumps(document).encode())

    def _read(self) -> dict[str, dict[str, SavedTarget]]:
        """Return all contents, the oldest first; none if the file is missing or damaged."""
        state = self._files.read(self._path)
        try:
            return {
                name: {each["target"]["name"]: _parsed(each) for each in saved}
                for name, saved in (json.loads(state.content) if state else {}).items()
            }
        except (ValueError, TypeError, KeyError, AttributeError):
            return {}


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
