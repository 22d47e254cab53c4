"""A quota that is smaller than the empty tables has room for about as much as in etcd."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from tests.live import PUT
from tests.member import Member

PAGE = 4096
COMPACT = "/etcdserverpb.KV/Compact"
ALARM, DEFRAGMENT = (f"/etcdserverpb.Maintenance/{name}" for name in ("Alarm", "Defragment"))


def test_a_quota_of_13_pages_is_filled_and_freed(tmp_path: Path) -> None:
    member = Member(tmp_path, quota_bytes=13 * PAGE)

    def put(size_bytes: int) -> None:
        member.pass_time(0.2)
        member.call(PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(size_bytes)))

    assert member.engine.machine.database.charged_bytes == 5 * PAGE, "as an empty database of etcd"
    put(64)
    with pytest.raises(errors.NoSpace):
        for _ in range(13):
            put(PAGE)
    [alarm] = member.call(ALARM, rpc_pb2.AlarmRequest()).alarms
    member.call(COMPACT, rpc_pb2.CompactionRequest(revision=member.engine.machine.revision))
    member.send(DEFRAGMENT, rpc_pb2.DefragmentRequest())
    member.settle()
    member.call(ALARM, rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm))
    put(64)
    member.close()
