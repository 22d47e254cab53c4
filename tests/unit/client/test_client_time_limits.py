"""A `timeout_s` covers a whole operation, and a member that hangs is left. The time is virtual."""

import pytest

from etcd_client import Client, NotNow, OutcomeUnknown, PermissionDenied
from etcd_client.connection.transport import ConnectFailed, IdleTimeout
from tests.unit.client.fakes import (
    A,
    B,
    Clock,
    FakeTransport,
    Stream,
    cancelled,
    created,
    fake_client,
    ok,
    put_events,
)

OPERATIONS = {
    "lock": lambda client, limit_s: client.lock("a", timeout_s=limit_s).__enter__(),
    "semaphore": lambda client, limit_s: client.semaphore("a", 2, timeout_s=limit_s).__enter__(),
    "campaign": lambda client, limit_s: client.election("a").campaign("v", timeout_s=limit_s).__enter__(),
    "double barrier": lambda client, limit_s: client.double_barrier("a", 2, timeout_s=limit_s).__enter__(),
    "barrier": lambda client, limit_s: client.barrier("a").wait(limit_s),
    "queue": lambda client, limit_s: client.queue("a").get(limit_s),
    "transact": lambda client, limit_s: client.transact(lambda txn: txn.get("a"), timeout_s=limit_s),
}


def client_without_store(clock, *, hangs, **options):
    class Away(FakeTransport):
        def send(self, request):
            if request.url.endswith("/authenticate"):
                clock.wait(request.read_timeout_s / 2)
                return ok(token="t")
            if not hangs:
                raise ConnectFailed("refused")
            clock.wait(request.read_timeout_s)
            raise IdleTimeout("no answer")

    client = Client([A, B], transport=Away(), timeout_s=30, **options)
    client._session.clock, client._session._wait = clock, clock.wait
    return client


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("limit_s", [10, 100])
@pytest.mark.parametrize("name", OPERATIONS)
def test_a_recipe_waits_for_the_store_as_long_as_it_was_told(name, limit_s, hangs):
    clock = Clock()
    with pytest.raises(NotNow):
        OPERATIONS[name](client_without_store(clock, hangs=hangs), limit_s)
    assert sum(clock.waits_s) == pytest.approx(limit_s, abs=2)


def test_the_login_counts_towards_the_time_of_a_call():
    clock = Clock()
    with pytest.raises(OutcomeUnknown):
        client_without_store(clock, hangs=True, user="app", password="x").put("k")
    assert sum(clock.waits_s) == pytest.approx(30)


@pytest.mark.parametrize(
    "write", [lambda client: client.put("k"), lambda client: client.pages().open("POST", "/v2/members")]
)
def test_after_a_write_without_an_answer_the_next_goes_to_another_member(write):
    transport = FakeTransport(a=[IdleTimeout("no answer")], b=[ok()])
    client = fake_client(transport)
    with pytest.raises(OutcomeUnknown):
        write(client)
    write(client)
    assert transport.asked == "ab"


def test_a_watch_is_connected_at_the_start_of_its_block():
    transport = FakeTransport(a=[IdleTimeout("no answer")], b=[Stream(created(5), put_events(("k", "1", 6)))])
    with fake_client(transport).watch("k") as watch:
        assert watch.connected and watch.next_revision == 6
        assert next(watch).revision == 6


def test_a_refused_watch_raises_when_it_is_read():
    transport = FakeTransport(a=[Stream(cancelled("etcdserver: permission denied", with_created=True))])
    with fake_client(transport).watch("k") as watch, pytest.raises(PermissionDenied):
        next(watch)


def test_a_watch_that_is_never_confirmed_lets_its_block_begin(caplog):
    transport = FakeTransport(a=[Stream(end=Stream.hold)])
    with Client(A, transport=transport, timeout_s=0.1).watch("k") as watch:
        assert not watch.connected and "it misses changes" in caplog.text
