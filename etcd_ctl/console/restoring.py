"""Compares the keys of a rollout with their last good values, to show them or to put them back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_client import changeset
from etcd_client.changeset import KeyChange
from etcd_client.types import to_bytes
from etcd_ctl.console.asking import Document, Question
from etcd_ctl.console.records import change_documents
from etcd_ctl.console.writes import guard_changes
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.operator.held import held_by, plan_held_restore
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.restore_keys import (
    find_puts,
    logged,
    plan_restore,
    require_values,
    revisions_after,
    revisions_before,
)
from etcd_fleet.operator.review import undone_rollouts
from etcd_fleet.operator.undo import plan_undo
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.entries import key_text, keys_with_other_values, values_of
from etcd_fleet.protocol.progress import merge_changes
from etcd_fleet.state.group import Group


def answer_restore(question: Question) -> Document:
    """Plan the key changes that would put the keys of a stopped rollout back to their last good values.

    These are the changes of `rollout undo --keys`, grouped so that the user can pick some. Each entry of the
    result's `choices` has the keys that were changed by the same writes. `along` has the remaining keys, such
    as a trigger, which are written whatever the user picks. If the request has `only`, just the keys in that
    list are considered.
    """
    group = read_group(question.client, question.paths)
    writes, changes = _plan(question, group, question["resource"], question["number"])
    present, only = (
        changeset.stored(question.client, (each.key for each in changes)),
        question.fields.get("only"),
    )
    changes = [
        replace(each, old_value=present[each.key].value if each.key in present else None)
        for each in changes
        if not only or key_text(each.key) in only
    ]
    guard_changes(question, changes, is_restore=True)
    by_writes: dict[tuple[Change, ...], list[KeyChange]] = {}
    for change in changes:
        own = tuple(write for write in writes if key_text(change.key) in write.keys)
        by_writes.setdefault(own, []).append(change)
    along = by_writes.pop((), [])
    choices = sorted(by_writes.items(), key=lambda choice: choice[0][-1].revision)
    return {
        "choices": [{"writes": change_documents(question, own), "changes": keys} for own, keys in choices],
        "along": along,
    }


def _plan(
    question: Question, group: Group, resource: str, number: int
) -> tuple[Sequence[Change], list[KeyChange]]:
    """Return the writes of a stopped rollout, and the key changes that would restore the last good values.

    `number` is the rollout's number among those of `resource`. Raises NotApplicable if that rollout has ended
    and none of its writes is held any more.
    """
    if held := held_by(group, resource, number):
        writes = merge_changes(change for part in held for change in part.changes)
        return writes, plan_held_restore(question.client, group, resource, number).changes
    latest = group.resources[resource].progress
    if not latest.is_open or latest.number != number:
        raise NotApplicable(f"rollout {resource} #{number} holds no keys back any more")
    targets = plan_undo(group, resource=resource)
    writes = merge_changes(change for each in undone_rollouts(group, targets) for change in each.changes)
    return writes, plan_restore(question.client, group, targets).changes


def answer_diff(question: Question) -> list[KeyChange]:
    """Return the keys that the latest rollout of the request's `resource` changes, each with its last good
    value and its value in that rollout.

    Writes that came after those of the rollout do not affect the result.
    """
    group, resource = read_group(question.client, question.paths), question["resource"]
    state = group.resources[resource]
    writes = logged(state, state.progress.changes)
    keys = {key for write in writes for key in write.keys}
    keys = {
        key for key in keys if question.may_read(to_bytes(key))
    } or keys  # The refusal names the permission.
    # A correction has replaced a value that was never good, so the comparison begins before that one.
    untested = [write for write in state.log.writes if not write.stable or write in writes]
    sides = []
    for revisions in (revisions_before(untested), revisions_after(writes)):
        wanted = {key: revisions[key] for key in keys}
        with needing(f"read {', '.join(f'{root}/' for root in state.progress.roots)}"):
            sides.append(find_puts(question.client, group, resource, wanted, state.log.writes))
        require_values(state, wanted, sides[-1])
    old, new = map(values_of, sides)
    return [
        KeyChange(to_bytes(key), new.get(key), int(key in old), old.get(key))
        for key in keys_with_other_values(*sides)
    ]
