"""The page's writes, and its requests for plans. No value gets into the store without the guard of writes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_client import changeset, compare, ops
from etcd_client._tools.guard import Write
from etcd_client.changeset import KeyChange, KeysChanged
from etcd_ctl.console.asking import Document, Question
from etcd_ctl.console.records import read_hosts
from etcd_fleet.operator.guarding import guard, permits
from etcd_fleet.operator.plans import readers_and_audiences, request_for
from etcd_fleet.protocol.entries import key_text


def guard_changes(question: Question, changes: Sequence[KeyChange], *, is_restore: bool = False) -> None:
    """Run the safety checks for writes, such as the one against mass deletion, and raise Refused
    if one fails.

    `is_restore` says that the changes only put earlier values back. The console cannot override a check.
    """
    guard(question.client, question.report_prefix, Write(changes, is_restore=is_restore))


def permits_of(question: Question, changes: Sequence[KeyChange], *, is_restore: bool) -> list[KeyChange]:
    """Return the marker keys ("permits") that tell the hosts that the deletions among `changes` are intended.

    They must be written in the same transaction, because hosts otherwise refuse a change that deletes most of
    their keys. `is_restore` says that the changes only put earlier values back.
    """
    return permits(question.client, question.report_prefix, Write(changes, is_restore=is_restore))


def _is_restore(question: Question) -> bool:
    return question.fields.get("isRestore") is True


def guarded(question: Question) -> list[KeyChange]:
    """Return the key changes in the request, with each key's old value read from the store.

    It also runs the safety checks for writes on the changes, and raises Refused if a check fails.
    """
    changes = question.changes
    present = changeset.stored(question.client, (each.key for each in changes if question.may_read(each.key)))
    changes = [
        replace(each, old_value=present[each.key].value) if each.key in present else each for each in changes
    ]
    guard_changes(question, changes, is_restore=_is_restore(question))
    return changes


def answer_check(question: Question) -> None:
    """Run the safety checks for writes on the request's `changes`, and raise Refused if one
    fails. Nothing is written.
    """
    guarded(question)


def answer_write(question: Question) -> str:
    """Write the request's `changes` in one transaction, and return its revision.

    A request with a `lease` must have a single change, whose key gets that lease; 0 means none.
    """
    changes, note, lease = guarded(question), question["note"], question.fields.get("lease")
    if lease is None:
        changes += permits_of(question, changes, is_restore=_is_restore(question))
        return str(changeset.write(question.client, changes, note=note))
    (change,) = changes
    put = ops.put(change.key, change.value or b"", lease=int(lease))
    done = question.client.txn([compare.mod_revision(change.key) == change.mod_revision], [put], note=note)
    if not done.succeeded:
        raise KeysChanged([change.key])
    return str(done.revision)


def answer_plan(question: Question) -> Document:
    """Prepare the message with which the web page asks hosts what some key `changes` would do to their files.

    Nothing is written here. The result has the message (`request`), the key prefixes below which the page
    must put it (`folders`), the hosts that should answer (`asked`), and the hosts that read the changed keys
    but cannot be asked (`unable`).
    """
    values = {key_text(each.key): each.value for each in guarded(question)}
    hosts = read_hosts(question)
    readers, audiences = readers_and_audiences(f"{question.agents_prefix}/plan", hosts, values)
    asked = {name for audience in audiences.values() for name in audience.hosts}
    return {
        "request": request_for(values),
        "folders": list(audiences),
        "asked": sorted(asked),
        "unable": [host.name for host in readers if host.name not in asked],
    }
