"""Near the quota, a store gives up its oldest history instead of writing."""

from contextlib import closing

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.runtime.event_log import EventLog
from tests.cluster import Cluster
from tests.live import DELETE, PUT, RANGE, STATUS
from tests.member import Member

QUOTA_BYTES = 2_000_000


@pytest.fixture
def member(tmp_path):
    with closing(Member(tmp_path, quota_bytes=QUOTA_BYTES, compact_near_quota=True)) as member:
        yield member


def write(member, keys, size_bytes):
    requests = [rpc_pb2.PutRequest(key=b"key%d" % key, value=bytes(size_bytes)) for key in keys]
    for call_id in member.send(PUT, *requests):
        member.result(PUT, call_id)
    member.pass_time(0.1)
    member.settle()


@pytest.mark.parametrize(("keys", "size_bytes"), [(1, 30_000), (8, 2_100), (200, 40)])
@pytest.mark.parametrize("deletes", [False, True])
def test_writes_go_on_and_most_of_the_history_stays(member, keys, size_bytes, deletes, caplog):
    shares = []
    for _ in range(150):
        write(member, range(keys), size_bytes)
        if deletes:
            member.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l"))
        shares.append(member.call(STATUS, rpc_pb2.StatusRequest()).dbSizeInUse / QUOTA_BYTES)
    assert 0.75 < min(shares[-40:]) < max(shares) < 0.97
    with pytest.raises(errors.Compacted):
        member.call(RANGE, rpc_pb2.RangeRequest(key=b"key0", revision=2))
    EventLog(member.engine, lambda: 0).look(member.now)
    assert "compacted the history early, because the quota is nearly full" in caplog.messages


def test_the_history_stays_if_current_keys_fill_the_quota(member):
    write(member, [0], 1)
    with pytest.raises(errors.NoSpace):
        for key in range(100):
            write(member, [key], 30_000)
    assert member.call(RANGE, rpc_pb2.RangeRequest(key=b"key0", revision=2)).kvs[0].value == bytes(1)


def test_it_is_off_by_default(tmp_path):
    with closing(Member(tmp_path, quota_bytes=QUOTA_BYTES)) as member, pytest.raises(errors.NoSpace):
        for _ in range(100):
            write(member, [0], 30_000)


def test_the_next_leader_continues(tmp_path):
    with closing(Cluster(tmp_path, quota_bytes=QUOTA_BYTES, compact_near_quota=True)) as cluster:
        for number in range(120):
            if number == 70:
                cluster.leader.crash()
                cluster.wait_for_leader()
            cluster.followers[0].call(PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(30_000)))
            cluster.tick()
        assert cluster.leader.call(RANGE, rpc_pb2.RangeRequest(key=b"k", revision=80)).kvs
