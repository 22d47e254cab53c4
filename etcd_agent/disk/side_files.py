"""Reads the files in which releases up to 0.4.0 kept the parts of a service's record. Pure."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from typing import Any

from etcd_agent.disk.manifest import Manifest
from etcd_agent.disk.record import ReloadFailureKind
from etcd_agent.model.service import Owed

NAMES = ("attempts", "baseline", "checks", "due", "hold", "probations", "reloaded")
# The entry of `attempts` that is about the files on disk.
_PENDING_RELOAD = "pending reload"


def as_service_fields(texts: Mapping[str, bytes], manifest: Manifest) -> dict[str, Any]:
    """Return the fields of ``service.json`` that these files stand for. A damaged one is left out."""
    # Such a release does not say how it has reloaded.
    fields: dict[str, Any] = {"loaded_by": None} if texts else {}
    for name, text in texts.items():
        with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError):
            fields |= _fields_of(name, text.decode(), manifest)
    return fields


def _fields_of(name: str, text: str, manifest: Manifest) -> dict[str, Any]:
    """Return the fields for one file. An empty file means that there is nothing of its kind."""
    match name:
        case "checks":
            return {"checked_by": text}
        case "due":
            return {"owed": Owed.HEALTH_CHECK if text == "health test" else Owed.RELOAD_AFTER_START}
        case "reloaded":
            return {"reloaded": manifest.on_disk.hash if text else None}
        case "hold":
            cause, revision, files_hash = text.split(" ")
            return {"hold": {"cause": cause, "data_revision": int(revision), "hash": files_hash}}
        case "attempts":
            attempts = json.loads(text or "{}")
            if reload := attempts.pop(_PENDING_RELOAD, None):
                reload["kind"] = ReloadFailureKind.RESTART if reload["count"] else ReloadFailureKind.RELOAD
            return {"attempts": attempts, "failed_reload": reload}
        case _:
            return {name: json.loads(text or "{}")}
