"""Plans the changes of many keys: of an imported file as `apply` does, and of `revert --change`."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import replace

from etcd_client import changelog
from etcd_client._tools.key_prefix import below
from etcd_client._tools.keyimport import keys_of, whole_keys
from etcd_client._tools.proposal_format import folder_of
from etcd_client.changeset import KeyChange, plan, stored
from etcd_client.errors import Compacted, InputError
from etcd_client.internal_keys import PREFIXES
from etcd_client.types import Event
from etcd_common.display import printable
from etcd_ctl.console.asking import Declined, Document, Question, bytes_of
from etcd_ctl.console.writes import guard_changes
from etcd_ctl.data.changes import transactions
from etcd_ctl.data.revert import has_changed, has_lease
from etcd_ctl.data.transfer import lookup_in
from etcd_fleet.operator.undone import stopped_values
from etcd_fleet.protocol.wording import Wording


def answer_import(question: Question) -> Document:
    """Plan the import of a file of keys that the user has uploaded in the console. Nothing is written.

    Returns the transactions that would write the file's keys below the request's `prefix`, and any warnings.
    The request's `source` is the key prefix from which the file was exported; it is cut off each key first.
    """
    name, kind, prefix = str(question["name"]), question.fields.get("keys"), bytes_of(question["prefix"])
    if kind not in (None, "whole", "relative"):
        raise InputError('keys: expected "whole" or "relative"')
    warnings: list[str] = []
    keys = keys_of(name, b64decode(question["content"], validate=True), warnings.append)
    if not keys:
        warnings.append(f"{name}: has no keys")
    source = bytes_of(question.fields.get("source", "")) or (b"" if kind else _exported_folder(keys, prefix))
    if source:
        keys, kind = _relative_to(below(source), keys, name), "relative"
    wanted = whole_keys({name: keys}, prefix, kind, lookup_in(question.client), warnings.append)
    changes = plan(stored(question.client, wanted), wanted)
    guard_changes(question, changes)
    return {"parts": _parts(question, changes), "warnings": warnings, "source": source}


def _exported_folder(keys: Mapping[bytes, bytes], prefix: bytes) -> bytes:
    """Guess the key prefix from which `keys` were exported, so that an import can replace it with `prefix`.

    If all keys are absolute and none begins with `prefix`, the guess is their common prefix up to a slash.
    Otherwise, or if `prefix` does not end with a slash, the result is empty.
    """
    is_elsewhere = all(key.startswith(b"/") and not key.startswith(prefix) for key in keys)
    return folder_of(list(keys)) if is_elsewhere and prefix.endswith(b"/") else b""


def _relative_to(folder: bytes, keys: Mapping[bytes, bytes], name: str) -> dict[bytes, bytes]:
    if outside := [key for key in keys if not key.startswith(folder)]:
        raise InputError(f"{name}: {printable(outside[0])} is not below {printable(folder)}")
    return {key.removeprefix(folder): value for key, value in keys.items()}


def answer_revert(question: Question) -> Document:
    """Plan a revert of the writes at the request's `revisions`. Nothing is written.

    Returns the transactions that give the keys their earlier values, and the keys that are skipped because
    they have a lease or were changed again since. Raises Declined if a key would get back a value that was
    stopped by a rollback or an undo.
    """
    undone, first_writes = _net_changes(question, sorted(map(int, question["revisions"])))
    present = stored(question.client, undone)
    changes, kept = [], []
    for key, event in sorted(undone.items()):
        change = KeyChange.of(key, event.prev_kv.value if event.prev_kv else None, present.get(key))
        if change.value == change.old_value:
            continue
        if (is_leased := has_lease(event, present)) or has_changed(event, present):
            kept.append({"key": key, "obstacle": "lease" if is_leased else "changed"})
        else:
            changes.append(change)
    guard_changes(question, changes, is_restore=True)
    prefixes, reverted = (
        (question.rollout_prefix, question.report_prefix),
        (first_writes[each.key] for each in changes),
    )
    for name in stopped_values(question.client, *prefixes, question.user, reverted):
        raise Declined(Wording.STOPPED_VALUE(key=printable(name)))
    return {"parts": _parts(question, changes), "kept": kept}


def _net_changes(
    question: Question, revisions: Sequence[int]
) -> tuple[dict[bytes, Event], dict[bytes, Event]]:
    """Sum up what the writes at these revisions have done to each key. Internal keys are left out.

    Returns two maps from key to event. The first has the key's last event, with `prev_kv` set to the state
    that a revert should restore. That is the state before these revisions or, if an unrelated write came
    between them, the state after that write. The second map has the event that overwrote that state.
    """
    internal = (*PREFIXES, f"{question.agents_prefix}/".encode())
    found: dict[bytes, Event] = {}
    first: dict[bytes, Event] = {}
    for revision in revisions:
        try:
            events = changelog.net_changes(question.client, question.readable(b""), revision, revision)
        except Compacted:
            raise Declined(Wording.COMPACTED()) from None
        for key, event in events.items():
            earlier, replaced = found.get(key), event.prev_kv.mod_revision if event.prev_kv else 0
            is_adjacent = earlier and replaced <= earlier.kv.mod_revision  # A write between them stays.
            first[key] = first[key] if is_adjacent else event
            found[key] = replace(event, prev_kv=first[key].prev_kv)
    return {key: event for key, event in found.items() if not key.startswith(internal)}, first


def _parts(question: Question, changes: Sequence[KeyChange]) -> list[Sequence[KeyChange]]:
    """Split key changes into batches that each fit into one transaction.

    If the user may not write all of the keys, the changes stay in one batch, because they will be submitted
    for approval as a single proposal.
    """
    if not all(question.may_write(each.key) for each in changes):
        return [changes]
    return transactions(question.client, changes) if changes else []
