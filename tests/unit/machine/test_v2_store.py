"""The store of the v2 API: times, the kept events, limits of reads. What a client sees of the other rules is
compared with etcd (tests/conformance/test_keys_v2.py)."""

import json
from typing import Any

import pytest

from etcd_server.api.proto.command_pb2 import Command
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.machine.v2.events import SECOND_NS, concerns, timestamp
from etcd_server.storage.tables.limit import ReadTooLong
from etcd_server.storage.tables.v2 import KEPT_BYTES, KEPT_EVENTS, EventRow
from tests.unit.machine.machines import Lab

NOW_S = 1_800_000_000


def do(lab: Lab, method: str, path: str = "", value: str = "", at_s: float = 0, **fields: Any) -> Any:
    """Apply a change at a time after NOW_S; returns the parsed body. ttl_s: sets the time of expiry."""
    now_ns = int((NOW_S + at_s) * SECOND_NS)
    if "ttl_s" in fields:
        fields["expires_ns"] = now_ns + int(fields.pop("ttl_s") * SECOND_NS)
    number = V2Request.Method.Value(method)
    request = V2Request(method=number, path=path, value=value, time_ns=now_ns, **fields)
    outcome = lab.machine.v2.read(request) if method == "GET" else lab.do(v2=request)
    body = V2Response.FromString(outcome[1]).body
    return json.loads(body) if body else None


def paths(lab: Lab) -> list[str]:
    return [f"{parent}/{name}" for parent, name, *_ in lab.rows("v2_nodes")]


def test_nodes_expire_in_the_order_of_their_times(lab: Lab) -> None:
    do(lab, "PUT", "/late", "1", ttl_s=20)
    do(lab, "PUT", "/dir", dir=True, ttl_s=10)
    do(lab, "PUT", "/dir/a/b", "2")
    do(lab, "PUT", "/early", "3", ttl_s=5)
    do(lab, "PUT", "/for ever", "4")
    assert do(lab, "GET", "/early", at_s=1.5)["node"]["ttl"] == 4
    assert lab.machine.v2.next_expiry_ns == (NOW_S + 5) * SECOND_NS
    do(lab, "EXPIRE", at_s=4.9, limit=9)
    assert lab.machine.v2.index == 8
    do(lab, "EXPIRE", at_s=30, limit=2)
    assert paths(lab) == ["/for ever", "/late"]
    assert lab.machine.v2.nodes == 2
    events = [json.loads(event.body) for event in lab.machine.v2.events_since(9)]
    assert [(event["action"], event["node"]["key"]) for event in events] == [
        ("expire", "/early"),
        ("expire", "/dir"),
    ]
    assert events[0]["prevNode"]["value"] == "3"


def test_a_refresh_and_an_update_change_the_expiry(lab: Lab) -> None:
    do(lab, "PUT", "/a", "1", ttl_s=5)
    refreshed = do(lab, "PUT", "/a", at_s=4, ttl_s=9, refresh=True, prev_exist=True)
    assert refreshed["node"]["value"] == "1"
    assert refreshed["node"]["ttl"] == 9
    assert refreshed["prevNode"]["ttl"] == 1
    do(lab, "PUT", "/a", "2", at_s=5, prev_exist=True)
    assert lab.machine.v2.next_expiry_ns == 0


def test_a_thousand_events_are_kept(lab: Lab) -> None:
    put = Command(v2=V2Request(method=V2Request.PUT, path="/a", value="x"))
    lab.apply(*[put] * 997)
    assert lab.machine.v2.index == 1000
    assert [event.event_index for event in lab.machine.v2.events_since(1)] == list(range(4, 1001))
    lab.apply(*[put] * 500)
    with pytest.raises(V2Refusal) as refused:
        lab.machine.v2.events_since(500)
    assert json.loads(refused.value.body(1500)) == {
        "errorCode": 401,
        "message": "The event in requested index is outdated and cleared",
        "cause": "the requested history has been cleared [501/500]",
        "index": 1500,
    }
    assert [event.event_index for event in lab.machine.v2.events_since(501)] == list(range(501, 1501))
    assert lab.machine.v2.events_since(1501) == []


def test_the_store_after_a_crash(lab: Lab) -> None:
    do(lab, "PUT", "/a/b", "1")
    lab.machine.commit()
    do(lab, "POST", "/a", "2")
    before = lab.content()
    lab.crash()
    assert (lab.machine.v2.index, lab.machine.v2.nodes) == (4, 2)
    lab.replay()
    assert lab.content() == before
    assert (lab.machine.v2.index, lab.machine.v2.nodes) == (5, 3)


@pytest.mark.parametrize(("count", "value_bytes"), [(700, 1), (2_500, 1), (25, 1 << 20)])
def test_the_state_does_not_depend_on_how_changes_share_entries(
    tmp_path_factory: pytest.TempPathFactory, count: int, value_bytes: int
) -> None:
    """The changes of an entry write their events together, also beyond both limits of the kept events."""
    together, apart = (Lab(tmp_path_factory.mktemp("lab")) for _ in range(2))
    for size_bytes in (1, value_bytes):
        requests = [
            V2Request(method=V2Request.PUT, path=f"/{n % 3}", value="x" * size_bytes) for n in range(count)
        ]
        commands = [Command(v2=request) for request in requests]
        assert together.apply(*commands) == [apart.do(v2=request) for request in requests]
        assert together.rows("v2_events") == apart.rows("v2_events")
        assert together.machine.v2.take_events() == apart.machine.v2.take_events()


def test_events_are_the_same_before_and_after_a_commit(lab: Lab) -> None:
    put = Command(v2=V2Request(method=V2Request.PUT, path="/a", value="x"))
    lab.apply(*[put] * 700)
    lab.machine.commit()
    lab.apply(*[put] * 700)
    first = lab.machine.v2.index - KEPT_EVENTS + 1
    partly_written = lab.machine.v2.events_since(first)
    assert lab.machine.v2.events_since(first + 299, 2) == partly_written[299:301]
    lab.machine.commit()
    lab.crash()
    assert lab.machine.v2.events_since(first) == partly_written
    assert [event.event_index for event in partly_written] == list(range(first, first + KEPT_EVENTS))


def test_large_directories_are_left_to_another_thread(lab: Lab) -> None:
    puts = [Command(v2=V2Request(method=V2Request.PUT, path=f"/d/{n}", value="x")) for n in range(5000)]
    lab.apply(*puts)
    lab.machine.reader.limit_reads()
    with pytest.raises(ReadTooLong):
        lab.machine.reader.read_v2(V2Request(path="/d"))
    _, fields = lab.machine.reader.read_at_once(V2Request(path="/d"))  # type: ignore[misc]
    assert len(json.loads(V2Response.FromString(fields).body)["node"]["nodes"]) == 5000


def test_many_large_values_are_left_to_another_thread(lab: Lab) -> None:
    """A client can ask for thousands of them at once."""
    do(lab, "PUT", "/large", "x" * 1_000_000)
    lab.machine.reader.limit_reads()
    answered = 0
    with pytest.raises(ReadTooLong):
        while answered < 100:
            lab.machine.reader.read_v2(V2Request(path="/large"))
            answered += 1
    assert answered == 9


@pytest.mark.parametrize(
    ("time_ns", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (-1, "1969-12-31T23:59:59.999999999Z"),
        (951_782_400 * SECOND_NS + 120, "2000-02-29T00:00:00.00000012Z"),
        (4_107_542_399 * SECOND_NS, "2100-02-28T23:59:59Z"),
        (4_107_542_400 * SECOND_NS + SECOND_NS // 2, "2100-03-01T00:00:00.5Z"),
        (2**63 - 1, "2262-04-11T23:47:16.854775807Z"),
    ],
)
def test_times_as_text(time_ns: int, text: str) -> None:
    assert timestamp(time_ns) == text


@pytest.mark.parametrize(
    ("changed", "kind", "path", "direct", "recursive"),
    [
        ("/a/b", 0, "/a/b", True, True),
        ("/a/b", 0, "/a", False, True),
        ("/a/b", 0, "", False, True),
        ("/a/b", 0, "/a/b/c", False, False),
        ("/ab", 0, "/a", False, False),
        ("/a/_b/c", 0, "/a", False, False),
        ("/a/_b/c", 0, "/a/_b", False, True),
        ("/a/_b", 0, "/a/_b", True, True),
        ("/a", 1, "/a", False, False),
        ("/a", 2, "/a/b", True, True),
        ("/a", 2, "/ab", False, False),
    ],
)
def test_which_watch_gets_an_event(changed: str, kind: int, path: str, direct: bool, recursive: bool) -> None:
    event = EventRow(9, kind, changed, 1, b"")
    assert concerns(event, path, is_recursive=False) == direct
    assert concerns(event, path, is_recursive=True) == recursive


def test_a_directory_with_large_files_is_left_to_another_thread(lab: Lab) -> None:
    for name in "abc":
        do(lab, "PUT", f"/{name}", "x" * 1_000_000)
    lab.machine.reader.limit_reads()
    with pytest.raises(ReadTooLong):
        lab.machine.reader.read_v2(V2Request())


def test_events_with_large_values_do_not_fill_the_store(lab: Lab) -> None:
    """No deletion would free the quota again."""
    put = Command(v2=V2Request(method=V2Request.PUT, path="/a", value="x" * 1_000_000))
    lab.apply(*[put] * 10)
    lab.machine.commit()
    lab.crash()
    for _ in range(3):
        lab.apply(*[put] * 10)
    size_bytes = sum(len(event.body) for event in lab.machine.v2.events_since(28))
    assert 30_000_000 < size_bytes <= KEPT_BYTES
    with pytest.raises(V2Refusal, match="cleared"):
        lab.machine.v2.events_since(27)
    assert lab.machine.v2.index == 43
