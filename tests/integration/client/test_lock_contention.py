"""Fifty clients want one lock of three real members, while clients and the leader are killed."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from etcd_server.api.proto import lock_pb2, rpc_pb2
from tests.live import DELETE, GRANT, RANGE, REVOKE, TXN, Calls, WatchStream, watch_request
from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import WAIT_S, wait_until

LOCK = "/v3lockpb.Lock/Lock"
CONTENDERS, KILLED = 50, 10
LONG_TTL_S = 600
"""Longer than the test: the key of a killed client that waits must not stay until its lease ends."""


class Contender(threading.Thread):
    """Takes the lock once, with an existing lease, and writes twice to the key "turn" while it holds it."""

    def __init__(self, lease_id: int, members: Sequence[LiveMember]) -> None:
        super().__init__(daemon=True)
        self.lease_id = lease_id
        self.is_killed = False
        self.has_finished = False
        self._connections = [Calls(member.address) for member in members]
        self._at = lease_id % len(members)

    def kill(self) -> None:
        """Break the connections, as the end of a process does."""
        self.is_killed = True
        for calls in self._connections:
            calls.channel.close()

    def run(self) -> None:
        try:
            self._take_turn()
            self.has_finished = True
        except (grpc.RpcError, ValueError):  # ValueError: the channel has been closed.
            if not self.is_killed:
                raise

    def _take_turn(self) -> None:
        key = self._call(LOCK, lock_pb2.LockRequest(name=b"job", lease=self.lease_id)).key
        [own] = self._call(RANGE, rpc_pb2.RangeRequest(key=key)).kvs
        # The create revision is the fencing token: a former holder cannot write.
        owner = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=own.create_revision)
        for step in (b"begin", b"end"):
            put = rpc_pb2.PutRequest(key=b"turn", value=b"%d %s" % (own.create_revision, step))
            request = rpc_pb2.TxnRequest(compare=[owner], success=[rpc_pb2.RequestOp(request_put=put)])
            assert self._call(TXN, request).succeeded
        self._call(DELETE, rpc_pb2.DeleteRangeRequest(key=key))

    def _call(self, path: str, request: Message) -> Any:
        """Send a request, and repeat it at the next member if it fails."""
        while True:
            try:
                return self._connections[self._at].call(path, request, WAIT_S)
            except grpc.RpcError as error:
                # The errors of locks have the code UNKNOWN.
                if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNKNOWN):
                    raise
                self._at = (self._at + 1) % len(self._connections)
                time.sleep(0.05)


def queue_of(calls: Calls) -> int:
    return int(calls.range(key=b"job/", range_end=b"job0", count_only=True).count)


@pytest.mark.timeout(3 * WAIT_S)
def test_one_holder_at_a_time_and_no_lost_turn(tmp_path: Path) -> None:
    with LiveCluster(tmp_path) as cluster:
        cluster.start()
        leader = cluster.leader()
        survivors = cluster.followers()
        with Calls(survivors[0].address) as calls:
            for lease_id in range(999, 1000 + CONTENDERS):
                calls.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=LONG_TTL_S))
            calls.call(LOCK, lock_pb2.LockRequest(name=b"job", lease=999))
            contenders = [Contender(1000 + number, cluster.members) for number in range(CONTENDERS)]
            for contender in contenders:
                contender.start()
            wait_until(lambda: queue_of(calls) == 1 + CONTENDERS, "all of them wait", WAIT_S)
            # A key stays if its client is killed before its own member has applied the key.
            cluster.catch_up()
            for contender in contenders[:KILLED]:
                contender.kill()
            rest = contenders[KILLED:]
            wait_until(lambda: queue_of(calls) == 1 + len(rest), "the killed ones leave", WAIT_S)
            calls.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=999))
            wait_until(lambda: queue_of(calls) < len(rest) - 5, "the first turns", WAIT_S)
            leader.kill()
            wait_until(lambda: not any(each.is_alive() for each in rest), "all turns", WAIT_S)
            assert all(each.has_finished for each in rest)
            assert queue_of(calls) == 0
            watch = WatchStream(calls, watch_request(b"turn", start_revision=1))
            last = calls.range(key=b"turn").kvs[0].mod_revision
            watch.wait(lambda seen: seen.events and seen.events[-1].kv.mod_revision == last, WAIT_S)
            # A write is repeated if its response was lost.
            turns = [value.split() for value, _ in groupby(event.kv.value for event in watch.events)]
            watch.close()
        tokens = [int(token) for token, _ in turns]
        assert tokens == sorted(tokens), "the turns follow the create revisions"
        assert [step for _, step in turns] == [b"begin", b"end"] * len(rest)
        assert tokens[::2] == tokens[1::2] and len(set(tokens)) == len(rest)
