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
    """Run the safety checks on the changes, and raise Refused if they object. The console cannot override
    them.
    """
    guard(question.client, question.report_prefix, Write(changes, is_restore=is_restore))


def permits_of(question: Question, changes: Sequence[KeyChange], *, is_restore: bool) -> list[KeyChange]:
    """Return the permit keys to write with the changes, which tell the hosts that their deletions are
    intended.
    """
    return permits(question.client, question.report_prefix, Write(changes, is_restore=is_restore))


def _is_restore(question: Question) -> bool:
    return question.fields.get("isRestore") is True


def guarded(question: Question) -> list[KeyChange]:
    """Return the request's changes with their old values read from the store, after running the safety
    checks.

    Raises Refused if those object.
    """
    changes = question.changes
    present = changeset.stored(question.client, (each.key for each in changes if question.may_read(each.key)))
    changes = [
        replace(each, old_value=present[each.key].value) if each.key in present else each for each in changes
    ]
    guard_changes(question, changes, is_restore=_is_restore(question))
    return changes


def answer_check(question: Question) -> None:
    """Run the safety checks on the request's `changes` without writing them. Raises Refused if they
    object.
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
    """Prepare a preview of what the request's `changes` would do to the hosts' files.

    Returns the request that the page must write for the hosts, the directories to write it to, the hosts that
    should answer, and those that read the keys but cannot.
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
