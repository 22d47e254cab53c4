"""The recipes of the client library at each available server: contention between threads and tasks, lost
answers, cancellations, and kills of a program and of the server."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest
import requests

from etcd_client import (
    Client,
    Conflict,
    FailedPrecondition,
    LeaseLost,
    OutcomeUnknown,
    TimedOut,
    Transaction,
    aio,
    ops,
)
from etcd_client.aio.over_aiohttp import AiohttpTransport
from etcd_client.connection.plain import PlainTransport
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import AsyncResponse, ConnectionLost, Request, Response
from tests.limits import etcdctl_command, expiring
from tests.servers import Server, available_servers, etcdctl_path, start_server
from tests.waiting import WAIT_S, wait_until

KINDS = [kind for kind in available_servers() if kind != "3.5"]


@pytest.fixture(scope="module", params=KINDS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ("--heartbeat-interval", "50", "--election-timeout", "500")  # permits a TTL of one second
    with start_server(request.param, tmp_path_factory.mktemp("server"), flags=flags) as running:
        yield running


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url, transport=PlainTransport(keep=True)) as client:
        yield client
        left = [kv.key for kv in client.delete_prefix("", prev_kv=True).prev_kvs]
    assert [key for key in left if not key.startswith(b"/")] == [], "the recipes leave no key behind"


def size_of(client: Client, name: str) -> int:
    return client.get_prefix(f"{name}/", count_only=True).count


def await_size(client: Client, name: str, size: int) -> None:
    wait_until(lambda: size_of(client, name) == size, f"{size} keys of {name}", WAIT_S)


def contend(
    server: Server, thread: Callable[[], Any], task: Callable[[aio.Client], Awaitable[Any]]
) -> list[Any]:
    """The results of three threads and three tasks that run at the same time."""

    async def tasks() -> list[Any]:
        async with asyncio.timeout(WAIT_S), aio.Client(server.url) as client:
            return await asyncio.gather(*(task(client) for _ in range(3)))

    with ThreadPoolExecutor(3) as pool:
        threads = [pool.submit(thread) for _ in range(3)]
        return [*asyncio.run(tasks()), *(each.result(WAIT_S) for each in threads)]


# --- locks, semaphores, elections ---------------------------------------------------------------------------


def test_a_lock_protects_a_counter(server: Server, client: Client) -> None:
    def thread() -> None:
        lock = client.lock("job", timeout_s=WAIT_S)
        for _ in range(3):
            with lock:
                assert not lock.lost.is_set()
                client.put("/n", client.get("/n").value + b" %d" % lock.revision)

    async def task(client: aio.Client) -> None:
        for _ in range(3):
            async with client.lock("job") as lock:
                await client.put("/n", (await client.get("/n")).value + b" %d" % lock.revision)

    client.put("/n")
    contend(server, thread, task)
    revisions = [int(each) for each in client.get("/n").value.split()]
    assert len(revisions) == 18 and revisions == sorted(set(revisions))


def test_a_semaphore_has_as_many_holders_as_its_limit(client: Client) -> None:
    def third() -> None:
        with client.semaphore("pool", 2, timeout_s=WAIT_S):
            assert size_of(client, "pool") == 2

    with ThreadPoolExecutor() as pool, ExitStack() as first:
        first.enter_context(client.semaphore("pool", 2))
        with client.semaphore("pool", 2):
            with pytest.raises(TimedOut), client.semaphore("pool", 2, timeout_s=0):
                raise AssertionError("three holders")
            waiting = pool.submit(third)
            await_size(client, "pool", 3)
            assert not waiting.done()
            first.close()  # not the key just before that of the third
            waiting.result(WAIT_S)


def test_a_semaphore_under_contention(server: Server, client: Client) -> None:
    def thread() -> int:
        with client.semaphore("pool", 2, timeout_s=WAIT_S) as held:
            client.put(b"/in/" + held.key)
            inside = size_of(client, "/in")
            client.delete(b"/in/" + held.key)
        return inside

    async def task(client: aio.Client) -> int:
        async with client.semaphore("pool", 2) as held:
            await client.put(b"/in/" + held.key)
            inside = (await client.get_prefix("/in/")).count
            await client.delete(b"/in/" + held.key)
        return inside

    assert max(contend(server, thread, task)) <= 2


def test_a_holder_whose_key_is_deleted_is_told_and_fenced(client: Client) -> None:
    with client.lock("job", ttl_s=600) as lock:  # no renewal comes in time to notice it
        assert client.txn([lock.fence], [ops.put("/k", "1")]).succeeded
        client.delete(lock.key)
        assert lock.lost.wait(WAIT_S)
        assert not client.txn([lock.fence], [ops.put("/k", "2")]).succeeded
        with pytest.raises(FailedPrecondition):
            client.transact(lambda transaction: transaction.require(lock.fence))


def test_the_lock_of_a_killed_program_becomes_free(server: Server, client: Client) -> None:
    code = (
        "import sys, etcd_client\n"
        "while True:\n"  # on a loaded machine, so short a lease can end too early
        "  try: print(etcd_client.Client(sys.argv[1]).lock('job', ttl_s=1).__enter__().revision); input()\n"
        "  except etcd_client.EtcdError: continue"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-uc", code, server.url], **pipes) as holder:
        revision = int(holder.stdout.readline())
        holder.kill()
    with client.lock("job", timeout_s=WAIT_S) as lock:
        assert lock.revision > revision


def test_holders_and_waiters_while_the_server_is_killed(server: Server, client: Client) -> None:
    """A lease that is shorter than the outage is reported as lost; the others keep their places."""

    def wait() -> int:
        with client.lock("job", ttl_s=600, timeout_s=5 * WAIT_S) as lock:
            return lock.revision

    with ThreadPoolExecutor() as pool:
        with client.lock("job", ttl_s=600) as lock, client.lease(1) as short:
            waiting = pool.submit(wait)
            await_size(client, "job", 2)
            server.kill()
            try:
                assert short.lost.wait(WAIT_S)
            finally:
                server.start()
            assert not lock.lost.is_set() and not waiting.done()
        assert waiting.result(WAIT_S) > lock.revision


def test_an_election_with_etcdctl(server: Server, client: Client) -> None:
    program = etcdctl_path()
    assert program is not None
    election = client.election("boss")
    with election.observe() as leaders, ExitStack() as stack:
        assert next(leaders) is None and election.leader() is None
        with election.campaign("one") as leadership:
            other = subprocess.Popen(
                [*etcdctl_command(program), "--endpoints", server.url, "elect", "boss", "two"]
            )
            stack.callback(other.wait, WAIT_S)
            stack.callback(other.kill)
            await_size(client, "boss", 2)
            leadership.proclaim("still one")
            assert (election.leader().key, election.leader().value) == (leadership.key, b"still one")
        with pytest.raises(LeaseLost, match="election boss: not the leader"):
            leadership.proclaim("late")
        assert [next(leaders).value for _ in range(3)] == [b"one", b"still one", b"two"]
        with pytest.raises(TimedOut), election.campaign("three", timeout_s=expiring(0.05)):
            raise AssertionError("two leaders")
        client.existing_lease(election.leader().lease).revoke()
        assert next(leaders) is None


# --- barriers and queues ------------------------------------------------------------------------------------


def test_a_barrier(client: Client) -> None:
    barrier = client.barrier("start")
    barrier.wait(0)
    lease = client.lease(600)
    assert barrier.hold(lease=lease) and not barrier.hold()
    with pytest.raises(TimedOut, match=r"^barrier start: not released within 0.05 s$"):
        barrier.wait(expiring(0.05))
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(barrier.wait, WAIT_S)
        lease.revoke()
        waiting.result(WAIT_S)
    assert barrier.hold() and barrier.release() and not barrier.release()


def test_the_rounds_of_a_double_barrier(server: Server, client: Client) -> None:
    steps: list[int] = []

    def thread() -> None:
        for number in (0, 3, 6):
            steps.append(number)
            with client.double_barrier("round", 6, timeout_s=WAIT_S):
                assert steps.count(number) == 6
                steps.append(number + 1)
            assert steps.count(number + 1) == 6

    async def task(client: aio.Client) -> None:
        for number in (0, 3, 6):
            steps.append(number)
            async with client.double_barrier("round", 6):
                assert steps.count(number) == 6
                steps.append(number + 1)
            assert steps.count(number + 1) == 6

    contend(server, thread, task)


def test_a_double_barrier_that_is_full_or_loses_a_member(client: Client) -> None:
    with pytest.raises(TimedOut, match="not complete"), client.double_barrier("round", 2, timeout_s=0):
        raise AssertionError("alone")
    lease = client.lease(600)
    client.put("round/waiters/1700000000000000000", lease=lease)  # as etcd's client for Go does
    with client.double_barrier("round", 2, timeout_s=WAIT_S):
        assert client.get("round/ready") is not None
        with pytest.raises(FailedPrecondition, match="2 programs"), client.double_barrier("round", 2):
            raise AssertionError("three of two")
        lease.revoke()


def test_each_value_of_a_queue_is_taken_once(server: Server, client: Client) -> None:
    numbers = count()

    def thread() -> list[bytes]:
        return [client.queue("work").get(WAIT_S) for _ in range(5)]

    async def task(client: aio.Client) -> list[bytes]:
        for _ in range(10):
            await client.queue("work").put(str(next(numbers)))
        return [await client.queue("work").get() for _ in range(5)]

    assert sorted(int(each) for taken in contend(server, thread, task) for each in taken) == list(range(30))
    queue = client.queue("work")
    queue.put("first")
    client.put("work/1", "of a program whose clock is behind")
    assert (queue.size(), queue.get(), queue.get(0)[:4]) == (2, b"first", b"of a")
    with pytest.raises(TimedOut, match="queue work: no value"):
        queue.get(0.05)


# --- transactions -------------------------------------------------------------------------------------------


def increment(transaction: Transaction) -> int:
    number = int(transaction.get("/n") or 0) + 1
    transaction.put("/n", str(number))
    return number


def test_transactions_under_contention(server: Server, client: Client) -> None:
    async def increment_async(transaction: aio.Transaction) -> int:
        number = int(await transaction.get("/n") or 0) + 1
        transaction.put("/n", str(number))
        return number

    async def task(client: aio.Client) -> list[int]:
        return [await client.transact(increment_async) for _ in range(4)]

    results = contend(server, lambda: [client.transact(increment) for _ in range(4)], task)
    assert sorted(each for numbers in results for each in numbers) == list(range(1, 25))


@pytest.mark.parametrize(
    "change", [ops.put("/a"), ops.put("/missing"), ops.put("/p/new"), ops.delete("/p/old"), ops.delete("/a")]
)
def test_a_change_of_what_was_read_is_a_conflict(client: Client, change: ops.Operation) -> None:
    client.txn(success=[ops.put("/a", "1"), ops.put("/p/old", "2")])
    with pytest.raises(Conflict), client.transaction() as transaction:
        transaction.get("/first")
        client.txn(success=[change])
        seen = transaction.get("/a"), transaction.get("/missing"), transaction.get_prefix("/p/")
        assert seen == (b"1", None, {b"/p/old": b"2"}), "all reads are at one revision"
        transaction.put("/written")
    assert client.get("/written") is None


def test_a_transaction_sees_its_writes_and_makes_them_together(client: Client) -> None:
    client.put("/p/a", "1")
    with pytest.raises(KeyError), client.transaction() as transaction:
        transaction.delete("/p/a")
        raise KeyError
    with client.transaction() as transaction:
        assert transaction.get("/p/a") == b"1"
        transaction.delete("/p/a")
        transaction.put("/p/b", "2")
        assert (transaction.get("/p/a"), transaction.get_prefix("/p/")) == (None, {b"/p/b": b"2"})
        client.put("/unrelated")
    assert [(kv.key, kv.mod_revision) for kv in client.get_prefix("/p/").kvs] == [
        (b"/p/b", transaction.revision)
    ]
    with pytest.raises(RuntimeError, match="only inside"):
        transaction.put("/late")
    with pytest.raises(Conflict):
        client.transact(lambda each: (increment(each), client.put("/n", "0")), timeout_s=expiring(0.05))


# --- unknown outcomes ---------------------------------------------------------------------------------------


class Lossy(PlainTransport):
    """Loses the first request that has `word` in its URL or body, or, if it `arrives`, its answer."""

    def __init__(self, word: str, arrives: bool) -> None:
        super().__init__()
        self.word, self.arrives = word, arrives

    def send(self, request: Request) -> Response:
        if not self.word or self.word not in request.url + request.body.decode():
            return super().send(request)
        self.word = ""
        if self.arrives:
            super().send(request).close()
        raise ConnectionLost("lost by the test")


@pytest.mark.parametrize("arrives", [False, True])
def test_no_write_is_made_twice(server: Server, client: Client, arrives: bool) -> None:
    def outcome(word: str, function: Callable[[Client], object]) -> str:
        transport = Lossy(word, arrives)
        with Client(server.url, transport=transport) as lossy:
            try:
                function(lossy)
            except OutcomeUnknown:
                return "unknown"
        assert not transport.word
        return "done"

    def hold(lossy: Client) -> None:
        with lossy.lock("job", timeout_s=WAIT_S):
            assert size_of(client, "job") == 1

    for word in ("lease/grant", "request_put", "lease/revoke"):
        assert (outcome(word, hold), size_of(client, "job")) == ("done", 0)

    repeated = "unknown" if arrives else "done"
    assert outcome("request_put", lambda lossy: lossy.transact(increment)) == "unknown", "a new key"
    client.put("/n", "1")
    assert outcome("request_put", lambda lossy: lossy.transact(increment)) == repeated
    assert client.get("/n").value == b"2"

    assert outcome("request_put", lambda lossy: lossy.queue("/q").put("a")) == (
        "done" if arrives else "unknown"
    )
    assert size_of(client, "/q") == arrives
    client.queue("/q").put("b")
    assert outcome("request_delete", lambda lossy: lossy.queue("/q").get(WAIT_S)) == repeated
    assert size_of(client, "/q") == arrives


# --- cancellation -------------------------------------------------------------------------------------------


class Cancelling(AiohttpTransport):
    """Cancels `task` at the step with this number, and again at each later one. A request has two steps:
    before it is sent, and when its answer is there."""

    def __init__(self, step: int) -> None:
        super().__init__(Tls())
        self.left = step
        self.task: asyncio.Task[None] | None = None

    def step(self) -> None:
        self.left -= 1
        if self.left < 0 and self.task is not None:
            self.task.cancel()

    async def send(self, request: Request) -> AsyncResponse:
        self.step()
        response = await super().send(request)
        self.step()
        if request.url.endswith("/watch"):
            self.left = min(self.left, 0)
            asyncio.get_running_loop().call_later(0.01, self.step)  # nothing else would end the wait
        return response


async def hold_lock(client: aio.Client) -> None:
    async with client.lock("job"):
        await client.put("/k")


async def wait_for_lock(client: aio.Client) -> None:
    async with client.election("/taken").campaign("me"):
        raise AssertionError("two leaders")


async def pass_barrier(client: aio.Client) -> None:
    async with client.double_barrier("round", 2):
        raise AssertionError("alone")


async def take_value(client: aio.Client) -> None:
    await client.queue("/taken").get()
    raise LookupError


async def watch_without_with(client: aio.Client) -> None:
    async for _ in client.watch("/taken/1", start_revision=1):
        await asyncio.Event().wait()


def watchers_of(server: Server) -> float:
    lines = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text.splitlines()
    [line] = [each for each in lines if each.startswith("etcd_debugging_mvcc_watcher_total")]
    return float(line.split()[1])


@pytest.mark.parametrize(
    ("work", "steps"),
    [(hold_lock, 8), (wait_for_lock, 7), (pass_barrier, 7), (take_value, 4), (watch_without_with, 3)],
)
def test_a_cancelled_task_leaves_nothing_behind(
    server: Server, client: Client, work: Callable[[aio.Client], Awaitable[None]], steps: int
) -> None:
    async def cancel_at(step: int) -> None:
        transport = Cancelling(step)
        async with aio.Client(server.url, transport=transport) as cancelled:
            transport.task = asyncio.ensure_future(work(cancelled))
            await asyncio.wait([transport.task], timeout=WAIT_S)
            with pytest.raises(asyncio.CancelledError):
                transport.task.result()
            transport.task = None
            assert [task for task in asyncio.all_tasks() if task.get_name().startswith("etcd-")] == []
            found = (await cancelled.get_prefix("")).kvs
            assert [kv.value for kv in found if kv.key != b"/k"] == [b"value"], step
            if step == steps - 1:  # while the client is open: its end closes all connections
                await asyncio.to_thread(wait_until, lambda: not watchers_of(server), "no watch", WAIT_S)

    client.put("/taken/1", "value")
    for step in range(steps):
        asyncio.run(cancel_at(step))
