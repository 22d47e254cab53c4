"""Tells the console which rollouts an undo takes back, by the rules that the command and the coordinator use.

It reads the group's records as the user of the page, and changes nothing.
"""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import rpc_pb2

if TYPE_CHECKING:
    from etcd_fleet.protocol.progress import Progress
    from etcd_fleet.state.group import Group

TXN = "/etcdserverpb.KV/Txn"
EXPECTED = 'expected {"group": "/_agents/rollout/GROUP", "resource": "NAME", "rollout": NUMBER}'
_KINDS = ("state", "history", "keys", "good")


class Question(NamedTuple):
    """A request of the page. The group and the resource are written as in keys."""

    group: str
    resource: str
    rollout: int


def parse_question(body: bytes) -> Question | None:
    """Return the question in a request's body; None if it is not as EXPECTED."""
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        return None
    match document:
        case {"group": str(group), "resource": str(resource), "rollout": int(rollout)}:
            if "/" in group and group.isprintable():
                return Question(group, resource, rollout)
    return None


def reads_for(question: Question) -> rpc_pb2.TxnRequest:
    """Return the transaction that reads the records which the answer depends on."""
    folders = [f"{question.group}/{kind}/".encode() for kind in _KINDS]
    ranges = [rpc_pb2.RangeRequest(key=folder, range_end=prefix_end(folder)) for folder in folders]
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=each) for each in ranges])


def answer(question: Question, response: bytes) -> dict[str, object]:
    """Return the answer, given the response to ``reads_for``. console/README.md describes its fields."""
    # A member whose console is not used never loads the code of rollouts.
    from etcd_fleet.protocol.paths import key_part
    from etcd_fleet.state.undo_scope import undo_targets, undoable_rollouts

    group, resource = _group_of(question, response), unquote(question.resource)
    undoable = undoable_rollouts(group)
    choices = [each for each in undoable if each.resource == resource and _has_state_before(group, each)]
    targets = undo_targets(group, [each for each in choices if each.number == question.rollout])
    undone = [each for each in undoable if each.number > targets.get(each.resource, each.number)]
    undone.sort(key=lambda each: (each.resource, each.number))
    return {
        "undoable": [each.number for each in choices],
        "rollouts": [[key_part(each.resource), asdict(each)] for each in undone],
        "latest": {key_part(name): group.resources[name].progress.number for name in targets},
    }


def _group_of(question: Question, response: bytes) -> Group:
    """Parse the records in the response."""
    from etcd_client import KeyValue
    from etcd_fleet.protocol.paths import Paths
    from etcd_fleet.state.group import Group

    prefix, _, name = question.group.rpartition("/")
    kvs = [
        KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version)
        for each in rpc_pb2.TxnResponse.FromString(response).responses
        for kv in each.response_range.kvs
    ]
    return Group(Paths(prefix, unquote(name)), kvs)


def _has_state_before(group: Group, rollout: Progress) -> bool:
    """Whether the records still have the whole state before a rollout, however the one before it ended."""
    from etcd_fleet.protocol.codes import RolloutResult
    from etcd_fleet.state.undo_scope import can_return_to

    before = replace(rollout, number=rollout.number - 1, result=RolloutResult.COMPLETED)
    return rollout.is_open or can_return_to(group, before)
