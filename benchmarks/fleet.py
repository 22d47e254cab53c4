"""Measures a rollout in a large group: `make bench-fleet`, or `python -m benchmarks.fleet --help`.

Each host is the agent's gate, reporter and client, with their threads and connections; many share a process.
The clients send with http.client: with requests, 3,000 idle ones would keep a whole core busy.
Applying and baking take no time, so all of a rollout's time is that of the protocol. The waves are one host,
10 %, 50 % and all, with a tenth of the hosts at once. Calls and events are those that the server counts; the
renewals of leases are among them. One more event for each host stands for its watch of the keys.

History is the growth of the pages that count against the quota. The idle hour is shortened: the hosts make
its periodic passes one after the other, and the clock of their reporters moves on by the interval each time.
"""

from __future__ import annotations

import argparse
import hashlib
import logging
import multiprocessing
import os
import re
import resource as limits
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import requests

from benchmarks.servers import MIB, BenchError, Binary, Server, places
from etcd_agent.config.agent_file import load
from etcd_agent.errors import AgentError
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.model.gate import ApplyKind, ApplyStep, HostFiles
from etcd_agent.model.results import APPLIED, UNCHANGED, WAITING, PassOutcome, ResourceStatus, Snapshot, State
from etcd_agent.model.settings import AgentConfig
from etcd_agent.rollout.gate import FleetGate
from etcd_agent.store.follower import connect
from etcd_client import Client, EtcdError, Follow, Listing
from etcd_client.connection.plain import PlainTransport
from etcd_fleet.protocol.codec import load as load_record
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.entries import entries_of, revisions_of
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress

HOSTS_OF_A_PROCESS = 200
LIMIT_S = 120.0
SETTLE_S = 1.0
"""Time for the writes that follow a pass."""
_AGENT = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
[report]
enabled = true
[rollout]
group = "web"
max_concurrent = "10%"
waves = ["1", "10%", "50%", "100%"]
"""
_RESOURCE = '[resource]\nkeys = ["/app"]\n[[template]]\ncontents = ""\ndest = "{folder}/out"\n'
_REPORTS = "/_agents/status/"
_PATHS = Paths("/_agents/rollout", "web")


class Host:
    """Its file has the revisions of its keys, and is kept in memory, like its record of them."""

    def __init__(self, config: AgentConfig, pool: ThreadPoolExecutor, latest: Callable[[], Snapshot]) -> None:
        transport = PlainTransport(keep=True)
        client = Client(config.nodes, timeout_s=config.backend.request_timeout_s, transport=transport)
        self._resource, self._pool, self._latest = config.resources[0], pool, latest
        self._gate = FleetGate(config, client, lambda name: self.wake(), lambda name: self)
        self._skipped_s = 0.0
        self._reporter = StoreReporter(config, client, clock=lambda: time.monotonic() + self._skipped_s)
        self._files, self._record = HostFiles(), b""
        self._lock = threading.Lock()

    def wake(self) -> None:
        self._pool.submit(self._pass)

    def pass_after(self, interval_s: float) -> None:
        """Make a periodic pass, as if its interval had gone by."""
        self._skipped_s += interval_s
        self._pass()

    def read(self) -> bytes:
        return self._record

    def write(self, content: bytes) -> None:
        self._record = content

    def _pass(self) -> None:
        with self._lock:
            name, snapshot = self._resource.name, self._latest()
            result = self._gate.reconcile(self._resource, snapshot, lambda: self._files, self._apply)
            if isinstance(result, AgentError):
                threading.Timer(1.0, self.wake).start()
                return
            state = State.WAITING_SLOT if result.kind == WAITING else State.APPLIED
            revision = snapshot.revision if state is State.APPLIED else self._files.revision
            files_hash = _hash_of(self._files.keys)
            self._reporter.changed(ResourceStatus(name, state, revision, time.time(), hash=files_hash))
            self._reporter.saw_keys(name, snapshot.data_revision)

    def _apply(self, step: ApplyStep) -> PassOutcome | AgentError:
        keys = revisions_of(step.snapshot.entries) if step.snapshot else self._files.keys
        self._gate.rendered(self._resource, _hash_of(keys))
        if step.snapshot is None or keys == self._files.keys:
            return PassOutcome(UNCHANGED, self._files.revision)
        revision = step.snapshot.revision
        try:
            if step.kind is not ApplyKind.FIRST_FILES and self._gate.acquire(self._resource, revision):
                return PassOutcome(WAITING, revision)
        except AgentError as error:
            return error
        self._files = HostFiles(_hash_of(keys), keys, revision)
        return PassOutcome(APPLIED, revision)


def _hash_of(keys: object) -> str:
    return hashlib.sha256(repr(keys).encode()).hexdigest()


def _serve(path: str, numbers: range, pipe: Connection) -> None:
    """Run these hosts. One watch of the keys serves them all; ``pipe`` brings orders for periodic passes."""
    logging.disable(logging.WARNING)
    threading.stack_size(512 << 10)
    # Real hosts have processors of their own. Here, thousands of threads would starve the server, and each
    # would wake every 5 ms to ask for the interpreter lock.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    sys.setswitchinterval(1.0)
    config = load(path)
    client = connect(config)
    latest = [Snapshot(0, 0, {})]
    pool = ThreadPoolExecutor(64)
    hosts = [Host(replace(config, host_id=f"h{number}"), pool, lambda: latest[0]) for number in numbers]

    def pass_when_told() -> None:
        while revision := pipe.recv():
            latest[0] = replace(latest[0], revision=revision)
            for host in hosts:
                host.pass_after(config.interval_s)
            pipe.send(revision)

    threading.Thread(target=pass_when_told, daemon=True).start()
    for item in Follow(client, "/app/"):
        kvs = item.kvs if isinstance(item, Listing) else [event.kv for event in item.events]
        if kvs:
            latest[0] = Snapshot(item.cluster_id, item.revision, entries_of([kvs]))
            for host in hosts:
                host.wake()


def _seconds_until(condition: Callable[[], bool], what: str) -> float:
    began_s = time.monotonic()
    while time.monotonic() - began_s < LIMIT_S:
        with suppress(EtcdError, requests.RequestException):  # the server is starting
            if condition():
                return time.monotonic() - began_s
        time.sleep(0.25)
    raise BenchError(f"not within {LIMIT_S:g} s: {what}")


def _have_reported(client: Client, hosts: int) -> bool:
    """Each host has a key of its own and a report. They are counted first, which costs the store less."""
    if client.get_prefix(_REPORTS, count_only=True).count < 2 * hosts:
        return False
    return sum(b'"APPLIED"' in kv.value for kv in client.get_prefix(_REPORTS).kvs) == hosts


def _total(url: str, name: str) -> float:
    text = requests.get(f"{url}/metrics", timeout=60).text
    return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))


def measure(binary: Binary, folder: Path, size: int) -> Iterator[tuple[str, float]]:
    """The figures of one size."""
    server = Server(binary, folder / "data", places(["bench"]))
    (folder / "archive").mkdir()
    server.flags["--archive-dir"] = str(folder / "archive")
    processes, pipes = [], []
    try:
        server.start()
        (folder / "conf.d").mkdir()
        (folder / "conf.d/app.toml").write_text(_RESOURCE.format(folder=folder))
        (path := folder / "agent.toml").write_text(_AGENT.format(url=server.url, folder=folder))
        with Client(server.url, timeout_s=60) as client:
            client.put("/app/value", "first")
            for first in range(0, size, HOSTS_OF_A_PROCESS):
                numbers = range(first, min(size, first + HOSTS_OF_A_PROCESS))
                ours, theirs = multiprocessing.Pipe()
                pipes.append(ours)
                processes.append(multiprocessing.Process(target=_serve, args=(str(path), numbers, theirs)))
                processes[-1].start()
                _seconds_until(partial(_have_reported, client, numbers.stop), "the first value")
            yield from _figures(server, client, path, size, pipes)
    finally:
        for process in processes:
            process.kill()
            process.join()
        server.stop()


def _periodic_passes(client: Client, pipes: Sequence[Connection], count: int) -> None:
    """Have each host make so many periodic passes, each at the store's latest revision."""
    for _ in range(count):
        revision = client.range("/app/value").revision
        for pipe in pipes:
            pipe.send(revision)
            if not pipe.poll(LIMIT_S):
                raise BenchError(f"not within {LIMIT_S:g} s: a periodic pass")
            pipe.recv()
        time.sleep(SETTLE_S)


def _figures(
    server: Server, client: Client, path: Path, size: int, pipes: Sequence[Connection]
) -> Iterator[tuple[str, float]]:
    def count(prefix: str) -> int:
        return client.get_prefix(prefix, count_only=True).count

    def is_done(revision: int) -> bool:
        found = client.get(_PATHS.key("state", "app"))
        progress = load_record(Progress, found.value if found else b"")
        return (progress.revision, progress.result, progress.done) == (
            revision,
            RolloutResult.COMPLETED,
            size,
        )

    def history_bytes() -> float:
        return _total(server.url, "etcd_mvcc_db_total_size_in_use_in_bytes")

    def archive_bytes() -> float:
        return sum(file.stat().st_size for file in Path(server.flags["--archive-dir"]).rglob("*"))

    def totals() -> list[float]:
        names = ("grpc_server_started_total", "etcd_debugging_mvcc_events_total")
        return [_total(server.url, name) for name in names]

    time.sleep(2)
    before, first_history, first_archive = totals(), history_bytes(), archive_bytes()
    revision = client.put("/app/value", "second").revision
    yield "rollout, s", _seconds_until(lambda: is_done(revision), "the rollout")
    _seconds_until(partial(_have_reported, client, size), "the reports")
    calls, events = ((after - earlier) / size for after, earlier in zip(totals(), before, strict=True))
    yield "calls for each host", calls
    yield "events for each host", events + 1
    _periodic_passes(client, pipes, 1)  # Each host records once that its keys are no longer a change.
    history = history_bytes()
    yield "history for each host, bytes", (history - first_history) / size
    yield "archive for each host, bytes", (archive_bytes() - first_archive) / size
    _periodic_passes(client, pipes, round(3600 / load(str(path)).interval_s))
    yield "history of an idle hour, bytes", history_bytes() - history
    yield "memory of the member, MiB", server.memory().resident / MIB
    yield "descriptors of the member", len(os.listdir(f"/proc/{server.pid}/fd"))
    for command in ("fleet", "rollout status"):
        began_s = time.monotonic()
        program = [sys.executable, "-m", "etcd_agent.cli", "--config", str(path)]
        subprocess.run([*program, *command.split()], check=True, stdout=subprocess.DEVNULL)
        yield f"{command}, s", time.monotonic() - began_s

    def are_back() -> bool:
        is_watched = _total(server.url, "etcd_debugging_mvcc_watcher_total") >= size
        return is_watched and count(_PATHS.key("member", "")) == count(_PATHS.assignment("")) == size

    server.stop()
    server.start()
    yield "back after a restart, s", _seconds_until(are_back, "all hosts are back")
    revision = client.put("/app/value", "third").revision
    yield "the next rollout, s", _seconds_until(lambda: is_done(revision), "the rollout after the restart")


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="bench-fleet", description=__doc__)
    parser.add_argument("--hosts", type=int, nargs="+", default=[30, 300, 3000], metavar="N")
    parser.add_argument("--server", default=str(Path(sys.executable).with_name("etcd-py")), metavar="PROGRAM")
    parser.add_argument("--directory", default="build", metavar="DIR", help="where all data go")
    options = parser.parse_args(arguments)
    Path(options.directory).mkdir(parents=True, exist_ok=True)
    most_files = limits.getrlimit(limits.RLIMIT_NOFILE)[1]
    limits.setrlimit(limits.RLIMIT_NOFILE, (most_files, most_files))
    try:
        for size in options.hosts:
            with tempfile.TemporaryDirectory(dir=options.directory, prefix="bench-fleet-") as folder:
                for figure, value in measure(Binary.of(options.server), Path(folder).resolve(), size):
                    print(f"{size:>5} hosts  {figure:<30} {value:>7.1f}", flush=True)
    except BenchError as error:
        print(f"bench-fleet: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
