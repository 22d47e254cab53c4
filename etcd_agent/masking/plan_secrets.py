"""Finds the declared and the undeclared secrets that a plan must not show. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_agent.disk.manifest import Content
from etcd_agent.masking import redact
from etcd_agent.model.results import Action, Snapshot
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client._tools.secrets import Secrets, undeclared_places
from etcd_client.types import to_bytes


def secrets_of_keys(
    declared: Secrets, stored: Snapshot, planned: Snapshot, written: Content
) -> tuple[redact.Secrets | None, bool]:
    """Return the secrets among the values, and whether the files on disk may have unknown secrets."""
    entries = [pair for each in (stored, planned) for pair in each.entries.items()]
    plain = [(key, entry.value) for key, entry in entries if not has_sealed_text(entry.value)]
    found = [(key, part) for key, value in plain for part in declared.parts(to_bytes(key), value)]
    revisions, secret_keys = stored.revisions(), {key for key, _ in found}
    hides_old = any(
        revisions.get(key) != at and (key in secret_keys or declared.covers(to_bytes(key)))
        for key, at in written.keys.items()
    )
    if not (found or hides_old):
        return None, False
    hidden = redact.Secrets(lambda: (part for _, part in found), lambda: (key for key, _ in entries))
    is_foreign = not written.hash and any(declared.covers(to_bytes(key)) for key in secret_keys)
    return hidden, hides_old or is_foreign


def secrets_of_files(declared: Secrets | None, actions: Sequence[Action]) -> redact.Secrets | None:
    """Return the undeclared secrets in the old and new files. The store may no longer have the old ones."""
    if declared is None or not declared.masks_undeclared:
        return None
    contents = [file.content for action in actions for file in (action.before, action.after) if file]
    parts = [content[start:end] for content in contents for start, end, _ in undeclared_places(content)]
    return redact.Secrets(lambda: parts, tuple) if parts else None
