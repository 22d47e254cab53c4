"""The lock service of a whole member: the queue, clients that give up, leases, users, and a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.errors import Code, EtcdError
from etcd_server.api.proto import lock_pb2, rpc_pb2
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch
from tests.cluster import Cluster
from tests.live import DELETE, GRANT, LEASES, PUT, RANGE, REVOKE
from tests.member import CALLER, Member
from tests.unit.services.secured import READWRITE, Secured

LOCK = "/v3lockpb.Lock/Lock"
UNLOCK = "/v3lockpb.Lock/Unlock"


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path)
    for lease_id in range(1, 6):
        member.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=1000))
    yield member
    member.close()


def ask(member: Member, lease_id: int = 0, name: bytes = b"a", caller: Caller = CALLER) -> int:
    """Request a lock; returns the ID of the call."""
    [call_id] = member.send(LOCK, lock_pb2.LockRequest(name=name, lease=lease_id), caller=caller)
    member.settle()
    return call_id


def keys(member: Member, prefix: bytes = b"a/") -> list[bytes]:
    return [kv.key for kv in member.call(RANGE, rpc_pb2.RangeRequest(key=prefix, range_end=b"b")).kvs]


def cancel(member: Member, *call_ids: int) -> None:
    member.turn(Batch(cancelled=list(call_ids)))
    member.settle()


def unlock(member: Member, key: bytes) -> Any:
    answer = member.call(UNLOCK, lock_pb2.UnlockRequest(key=key))
    member.settle()
    return answer


# --- the queue --------------------------------------------------------------------------------------------


def test_a_free_lock_is_held_at_once(member: Member) -> None:
    answer = member.result(LOCK, ask(member, 0x1))
    assert (answer.key, answer.header.revision) == (b"a/1", 2)
    again = member.result(LOCK, ask(member, 0x1))
    assert (again.key, again.header.revision) == (b"a/1", 2), "the session has it already"
    assert member.result(LOCK, ask(member, 2, b"other")).key == b"other/2"


def test_waiting_clients_take_turns_in_the_order_of_their_arrival(member: Member) -> None:
    calls = [ask(member, lease_id) for lease_id in (3, 1, 4, 2)]
    for position, (call_id, key) in enumerate(zip(calls, (b"a/3", b"a/1", b"a/4", b"a/2"), strict=True)):
        assert [each in member.answers for each in calls[position:]] == [True] + [False] * (3 - position)
        answer = member.result(LOCK, call_id)
        assert answer.key == key
        revision = 5 + position if position else 2  # of the read that has shown it to be the first one
        assert answer.header.revision == revision
        unlock(member, key)
    assert member.engine.hub.statistics().watchers == 0


def test_only_the_next_client_is_woken(member: Member) -> None:
    for lease_id in (1, 2, 3, 4):
        ask(member, lease_id)
    reads = member.engine.machine.operations.ranges
    member.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"a/1"))
    member.settle()
    assert member.engine.machine.operations.ranges - reads == 2, "its own key, and the one before it"


def test_a_client_in_the_middle_that_leaves_lets_no_other_pass(member: Member) -> None:
    first, second, third = (ask(member, lease_id) for lease_id in (1, 2, 3))
    member.result(LOCK, first)
    unlock(member, b"a/2")
    with pytest.raises(errors.SessionExpired):
        member.result(LOCK, second)
    assert third not in member.answers
    unlock(member, b"a/1")
    assert member.result(LOCK, third).key == b"a/3"


def test_unlock_deletes_any_key(member: Member) -> None:
    member.call(PUT, rpc_pb2.PutRequest(key=b"plain"))
    assert unlock(member, b"plain").header.revision == 3
    assert unlock(member, b"plain").header.revision == 3


# --- clients that give up ---------------------------------------------------------------------------------


def test_a_client_that_gives_up_leaves_nothing_behind(member: Member) -> None:
    member.result(LOCK, ask(member, 1))
    with_lease, without = ask(member, 2), ask(member)
    assert len(keys(member)) == 3
    cancel(member, with_lease, without)
    assert keys(member) == [b"a/1"]
    leases = member.call(LEASES, rpc_pb2.LeaseLeasesRequest()).leases
    assert {lease.ID for lease in leases} == {1, 2, 3, 4, 5}, "the granted lease is revoked"
    assert not member.answers
    assert member.engine.coroutines.is_idle and member.engine.hub.statistics().streams == 0


def test_a_client_that_gives_up_while_its_key_is_written(member: Member) -> None:
    """The outcome of a change in progress is awaited, and the granted lease revoked, also if the lock was
    free."""
    request = lock_pb2.LockRequest(name=b"a")
    member.turn(Batch(calls={LOCK: [(77, request, CALLER)]}, cancelled=[77]))
    member.settle()
    assert keys(member) == []
    assert not member.answers


def test_a_client_that_gives_up_and_asks_again_keeps_the_lock(member: Member) -> None:
    """With the same lease it has the same key, which the end of the first call must not delete."""
    request = lock_pb2.LockRequest(name=b"a", lease=1)
    member.turn(Batch(calls={LOCK: [(77, request, CALLER), (78, request, CALLER)]}, cancelled=[77]))
    member.settle()
    assert member.result(LOCK, 78).key == b"a/1"
    assert keys(member) == [b"a/1"]
    member.turn(Batch(calls={LOCK: [(79, request, CALLER)]}, cancelled=[79]))
    member.settle()
    assert keys(member) == [b"a/1"]
    assert not member.answers


def test_another_key_of_the_same_name_is_not_deleted(member: Member) -> None:
    member.result(LOCK, ask(member, 1))
    waiting = ask(member, 2)
    member.call(DELETE, rpc_pb2.DeleteRangeRequest(key=b"a/2"))
    member.call(PUT, rpc_pb2.PutRequest(key=b"a/2"))
    cancel(member, waiting)
    assert keys(member) == [b"a/1", b"a/2"]


def test_a_member_that_stops_ends_the_calls_and_deletes_their_keys(member: Member) -> None:
    member.result(LOCK, ask(member, 1))
    waiting = ask(member, 2)
    assert member.engine.is_busy
    while member.engine.is_busy:
        member._perform(member.engine.handle_while_stopping(Batch(), member.now))
        member._perform(member.engine.handle(Batch(persisted=member._persisted), member.now))
    with pytest.raises(errors.Stopped):
        member.result(LOCK, waiting)
    assert keys(member) == [b"a/1"]


def test_a_member_that_stops_while_a_lease_is_granted_revokes_it(member: Member) -> None:
    request = lock_pb2.LockRequest(name=b"a")
    member._perform(member.engine.handle(Batch(calls={LOCK: [(77, request, CALLER)]}), member.now))
    while member.engine.is_busy:
        stopping = Batch(persisted=member._persisted)
        member._perform(member.engine.handle_while_stopping(stopping, member.now))
    assert len(member.engine.machine.leases.all()) == 5, "the granted lease is revoked"
    with pytest.raises(errors.Stopped):
        member.result(LOCK, 77)
    assert keys(member) == []


def test_a_member_that_stops_at_once_answers_the_calls(member: Member) -> None:
    member.result(LOCK, ask(member, 1))
    waiting = ask(member, 2)
    effects = member.engine.stop()
    assert [call_id for call_id, _ in effects.answers] == [waiting]
    assert isinstance(effects.answers[0][1], errors.Stopped)


# --- leases -----------------------------------------------------------------------------------------------


def test_a_lease_is_granted_for_a_client_without_one(member: Member) -> None:
    key = member.result(LOCK, ask(member)).key
    lease_id = int(key.removeprefix(b"a/"), 16)
    assert member.engine.machine.leases.ttl(lease_id) == 60
    second = ask(member, 2)
    member.pass_time(62)
    assert member.result(LOCK, second).key == b"a/2"


def test_the_end_of_a_lease_passes_the_lock_on(member: Member) -> None:
    member.result(LOCK, ask(member, 1))
    second, third = ask(member, 2), ask(member, 3)
    member.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=2))
    member.settle()
    with pytest.raises(errors.SessionExpired):
        member.result(LOCK, second)
    member.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1))
    member.settle()
    assert member.result(LOCK, third).key == b"a/3"


@pytest.mark.parametrize("lease_id", [99, -1])
def test_errors_have_the_code_that_etcd_gives_them(member: Member, lease_id: int) -> None:
    with pytest.raises(EtcdError) as raised:
        member.result(LOCK, ask(member, lease_id))
    assert (raised.value.code, raised.value.text) == (Code.UNKNOWN, errors.LeaseNotFound.text)
    with pytest.raises(EtcdError) as raised:
        unlock(member, b"")
    assert (raised.value.code, raised.value.text) == (Code.UNKNOWN, errors.KeyNotProvided.text)


def test_a_changed_queue_is_seen_after_a_compaction(member: Member) -> None:
    """A waiting client whose history has gone looks at the queue again."""
    member.result(LOCK, ask(member, 1))
    second = ask(member, 2)
    for stream_id, stream in member.engine.hub._streams.items():
        for watch_id in list(stream.watchers):
            member.engine.hub.cancel(stream_id, watch_id)
    assert member.engine.hub.statistics().watchers == 0
    member.settle()
    assert second not in member.answers
    unlock(member, b"a/1")
    assert member.result(LOCK, second).key == b"a/2"


# --- users ------------------------------------------------------------------------------------------------


def test_a_lock_needs_the_permissions_for_its_queue(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    member = secured.member
    for name in (b"r", b"w"):
        with pytest.raises(EtcdError, match=errors.PermissionDenied.text):
            secured.call(LOCK, lock_pb2.LockRequest(name=name), secured.eve)
    with pytest.raises(EtcdError, match=errors.UserNameEmpty.text):
        secured.call(LOCK, lock_pb2.LockRequest(name=b"w"), Caller(CallerKind.CLIENT))
    assert not member.engine.machine.leases.all(), "the leases that were granted for them are revoked"
    secured.grant("role", READWRITE, b"a/", b"a0")
    key = secured.call(LOCK, lock_pb2.LockRequest(name=b"a"), secured.eve).key
    waiting = ask(member, caller=secured.root)
    secured.call(UNLOCK, lock_pb2.UnlockRequest(key=key), secured.eve)
    member.settle()
    key = member.result(LOCK, waiting).key
    secured.revoke_role()
    with pytest.raises(EtcdError, match=errors.PermissionDenied.text):
        secured.call(UNLOCK, lock_pb2.UnlockRequest(key=key), secured.eve)
    member.close()


def test_a_user_who_loses_the_permission_while_it_waits(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    member = secured.member
    secured.grant("role", READWRITE, b"a/", b"a0")
    held = secured.call(LOCK, lock_pb2.LockRequest(name=b"a"), secured.root).key
    waiting = ask(member, caller=secured.eve)
    secured.revoke_role()
    member.settle()
    with pytest.raises(EtcdError, match=errors.PermissionDenied.text):
        member.result(LOCK, waiting)
    left = secured.call(RANGE, rpc_pb2.RangeRequest(key=b"a/", range_end=b"a0"), secured.root)
    assert [kv.key for kv in left.kvs] == [held]
    member.close()


# --- in a cluster -----------------------------------------------------------------------------------------


def test_a_client_keeps_waiting_while_the_leader_changes(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    leader, (follower, other) = cluster.leader, cluster.followers
    for lease_id in (1, 2):
        leader.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=1000))
    leader.call(LOCK, lock_pb2.LockRequest(name=b"a", lease=1))
    [waiting] = follower.send(LOCK, lock_pb2.LockRequest(name=b"a", lease=2))
    cluster.pass_time(1)
    leader.crash()
    cluster.wait_for_leader()
    assert waiting not in follower.answers
    other.call(UNLOCK, lock_pb2.UnlockRequest(key=b"a/1"))
    cluster.wait(lambda: waiting in follower.answers, "the lock")
    assert follower.result(LOCK, waiting).key == b"a/2"
    cluster.close()


def test_a_member_that_was_cut_off_does_not_give_a_lock_whose_lease_has_ended(tmp_path: Path) -> None:
    """It applies the end of the earlier key first, but answers only with what is true now."""
    cluster = Cluster(tmp_path)
    leader, (behind, other) = cluster.leader, cluster.followers
    leader.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=1000))
    leader.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=2, TTL=2))
    leader.call(LOCK, lock_pb2.LockRequest(name=b"a", lease=1))
    [waiting] = behind.send(LOCK, lock_pb2.LockRequest(name=b"a", lease=2))
    cluster.pass_time(0.5)
    cluster.cut(behind.number)
    leader.call(UNLOCK, lock_pb2.UnlockRequest(key=b"a/1"))
    cluster.pass_time(8)
    leader.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=3, TTL=1000))
    assert other.call(LOCK, lock_pb2.LockRequest(name=b"a", lease=3)).key == b"a/3"
    cluster.cut()
    cluster.wait(lambda: waiting in behind.answers, "an answer")
    with pytest.raises(errors.SessionExpired):
        behind.result(LOCK, waiting)
    cluster.close()
