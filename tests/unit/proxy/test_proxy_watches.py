"""Coalesced watches: who shares a feed, and that each watch gets each of its events once."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.proxy.core.calls import Send
from etcd_server.services.rpc.watch import WATCH
from etcd_server.services.turn.events import STREAM_MESSAGE, STREAM_PAUSED, STREAM_RESUMED, Batch
from tests.live import watch_request
from tests.unit.proxy.stage import Stage, header

PROGRESS = rpc_pb2.WatchRequest(progress_request={})


def response(revision: int, *events: int, value: bytes = b"", **fields: Any) -> rpc_pb2.WatchResponse:
    changes = [kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=value, mod_revision=each)) for each in events]
    return rpc_pb2.WatchResponse(header=header(revision), events=changes, **fields)


def watch(stage: Stage, revision: int, token: str = "", **fields: Any) -> int:
    """A stream with a watch that a member at `revision` has confirmed."""
    client = stage.stream(WATCH, watch_request(b"k", **fields), token=token)
    stage.send(stage.latest, response(revision, created=True))
    return client


def revisions(stage: Stage, client: int) -> list[int]:
    return [event.kv.mod_revision for each in stage.received[client] for event in each.events]


def test_equal_watches_share_a_feed_which_ends_with_the_last() -> None:
    stage = Stage()
    clients = [watch(stage, 5), watch(stage, 5, watch_id=9), watch(stage, 6, start_revision=7, fragment=True)]
    feed = min(stage.open)
    stage.send(feed, response(7, 6, 7))
    assert list(stage.open) == [feed]
    assert [revisions(stage, each) for each in clients] == [[6, 7], [6, 7], [7]]
    assert [stage.received[each][-1].watch_id for each in clients] == [0, 9, 0]
    stage.turn(Batch(cancelled=clients[:2]))
    assert list(stage.open) == [feed]
    stage.event(STREAM_MESSAGE, clients[2], rpc_pb2.WatchRequest(cancel_request={"watch_id": 0}))
    assert stage.received[clients[2]][-1] == response(7, canceled=True) and not stage.open


@pytest.mark.parametrize("other", [{"prev_kv": True}, {"range_end": b"l"}, {"filters": [1]}, {"token": "t"}])
def test_different_watches_share_nothing(other: dict[str, Any]) -> None:
    stage = Stage()
    watch(stage, 5)
    watch(stage, 5, **other)
    assert len(stage.open) == 2


def test_only_tokens_of_one_user_share_and_a_member_checks_each() -> None:
    stage = Stage()
    for user, token in (("ann", "a1"), ("ann", "a2"), ("ann", "expired"), ("bob", "b1")):
        stage.log_in(user, token)
    first, second, *others = (watch(stage, 5, token) for token in ("a1", "a2", "b1", "ann", ""))
    assert [call.token for call in stage.open.values()] == ["a1", "b1", "ann", ""]
    refused = stage.stream(WATCH, watch_request(b"k"), token="expired")
    stage.send(min(stage.open), response(6, 6))
    stage.send(stage.latest, response(6, created=True, canceled=True, watch_id=-1, cancel_reason="token"))
    stage.send(min(stage.open), response(7, 7))
    assert [revisions(stage, each) for each in (first, second, refused, *others)] == [[6, 7]] * 2 + [[]] * 4
    assert [(each.watch_id, each.cancel_reason) for each in stage.received[refused]] == [(-1, "token")]
    stage.send(min(stage.open), response(7, canceled=True, cancel_reason="revoked"))
    assert {stage.received[each][-1].cancel_reason for each in (first, second)} == {"revoked"}


def test_history_is_read_alone_and_then_merged() -> None:
    stage = Stage()
    old = watch(stage, 9, start_revision=3)
    new = watch(stage, 9)
    own, shared = stage.open
    stage.send(own, response(9, 3, 9))
    stage.send(shared, response(10, 10))
    assert list(stage.open) == [shared]
    assert (revisions(stage, old), revisions(stage, new)) == ([3, 9, 10], [10])


def test_a_compaction_ends_only_the_watches_that_need_its_history() -> None:
    stage = Stage()
    behind, ahead = watch(stage, 5), watch(stage, 20)
    stage.send(min(stage.open), response(20, watch_id=-1))
    stage.send(stage.latest, response(20, canceled=True, compact_revision=15))
    assert stage.received[behind][-1].compact_revision == 15
    assert len(stage.received[ahead]) == 1 and stage.request().create_request.start_revision == 21


def test_requests_of_a_stream_are_answered_in_order() -> None:
    stage = Stage()
    wanted = [watch_request(b"k", watch_id=number) for number in (1, 1, 0, 0)]
    client = stage.stream(WATCH, *wanted)
    for _ in range(3):
        stage.send(stage.latest, response(5, created=True))
    answers = [(each.watch_id, each.canceled) for each in stage.received[client]]
    assert answers == [(1, False), (-1, True), (0, False), (2, False)]


def test_requests_that_wait_are_bounded() -> None:
    stage = Stage()
    client = stage.stream(WATCH, *[watch_request(bytes(1_000_000))] * 7)
    assert isinstance(stage.ended[client], errors.TooManyRequests) and not stage.open


def test_progress_is_that_of_the_slowest_feed() -> None:
    stage = Stage()
    other, client = watch(stage, 5), watch(stage, 5)
    stage.event(STREAM_MESSAGE, client, watch_request(b"l"))
    stage.send(stage.latest, response(5, created=True))
    stage.event(STREAM_MESSAGE, client, PROGRESS)
    assert [each.number for each in stage.commands if isinstance(each, Send)] == list(stage.open)
    for feed, revision in zip(list(stage.open), (8, 9), strict=True):
        stage.send(feed, response(revision, watch_id=-1))
    assert [(each.watch_id, each.header.revision) for each in stage.received[client][2:]] == [(-1, 8)]
    assert len(stage.received[other]) == 1


def test_a_watch_does_not_join_the_feed_of_a_member_that_hangs() -> None:
    """Else a client that has given up the silent feed would return to it, whichever member confirms it."""
    stage = Stage()
    watch(stage, 5)
    first, second = watch(stage, 7, start_revision=6), watch(stage, 7)
    shared, own, other = stage.open
    stage.send(own, response(7, 6))
    assert revisions(stage, first) == [6]
    assert [each.number for each in stage.commands if isinstance(each, Send)] == [shared]
    stage.turn(Batch(cancelled=[second]))
    assert other not in stage.open
    stage.send(shared, response(5, watch_id=-1))
    assert list(stage.open) == [shared]
    stage.send(shared, response(8, 6, 8))
    assert revisions(stage, first) == [6, 8] and not stage.caught


def test_a_slow_client_leaves_only_the_feeds_that_have_events() -> None:
    """The last event of a quiet key can be long before the latest compaction."""
    stage = Stage()
    client = watch(stage, 5)
    (feed,) = stage.open
    stage.event(STREAM_PAUSED, client)
    stage.event(STREAM_RESUMED, client)
    assert list(stage.open) == [feed]
    stage.event(STREAM_PAUSED, client)
    stage.send(feed, response(50))
    stage.send(feed, response(91, 90, 91))
    assert len(stage.received[client]) == 1 and not stage.open
    stage.event(STREAM_RESUMED, client)
    assert stage.request().create_request.start_revision == 90
    assert stage.relay.watches.coalesced_events_total == 0


def test_a_slow_client_whose_token_has_expired_is_told_to_resume() -> None:
    """A member does not end a watch for that, so clients take a cancellation as final."""
    stage = Stage()
    client = watch(stage, 5, "token")
    stage.event(STREAM_PAUSED, client)
    stage.send(stage.latest, response(6, 6))
    stage.event(STREAM_RESUMED, client)
    feed = stage.latest
    stage.event(STREAM_MESSAGE, client, watch_request(b"l"))
    stage.event(STREAM_MESSAGE, client, watch_request(b"m"))
    stage.send(feed, response(6, created=True, canceled=True, watch_id=-1, cancel_reason="token"))
    assert isinstance(stage.ended[client], errors.TimedOutConnectionLost)
    assert len(stage.received[client]) == 1 and not stage.open


def test_progress_also_waits_for_a_watch_that_has_begun_since_the_request() -> None:
    """A client resumes all watches of the stream after the revision of the answer."""
    stage = Stage()
    client = watch(stage, 9)
    stage.event(STREAM_MESSAGE, client, PROGRESS)
    stage.event(STREAM_MESSAGE, client, watch_request(b"l", start_revision=3))
    old, new = stage.open
    stage.send(new, response(9, created=True))
    stage.send(old, response(9, watch_id=-1))
    stage.send(new, response(9, 3))
    stage.send(new, response(9, watch_id=-1))
    assert [(each.watch_id, len(each.events)) for each in stage.received[client][2:]] == [(1, 1), (-1, 0)]


def test_only_watches_that_ask_get_fragments() -> None:
    stage = Stage(max_request_bytes=1000)
    whole, split = watch(stage, 5), watch(stage, 5, fragment=True)
    stage.send(stage.latest, response(6, 6, 6, value=bytes(400_000)))
    assert [each.fragment for each in stage.received[whole][1:]] == [False]
    assert [(each.fragment, len(each.events)) for each in stage.received[split][1:]] == [
        (True, 1),
        (False, 1),
    ]


def test_the_loss_of_a_feed_ends_its_streams() -> None:
    stage = Stage()
    clients = [watch(stage, 5), watch(stage, 5)]
    stage.answer(errors.NoLeader())
    assert [type(stage.ended[each]) for each in clients] == [errors.NoLeader] * 2
    assert (stage.relay.watches.feeds, stage.relay.watches.watchers, stage.relay.watches.streams) == (
        0,
        0,
        {},
    )


class Members:
    """Members that lag by chance. Each third revision changes another key."""

    def __init__(self, stage: Stage, random: Random) -> None:
        self.stage, self.random, self.revision = stage, random, 5
        self.positions: dict[int, int] = {}

    def serve(self, number: int, lag: int) -> None:
        revision = self.revision - lag
        position = self.positions.get(number)
        if position is None:
            self.positions[number] = self.stage.request(number).create_request.start_revision or revision + 1
            self.stage.send(number, response(revision, created=True))
        elif position <= revision:
            self.positions[number] = end = self.random.randint(position, revision) + 1
            if events := [each for each in range(position, end) if each % 3]:
                self.stage.send(number, response(revision, *events))
            elif self.random.random() < 0.5:
                self.stage.send(number, response(end - 1))


@pytest.mark.parametrize("seed", range(40))
def test_each_watch_gets_each_event_once_in_order(seed: int) -> None:
    random, stage = Random(seed), Stage()
    members = Members(stage, random)
    starts: dict[int, int] = {}
    for _ in range(200):
        chance = random.random()
        if chance < 0.1:
            start = random.choice((0, random.randint(1, members.revision + 4)))
            starts[stage.stream(WATCH, watch_request(b"k", start_revision=start))] = start
        elif chance < 0.2 and starts:
            stage.event(random.choice((STREAM_PAUSED, STREAM_RESUMED)), random.choice(list(starts)))
        elif chance < 0.35:
            members.revision += 1
        elif stage.open:
            members.serve(random.choice(list(stage.open)), random.randint(0, 2))
    for client in starts:
        stage.event(STREAM_RESUMED, client)
    members.revision += 10
    while behind := [each for each in stage.open if members.positions.get(each, 0) <= members.revision]:
        members.serve(random.choice(behind), 0)
    for client, start in starts.items():
        created, *rest = stage.received[client]
        first = start or created.header.revision + 1
        assert revisions(stage, client) == [each for each in range(first, members.revision + 1) if each % 3]
        told = first - 1
        for each in rest:
            assert not each.created and (not each.events or each.events[0].kv.mod_revision > told)
            told = each.events[-1].kv.mod_revision if each.events else max(told, each.header.revision)
    for _ in range(6):
        members.revision += 1
        for number in list(stage.open):
            members.serve(number, 0)
    assert len(stage.open) == 1 and not stage.caught
