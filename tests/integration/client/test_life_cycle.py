"""The same cases for each class that works in the background, with threads and with asyncio."""

import asyncio
import inspect
import multiprocessing
import subprocess
import sys
from dataclasses import replace
from itertools import count
from time import monotonic

import pytest

import etcd_client
from etcd_client import _registered_key, aio
from etcd_client.lease import BaseLease
from tests.servers import start_server
from tests.waiting import FOREVER_S, WAIT_S, wait_until

_numbers = count()


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("server")) as server:
        yield server.url


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def until(reached):
    async with asyncio.timeout(WAIT_S):
        while not await done(reached()):
            await asyncio.sleep(0.01)


async def in_child(case):
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(case()), daemon=True)
    child.start()
    try:
        await until(lambda: child.exitcode is not None)
    finally:
        child.kill()
    assert child.exitcode == 0


class Subject:
    """Drives `made`, an object of the library, and looks at what its user sees."""

    def __init__(self, library, url, lost_in_children=False, **options):
        self.library = library
        self.client = library.Client(url, timeout_s=WAIT_S, lost_in_children=lost_in_children)
        self.options = options
        self.name = f"/life{next(_numbers)}"
        self.callback = lambda *arguments: None

    async def start(self):
        await done(self.made.__aenter__() if self.library is aio else self.made.__enter__())

    async def stop(self):
        await done((self.made.__aexit__ if self.library is aio else self.made.__exit__)(None, None, None))

    async def keys(self):
        return (await done(self.client.get_prefix(f"{self.name}/"))).kvs

    def call_back(self, *arguments):
        return self.callback(*arguments)


class LiveConfig(Subject):
    def make(self):
        return self.library.LiveConfig(self.client, f"{self.name}/", self.call_back, **self.options)

    def seen(self):
        return list(self.made.values())

    async def trigger(self):
        revision = (await done(self.client.put("/counter"))).revision
        await done(self.client.put(f"{self.name}/a", f"host:{revision}"))
        return f"host:{revision}"

    async def assert_working(self):
        value = await self.trigger()
        await until(lambda: self.seen() == [value] and self.made.healthy)

    async def assert_stopped(self):
        assert not self.made.healthy


class Layers(LiveConfig):
    def make(self):
        return self.library.LiveConfig(self.client, on_change=self.call_back, layers=["/base", self.name])


class Service(LiveConfig):
    def make(self):
        return self.library.registry.Service(self.client, f"{self.name}/", self.call_back, **self.options)

    def seen(self):
        return [endpoint.address for endpoint in self.made.endpoints]


class Lock(Subject):
    def make(self):
        return self.client.lock(self.name)

    def is_held(self):
        return not self.made.lost.is_set()

    async def assert_working(self):
        await until(self.is_held)
        assert await self.keys()

    async def assert_stopped(self):
        assert not self.is_held() and not await self.keys()


class Leadership(Lock):
    def make(self):
        return self.client.election(self.name).campaign("me")


class DoubleBarrier(Lock):
    def make(self):
        return self.client.double_barrier(self.name, 1)


class Registration(Lock):
    def make(self):
        return self.library.registry.Registration(self.client, f"{self.name}/a", "host:1")

    def is_held(self):
        return self.made.registered


class Lease(Lock):
    async def make(self):
        lease = await done(self.client.lease(int(WAIT_S)))
        await done(self.client.put(f"{self.name}/a", lease=lease))
        # With the TTL that `start` pretends, a renewal that takes a second would count as a loss.
        lease._keep_alive_once = lambda timeout_s: BaseLease._keep_alive_once(lease)
        return lease

    async def start(self):
        self.made.ttl_s, self.made._ends_at_s = 3, monotonic() + 2  # It is renewed at once and often.
        self.made.keep_alive(self.call_back)

    async def trigger(self):
        await done((await done(self.client.existing_lease(self.made.lease_id))).revoke())


FOLLOWERS = [LiveConfig, Layers, Service]
HOLDERS = [Lock, Leadership, DoubleBarrier, Registration]


def on_each(*kinds, **options):
    """Makes a test of a coroutine function that takes a working subject."""

    def decorate(case):
        @pytest.mark.parametrize("library", [etcd_client, aio], ids=["threads", "asyncio"])
        @pytest.mark.parametrize("kind", kinds)
        def test(url, library, kind):
            async def run():
                subject = kind(library, url, **options)
                subject.made = await done(subject.make())
                try:
                    await subject.start()
                    await subject.assert_working()
                    await case(subject)
                finally:
                    await subject.stop()
                    await done(subject.client.close())

            asyncio.run(run())

        return test

    return decorate


@on_each(*FOLLOWERS, *HOLDERS)
async def test_it_stops_and_starts_again(subject):
    await subject.stop()
    await subject.stop()
    await subject.assert_stopped()
    await subject.start()
    await subject.assert_working()


@on_each(*FOLLOWERS, Lease)
async def test_a_coroutine_is_called_back_after_a_restart_and_may_stop_it(subject):
    ended = []

    async def callback(*arguments):
        await subject.stop()
        await asyncio.sleep(0.01)
        ended.append(True)

    await done(subject.made.stop_keeping_alive() if isinstance(subject, Lease) else subject.stop())
    subject.callback = callback
    await subject.trigger()
    await subject.start()
    await until(lambda: ended)
    await subject.assert_stopped()


@on_each(*FOLLOWERS)
async def test_a_callback_that_fails_stops_nothing(subject):
    async def await_cancelled_task(changes):
        task = asyncio.create_task(asyncio.Event().wait())
        task.cancel()
        await task

    failures = [lambda changes: 1 / 0, await_cancelled_task, *([] if subject.library is aio else [sys.exit])]
    subject.callback = lambda changes: failures and failures.pop()(changes)
    while failures:
        await subject.assert_working()
    await subject.assert_working()


@on_each(Lease)
async def test_on_lost_outlasts_the_block_and_may_fail(subject):
    ended = []

    async def on_lost():
        await asyncio.sleep(0.1)
        ended.append(True)
        raise RuntimeError("the callback's own trouble")

    subject.callback = on_lost
    await subject.trigger()
    await until(subject.made.lost.is_set)
    await subject.stop()
    await until(lambda: ended)


@on_each(*FOLLOWERS)
async def test_it_follows_in_a_child_and_a_grandchild(subject):
    async def follow():
        await subject.assert_working()
        await subject.stop()
        await done(subject.client.close())

    async def fork_again():
        multiprocessing.current_process().daemon = False
        await in_child(follow)

    await in_child(follow)
    await in_child(fork_again)
    await subject.assert_working()
    await subject.stop()
    await in_child(subject.assert_stopped)


@on_each(*HOLDERS, Lease, lost_in_children=True)
async def test_a_child_neither_holds_nor_releases_it(subject):
    async def leave():
        assert not subject.is_held()
        await subject.stop()
        await done(subject.client.close())

    before = await subject.keys()
    await in_child(leave)
    assert subject.is_held() and await subject.keys() == before


@on_each(*HOLDERS, Lease)
async def test_a_child_learns_that_its_parent_has_let_go(subject):
    async def work():
        assert subject.is_held()
        is_working.set()
        if isinstance(subject, Registration):
            await until(lambda: not subject.is_held())
        else:
            assert await done(subject.made.lost.wait())

    is_working = multiprocessing.get_context("fork").Event()
    child = asyncio.create_task(in_child(work))
    await until(is_working.is_set)
    await subject.stop()
    await child


def test_a_child_sees_the_lock_of_a_dead_parent_as_lost(url):
    program = """if True:
        import os, sys, etcd_client
        with etcd_client.Client(sys.argv[1]).lock("/dead", ttl_s=2) as lock:
            if os.fork() == 0:
                print(lock.lost.is_set(), lock.lost.wait(float(sys.argv[2])), flush=True)
            os._exit(0)
    """
    output = subprocess.check_output([sys.executable, "-c", program, url, str(WAIT_S)], timeout=WAIT_S)
    assert output == b"False True\n"


@on_each(*HOLDERS, Lease)
async def test_a_child_can_work_under_what_its_parent_holds(subject):
    async def work():
        assert subject.is_held()
        await subject.stop()

    before = await subject.keys()
    await in_child(work)
    assert subject.is_held() and await subject.keys() == before


@on_each(LiveConfig)
async def test_a_child_is_called_back(subject):
    async def follow():
        calls = []
        subject.callback = calls.append
        await subject.trigger()
        await subject.assert_working()
        await until(lambda: calls)

    await in_child(follow)


@on_each(LiveConfig, Service, on_change_in_children=False)
async def test_on_change_can_stay_with_the_parent(subject):
    async def follow():
        calls.clear()
        for _ in range(2):  # The second value comes after the callback for the first.
            await subject.assert_working()
        await subject.stop()
        await subject.start()
        for _ in range(2):
            await subject.assert_working()
        assert not calls

    calls = []
    subject.callback = calls.append
    await in_child(follow)
    await until(lambda: calls)


@on_each(LiveConfig)
async def test_a_watch_delivers_from_its_block_on_in_both_processes(subject):
    await subject.stop()
    watch = subject.made = subject.client.watch(f"{subject.name}/a")
    await subject.start()
    value = await subject.trigger()

    async def read():
        batch = await anext(watch) if subject.library is aio else next(watch)
        assert batch.events[0].kv.value.decode() == value
        watch.cancel()

    await in_child(read)
    await read()


def test_workers_share_a_registration_without_a_gap(url, monkeypatch):
    time_to_live, dying = BaseLease._time_to_live, set()

    async def aged(lease):
        info = await time_to_live(lease)
        return replace(info, ttl_s=1) if lease.lease_id in dying else info

    monkeypatch.setattr(BaseLease, "_time_to_live", aged)
    monkeypatch.setattr(_registered_key, "_STANDBY_CHECKS_PER_TTL", 5 * FOREVER_S)
    monkeypatch.setattr(_registered_key, "_HANDOVER_TTL_S", int(WAIT_S))
    key = "/shared/a"
    clients = [etcd_client.Client(url, timeout_s=WAIT_S) for _ in range(4)]
    client, workers = clients[0], []
    for number, own in enumerate(clients):
        workers.append(
            etcd_client.registry.Registration(own, key, "host:1", {"worker": number}, ttl_s=int(FOREVER_S))
        )
        workers[-1].start()
        assert workers[-1].wait(WAIT_S)
    first = client.get(key)

    def holder():
        return workers[etcd_client.registry.find(client, "/shared/")[0].metadata["worker"]]

    clients[3].close()  # as if its process was killed
    dying.add(first.lease)
    wait_until(lambda: holder() is not workers[3], "another worker has the key")
    for wait_s in (WAIT_S, WAIT_S, 0.1):  # Nobody answers the last one.
        monkeypatch.setattr(_registered_key, "_HANDOVER_WAIT_S", wait_s)
        assert client.get(key).create_revision == first.create_revision, "it was never deleted"
        holder().stop()
    assert client.get(key) is None
    for own in clients:
        own.close()
