"""A watch that lags behind the store is replaced by a listing; one that does not is left alone."""

from __future__ import annotations

import json
import logging
import queue
import threading
from base64 import b64decode

import pytest

from etcd_client import Follow, Listing, LiveConfig, lag
from tests.limits import expiring
from tests.unit.client.fakes import (
    A,
    FakeResponse,
    created,
    delete_event,
    fake_client,
    kv,
    ok,
    put_events,
    refused,
)
from tests.waiting import WAIT_S, wait_until


class OpenStream(FakeResponse):
    """Delivers only what the test adds to `frames`."""

    def __init__(self, revision):
        super().__init__({})
        self.frames = queue.SimpleQueue()
        self.frames.put(created(revision))

    def chunks(self):
        while (frame := self.frames.get(timeout=WAIT_S)) is not None:
            yield json.dumps(frame).encode() + b"\n"

    def abort(self):
        self.frames.put(None)


class Store:
    """A transport with the keys at each revision. `checks` counts the first read of each check."""

    def __init__(self):
        self.states = [{}, {"/app/a": ("1", 1), "/app/b": ("1", 1)}]
        self.streams, self.compacted, self.checks, self.scans = [], 0, 0, 0
        self.comparisons = 0
        self.is_away = self.is_busy = False
        self.no_check = threading.Lock()

    def write(self, key, value):
        """None deletes the key."""
        revision = len(self.states)
        state = {**self.states[-1], key: (value, revision)}
        self.states.append({name: entry for name, entry in state.items() if entry[0] is not None})
        return revision

    def send(self, request):
        body, now = json.loads(request.body), len(self.states) - 1
        if request.url.endswith("/watch"):
            self.streams.append(OpenStream(now))
            return self.streams[-1]
        if "revision" not in body and (body.get("count_only") or body.get("keys_only")):
            with self.no_check:
                self.checks += 1
                if self.is_busy:
                    self.write("/other", "x")
                now = len(self.states) - 1
                if self.is_away or "range_end" not in body:
                    return refused(3, "no", 400) if self.is_away else ok(now)
        self.scans += 1
        self.comparisons += "revision" in body
        if (at := int(body.get("revision", now))) < self.compacted:
            return refused(11, "etcdserver: mvcc: required revision has been compacted")
        start, end = (b64decode(body[name]).decode() for name in ("key", "range_end"))
        found = [kv(key, *entry) for key, entry in sorted(self.states[at].items()) if start <= key < end]
        newer = [each for each in found if int(each["mod_revision"]) >= int(body.get("min_mod_revision", 0))]
        return ok(now, kvs=[] if body.get("count_only") else newer, count=str(len(found)))

    def close(self):
        pass

    def wait_for_checks(self):
        """Until a whole check has seen the present state."""
        wanted = self.checks + 2
        wait_until(lambda: self.checks >= wanted, "two checks")


@pytest.fixture
def store(monkeypatch, caplog):
    monkeypatch.setattr(lag, "GRACE_S", 0.01)
    monkeypatch.setattr(lag, "LAGGING_GRACE_S", 0.01)
    caplog.set_level(logging.INFO)
    return Store()


def live(store, on_change=None):
    return LiveConfig(fake_client(store, A), "/app/", on_change, idle_timeout_s=expiring(0.01))


def warnings(caplog):
    return [each.message for each in caplog.records if each.levelno >= logging.WARNING]


def deliver(store, key):
    """Send the event of the last write."""
    if key not in store.states[-1]:
        event = delete_event(key, len(store.states) - 1)
    else:
        event = put_events((key, *store.states[-1][key]))
        if key in store.states[-2]:
            event["result"]["events"][0]["kv"]["create_revision"] = "1"
    wait_until(lambda: store.streams, "a watch")[-1].frames.put(event)


@pytest.mark.parametrize(("key", "value"), [("a", "2"), ("a", None), ("new", "1")])
def test_a_silent_watch_is_replaced_by_reading_with_one_warning(store, caplog, key, value):
    with live(store) as config:
        assert config.wait_for(store.write(f"/app/{key}", value), WAIT_S)
        assert config.get(key) == value
        assert config.wait_for(store.write("/app/b", "2"), WAIT_S)
    (warning,) = warnings(caplog)
    assert "watch of /app/: a change up to revision 2 has not arrived" in warning and A in warning


def test_a_lag_ends_when_a_watch_delivers_in_time(store, caplog):
    with live(store) as config:
        config.wait_for(store.write("/app/a", "2"), WAIT_S)
        wait_until(lambda: len(store.streams) == 2, "the next watch")
        store.wait_for_checks()
        assert "in time again" not in caplog.text, "silence proves nothing"
        with store.no_check:
            revision = store.write("/app/a", "3")
            deliver(store, "/app/a")
            assert config.wait_for(revision, WAIT_S)
        wait_until(lambda: "in time again" in caplog.text, "the end of the lag")
        assert config.wait_for(store.write("/app/a", "4"), WAIT_S)
    assert len(warnings(caplog)) == 2


def test_an_idle_store_is_not_scanned_and_other_keys_are_no_lag(store, caplog):
    with live(store):
        store.wait_for_checks()
        assert store.scans == 1, "only the listing"
        for _ in range(3):
            revision = store.write("/other", "x")
            store.wait_for_checks()
            store.compacted = revision
        store.is_away = True
        store.wait_for_checks()
    assert (len(store.streams), warnings(caplog)) == (1, [])


@pytest.mark.parametrize(("key", "value"), [("a", "2"), ("a", None), ("new", "1")])
def test_a_check_is_one_read_in_a_busy_store_too(store, caplog, key, value):
    store.is_busy = True
    with live(store) as config:
        store.wait_for_checks()
        before = store.comparisons
        for write in (("/app/b", "2"), ("/app/c", "1"), ("/app/b", None)):
            with store.no_check:
                revision = store.write(*write)
                deliver(store, write[0])
                assert config.wait_for(revision, WAIT_S)
            store.wait_for_checks()
        assert store.comparisons <= before + 3, "a read that was on its way may be followed by one more"
        before = store.comparisons
        store.wait_for_checks()
        assert store.comparisons == before and warnings(caplog) == []
        with store.no_check:
            revision = store.write(f"/app/{key}", value)
        assert config.wait_for(revision, WAIT_S) and config.get(key) == value
    assert len(warnings(caplog)) == 1


def test_the_scans_end_when_the_writes_do(store):
    with live(store):
        store.write("/other", "x")
        for _ in range(2):
            store.wait_for_checks()
        before = store.scans
        store.wait_for_checks()
        assert store.scans == before


def test_keys_that_cannot_be_compared_after_a_compaction_are_listed(store, caplog):
    with live(store) as config:
        store.compacted = 2
        assert config.wait_for(store.write("/app/a", None), WAIT_S)
        assert "a" not in config
    assert warnings(caplog) == []


def test_a_store_that_was_replaced_behind_a_silent_watch_is_listed(store):
    store.write("/app/a", "2")
    with live(store) as config:
        store.states.pop()
        wait_until(lambda: config["a"] == "1", "the older value")


def test_no_check_runs_for_a_caller_that_does_not_wait(store, caplog):
    with Follow(fake_client(store, A), "/app/", idle_timeout_s=expiring(0.01)) as follow:
        assert isinstance(next(follow), Listing)
        with store.no_check:
            revision = store.write("/app/a", "2")
            threading.Thread(target=deliver, args=(store, "/app/a")).start()
            assert next(follow).revision == revision
        wait_until(lambda: not follow._watch._is_checking, "the end of the checks")
        revision = store.write("/app/a", "3")
        assert warnings(caplog) == []
        listing = next(follow)
        assert isinstance(listing, Listing) and listing.revision == revision
