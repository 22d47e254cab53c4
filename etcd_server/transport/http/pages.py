"""The handlers of all endpoints: they read the state of the engine and perform the calls that they need.

`health.py` and `v2/members.py` make the answers from it. The routes are in `front.py`.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import parse_qs

from etcd_server.api.errors import EtcdError, NoLeader
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.alarms import name_of
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import Batch
from etcd_server.storage.revision_times import RevisionTimes
from etcd_server.transport.answers import HttpAnswer, Request
from etcd_server.transport.connections import Connection
from etcd_server.transport.exchanges import Beside, Exchange
from etcd_server.transport.grpc import Transport
from etcd_server.transport.http import gateway, health, revisions
from etcd_server.transport.http.debug import debug_variables
from etcd_server.transport.http.health import HealthSnapshot, Read, Versions
from etcd_server.transport.http.peer_changes import PeerChanges
from etcd_server.transport.http.peer_pages import PeerPages
from etcd_server.transport.http.v2 import members as members_v2
from etcd_server.transport.http.v2 import stats as stats_v2
from etcd_server.transport.http.v2.guard import Entrance, GuardV2, is_root
from etcd_server.transport.metrics.collect import Collector
from etcd_server.transport.metrics.tables import MetricsSnapshot
from etcd_server.transport.peer.traffic import Traffic

if TYPE_CHECKING:
    from etcd_server.transport.metrics.exposition import Metrics

RANGE = "/etcdserverpb.KV/Range"
STATUS = "/etcdserverpb.Maintenance/Status"
HEALTH_KEY = b"health"
"""The key that health checks read, as in etcd. It need not exist."""
ALL_KEYS = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True, serializable=True)
METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
"""The format of etcd's metrics endpoint."""


class Pages:
    """The handlers of one member's endpoints."""

    def __init__(
        self,
        engine: Engine,
        transport: Transport,
        collector: Collector,
        own_version: str,
        beside: Beside,
        times: RevisionTimes,
        guard: GuardV2,
    ) -> None:
        self._guard = guard
        self._started_s = time.monotonic()
        self._peer = PeerPages(engine)
        self._peer_changes = PeerChanges(engine, self._membership)
        self._engine = engine
        self._transport = transport
        self._collector = collector
        self._own_version = own_version
        self._beside = beside
        self._times = times
        self._metrics: Metrics | None = None

    def version(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/version."""
        settings = self._engine.settings
        versions = Versions(
            etcdserver=settings.server_version,
            etcdcluster=self._engine.machine.cluster_version,
            storage=self._engine.state.storage_version,
            etcdpy=self._own_version,
        )
        exchange.respond(health.version(versions))

    def metrics(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/metrics. Another thread makes the text from the numbers, which takes milliseconds. The first
        response waits until the keys are counted."""

        def respond() -> None:
            exchange.respond_beside(self._beside, partial(self._render, self._collector.snapshot()))

        def counted(answer: bytes | EtcdError) -> None:
            self._take_key_count(answer)
            respond()

        if self._engine.machine.operations.keys.total is None:
            exchange.ask(batch, RANGE, ALL_KEYS, counted)
        else:
            respond()

    def _render(self, snapshot: MetricsSnapshot) -> HttpAnswer:
        if self._metrics is None:
            from etcd_server.transport.metrics.exposition import Metrics

            self._metrics = Metrics()
        return HttpAnswer(200, [("Content-Type", METRICS_CONTENT_TYPE)], self._metrics.render(snapshot))

    def _take_key_count(self, answer: bytes | EtcdError) -> None:
        if not isinstance(answer, EtcdError):
            found = rpc_pb2.RangeResponse.FromString(answer)
            machine = self._engine.machine
            machine.operations.keys.counted(found.count, found.header.revision, machine.revision)

    def variables(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/debug/vars."""
        exchange.respond(debug_variables(self._engine))

    def health(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Serve the endpoints that consist of checks. Adds the reads that they need to the batch."""
        query = parse_qs(request.query, keep_blank_values=True)
        needed = sorted(health.reads_needed(request.path, query), key=lambda read: read.value)
        errors: dict[Read, str | None] = {}

        def answer() -> None:
            results = health.check_results(request.path, query, self._health(errors))
            for result in results:
                self._collector.health.add(result.page, result.name, succeeded=result.error is None)
            exchange.respond(health.answer(request.path, query, results))

        def received(read: Read, result: bytes | EtcdError) -> None:
            errors[read] = result.text if isinstance(result, EtcdError) else None
            if len(errors) == len(needed):
                answer()

        if Read.LINEARIZABLE in needed and not self._engine.state.leader_id:
            # The read would wait for a leader longer than the client of this endpoint.
            errors[Read.LINEARIZABLE] = NoLeader.text
        if len(errors) == len(needed):
            answer()
        for read in needed:
            if read not in errors:
                is_serializable = read is Read.SERIALIZABLE
                key_range = rpc_pb2.RangeRequest(key=HEALTH_KEY, keys_only=True, serializable=is_serializable)
                exchange.ask(batch, RANGE, key_range, partial(received, read))

    def revisions(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/revisions, for those who may ask for the status. Another thread reads the file."""

        def checked(result: bytes | EtcdError) -> None:
            if isinstance(result, EtcdError):
                exchange.respond(gateway.failure(result))
            else:
                replicated, time_ms = range(0), revisions.asked_time_ms(request.body)
                if time_ms is not None and self._engine.is_ready:  # without a leader it may lack changes
                    replicated = self._engine.machine.revisions_during(time_ms // 1000, int(time.time()))
                answer = partial(revisions.answer, request.body, self._times.read, replicated)
                exchange.respond_beside(self._beside, answer)

        exchange.ask(batch, STATUS, rpc_pb2.StatusRequest(), checked, request.caller())

    def members(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """GET of /v2/members and the paths below it."""
        exchange.respond(members_v2.members(request.path, self._membership()))

    def change_members(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Serve a change of the members through /v2/members. Adds the call to the batch."""

        def proceed(batch: Batch, caller: Caller) -> None:
            call = members_v2.change(request, self._membership())
            if isinstance(call, HttpAnswer):
                exchange.respond(call)
                return

            def received(result: bytes | EtcdError) -> None:
                exchange.respond(members_v2.answer(call, result, self._membership(call.member_id)))

            exchange.ask(batch, call.path, call.request, received, caller)

        def refuse(reason: str) -> None:
            exchange.respond(members_v2.refused_user(reason))

        entrance = Entrance(request, exchange, is_root, proceed, refuse, is_of_cluster=True)
        self._guard.enter(entrance, batch)

    def has_certified_user(self, connection: Connection) -> bool:
        """Whether the certificate of a client names a user. The JSON gateway then refuses all but the
        console: as in etcd, this user would not count there."""
        engine = self._engine
        name = connection.caller.certificate_name
        return bool(name) and engine.settings.client_cert_auth and engine.machine.auth.enabled

    def machines(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/v2/machines."""
        exchange.respond(members_v2.machines(self._membership()))

    def stats(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/v2/stats/self, /leader and /store."""
        engine, links = self._engine, self._transport.peers.links
        state, settings = engine.state, engine.settings
        if request.path.endswith("/store"):
            answer = stats_v2.of_store(engine.machine.v2.counts, engine.v2_keys.watchers)
        elif request.path.endswith("/leader"):
            followers = links.exchanged() if state.is_leader and links is not None else None
            answer = stats_v2.of_leader(state.leader_id, followers)
        else:
            own = stats_v2.Own(
                name=settings.member_name,
                member_id=settings.member_id,
                role=engine.node.status.role,
                leader_id=state.leader_id,
                leader_since_s=state.elected_s,
                started_s=self._started_s,
                now_s=time.monotonic(),
                unix_s=time.time(),
            )
            received, sent = (links.received, links.sent) if links is not None else (Traffic(), Traffic())
            answer = stats_v2.of_member(own, received, sent)
        exchange.respond(answer)

    def hash_kv(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/members/hashkv of the peer port."""
        self._peer.hash_kv(request, exchange, batch)

    def downgrade_enabled(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/downgrade/enabled of the peer port."""
        self._peer.downgrade_enabled(exchange, batch)

    def renew_lease(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/leases of the peer port."""
        self._peer_changes.renew_lease(request, exchange, batch)

    def lease_time_to_live(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/leases/internal of the peer port."""
        self._peer_changes.lease_time_to_live(request, exchange, batch)

    def promote(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/members/promote/ID of the peer port."""
        self._peer_changes.promote(request, exchange, batch)

    def peer_members(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """/members of the peer port."""
        exchange.respond(members_v2.peer_members(self._membership()))

    def _membership(self, member_id: int = 0) -> members_v2.Membership:
        engine = self._engine
        members = engine.machine.members
        removed = frozenset({member_id} if members.is_removed(member_id) else ())
        return members_v2.Membership(
            engine.settings.cluster_id, engine.state.leader_id, members.all(), removed
        )

    def _health(self, errors: Mapping[Read, str | None]) -> HealthSnapshot:
        """Collect what the health pages judge. errors: the error texts of the reads that were performed."""
        state = self._engine.state
        return HealthSnapshot(
            has_leader=state.leader_id != 0,
            is_learner=state.is_learner,
            is_disk_full=state.is_device_full,
            alarms=tuple(name_of(alarm.alarm) for alarm in self._engine.machine.alarms.all()),
            serializable_read=errors.get(Read.SERIALIZABLE),
            linearizable_read=errors.get(Read.LINEARIZABLE),
        )
