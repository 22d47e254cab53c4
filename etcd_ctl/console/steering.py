"""The buttons of a rollout. Each writes what its command writes, and does not wait for the hosts."""

from __future__ import annotations

import time
from collections.abc import Mapping

from etcd_ctl.console.asking import Declined, Document, Question
from etcd_ctl.console.records import rollout_document
from etcd_fleet.operator import actions, old_agents
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.review import changes_of, other_authors, undone_rollouts
from etcd_fleet.operator.undo import request_undo
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.wording import Wording
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import UndoTargets, undo_targets, undoable_rollouts


def answer_halt(question: Question) -> None:
    by, reason = question.signature, str(question["reason"])
    actions.halt_group(question.client, question.paths, by=by, reason=reason, now=time.time())


def answer_resume(question: Question) -> None:
    actions.end_halt(question.client, question.paths)


def answer_earlier(question: Question) -> list[Document]:
    """List the rollouts of a `resource` before its latest one, the newest first."""
    group, resource = read_group(question.client, question.paths), question["resource"]
    undoable = _undoable(group, resource)
    return [
        rollout_document(question, each) | {"canUndo": each in undoable}
        for each in reversed(group.resources[resource].rollouts()[:-1])
    ]


def answer_review(question: Question) -> Document:
    """Return what the user must confirm before promoting or undoing a rollout of the request's `resource`.

    The result lists the affected rollouts, and the other users who wrote their changes. If the request has
    the rollout number `first`, the action is an undo of that rollout and the later ones. Otherwise it is a
    promotion, which moves the latest rollout on to more hosts.

    The result's `latest` has the number of each resource's newest rollout. The web page sends it back with
    the action, which is refused if another rollout has begun in between.
    """
    group, resource = _reviewed_group(question), question["resource"]
    rollouts = [group.resources[resource].progress]
    if "first" in question.fields:
        rollouts = undone_rollouts(group, _targets(group, resource, question["first"]))
    rollouts.sort(key=lambda each: (each.resource, each.number))
    changes = changes_of(question.client, rollouts)
    return {
        "rollouts": [rollout_document(question, each) for each in rollouts],
        "others": other_authors(changes, question.user),
        "latest": {each.resource: group.resources[each.resource].progress.number for each in rollouts},
    }


def answer_promote(question: Question) -> None:
    group = _reviewed_group(question, question["resource"])
    if not actions.promote(question.client, group, by=question.signature, to_all=False):
        raise NotApplicable(f"the rollout of {question['resource']} is neither paused nor blocked")


def answer_undo(question: Question) -> None:
    """Request an undo that takes the group's hosts back to the state before the rollout with the number
    `first`.
    """
    group = _reviewed_group(question)
    targets = _targets(group, question["resource"], question["first"])
    if not targets.keys() <= question["latest"].keys():
        raise Declined(Wording.REPLACED())
    request_undo(question.client, group, targets, by=question.signature)


def _reviewed_group(question: Question, resource: str | None = None) -> Group:
    """Read a rollout group's records, and verify that no rollout has begun since the user
    confirmed an action.

    The request's `latest` has the number of each resource's newest rollout at the time of the confirmation.
    Raises Declined if a number has changed, and NotApplicable if the group waits for agents of an earlier
    release to be upgraded.
    """
    group = read_group(question.client, question.paths, resource)
    old_agents.check_is_upgraded(group, "etcd-pyctl")
    latest: Mapping[str, int] = question["latest"]
    if any(group.resources[name].progress.number != number for name, number in latest.items()):
        raise Declined(Wording.REPLACED())
    return group


def _undoable(group: Group, resource: str) -> list[Progress]:
    """Return the resource's rollouts that can be undone."""
    return [each for each in undoable_rollouts(group) if each.resource == resource]


def _targets(group: Group, resource: str, first: int) -> UndoTargets:
    targets = undo_targets(group, [each for each in _undoable(group, resource) if each.number == first])
    if not targets:  # The coordinator would drop the request without a word.
        raise Declined(Wording.NO_STATE_BEFORE())
    return targets
