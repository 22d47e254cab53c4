"""The simulated hosts of `fleet.py`.

Each is the agent's gate, reporter and client, with their threads and connections; many share a process.
The clients send with http.client: with requests, 3,000 idle ones would keep a whole core busy.
"""

from __future__ import annotations

import hashlib
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from multiprocessing.connection import Connection

from benchmarks.invited import KEYS, TlsTransport, address_of, name_of
from etcd_agent.config.agent_file import load
from etcd_agent.errors import AgentError
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.model.gate import ApplyKind, ApplyStep, HostFiles, PassResult
from etcd_agent.model.results import APPLIED, UNCHANGED, WAITING, PassOutcome, ResourceStatus, Snapshot, State
from etcd_agent.model.settings import AgentConfig
from etcd_agent.rollout.gate import FleetGate
from etcd_client import Client, Follow, Listing
from etcd_client.connection.silence import QUIET_S
from etcd_fleet.protocol.entries import entries_of, revisions_of
from etcd_fleet.setup.invitation import Kind


class MemoryHost:
    """A member of the group. Its file has the revisions of its keys, and is in memory, like its record."""

    def __init__(self, config: AgentConfig, client: Client, wake: Callable[[str], None]) -> None:
        self._resource = config.resources[0]
        self._files, self._record = HostFiles(), b""
        self._gate = FleetGate(config, client, wake, lambda name: self)

    def read(self) -> bytes:
        return self._record

    def write(self, content: bytes) -> None:
        self._record = content

    def _reconcile(self, snapshot: Snapshot) -> PassResult:
        return self._gate.reconcile(self._resource, snapshot, lambda: self._files, self._apply)

    def _apply(self, step: ApplyStep) -> PassResult:
        keys = revisions_of(step.snapshot.entries) if step.snapshot else self._files.keys
        self._gate.rendered(self._resource, files_hash := _hash_of(keys))
        if step.snapshot is None or keys == self._files.keys:
            return PassOutcome(UNCHANGED, self._files.revision, hash=self._files.hash)
        revision = step.snapshot.revision
        needs_slot = step.kind not in (ApplyKind.FIRST_FILES, ApplyKind.URGENT)
        try:
            if needs_slot and self._gate.acquire(self._resource, revision):
                return PassOutcome(WAITING, revision)
        except AgentError as error:
            return error
        self._files = HostFiles(files_hash, keys, revision)
        return PassOutcome(APPLIED, revision, reloaded=True, hash=files_hash)


class Host(MemoryHost):
    """A host that makes a pass whenever it is woken, and reports the result."""

    def __init__(
        self, config: AgentConfig, client: Client, pool: ThreadPoolExecutor, latest: Callable[[], Snapshot]
    ) -> None:
        super().__init__(config, client, lambda name: self.wake())
        self._pool, self._latest = pool, latest
        self._skipped_s = 0.0
        self._reporter = StoreReporter(config, client, clock=lambda: time.monotonic() + self._skipped_s)
        self._lock = threading.Lock()

    def wake(self) -> None:
        self._pool.submit(self._pass)

    def pass_after(self, interval_s: float) -> None:
        """Make a periodic pass, as if its interval had gone by."""
        self._skipped_s += interval_s
        self._pass()

    def _pass(self) -> None:
        with self._lock:
            name, snapshot = self._resource.name, self._latest()
            result = self._reconcile(snapshot)
            if isinstance(result, AgentError):
                threading.Timer(1.0, self.wake).start()
                return
            state = State.WAITING_SLOT if result.kind == WAITING else State.APPLIED
            revision = snapshot.revision if state is State.APPLIED else self._files.revision
            files_hash = _hash_of(self._files.keys)
            self._reporter.changed(ResourceStatus(name, state, revision, time.time(), hash=files_hash))
            self._reporter.saw_keys(name, snapshot.data_revision)


def _hash_of(keys: object) -> str:
    return hashlib.sha256(repr(keys).encode()).hexdigest()


def connect(config: AgentConfig, number: int, password: str) -> Client:
    """Return the client of a host."""
    return Client(
        config.nodes,
        user=Kind.AGENT.user(name_of(number)),
        password=password,
        timeout_s=config.backend.request_timeout_s,
        transport=TlsTransport(config.credentials.client_cakeys or "", address_of(number)),
    )


def serve(path: str, passwords: Mapping[int, str], pipe: Connection) -> None:
    """Run the hosts with these numbers and passwords.

    One watch of the keys serves them all; ``pipe`` brings orders: a revision for periodic passes, or
    the URL of a further member.
    """
    logging.disable(logging.WARNING)
    threading.stack_size(512 << 10)
    if len(passwords) > 1:
        # Real hosts have processors of their own. Here, thousands of threads would starve the server and the
        # coordinator, and each would wake every 5 ms to ask for the interpreter lock.
        os.nice(19)
        sys.setswitchinterval(1.0)
    config = load(path)
    latest = [Snapshot(0, 0, {})]
    pool = ThreadPoolExecutor(16)
    clients = {name_of(number): connect(config, number, password) for number, password in passwords.items()}
    hosts = [
        Host(replace(config, host_id=name), client, pool, lambda: latest[0])
        for name, client in clients.items()
    ]

    def pass_when_told() -> None:
        while order := pipe.recv():
            if isinstance(order, str):
                for client in clients.values():
                    client._session.use_endpoints((*client.endpoints, order))
                    time.sleep(QUIET_S / len(clients))  # Real hosts are not in step.
            else:
                latest[0] = replace(latest[0], revision=order)
                for host in hosts:
                    host.pass_after(config.interval_s)
            pipe.send(order)

    threading.Thread(target=pass_when_told, daemon=True).start()
    for item in Follow(next(iter(clients.values())), KEYS):
        kvs = item.kvs if isinstance(item, Listing) else [event.kv for event in item.events]
        if kvs:
            latest[0] = Snapshot(item.cluster_id, item.revision, entries_of([kvs]))
            for host in hosts:
                host.wake()
