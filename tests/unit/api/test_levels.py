"""Everything that can enter the log has a level, so that it cannot reach a member that does not know it."""

from pathlib import Path

import pytest

from etcd_server.api import levels
from etcd_server.api.levels import LEVEL, LOWEST_LEVEL, level_of, parts_of
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.command_pb2 import Command
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.storage.schema import STATE_SCHEMA_VERSION

ROOT = Path(__file__).parents[3]
PARTS = parts_of(command_pb2.Batch.DESCRIPTOR) | parts_of(command_pb2.ConfChange.DESCRIPTOR)
RELEASED = frozenset(Path(__file__).with_name("commands_of_level_4.txt").read_text().split())
"""The fields and values of enums that the lowest level knows in the log. This file never changes."""


def test_every_new_command_field_and_value_has_a_new_level() -> None:
    ungated = {name for name in PARTS - RELEASED if levels.INTRODUCED.get(name, 0) <= LOWEST_LEVEL}
    assert not ungated, "enter them in INTRODUCED of etcd_server/api/levels.py, with a new level"
    assert levels.INTRODUCED.keys() | RELEASED <= PARTS
    assert max(levels.INTRODUCED.values(), default=LEVEL) <= LEVEL


def test_the_version_of_the_state_has_a_level() -> None:
    level = levels.STATE_LEVELS[STATE_SCHEMA_VERSION]
    assert level <= LEVEL and (level == LOWEST_LEVEL) == (STATE_SCHEMA_VERSION == 6)


def test_only_the_callers_of_the_gate_propose_to_raft() -> None:
    proposers = {
        path.name
        for path in (ROOT / "etcd_server").rglob("*.py")
        if "raft" not in path.relative_to(ROOT).parts and "node.propose" in path.read_text()
    }
    assert proposers == {"engine.py", "cluster.py"}


def test_a_line_of_the_table_gates_a_field_or_value_at_any_depth(monkeypatch: pytest.MonkeyPatch) -> None:
    later = {"etcdserverpb.PutRequest.prev_kv": 5, "etcdpy.V2Request.Method.POST": 6}
    monkeypatch.setattr(levels, "INTRODUCED", {**levels.INTRODUCED, **later})
    monkeypatch.setattr(levels, "_has_newer_parts", levels._has_newer_parts.__wrapped__)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a", prev_kv=True))
    assert level_of(Command(txn=rpc_pb2.TxnRequest(failure=[put]))) == 5
    assert level_of(Command(v2=V2Request(method=V2Request.POST))) == 6
    assert level_of(Command(v2=V2Request(method=V2Request.PUT))) == LOWEST_LEVEL
