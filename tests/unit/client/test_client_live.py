"""Follow and LiveConfig with the scripted transport."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from etcd_client import Changes, Follow, Listing, LiveConfig, errors
from etcd_client.connection.transport import ConnectFailed
from tests.limits import expiring
from tests.unit.client.fakes import (
    A,
    FakeTransport,
    Held,
    Stream,
    cancelled,
    created,
    delete_event,
    fake_client,
    kv,
    ok,
    put_events,
    refused,
)
from tests.waiting import WAIT_S


def listing(revision: int, **values: str) -> Any:
    kvs = [kv(f"/app/{key}", value, revision) for key, value in values.items()]
    return ok(revision, kvs=kvs, count=str(len(kvs)))


class Recorder:
    """Records the callbacks; `first(n)` waits until there are n."""

    def __init__(self) -> None:
        self.seen: list[Changes] = []
        self._more = threading.Condition()

    def __call__(self, changes: Changes) -> None:
        with self._more:
            self.seen.append(changes)
            self._more.notify_all()

    def first(self, count: int) -> list[Changes]:
        with self._more:
            assert self._more.wait_for(lambda: len(self.seen) >= count, WAIT_S), self.seen
            return self.seen


def test_it_loads_then_follows_and_reports_changes() -> None:
    transport = FakeTransport(
        a=[
            listing(5, a="1", b="2"),
            Stream(created(5), put_events(("/app/a", "9", 6)), delete_event("/app/b", 7), end=Stream.hold),
        ]
    )
    told = Recorder()
    with LiveConfig(fake_client(transport), "/app/", told) as config:
        first, second = told.first(2)
        assert first == Changes(6, {"a": "9"}, frozenset())
        assert second == Changes(7, {}, frozenset({"b"}))
        assert dict(config) == {"a": "9"}
        assert (config["a"], config.revision, len(config), config.get("b", "none")) == ("9", 7, 1, "none")
        assert config.wait_for(7, WAIT_S)
        assert not config.wait_for(8, expiring(0.01))
        assert config.healthy
    assert not config.healthy
    assert dict(config) == {"a": "9"}, "readable after close"
    assert transport.requests[1][2]["create_request"]["start_revision"] == "6"


def test_a_transaction_is_one_change() -> None:
    batch = put_events(("/app/x", "new", 6), ("/app/y", "new", 6))
    transport = FakeTransport(a=[listing(5, x="old", y="old"), Stream(created(5), batch, end=Stream.hold)])
    told = Recorder()
    with LiveConfig(fake_client(transport), "/app/", told) as config:
        before = config.snapshot()
        assert told.first(1) == [Changes(6, {"x": "new", "y": "new"}, frozenset())]
        assert config.snapshot().values == {"x": "new", "y": "new"}
        assert before.values in ({"x": "old", "y": "old"}, {"x": "new", "y": "new"})


def test_after_a_compaction_it_lists_again_and_reports_the_difference_once() -> None:
    transport = FakeTransport(
        a=[
            listing(5, a="1", b="2", c="3"),
            Stream(created(5), cancelled(compact_revision=40)),
            listing(50, a="1", b="changed", d="new"),
            Stream(created(50), end=Stream.hold),
        ]
    )
    told = Recorder()
    with LiveConfig(fake_client(transport), "/app/", told) as config:
        assert told.first(1) == [Changes(50, {"b": "changed", "d": "new"}, frozenset({"c"}))]
        assert config.wait_for(50, WAIT_S)
        assert config.revision == 50


def test_a_store_restored_from_a_backup_is_listed_again(caplog: pytest.LogCaptureFixture) -> None:
    """The revision decreases and the cluster ID stays; keys that the backup does not have are removed."""
    second = Held(listing(6, a="old", c="2"))
    transport = FakeTransport(
        a=[
            listing(20, a="new", b="1"),
            Stream(created(20)),
            Stream(created(5)),
            ok(5),
            second,
            Stream(created(6), put_events(("/app/a", "next", 7)), end=Stream.hold),
        ]
    )
    client = fake_client(transport, A)
    told = Recorder()
    with LiveConfig(client, "/app/", told) as config:
        assert second.asked.wait(WAIT_S)
        assert not config.healthy, "the current values are no longer in the store"
        assert isinstance(config.last_error, errors.StoreReplaced)
        assert not config.wait_for(6, expiring(0.01)), "revision 6 of the restored store is a different one"
        second.release.set()
        assert told.first(2) == [
            Changes(6, {"a": "old", "c": "2"}, frozenset({"b"})),
            Changes(7, {"a": "next"}, frozenset()),
        ]
        assert config.healthy
        assert config.revision == 7
    assert "its revision went back from 20 to 5" in caplog.text


def test_a_store_that_is_replaced_during_a_listing_is_listed_again() -> None:
    transport = FakeTransport(a=[ok(9), listing(5, a="1"), listing(5, a="1"), Stream(created(5))])
    client = fake_client(transport, A)
    client.put("k")
    assert next(Follow(client, "/app/")).revision == 5
    assert client.replacements == 1


def test_the_last_values_stay_valid_without_a_server() -> None:
    stream = Stream(created(5))
    gone: list[Any] = [ConnectFailed("refused")] * 1000
    transport = FakeTransport(a=[listing(5, a="1"), stream, *gone], b=gone)
    with LiveConfig(fake_client(transport), "/app/") as config:
        assert stream.reached_end.wait(WAIT_S)
        waiting = threading.Event()
        while config.healthy:
            waiting.wait(expiring(0.01))
        assert isinstance(config.last_error, errors.NotNow)
        assert dict(config) == {"a": "1"}


def test_it_cannot_be_created_without_the_first_values() -> None:
    transport = FakeTransport(a=[denied()])
    with pytest.raises(errors.PermissionDenied):
        LiveConfig(fake_client(transport), "/app/")


def denied() -> Any:
    return refused(7, "etcdserver: permission denied", 403)


def test_a_failing_callback_does_not_stop_the_updates() -> None:
    stream = Stream(
        created(5), put_events(("/app/a", "2", 6)), put_events(("/app/a", "3", 7)), end=Stream.hold
    )
    told = Recorder()

    def fail_once(changes: Changes) -> None:
        told(changes)
        if len(told.seen) == 1:
            raise RuntimeError("the callback's own trouble")

    with LiveConfig(fake_client(FakeTransport(a=[listing(5, a="1"), stream])), "/app/", fail_once) as config:
        assert [changes.revision for changes in told.first(2)] == [6, 7]
        assert config["a"] == "3"


def test_a_callback_may_close_it() -> None:
    stream = Stream(created(5), put_events(("/app/a", "2", 6)), end=Stream.hold)
    closed = threading.Event()
    transport = FakeTransport(a=[listing(5, a="1"), stream])
    ready = threading.Event()
    made: list[LiveConfig] = []

    def close(changes: Changes) -> None:
        assert ready.wait(WAIT_S)
        made[0].close()
        closed.set()

    made.append(LiveConfig(fake_client(transport), "/app/", close))
    ready.set()
    assert closed.wait(WAIT_S)
    made[0].close()
    assert not made[0].wait_for(99, WAIT_S), "returns at once, because no more revisions follow"


def test_bytes_that_are_not_text_are_kept() -> None:
    binary = ok(5, kvs=[{"key": "L2FwcC//", "value": "/wD+", "mod_revision": "5"}], count="1")
    transport = FakeTransport(a=[binary, Stream(created(5), end=Stream.hold)])
    with LiveConfig(fake_client(transport), "/app/") as config:
        (key,) = config
        assert config.bytes_of(key) == b"\xff\x00\xfe"
        assert key.encode("utf-8", "surrogateescape") == b"\xff"


def test_closing_the_client_ends_it() -> None:
    stream = Stream(created(5), end=Stream.hold)
    client = fake_client(FakeTransport(a=[listing(5, a="1"), stream]))
    config = LiveConfig(client, "/app/")
    assert stream.reached_end.wait(WAIT_S)
    client.close()
    assert not config.wait_for(6, WAIT_S)
    assert not config.healthy
    assert config["a"] == "1"


def test_follow_continues_after_a_failed_listing() -> None:
    transport = FakeTransport(
        a=[denied(), listing(5, a="1"), Stream(created(5), put_events(("/app/a", "2", 6)))]
    )
    follow = Follow(fake_client(transport), "/app/")
    with pytest.raises(errors.PermissionDenied):
        next(follow)
    assert isinstance(follow.last_error, errors.PermissionDenied)
    first = next(follow)
    assert isinstance(first, Listing)
    assert (first.revision, len(first.kvs)) == (5, 1)
    assert str(follow.last_error) == "None"
    assert next(follow).revision == 6
    follow.cancel()
    assert list(follow) == []
