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
    """Plan the import of an uploaded file: return the transactions that would write its keys, and any
    warnings.

    The keys go below the request's `prefix`. If they begin with the directory `source`, that is removed
    first.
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
    """Guess the directory from which absolute keys were exported, so that they can be imported below
    `prefix`.

    It is their common directory if all of them lie outside `prefix`, and otherwise empty.
    """
    is_elsewhere = all(key.startswith(b"/") and not key.startswith(prefix) for key in keys)
    return folder_of(list(keys)) if is_elsewhere and prefix.endswith(b"/") else b""


def _relative_to(folder: bytes, keys: Mapping[bytes, bytes], name: str) -> dict[bytes, bytes]:
    if outside := [key for key in keys if not key.startswith(folder)]:
        raise InputError(f"{name}: {printable(outside[0])} is not below {printable(folder)}")
    return {key.removeprefix(folder): value for key, value in keys.items()}


def answer_revert(question: Question) -> Document:
    """Plan a revert of the request's `revisions`: return its transactions, and the keys that it leaves alone.

    A key is left alone if it has a lease, or was changed again since. A revert to a stopped value is
    declined.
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
    """Return the combined effect of these revisions on each key that is not internal, as one event per key.

    The event is the key's last one, and its `prev_kv` is the key before these revisions. If another write
    came between them, `prev_kv` is that write, so that a revert keeps it. The second result has the event
    that has replaced that `prev_kv`.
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
    """Split the changes into batches that each fit into one transaction.

    If the user may not write all the keys, there is one batch, because it will become a single proposal.
    """
    if not all(question.may_write(each.key) for each in changes):
        return [changes]
    return transactions(question.client, changes) if changes else []
