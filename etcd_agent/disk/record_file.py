"""The manifest and the service's record as the texts of two files. Pure.

``manifest.json`` has the fields that every release reads, and no others, because those releases refuse
unknown ones. Two of them belong to the record: whether a reload is pending, and the hold. So a swap and the
debt of its reload are one write, and an earlier release still knows both. ``service.json`` has the rest of
the record. Its reader ignores unknown fields, and does without missing ones.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from etcd_agent.disk.manifest import Manifest, Phase, content_from, json_line
from etcd_agent.disk.record import (
    FailedAttempts,
    FailedReload,
    Hold,
    HoldCause,
    Inherited,
    Probation,
    ReloadFailureKind,
    ServiceRecord,
)
from etcd_agent.disk.release import RELEASE
from etcd_agent.errors import Message, public_part
from etcd_agent.model.blame import Baseline
from etcd_agent.model.fields import fields_of
from etcd_agent.model.service import Owed

FORMAT = 2
READABLE = (1, FORMAT)
Document = Mapping[str, Any]

# Up to 0.3.0 only the beginning of its error said that a hold was an operator's.
_BY_HAND_IN_OLD_RECORDS = "rolled back to generation "
_OWED_AFTER_A_START = (Owed.RELOAD_AFTER_START, Owed.HEALTH_CHECK)


def manifest_text(manifest: Manifest, record: ServiceRecord) -> bytes:
    """Return the text of ``manifest.json``."""
    hold = record.hold
    held = hold and {"data_revision": hold.data_revision, "hash": hold.hash, "error": hold.error}
    return json_line(
        {"format": FORMAT, **fields_of(manifest), "reload_pending": record.is_reload_pending, "bad": held}
    )


def read_manifest(text: bytes) -> tuple[Manifest, ServiceRecord]:
    """Return the manifest, and its part of the record.

    Raises ValueError for invalid JSON, another format or a field of the wrong type.
    """
    document = json.loads(text)
    if not isinstance(document, dict) or document.pop("format", None) not in READABLE:
        raise ValueError(f"not a manifest of format {FORMAT}")
    try:
        held, target = document.pop("bad"), document.pop("target")
        is_pending = document.pop("reload_pending", False)
        manifest = Manifest(
            phase=Phase(document.pop("phase")),
            current=content_from(document.pop("current")),
            target=content_from(target) if target else None,
            removed=tuple(document.pop("removed")),
            changed=tuple(document.pop("changed")),
            **document,
        )
        hold = Hold(held["data_revision"], held["hash"], held["error"], inputs=None) if held else None
        if hold is not None and hold.error.startswith(_BY_HAND_IN_OLD_RECORDS):
            hold = replace(hold, cause=HoldCause.OPERATOR)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"not a manifest: {error}") from error
    if is_pending:
        return manifest, ServiceRecord(owed=Owed.RELOAD, hold=hold)
    is_withheld = manifest.phase is Phase.IDLE and manifest.changed
    return manifest, ServiceRecord(owed=Owed.WITHHELD_RELOAD if is_withheld else Owed.NOTHING, hold=hold)


def service_text(manifest: Manifest, record: ServiceRecord) -> bytes:
    """Return the text of ``service.json``. It stays the same through an apply that needs no waiting."""
    hold = record.hold and {name: value for name, value in fields_of(record.hold).items() if name != "error"}
    public_error = public_part(record.hold.error) if record.hold else ""
    document = {
        "owed": record.owed if record.owed in _OWED_AFTER_A_START else None,
        "reloaded": manifest.on_disk.hash if record.owed is Owed.RESULT else None,
        "baseline": record.baseline if record.baseline != Baseline() else None,
        "checked_by": record.checked_by or None,
        "loaded_by": None if record.loaded_by is None else sorted(record.loaded_by),
        "probations": record.probations or None,
        "earlier_restarts": record.earlier_restarts or None,
        "hold": hold,
        "public_error": public_error or None,
        "attempts": record.attempts or None,
        "failed_reload": record.failed_reload,
        "proven_targets": sorted(record.proven_targets) or None,
        "release": RELEASE,
        "inherited": record.inherited,
    }
    given = {name: value for name, value in document.items() if value is not None}
    return json.dumps(given, default=fields_of).encode() + b"\n"


def read_service(document: Document, manifest: Manifest, known: ServiceRecord) -> ServiceRecord:
    """Return the whole record from ``service.json`` and the manifest's part, ``known``. Raises ValueError.

    Where the two disagree, the manifest is right: a kill came between them, or an earlier release has run.
    """
    try:
        baseline = document.get("baseline", {})
        failed_reload, loaded_by = document.get("failed_reload"), document.get("loaded_by")
        return ServiceRecord(
            owed=_owed(document, manifest, known.owed),
            baseline=Baseline(*(tuple(baseline.get(name, ())) for name in fields_of(Baseline()))),
            checked_by=str(document.get("checked_by", "")),
            loaded_by=None if loaded_by is None else frozenset(map(str, loaded_by)),
            probations={name: _probation(each) for name, each in document.get("probations", {}).items()},
            earlier_restarts={
                name: int(count) for name, count in document.get("earlier_restarts", {}).items()
            },
            hold=known.hold
            and _hold(document.get("hold", {}), known.hold, str(document.get("public_error", ""))),
            attempts={name: _attempts(each) for name, each in document.get("attempts", {}).items()},
            failed_reload=_failed_reload(failed_reload) if failed_reload else None,
            proven_targets=frozenset(map(str, document.get("proven_targets", ()))),
            inherited=_inherited(document, manifest),
        )
    except (KeyError, TypeError, AttributeError, OverflowError) as error:
        raise ValueError(f"not a record of a service: {error!r}") from error


def _inherited(document: Document, manifest: Manifest) -> Inherited | None:
    """Return the record of the files on disk if another release of the agent has written them; otherwise
    None.

    ``document`` is the parsed ``service.json``. Releases up to 0.7.0 drop its fields "release" and
    "inherited" whenever they write it.
    """
    if document.get("release") != RELEASE:
        return Inherited(manifest.on_disk.hash) if manifest.current.hash else None
    stored = document.get("inherited")
    return stored and Inherited(str(stored["hash"]), str(stored["definition"]), dict(stored["renderings"]))


def _owed(document: Document, manifest: Manifest, in_manifest: Owed) -> Owed:
    """Return what the service is owed. ``service.json`` can only add to what the manifest says."""
    if in_manifest is Owed.RELOAD and document.get("reloaded") == manifest.on_disk.hash:
        return Owed.RESULT
    if in_manifest is Owed.NOTHING and document.get("owed") in _OWED_AFTER_A_START:
        return Owed(document["owed"])
    return in_manifest


def _hold(stored: Document, hold: Hold, public_error: str) -> Hold:
    """Return the manifest's hold with its further fields, if those are about the same hold."""
    if (stored.get("data_revision"), stored.get("hash")) != (hold.data_revision, hold.hash):
        return hold
    hold = replace(hold, error=Message(hold.error, public_error))
    inputs = stored.get("inputs")
    return replace(hold, cause=HoldCause(stored["cause"]), inputs=None if inputs is None else dict(inputs))


def _probation(stored: Document) -> Probation:
    generation, until = stored["generation"], stored["until"]
    return Probation(
        int(generation) if generation else None,
        None if until is None else float(until),
        int(stored.get("crashes", 0)),
    )


def _attempts(stored: Document) -> FailedAttempts:
    count, at, old_files_fail = int(stored["count"]), float(stored["at"]), bool(stored.get("old_files_fail"))
    return FailedAttempts(count, str(stored["hash"]), str(stored["error"]), at, old_files_fail)


def _failed_reload(stored: Document) -> FailedReload:
    kind, was_down = ReloadFailureKind(stored["kind"]), bool(stored.get("was_down"))
    return FailedReload(kind, int(stored["count"]), str(stored["error"]), float(stored["at"]), was_down)
