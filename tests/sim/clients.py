"""The clients of a simulated cluster.

Each client has one call in progress at a time and records its response (`history.py`). If a member fails
or does not answer in time, the client goes to another one. The result of the call is then unknown, and the
client does not repeat it. Values are unique. Watchers continue after the last revision that they have
seen, at any member; some read slowly. Lease holders renew leases, attach keys to them, and let them expire
or revoke them.
"""

from __future__ import annotations

from typing import Any

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from tests.sim.client import WATCH, Client
from tests.sim.guests import GuestWatcher, GuestWriter, Warden
from tests.sim.history import (
    COMPACT,
    LEASE_GRANT,
    LEASE_REVOKE,
    Delivery,
    History,
    LeaseStory,
    Operation,
    WatchSession,
)
from tests.sim.lockers import LOCKERS, Locker
from tests.sim.node import Cluster
from tests.sim.process import Process, Stream
from tests.sim.requests import Requests
from tests.sim.v2_clients import WATCHERS, WRITERS, V2Watcher, V2Writer
from tests.sim.v2_ledger import V2Ledger
from tests.sim.world import Violation, World

LEASE_KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
MEMBER_UPDATE = "/etcdserverpb.Cluster/MemberUpdate"
MEMBER_PROMOTE = "/etcdserverpb.Cluster/MemberPromote"


class Clients:
    """All clients of one run."""

    def __init__(self, world: World, cluster: Cluster) -> None:
        plan = world.plan
        self.world = world
        self.cluster = cluster
        self.hosts = cluster.hosts
        self.history = History()
        self.v2 = V2Ledger(world, cluster)
        self.is_asking = True
        self.highest_revision = 1
        self.live_leases: list[int] = []
        self._next_call = 1
        self._next_value = 0
        self.writers = [Writer(self, number) for number in range(plan.clients)]
        self.watchers = [Watcher(self, number) for number in range(plan.watchers)]
        self.holders = [LeaseHolder(self, number) for number in range(plan.lease_holders)]
        self.lonely: list[Client] = []
        if plan.compaction_interval_s:
            self.lonely.append(Compactor(self))
        if plan.membership_interval_s:
            self.lonely += [Administrator(self, number) for number in range(2)]
        if plan.has_users:
            self.lonely += [Warden(self), *(GuestWriter(self, number) for number in range(2))]
            self.lonely += [GuestWatcher(self, number) for number in range(4)]
        if plan.has_locks:
            self.lonely += [Locker(self, number) for number in range(LOCKERS)]
        if plan.has_v2:
            self.lonely += [V2Writer(self, number) for number in range(WRITERS)]
            self.lonely += [V2Watcher(self, number) for number in range(WATCHERS)]

    def begin(self) -> None:
        for client in (*self.writers, *self.watchers, *self.holders):
            self.world.after(client.draw.uniform(0.5, 1.5), client.act)
        for lonely in self.lonely:
            self.world.after(2.0, lonely.act)

    @property
    def are_quiet(self) -> bool:
        """Whether no client waits for a response."""
        return not any(client.is_busy for client in (*self.writers, *self.holders, *self.lonely))

    def number(self) -> int:
        """A number that no other call or stream has."""
        self._next_call += 1
        return self._next_call

    def value(self) -> bytes:
        """A value that has never been written."""
        self._next_value += 1
        size = self.world.plan.value_bytes
        return (b"v%d" % self._next_value).ljust(size, b".")


class Writer(Client):
    """Puts, deletes, transactions and reads of a few keys."""

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "writer", number)
        self.client_id = number
        self._requests = Requests(self.draw, self.plan, clients)

    def act(self) -> None:
        if self.clients.is_asking:
            path, request = self._requests.next()
            self.call(path, request, self._done)

    def _done(self, operation: Operation) -> None:
        self.world.after(self.draw.expovariate(1 / self.plan.think_s), self.act)


class Compactor(Client):
    """Compacts old revisions, sometimes up to the current one."""

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients, "compactor", 0)
        self.client_id = 900

    def act(self) -> None:
        if not self.clients.is_asking:
            return
        highest = self.clients.highest_revision
        back = self.draw.choice([0, 0, 1, 3, 20])
        if highest - back > 1:
            request = rpc_pb2.CompactionRequest(revision=highest - back, physical=self.draw.random() < 0.3)
            self.call(COMPACT, request, self._done)
        else:
            self.world.after(1.0, self.act)

    def _done(self, operation: Operation) -> None:
        if operation.succeeded:
            self.world.counts["compaction"] += 1
        self.world.after(self.draw.expovariate(1 / self.plan.compaction_interval_s), self.act)


class Administrator(Client):
    """Adds members, on a new machine or at the address of a removed member, and promotes and removes them.

    There are two, which act independently. An added member is started even if the response was lost.
    """

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "administrator", number)
        self.client_id = 901 + number
        self._addresses = len(clients.hosts)
        self._is_sure = True

    def act(self) -> None:
        if self.clients.is_asking:
            # The quorum may need an added member, so the list of any member is used.
            self.call(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=self._is_sure), self._listed)

    def _listed(self, operation: Operation) -> None:
        cluster = self.clients.cluster
        self._is_sure = operation.succeeded and operation.request.linearizable
        if not operation.succeeded:
            self.world.after(0.5, self.act)
            return
        members = list(operation.response.members)
        for member in members:
            if member.ID not in cluster.all_hosts:
                cluster.add_host(member.ID)
                self.world.after(self.draw.uniform(0.1, 3), cluster.all_hosts[member.ID].start)
        if self._is_sure and self.clients.is_asking:
            path, request = self._change(members)
            self.call(path, request, self._changed)
        else:
            self._is_sure = True
            self.world.after(0.5, self.act)

    def _change(self, members: list[rpc_pb2.Member]) -> tuple[str, Any]:
        draw = self.draw
        learners = [member for member in members if member.isLearner]
        if learners and draw.random() < 0.7:
            return MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=learners[0].ID)
        if len(members) > 1 and (len(members) > 5 or draw.random() < 0.45):
            return MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=draw.choice(members).ID)
        if draw.random() < 0.15:
            chosen = draw.choice(members)
            return MEMBER_UPDATE, rpc_pb2.MemberUpdateRequest(ID=chosen.ID, peerURLs=[self._address()])
        return MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=[self._address()], isLearner=draw.random() < 0.6)

    def _address(self) -> str:
        if self.draw.random() < 0.7:
            self._addresses += 1
            return f"http://10.0.1.{self._addresses}:2380"
        return f"http://10.0.1.{self.draw.randrange(self._addresses + 1)}:2380"

    def _changed(self, operation: Operation) -> None:
        if operation.succeeded:
            self.world.counts[_CHANGES[operation.path]] += 1
        # Do not wait too long: the quorum may need a member whose addition is uncertain.
        delay_s = min(self.draw.expovariate(1 / (2 * self.plan.membership_interval_s)), 8.0)
        self.world.after(delay_s, self.act)


_CHANGES = {
    MEMBER_ADD: "member added",
    MEMBER_PROMOTE: "member promoted",
    MEMBER_REMOVE: "member removed",
    MEMBER_UPDATE: "member updated",
}


class Watcher(Client):
    """One watch that continues for the whole run, over several streams."""

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "watcher", number)
        draw = self.draw
        key, end = draw.choice([(b"k", b"l"), (b"k", b"l"), (b"k00", b""), (b"k01", b"k05"), (b"\0", b"\0")])
        self.request = rpc_pb2.WatchCreateRequest(
            key=key,
            range_end=end,
            prev_kv=draw.random() < 0.4,
            progress_notify=draw.random() < 0.4,
            fragment=draw.random() < 0.3,
        )
        if draw.random() < 0.2:
            kinds = rpc_pb2.WatchCreateRequest.FilterType.values()
            self.request.filters.append(draw.choice(kinds))
        self.next_revision = draw.choice([0, 1, 1, 2, 30])
        self.sessions: list[WatchSession] = []
        clients.history.watches.append(self.sessions)
        self.stream_id = 0
        self.process: Process | None = None

    def act(self) -> None:
        """Open a stream and continue where the last one ended."""
        process = self.host.process
        if process is None or process.is_paused:
            self.elsewhere()
            self.world.after(0.2, self.act)
            return
        request = rpc_pb2.WatchCreateRequest()
        request.CopyFrom(self.request)
        request.start_revision = self.next_revision
        session = WatchSession(request, (self.host.number, self.host.lives), begun_s=self.world.now)
        self.sessions.append(session)
        stream_id = self.stream_id = self.clients.number()
        self.process = process

        def heard(message: bytes) -> None:
            if self.stream_id == stream_id:
                self._hear(session, rpc_pb2.WatchResponse.FromString(message))

        def ended(error: EtcdError | None) -> None:
            if self.stream_id == stream_id:
                self._reconnect()

        process.open_stream(stream_id, WATCH, Stream(heard, ended), self.caller)
        process.say(stream_id, rpc_pb2.WatchRequest(create_request=request))
        self.world.after(self.draw.expovariate(1 / 4), self._interfere, stream_id)

    def _hear(self, session: WatchSession, response: rpc_pb2.WatchResponse) -> None:
        session.deliveries.append(Delivery(self.world.now, response))
        counts = self.world.counts
        if response.events:
            counts["watch event"] += len(response.events)
            if not response.fragment:
                self.next_revision = max(self.next_revision, response.events[-1].kv.mod_revision + 1)
        elif response.created:
            if not self.next_revision:
                self.next_revision = response.header.revision + 1
        elif not response.canceled:
            counts["watch progress"] += 1
        if response.canceled:
            if response.compact_revision:
                counts["watch met compaction"] += 1
                self.next_revision = max(self.next_revision, response.compact_revision)
            self._reconnect()

    def _reconnect(self) -> None:
        if self.process is not None and self.process.host.process is self.process:
            self.process.cancel(self.stream_id)
        self.stream_id = 0
        self.elsewhere()
        self.world.counts["watch resumed"] += 1
        self.world.after(self.draw.uniform(0.01, 0.5), self.act)

    def _interfere(self, stream_id: int) -> None:
        """Sometimes read slowly for a while, request progress, or close the stream."""
        process = self.process
        if self.stream_id != stream_id or process is None or not self.clients.is_asking:
            return
        kind = self.draw.random()
        if kind < 0.4:
            self.world.counts["watch slow"] += 1
            process.set_slow(stream_id, slow=True)
            self.world.after(self.draw.uniform(0.1, 4), self._read_again, stream_id)
        elif kind < 0.8:
            request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())
            process.say(stream_id, request)
        else:
            self._reconnect()
            return
        self.world.after(self.draw.expovariate(1 / 4), self._interfere, stream_id)

    def _read_again(self, stream_id: int) -> None:
        if self.stream_id == stream_id and self.process is not None:
            self.process.set_slow(stream_id, slow=False)
            if self.draw.random() < 0.5:
                request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())
                self.process.say(stream_id, request)


class LeaseHolder(Client):
    """Grants leases, renews them for a while, then lets them expire or revokes them."""

    def __init__(self, clients: Clients, number: int) -> None:
        super().__init__(clients, "lease holder", number)
        self.client_id = 500 + number
        self.lease_id = 0
        self.process: Process | None = None
        self.stream_id = 0
        self.sent_s: list[float] = []

    def act(self) -> None:
        if not self.clients.is_asking:
            return
        lease_id = self.draw.getrandbits(62) + 1
        ttl_s = self.draw.choice([1, 2, 3, 5])
        self.call(LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl_s), self._granted)

    def _granted(self, operation: Operation) -> None:
        if not operation.succeeded:
            self.world.after(0.5, self.act)
            return
        response = operation.response
        self.lease_id = response.ID
        story = LeaseStory(response.ID, response.TTL, operation.invoked_s)
        self.clients.history.leases[response.ID] = story
        self.clients.live_leases.append(response.ID)
        self.world.counts["lease granted"] += 1
        self.world.after(response.TTL / 4, self._keep_alive, story)
        self.world.after(self.draw.uniform(2, 25), self._end, story)

    def _keep_alive(self, story: LeaseStory) -> None:
        """Send one keepalive, on the open stream, or on a new one to another member."""
        if self.lease_id != story.lease_id or not self.clients.is_asking:
            return
        self._say_keep_alive(story.lease_id)
        self.world.after(self.draw.uniform(0.15, 0.35) * story.ttl_s, self._keep_alive, story)

    def _say_keep_alive(self, lease_id: int) -> None:
        if self.stream_id == 0 and self.clients.is_asking:
            self._open()
        if self.process is not None and self.stream_id and self.clients.is_asking:
            self.sent_s.append(self.world.now)
            self.process.say(self.stream_id, rpc_pb2.LeaseKeepAliveRequest(ID=lease_id))

    def _open(self) -> None:
        self.elsewhere()
        process = self.host.process
        if process is None:
            return
        stream_id = self.stream_id = self.clients.number()
        self.process = process
        sent_s = self.sent_s = []

        def heard(message: bytes) -> None:
            # Responses may arrive out of order, so this one can only confirm the oldest unanswered request.
            asked_s = sent_s.pop(0)
            response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
            if response.TTL > 0:
                self.world.counts["lease kept alive"] += 1
                kept = self.clients.history.leases[response.ID]
                kept.alive_s = max(kept.alive_s, asked_s)
                if kept.ended_s < asked_s:
                    raise Violation("dead lease", f"lease {kept.lease_id:x} is kept alive after its end")
            elif self.lease_id == response.ID:
                self._gone()

        def ended(error: EtcdError | None) -> None:
            if self.stream_id == stream_id:
                self.stream_id = 0

        process.open_stream(stream_id, LEASE_KEEP_ALIVE, Stream(heard, ended), self.caller)

    def _end(self, story: LeaseStory) -> None:
        """Stop the keepalives; revoke half of the leases, and let the others expire."""
        if self.lease_id != story.lease_id:
            return
        if self.draw.random() < 0.5 and self.clients.is_asking:
            story.revoke_asked_s = self.world.now
            self.call(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=story.lease_id), lambda _: None)
        if self.draw.random() < 0.5:
            self.world.after(self.draw.uniform(0.1, 10), self._say_keep_alive, story.lease_id)
        self._gone()

    def _gone(self) -> None:
        self.clients.live_leases.remove(self.lease_id)
        self.lease_id = 0
        self.world.after(self.draw.uniform(0.5, 3), self.act)
