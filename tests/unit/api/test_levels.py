"""Everything that can enter the log has a level, so that it cannot reach a member that does not know it."""

from pathlib import Path

import pytest

from etcd_server.api import levels
from etcd_server.api.levels import FIRST_LEVEL, FIRST_LEVEL_NESTED, LEVEL, SECOND_LEVEL, level_of, parts_of
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.command_pb2 import Command
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.storage.schema import STATE_SCHEMA_VERSION

ROOT = Path(__file__).parents[3]
PARTS = parts_of(command_pb2.Batch.DESCRIPTOR) | parts_of(command_pb2.ConfChange.DESCRIPTOR)
RELEASED = frozenset(Path(__file__).with_name("commands_of_0.1.0.txt").read_text().split())
"""The fields and values of enums that release 8e58883 knows in the log. This file never changes."""


def test_every_new_command_field_and_value_has_a_new_level() -> None:
    ungated = {name for name in PARTS - RELEASED if levels.INTRODUCED.get(name, 0) <= SECOND_LEVEL}
    assert not ungated, "enter them in INTRODUCED of etcd_server/api/levels.py, with a new level"
    assert levels.INTRODUCED.keys() | RELEASED <= PARTS
    assert max(levels.INTRODUCED.values()) <= LEVEL


def test_the_version_of_the_state_has_a_level() -> None:
    level = levels.STATE_LEVELS[STATE_SCHEMA_VERSION]
    assert level <= LEVEL and (level == SECOND_LEVEL) == (STATE_SCHEMA_VERSION == 5)


def test_only_the_callers_of_the_gate_propose_to_raft() -> None:
    proposers = {
        path.name
        for path in (ROOT / "etcd_server").rglob("*.py")
        if "raft" not in path.relative_to(ROOT).parts and "node.propose" in path.read_text()
    }
    assert proposers == {"engine.py", "cluster.py"}


def test_the_kinds_that_the_first_release_knows() -> None:
    kinds = Command.DESCRIPTOR.oneofs_by_name["kind"].fields
    commands = {field.number: Command(**{field.name: {}}, by_member=True) for field in kinds}  # type: ignore[arg-type]
    assert [number for number, each in commands.items() if level_of(each) == FIRST_LEVEL] == [*range(1, 10)]


def test_beginning_or_ending_a_downgrade_needs_the_second_level() -> None:
    for target in ("3.5.0", ""):
        version = command_pb2.ClusterVersion(version="3.6.0", downgrade_target=target)
        assert level_of(Command(cluster_version=version)) == SECOND_LEVEL


@pytest.mark.parametrize(("more", "level"), [(0, FIRST_LEVEL), (1, SECOND_LEVEL)])
def test_a_txn_that_the_first_release_cannot_parse_needs_the_second_level(more: int, level: int) -> None:
    batch = command_pb2.Batch()
    inner = batch.commands.add().txn
    for depth in range(FIRST_LEVEL_NESTED + more):
        inner = (inner.success if depth % 2 else inner.failure).add().request_txn
    inner.success.add(request_put=rpc_pb2.PutRequest(key=b"a"))
    assert level_of(batch) == level


def test_a_line_of_the_table_gates_a_field_or_value_at_any_depth(monkeypatch: pytest.MonkeyPatch) -> None:
    later = {"etcdserverpb.PutRequest.prev_kv": 3, "etcdpy.V2Request.Method.POST": 4}
    monkeypatch.setattr(levels, "INTRODUCED", {**levels.INTRODUCED, **later})
    monkeypatch.setattr(levels, "_has_newer_parts", levels._has_newer_parts.__wrapped__)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a", prev_kv=True))
    assert level_of(Command(txn=rpc_pb2.TxnRequest(failure=[put]))) == 3
    assert level_of(Command(v2=V2Request(method=V2Request.POST))) == 4
    assert level_of(Command(v2=V2Request(method=V2Request.PUT))) == SECOND_LEVEL
