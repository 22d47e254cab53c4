"""Plain HTTP: the routes, and the deadlines, bodies and cancellation of gateway calls."""

from __future__ import annotations

import json
import socket
import tracemalloc
from collections import Counter
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from etcd_server.api.errors import Code
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.engine import SERVED
from etcd_server.services.turn.events import STREAM_HALF_CLOSE, STREAM_MESSAGE, STREAM_OPEN, Batch, Effects
from etcd_server.transport import _wire
from etcd_server.transport.answers import HttpAnswer, error_text
from etcd_server.transport.connections import Connection
from etcd_server.transport.grpc import Transport
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.front import HttpFront, routes
from etcd_server.transport.http.health import CHECK_PAGES
from etcd_server.transport.http.pages import Pages
from etcd_server.transport.http.routes import find
from etcd_server.transport.http_streams import MAX_MESSAGES_PER_TURN
from etcd_server.transport.port import CLIENT, PEER
from tests.waiting import WAIT_S, wait_until

PUT, WATCH, LOCK = "/v3/kv/put", "/v3/watch", "/v3/lock/lock"
FAR = "99999999H"


class Front:
    """A transport with its requests and responses, without a socket."""

    def __init__(self) -> None:
        self.transport = Transport(SERVED, 1 << 20)
        self.transport.is_serving = True
        rules = AccessRules()
        pages = Mock(spec=Pages)
        pages.has_certified_user.return_value = False
        self.front = HttpFront(self.transport, SERVED, 1 << 20, pages, rules, beside=lambda work: work()())
        self.number = 0
        self.connection = Connection(CLIENT)

    def take(self, target: str, timeout: str, now: float, body: bytes = b"{}") -> Batch:
        """A POST that arrives at `now`."""
        self.number += 1
        headers = [("grpc-timeout", timeout)]
        batch = Batch()
        event = (_wire.HTTP, self.number, "POST", target, headers, body, self.connection)
        self.front.take(event, batch, now)
        return batch

    def statuses(self) -> list[int]:
        """The statuses of the answers since the last call."""
        replies, self.transport.replies = self.transport.replies, []
        return [reply[2] for reply in replies if reply[0] == _wire.RESPOND]


def test_unary_calls_of_the_gateway_are_counted_however_they_end() -> None:
    front, path = Front(), "/etcdserverpb.KV/Put"
    ((answered, _, _),) = front.take(PUT, FAR, 0.0).calls[path]
    front.transport.perform(Effects(answers=[(answered, b"")]))
    front.take(PUT, "1S", 0.0)
    front.front.tick(Batch(), 2.0)
    front.take(PUT, FAR, 0.0)
    front.front.resume(Batch(cancelled=[front.number]), 0.0)
    counts = front.transport.counts
    assert counts.started[path] == 3
    assert [counts.handled[path, code] for code in (Code.OK, Code.DEADLINE_EXCEEDED, Code.CANCELLED)] == [
        1
    ] * 3
    assert set(counts.requests()) == {("Put", "true"), ("Put", "false")}


# --- routes -----------------------------------------------------------------------------------------------

CALL, KEYS, USERS, TOKENS, PAGES = Mock(), Mock(), Mock(), Mock(), Mock(spec=Pages)
READ, CHANGE = ("GET",), ("POST", "PUT", "DELETE")


@pytest.mark.parametrize(
    ("port", "methods", "paths", "handler"),
    [
        (CLIENT, ("POST", "GET"), ["/v3/kv/put", "/v3/", "/v3beta/kv/put"], CALL),
        (CLIENT, ("GET", "HEAD", *CHANGE), ["/v2/keys", "/v2/keys/", "/v2/keys/a/b"], KEYS),
        (CLIENT, ("GET", "PUT"), ["/v2/auth/users", "/v2/auth/roles/a", "/v2/auth/enable"], USERS),
        (CLIENT, READ, ["/new", "/discovery/a"], TOKENS),
        (CLIENT, ("GET",), ["/v2/stats/self", "/v2/stats/leader", "/v2/stats/store"], PAGES.stats),
        (CLIENT, READ, ["/v2/members", "/v2/members/", "/v2/members/leader"], PAGES.members),
        (CLIENT, CHANGE, ["/v2/members", "/v2/members/", "/v2/members/1"], PAGES.change_members),
        (CLIENT, ("GET", "HEAD"), ["/v2/machines"], PAGES.machines),
        (CLIENT, ("POST",), ["/revisions"], PAGES.revisions),
        (PEER, READ, ["/members"], PAGES.peer_members),
        (PEER, ("POST",), ["/leases"], PAGES.renew_lease),
        (PEER, ("POST",), ["/leases/internal"], PAGES.lease_time_to_live),
        (PEER, ("POST",), ["/members/promote/7", "/members/promote/"], PAGES.promote),
        *(
            (port, methods, paths, handler)
            for port in (CLIENT, PEER, "metrics")
            for methods, paths, handler in (
                (("GET", "HEAD"), ["/version"], PAGES.version),
                (("GET", "HEAD", "POST", "PATCH"), ["/metrics"], PAGES.metrics),
                (("GET", "HEAD"), ["/health", "/livez", "/readyz/non_learner"], PAGES.health),
            )
        ),
    ],
)
def test_the_handler_of_a_request(
    port: str, methods: tuple[str, ...], paths: list[str], handler: Mock
) -> None:
    for method in methods:
        for path in paths:
            route = find(routes(CALL, KEYS, USERS, TOKENS, PAGES), port, method, path)
            assert not isinstance(route, HttpAnswer), (method, path)
            assert route.handler is handler


@pytest.mark.parametrize(
    ("port", "paths"),
    [
        (
            CLIENT,
            ["/", "/v3", "/v3alpha/kv/range", "/v3betas/kv", "/v2/membersx", "/v2/machines/", "/v2/keysx"],
        ),
        (CLIENT, ["/members", "/health/", "/livez/", "/livez/non_learner", "/readyz/a/b", "/version/", "/v"]),
        (PEER, ["/v3/kv/range", "/v2/members", "/v2/machines", "/v2/keys", "/members/"]),
        ("metrics", ["/v3/kv/range", "/v2/members", "/members"]),
    ],
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_paths_without_a_route(port: str, paths: list[str], method: str) -> None:
    for path in paths:
        assert find(routes(CALL, KEYS, USERS, TOKENS, PAGES), port, method, path) == error_text(
            404, "404 page not found"
        )


@pytest.mark.parametrize(
    ("port", "path", "methods", "allowed"),
    [
        (CLIENT, "/v2/members", ("HEAD", "PATCH"), "GET,POST,DELETE,PUT"),
        (CLIENT, "/v2/members/1", ("HEAD", "PATCH"), "GET,POST,DELETE,PUT"),
        (CLIENT, "/v2/machines", ("POST",), "GET,HEAD"),
        (CLIENT, "/v2/keys/a", ("PATCH", "OPTION"), "HEAD,GET,PUT,POST,DELETE"),
        (PEER, "/members", ("HEAD", "POST"), "GET"),
        *((CLIENT, path, ("POST", "ET", "GET,"), "GET, HEAD") for path in (*CHECK_PAGES, "/version")),
    ],
)
def test_methods_without_a_route(port: str, path: str, methods: tuple[str, ...], allowed: str) -> None:
    expected = error_text(405, "Method Not Allowed", ("Allow", allowed))
    for method in methods:
        assert find(routes(CALL, KEYS, USERS, TOKENS, PAGES), port, method, path) == expected


def test_the_path_is_decoded_once_and_has_no_query(front: Front) -> None:
    for target in ("/v3/kv/%70ut", "/%763/kv/put?a=b", "/v3beta/kv/put?"):
        assert front.take(target, "", 100.0).calls.keys() == {"/etcdserverpb.KV/Put"}
    assert front.take("/v3/kv/%2570ut", "", 100.0).calls == {}
    assert front.statuses() == [404]


# --- calls of the JSON gateway ----------------------------------------------------------------------------


@pytest.fixture
def front() -> Iterator[Front]:
    front = Front()
    yield front
    front.transport.close(0.0)


def answer(front: Front, batch: Batch) -> None:
    """Answer all unary calls with success, and end each stream."""
    effects = Effects()
    effects.answers += [(call_id, b"") for calls in batch.calls.values() for call_id, _, _ in calls]
    effects.ended += [(event[1], None) for event in batch.streams if event[0] == STREAM_OPEN]
    # Discard what the transport would send.
    replies = front.transport.replies
    front.transport.replies = []
    front.transport.perform(effects)
    front.transport.replies = replies


@pytest.mark.parametrize("target", [PUT, WATCH])
def test_a_call_whose_time_has_passed_is_not_carried_out(front: Front, target: str) -> None:
    for timeout in ("1n", "0H"):
        batch = front.take(target, timeout, 100.0)
        assert (batch.calls, batch.streams) == ({}, [])
        assert front.statuses() == [504]
    batch = front.take(target, "1S", 100.0)
    assert batch.calls or batch.streams


def test_time_passes_before_the_member_serves(front: Front) -> None:
    front.transport.is_serving = False
    front.take(PUT, "5S", 100.0)
    front.take(PUT, "9S", 100.0)
    front.transport.is_serving = True
    batch = Batch()
    front.front.resume(batch, 106.0)
    assert front.statuses() == [504]
    assert [len(calls) for calls in batch.calls.values()] == [1]


@pytest.mark.parametrize("target", [PUT, WATCH])
def test_an_open_call_ends_at_its_deadline(front: Front, target: str) -> None:
    front.take(target, "1S", 100.0)
    front.front.tick(Batch(), 100.9)
    assert front.statuses() == []
    front.front.tick(Batch(), 101.0)
    assert front.statuses() == [504]


@pytest.mark.parametrize("target", [PUT, WATCH])
def test_an_answered_call_uses_no_memory(front: Front, target: str) -> None:
    for _ in range(10):
        answer(front, front.take(target, FAR, 100.0))
    front.front.tick(Batch(), 100.1)
    assert front.front._deadlines == {}


def test_a_call_that_no_client_waits_for_is_cancelled(front: Front) -> None:
    """A lock without a waiting client must leave its queue."""
    for number, ended in enumerate(("deadline", "disconnected"), start=1):
        [[(call_id, _, _)]] = front.take(LOCK, "1S", 100.0).calls.values()
        batch = Batch()
        if ended == "deadline":
            front.front.tick(batch, 101.0)
        else:
            batch.cancelled.append(number)
            front.front.resume(batch, 100.5)
        assert call_id in batch.cancelled, ended
        assert not front.transport.is_open(call_id)
    answer(front, front.take(LOCK, FAR, 100.0))
    front.front.tick(Batch(), 200.0)
    assert front.front._calls == {} and front.statuses() == [504]


def test_the_parts_of_a_large_range_are_joined_beside_the_loop(front: Front) -> None:
    works: list[Callable[[], Callable[[], None]]] = []
    front.front._beside = works.append
    part = rpc_pb2.RangeResponse(kvs=[{"key": b"k", "value": bytes(100_000)}]).SerializeToString()
    parts = (*[part] * 40, rpc_pb2.RangeResponse(count=40).SerializeToString())
    [[(call_id, _, _)]] = front.take("/v3/kv/range", FAR, 100.0).calls.values()
    tracemalloc.start()
    front.transport.perform(Effects(answers=[(call_id, parts)]))
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 10 * len(part)
    works.pop()()()
    document = json.loads(front.transport.replies.pop()[4])
    assert (len(document["kvs"]), document["count"]) == (40, "40")


def kinds(batch: Batch, stream_id: int) -> Counter[int]:
    return Counter(kind for kind, number, _ in batch.streams if number == stream_id)


def test_a_long_body_is_parsed_in_parts(front: Front) -> None:
    batch = front.take(WATCH, FAR, 100.0, b"{}" * 3 * MAX_MESSAGES_PER_TURN)
    assert kinds(batch, 1) == {STREAM_OPEN: 1, STREAM_MESSAGE: MAX_MESSAGES_PER_TURN}
    front.take(WATCH, FAR, 100.0)
    turns = [front.transport.gather(WAIT_S)[0] for _ in range(3)]
    assert sum((kinds(turn, 1) for turn in turns), Counter()) == {
        STREAM_MESSAGE: 2 * MAX_MESSAGES_PER_TURN,
        STREAM_HALF_CLOSE: 1,
    }
    assert all(len(turn.streams) <= MAX_MESSAGES_PER_TURN + 2 for turn in turns)
    # The second stream does not wait for the end of the first one.
    assert kinds(turns[1], 2) == {STREAM_MESSAGE: 1, STREAM_HALF_CLOSE: 1}


def test_calls_over_http_count_as_open(front: Front) -> None:
    """The loop syncs the log itself only if a single call is open."""
    for count in (1, 2):
        front.take(PUT, FAR, 100.0)
        assert front.transport.open_calls == count


def test_a_message_that_is_too_large_ends_the_stream(front: Front) -> None:
    large = b'{"create_request":{"key":"%s"}}' % (b"A" * (2 << 20))
    batch = front.take(WATCH, FAR, 100.0, b"{}" + large)
    assert batch.cancelled == [1]
    assert front.statuses() == [429]
    assert not front.transport.is_open(1)


@pytest.mark.parametrize("is_serving", [True, False])
def test_a_request_of_a_disconnected_client_is_not_started(front: Front, is_serving: bool) -> None:
    """No event would report the end of the call, and a watch would never be removed."""
    front.transport.is_serving = is_serving
    host, port = front.transport.listen("http://127.0.0.1:0", CLIENT).removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), timeout=WAIT_S) as client:
        client.sendall(b"POST /v3/watch HTTP/1.1\r\nHost: t\r\nContent-Length: 2\r\n\r\n{}")
        wait_until(lambda: front.transport.statistics()["inbox_events"] == 1, "the request has come")
        if not is_serving:
            _, _, (event,) = front.transport.gather(WAIT_S)
            front.front.take(event, Batch(), 100.0)
    wait_until(lambda: front.transport.statistics()["connections_open"] == 0, "the connection has ended")
    batch, _, events = front.transport.gather(WAIT_S)
    if not is_serving:
        # The cancellation has been held, too.
        front.transport.is_serving = True
        batch, _, events = front.transport.gather(0.0)
    front.front.resume(batch, 100.0)
    assert (events, batch.streams) == ([], [])
    assert front.transport.open_calls == 0
