"""The engine of the gRPC proxy: cache, namespace, leases, registration, limits."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_server.api import errors
from etcd_server.api.keys import interval
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import election_pb2, rpc_pb2
from etcd_server.proxy.core import cache, namespace
from etcd_server.proxy.core.calls import Taken
from etcd_server.proxy.core.leases import KEEP_ALIVE, RENEWAL_LIMIT_S
from etcd_server.proxy.core.registry import GRANT, PUT, RANGE, REVOKE
from etcd_server.proxy.core.relay import MEMBER_LIST, TXN
from etcd_server.services.turn.events import STREAM_HALF_CLOSE, STREAM_PAUSED, STREAM_RESUMED, Batch
from tests.unit.proxy.stage import Stage, header

# --- the cache --------------------------------------------------------------------------------------------


def is_cached(stage: Stage, token: str = "", revision: int = 5, serializable: bool = True) -> bool:
    """Read a key; a member at `revision` answers if it is asked."""
    client = stage.call(RANGE, rpc_pb2.RangeRequest(key=b"k", serializable=serializable), token)
    if is_hit := not stage.open:
        assert stage.received[client][0].count == 1
    else:
        stage.answer(rpc_pb2.RangeResponse(header=header(revision), count=1))
    return is_hit


def test_the_cache_answers_only_the_token_that_has_read() -> None:
    stage = Stage()
    assert [is_cached(stage, token) for token in ("ann", "ann", "bob", "")] == [False, True, False, False]
    assert not is_cached(stage, "ann", serializable=False)


def test_answers_expire() -> None:
    stage = Stage()
    is_cached(stage)
    stage.now += cache.MAX_AGE_S
    assert not is_cached(stage)


@pytest.mark.parametrize(
    ("path", "revision"), [(PUT, 6), ("/etcdserverpb.KV/Compact", 5), ("/etcdserverpb.Auth/AuthEnable", 0)]
)
def test_changes_end_the_cache(path: str, revision: int) -> None:
    stage, rpc = Stage(), METHODS[path]
    is_cached(stage)
    stage.call(path, rpc.request())
    stage.answer(rpc.response(header=header(revision)))
    assert not is_cached(stage)


def test_an_older_answer_is_kept_only_after_a_restore() -> None:
    stage = Stage()
    is_cached(stage, "other", revision=9)
    assert [is_cached(stage), is_cached(stage)] == [False, False]
    is_cached(stage, serializable=False)
    assert [is_cached(stage), is_cached(stage)] == [False, True]


def test_the_cache_is_bounded() -> None:
    kept = cache.Cache()
    for number in range(cache.MAX_ENTRIES + 5):
        kept.add(("", b"%d" % number), b"", 1, 0.0)
    assert len(kept) == cache.MAX_ENTRIES
    kept.add(("", b"large"), bytes(cache.MAX_BYTES), 1, 0.0)
    assert len(kept) == 0


def test_ordered_reads_are_linearizable() -> None:
    stage = Stage(is_ordered=True)
    stage.call(TXN, rpc_pb2.TxnRequest(failure=[{"request_range": {"key": b"k", "serializable": True}}]))
    assert not stage.request().failure[0].request_range.serializable


# --- the namespace ----------------------------------------------------------------------------------------

KEYS = st.lists(st.sampled_from([0, 1, 97, 255]), max_size=3).map(bytes)


@given(KEYS.filter(bool), KEYS.filter(bool), KEYS, KEYS.filter(bool))
def test_a_range_has_the_same_keys_and_none_outside(
    prefix: bytes, key: bytes, end: bytes, stored: bytes
) -> None:
    request = rpc_pb2.RangeRequest(key=key, range_end=end)
    namespace.enter(prefix, request)
    asked = interval(request.key, request.range_end)
    assert asked.contains(prefix + stored) == interval(key, end).contains(stored)
    assert stored.startswith(prefix) or not asked.contains(stored)


def nested(key: bytes) -> rpc_pb2.TxnRequest:
    inner = {"compare": [{"key": key}], "success": [{"request_put": {"key": key, "value": b"v"}}]}
    return rpc_pb2.TxnRequest(failure=[{"request_txn": inner}, {"request_delete_range": {"key": key}}])


def test_requests_enter_the_namespace() -> None:
    pairs: list[tuple[Any, Any]] = [
        (nested(b"k"), nested(b"n/k")),
        (nested(b""), nested(b"")),
        (rpc_pb2.WatchCreateRequest(), rpc_pb2.WatchCreateRequest(key=b"n/")),
        (election_pb2.LeaderKey(name=b"e", key=b"e/1"), election_pb2.LeaderKey(name=b"n/e", key=b"n/e/1")),
    ]
    for request, expected in pairs:
        namespace.enter(b"n/", request)
        assert request == expected


def test_a_lease_shows_only_keys_of_the_namespace() -> None:
    response = rpc_pb2.LeaseTimeToLiveResponse(keys=[b"n/n/a", b"other"])
    namespace.leave(b"n/", response)
    assert response.keys == [b"n/a"]


def test_every_field_with_a_key_is_known() -> None:
    """A new RPC with keys would bypass the namespace."""
    left = [message.DESCRIPTOR for rpc in METHODS.values() for message in (rpc.request, rpc.response)]
    seen, unknown = set(), set()
    while left:
        if (message := left.pop()) not in seen:
            seen.add(message)
            left += [field.message_type for field in message.fields if field.message_type]
            in_bytes = {field.name for field in message.fields if field.type == field.TYPE_BYTES}
            if in_bytes & {"key", "name", "keys"} != set(namespace._KEYS.get(message.name, ())):
                unknown.add(message.name)
    assert unknown == {"Permission", "AuthRoleRevokePermissionRequest", "LeaseTimeToLiveResponse"}


# --- leases -----------------------------------------------------------------------------------------------


def test_renewals_of_one_token_share_an_answer() -> None:
    stage, renew = Stage(), rpc_pb2.LeaseKeepAliveRequest(ID=4)
    once, twice = stage.stream(KEEP_ALIVE, renew), stage.stream(KEEP_ALIVE, renew, renew)
    stranger = stage.stream(KEEP_ALIVE, renew, token="other")
    stage.event(STREAM_HALF_CLOSE, once)
    assert len(stage.open) == 2 and not stage.ended
    stage.answer(rpc_pb2.LeaseKeepAliveResponse(ID=4, TTL=60), min(stage.open))
    assert [len(stage.received[each]) for each in (once, twice, stranger)] == [1, 2, 0]
    assert stage.ended == {once: None}
    stage.now += RENEWAL_LIMIT_S
    stage.turn()
    assert isinstance(stage.ended[stranger], errors.TimedOut) and not stage.open


# --- registration -----------------------------------------------------------------------------------------


def test_a_proxy_registers_again_after_its_lease_and_withdraws() -> None:
    stage = Stage(advertised="p:1", host_name="h", resolver_prefix=b"r", resolver_ttl_s=9, namespace=b"n/")
    stage.turn()
    for lease in (4, 5):
        assert stage.open[stage.latest].path == GRANT
        stage.answer(rpc_pb2.LeaseGrantResponse(ID=lease))
        put = stage.request()
        assert (put.key, put.lease) == (b"n/r/p:1", lease)
        assert put.value == rb'{"Op":0,"Addr":"p:1","Metadata":"{\"name\":\"h\"}"}'
        stage.answer(rpc_pb2.PutResponse())
        stage.now += 3
        stage.turn()
        stage.answer(rpc_pb2.LeaseKeepAliveResponse(TTL=0 if lease == 4 else 9))
    client = stage.call(MEMBER_LIST, rpc_pb2.MemberListRequest())
    values = (put.value.replace(b"p:1", b"q:2"), b"\xff", b"[]", b'{"Addr":1,"Metadata":"{}"}', b"[" * 9999)
    stage.answer(rpc_pb2.RangeResponse(kvs=[{"value": value} for value in values]))
    assert list(stage.received[client][0].members) == [rpc_pb2.Member(name="h", clientURLs=["q:2"])]
    stage.relay.registry.withdraw()
    stage.turn()
    assert [call.path for call in stage.open.values()] == [REVOKE]


# --- all calls --------------------------------------------------------------------------------------------


def test_a_cancelled_call_is_cancelled_at_the_member() -> None:
    stage = Stage()
    stage.turn(Batch(cancelled=[stage.call(PUT, rpc_pb2.PutRequest(key=b"k"))]))
    assert not stage.open and not len(stage.relay.calls)


@pytest.mark.parametrize(
    ("token", "size_bytes", "error"),
    [
        ("a\nb", 1, errors.InvalidAuthToken),
        ("é", 1, errors.InvalidAuthToken),
        ("", 99, errors.MessageTooLarge),
    ],
)
def test_what_no_member_gets(token: str, size_bytes: int, error: type) -> None:
    stage = Stage(max_request_bytes=50)
    client = stage.call(PUT, rpc_pb2.PutRequest(key=bytes(size_bytes)), token)
    assert not stage.commands and isinstance(stage.received[client][0], error)


def test_a_malformed_response_ends_only_its_call() -> None:
    stage = Stage()
    client = stage.call(PUT, rpc_pb2.PutRequest(key=b"k"))
    stage.turn(None, (stage.latest, b"\xff"), (stage.latest, None))
    assert isinstance(stage.received[client][0], errors.Internal) and len(stage.caught) == 1


def test_a_slow_client_holds_back_its_snapshot() -> None:
    stage = Stage()
    client = stage.stream("/etcdserverpb.Maintenance/Snapshot", rpc_pb2.SnapshotRequest())
    stage.event(STREAM_PAUSED, client)
    stage.send(stage.latest, rpc_pb2.SnapshotResponse(blob=b"1"))
    assert Taken(stage.latest) not in stage.commands
    stage.event(STREAM_RESUMED, client)
    assert stage.commands[-1] == Taken(stage.latest)
