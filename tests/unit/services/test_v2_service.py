"""The service of the v2 API: watches, expiry at the leader, limits, and authentication."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.errors import EtcdError, PermissionDenied, UserNameEmpty
from etcd_server.api.proto import rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.services.rpc.v2 import keys as v2
from etcd_server.services.rpc.v2.keys import KEYS, MAX_DEPTH, WATCH
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_OPEN, STREAM_PAUSED, STREAM_RESUMED, Batch
from etcd_server.storage.tables.v2 import KEPT_EVENTS
from tests.member import CALLER, MEMBER_ID, Member
from tests.unit.services.secured import AUTH, Secured

NOW_S = 1_800_000_000.25


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    member = Member(tmp_path)
    member.turn(Batch(unix_time_s=NOW_S))
    yield member
    member.close()


def answer(member: Member, **fields: Any) -> V2Response:
    """The response to a request; raises its error."""
    [call_id] = member.send(KEYS, V2Request(**fields))
    found = member.answers.pop(call_id)
    if isinstance(found, EtcdError):
        raise found
    return V2Response.FromString(found)


def put(member: Member, path: str, value: str = "x", **fields: Any) -> V2Response:
    return answer(member, method=V2Request.PUT, path=path, value=value, **fields)


def heard(member: Member, stream_id: int) -> list[str]:
    """The keys of the events on a watch since the last call."""
    messages = [V2Response.FromString(message) for message in member.delivered.pop(stream_id, [])]
    return [json.loads(message.body)["node"]["key"] for message in messages if message.body]


def test_a_watch_gets_one_event_and_a_stream_all(member: Member) -> None:
    once = member.open(WATCH, V2Request(path="/a", recursive=True))
    stream = member.open(WATCH, V2Request(path="/a", recursive=True, stream=True))
    [begin] = member.delivered.pop(once)
    assert V2Response.FromString(begin).header.revision == 3
    for path in ("/b", "/a/_hidden", "/a/1", "/a/2"):
        put(member, path)
    answer(member, method=V2Request.DELETE, path="/a", recursive=True)
    assert heard(member, once) == ["/a/1"]
    assert member.ended == {once: None}
    assert heard(member, stream) == ["/a/1", "/a/2", "/a"]


def test_the_watches_below_a_removed_directory(member: Member) -> None:
    put(member, "/a/b", "1")
    watches = {
        path: member.open(WATCH, V2Request(path=path)) for path in ("/a0", "/a/b", "/a-", "/a/0/x", "/a")
    }
    member.delivered.clear()
    answer(member, method=V2Request.DELETE, path="/a", recursive=True)
    assert {path for path, number in watches.items() if heard(member, number)} == {"/a/b", "/a/0/x", "/a"}
    put(member, "/a0")
    assert heard(member, watches["/a0"]) == ["/a0"]


def test_a_watch_begins_with_the_events_that_it_has_missed(member: Member) -> None:
    for number in range(5):
        put(member, f"/{number % 2}")
    once = member.open(WATCH, V2Request(path="/1", wait_index=6))
    assert heard(member, once) == ["/1"]
    assert member.ended == {once: None}
    stream = member.open(WATCH, V2Request(recursive=True, stream=True, wait_index=7))
    future = member.open(WATCH, V2Request(path="/1", wait_index=10))
    put(member, "/1")
    put(member, "/1")
    assert heard(member, stream) == ["/1", "/0", "/1", "/1"]
    assert heard(member, future) == ["/1"]


def test_a_watch_of_events_that_are_no_longer_kept(member: Member) -> None:
    requests = [V2Request(method=V2Request.PUT, path="/a", value="x")] * 1100
    member.send(KEYS, *requests)
    stream = member.open(WATCH, V2Request(path="/a", wait_index=50))
    [refusal] = member.delivered.pop(stream)
    response = V2Response.FromString(refusal)
    assert (response.status, json.loads(response.body)["errorCode"]) == (400, 401)
    assert member.ended == {stream: None}


def test_a_watch_after_the_state_was_replaced(member: Member) -> None:
    stream = member.open(WATCH, V2Request(path="/a", stream=True))
    put(member, "/a")
    assert heard(member, stream) == ["/a"]
    put(member, "/b")
    for number in range(3):
        # What a snapshot of another member brings is in the tables, but not in the list of the latest events.
        request = V2Request(method=V2Request.PUT, path="/a", value=str(number))
        member.engine.machine.v2.apply(request)
    member.engine.machine.v2.latest.clear()
    member.pass_time(0.2)
    assert heard(member, stream) == ["/a"] * 3


def test_a_client_that_reads_too_slowly(member: Member) -> None:
    slow = member.open(WATCH, V2Request(path="/a", stream=True))
    member.turn(Batch(streams=[(STREAM_PAUSED, slow, None)]))
    for _ in range(3):
        put(member, "/a")
    assert heard(member, slow) == []
    assert not member.turn().more_work
    member.turn(Batch(streams=[(STREAM_RESUMED, slow, None)]))
    assert heard(member, slow) == ["/a"] * 3
    member.turn(Batch(streams=[(STREAM_PAUSED, slow, None)]))
    member.send(KEYS, *[V2Request(method=V2Request.PUT, path="/a")] * (KEPT_EVENTS + 1))
    assert heard(member, slow) == []
    member.turn(Batch(streams=[(STREAM_RESUMED, slow, None)]))
    assert member.ended == {slow: None}


def test_a_turn_sends_a_limited_part_of_large_events(member: Member) -> None:
    """Otherwise a few watches with an early `waitIndex` would use gigabytes."""
    for _ in range(4):
        put(member, "/a", "x" * 1_200_000)
    watches = range(1000, 1004)
    request = V2Request(path="/a", stream=True, wait_index=4)
    opened = [(STREAM_OPEN, number, (WATCH, CALLER)) for number in watches]
    member.turn(Batch(streams=[*opened, *((STREAM_MESSAGE, number, request) for number in watches)]))
    sent_bytes = sum(len(message) for messages in member.delivered.values() for message in messages)
    assert 2_400_000 < sent_bytes < 12_000_000
    member.settle()
    assert [len(heard(member, number)) for number in watches] == [4] * 4
    put(member, "/a")
    assert [heard(member, number) for number in watches] == [["/a"]] * 4


def test_the_leader_removes_what_has_expired(member: Member) -> None:
    expires_ns = int((NOW_S + 5) * SECOND_NS)
    put(member, "/a", time_ns=int(NOW_S * SECOND_NS), expires_ns=expires_ns)
    watch = member.open(WATCH, V2Request(path="/a"))
    member.turn(Batch(unix_time_s=NOW_S + 4.9))
    member.pass_time(1)
    assert heard(member, watch) == []
    member.turn(Batch(unix_time_s=NOW_S + 5.1))
    member.pass_time(1)
    assert heard(member, watch) == ["/a"]
    assert answer(member, path="/a").status == 404


def test_a_refused_removal_is_not_repeated_at_once(member: Member) -> None:
    put(member, "/a", time_ns=int(NOW_S * SECOND_NS), expires_ns=int((NOW_S + 5) * SECOND_NS))
    corrupt = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=MEMBER_ID, alarm=rpc_pb2.AlarmType.CORRUPT
    )
    member.call("/etcdserverpb.Maintenance/Alarm", corrupt)
    member.turn(Batch(unix_time_s=NOW_S + 6))
    before = member.engine.machine.applied_index
    member.pass_time(5)
    assert 1 < member.engine.machine.applied_index - before <= 11


def test_limits(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    assert put(member, "/a" * MAX_DEPTH).status == 201
    assert b"a path has at most 128 parts" in put(member, "/a" * (MAX_DEPTH + 1)).body
    monkeypatch.setattr(v2, "MAX_NODES", MAX_DEPTH)
    refused = put(member, "/b")
    assert (refused.status, json.loads(refused.body)["errorCode"]) == (500, 300)
    assert put(member, "/a" * MAX_DEPTH, "a node that exists can be changed").status == 200
    assert answer(member, method=V2Request.DELETE, path="/a", recursive=True).status == 200
    assert put(member, "/b").status == 201


def test_the_limit_of_watches(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(v2, "MAX_WATCHERS", 1)
    first, second = (member.open(WATCH, V2Request(path="/a")) for _ in range(2))
    assert b"at most 1 waiting watches" in member.delivered[second][0]
    put(member, "/a")
    third = member.open(WATCH, V2Request(path="/a"))
    put(member, "/a")
    assert heard(member, first) == heard(member, third) == ["/a"]


def test_a_large_directory(member: Member) -> None:
    """Another thread reads it."""
    member.send(KEYS, *[V2Request(method=V2Request.PUT, path=f"/d/{n}", value="x") for n in range(5000)])
    for is_linearizable in (False, True):
        response = answer(member, path="/d", quorum=is_linearizable)
        assert (response.status, response.header.revision) == (200, 5003)
        assert len(json.loads(response.body)["node"]["nodes"]) == 5000


def test_only_root_may_use_the_v2_api_with_authentication(tmp_path: Path) -> None:
    """Its keys are others than those of v3, to which permissions apply."""
    secured = Secured(tmp_path)
    member = secured.member
    read, write = V2Request(path=""), V2Request(method=V2Request.PUT, path="/r", value="1")
    for caller, error in ((CALLER, UserNameEmpty), (secured.eve, PermissionDenied)):
        for request in (read, V2Request(path="", quorum=True), write):
            [call_id] = member.send(KEYS, request, caller=caller)
            member.settle()
            assert isinstance(member.answers.pop(call_id), error)
        watch = member.open(WATCH, read, caller=caller)
        assert isinstance(member.ended[watch], error)
    for request in (write, read):
        [call_id] = member.send(KEYS, request, caller=secured.root)
        member.settle()
        assert isinstance(member.answers.pop(call_id), bytes)
    member.close()


def test_a_watch_ends_when_authentication_is_enabled(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    member = secured.member
    secured.auth("AuthDisable", rpc_pb2.AuthDisableRequest())
    watch = member.open(WATCH, V2Request(path="/a"))
    assert watch not in member.ended
    secured.auth("AuthEnable", rpc_pb2.AuthEnableRequest())
    assert isinstance(member.ended[watch], UserNameEmpty)
    member.close()


def test_a_watch_gets_no_event_after_its_user_lost_the_role(tmp_path: Path) -> None:
    secured = Secured(tmp_path)
    member, root = secured.member, secured.root
    secured.auth("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="eve", role="root"))
    watch = member.open(WATCH, V2Request(path="/a", stream=True), caller=secured.login("eve"))
    member.delivered.clear()
    change = V2Request(method=V2Request.PUT, path="/a", value="1")
    revocation = rpc_pb2.AuthUserRevokeRoleRequest(name="eve", role="root")
    member.turn(
        Batch(calls={KEYS: [(1000, change, root)], f"{AUTH}UserRevokeRole": [(1001, revocation, root)]})
    )
    member.settle()
    assert isinstance(member.answers[1000], bytes)
    assert isinstance(member.ended[watch], PermissionDenied)
    assert heard(member, watch) == []
    member.close()


def test_a_watch_outlives_its_token(tmp_path: Path) -> None:
    """Also when users are changed then."""
    secured = Secured(tmp_path, auth_token_ttl_s=2.0)
    member = secured.member
    watch = member.open(WATCH, V2Request(path="/a", stream=True), caller=secured.root)
    member.delivered.clear()
    member.pass_time(5)
    secured.root = secured.login("root")
    secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(name="new", password="new"))
    member.send(KEYS, V2Request(method=V2Request.PUT, path="/a", value="1"), caller=secured.root)
    member.settle()
    assert watch not in member.ended
    assert heard(member, watch) == ["/a"]
    member.close()
