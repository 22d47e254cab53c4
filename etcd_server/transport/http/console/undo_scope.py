"""Works out which rollouts an undo takes back, by the rules that the command and the coordinator use.

`undos.py` runs it as a program. Its input is a line with the question, and then the group's records.
"""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, replace
from urllib.parse import unquote

from etcd_client import KeyValue
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.paths import Paths, key_part
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import can_return_to, undo_targets, undoable_rollouts
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.http.console.undos import Question


def answer(question: Question, response: bytes) -> dict[str, object]:
    """Return the answer, given the response with the records. console/README.md describes its fields."""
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
    prefix, _, name = question.group.rpartition("/")
    kvs = [
        KeyValue(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version)
        for each in rpc_pb2.TxnResponse.FromString(response).responses
        for kv in each.response_range.kvs
    ]
    return Group(Paths(prefix, unquote(name)), kvs)


def _has_state_before(group: Group, rollout: Progress) -> bool:
    """Whether the records still have the whole state before a rollout, however the one before it ended."""
    before = replace(rollout, number=rollout.number - 1, result=RolloutResult.COMPLETED)
    return rollout.is_open or can_return_to(group, before)


def main() -> None:
    line, _, response = sys.stdin.buffer.read().partition(b"\n")
    json.dump(answer(Question(*json.loads(line)), response), sys.stdout)


if __name__ == "__main__":
    main()
