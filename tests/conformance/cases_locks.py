"""Hand-written cases of the services for locks and elections."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from etcd_server.api.proto import election_pb2, lock_pb2, rpc_pb2
from tests.conformance.gateway import Gateway, text64
from tests.conformance.target import Target
from tests.waiting import WAIT_S, wait_until

LOCK, UNLOCK = "v3lockpb.Lock/Lock", "v3lockpb.Lock/Unlock"
ELECTION = "v3electionpb.Election/"


def lock(lease_id: int = 0, name: bytes = b"q") -> lock_pb2.LockRequest:
    return lock_pb2.LockRequest(name=name, lease=lease_id)


def unlock(t: Target, key: bytes) -> None:
    t.call(UNLOCK, lock_pb2.UnlockRequest(key=key))


def campaign(lease_id: int, value: bytes) -> election_pb2.CampaignRequest:
    return election_pb2.CampaignRequest(name=b"q", lease=lease_id, value=value)


def leases(t: Target) -> None:
    for lease_id in (10, 11, 12, 13):
        t.grant(100, lease_id)


def await_queue(t: Target, size: int) -> None:
    """Wait until the queue "q" has this number of keys."""
    request = rpc_pb2.RangeRequest(key=b"q/", range_end=b"q0", count_only=True)
    wait_until(lambda: t._send("KV/Range", request).count == size, f"the queue has {size} keys")


def begin(t: Target, method: str, request: Any, size: int) -> Callable[[], None]:
    """Send a request that waits as the last one of a queue of `size` keys."""
    finish = t.begin_call(method, request)
    await_queue(t, size)
    return finish


def locks(t: Target) -> None:
    leases(t)
    t.call(LOCK, lock(10))
    t.call(LOCK, lock(10))
    t.call(LOCK, lock(11, b"other"))
    t.call(LOCK, lock(12, b""))
    t.range(b"\0", b"\0")
    unlock(t, b"q/a")
    unlock(t, b"q/a")
    unlock(t, b"")
    t.call(LOCK, lock(99))
    t.call(LOCK, lock(-1))
    t.put(b"plain")
    unlock(t, b"plain")
    t.range(b"\0", b"\0")


def the_queue_of_a_lock(t: Target) -> None:
    leases(t)
    t.call(LOCK, lock(12))
    second = begin(t, LOCK, lock(10), 2)
    third = begin(t, LOCK, lock(11), 3)
    unlock(t, b"q/c")
    second()
    t.range(b"q/", b"q0")
    t.revoke(10)
    third()
    t.range(b"q/", b"q0")


def a_lock_whose_lease_has_ended(t: Target) -> None:
    leases(t)
    t.call(LOCK, lock(10))
    second = begin(t, LOCK, lock(11), 2)
    t.revoke(11)
    unlock(t, b"q/a")
    second()


def a_lock_without_a_lease(t: Target) -> None:
    key = t._send(LOCK, lock()).key
    [kv] = t._send("KV/Range", rpc_pb2.RangeRequest(key=key)).kvs
    granted = t._send("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=kv.lease)).grantedTTL
    t.note("a granted lease", f"{granted} s, {key == b'q/%x' % kv.lease}, {kv.version} {kv.value!r}")


def clients_that_give_up(t: Target) -> None:
    """One by its time limit, the others by cancelling the call."""

    def revision() -> int:
        return t._send("KV/Range", rpc_pb2.RangeRequest(key=b"q")).header.revision

    leases(t)
    t.call(LOCK, lock(10))
    for method, request, limit_s in (
        (LOCK, lock(11), 1.0),
        (LOCK, lock(), WAIT_S),
        (ELECTION + "Campaign", campaign(11, b"v"), WAIT_S),
    ):
        before = revision()
        under_way = t.stub(method).future(request, timeout=limit_s)
        if limit_s == WAIT_S:
            await_queue(t, 2)
            under_way.cancel()
        else:
            # Its key may come and go between two looks at the queue.
            wait_until(lambda before=before: revision() > before, "the key of the call")
        await_queue(t, 1)
        t.range(b"q/", b"q0")


def elections(t: Target) -> None:
    leases(t)
    name = election_pb2.LeaderRequest(name=b"q")
    t.call(ELECTION + "Leader", name)
    leader = t.call(ELECTION + "Campaign", campaign(10, b"1")).leader
    t.call(ELECTION + "Campaign", campaign(10, b"1"))
    t.call(ELECTION + "Campaign", campaign(10, b"2"))
    second = begin(t, ELECTION + "Campaign", campaign(11, b"3"), 2)
    t.call(ELECTION + "Leader", name)
    t.call(ELECTION + "Proclaim", election_pb2.ProclaimRequest(leader=leader, value=b"4"))
    t.call(ELECTION + "Leader", name)
    t.call(ELECTION + "Resign", election_pb2.ResignRequest(leader=leader))
    second()
    t.call(ELECTION + "Resign", election_pb2.ResignRequest(leader=leader))
    t.call(ELECTION + "Proclaim", election_pb2.ProclaimRequest(leader=leader, value=b"5"))
    t.call(ELECTION + "Leader", name)
    t.call(ELECTION + "Campaign", campaign(99, b"6"))
    t.range(b"q/", b"q0")


def wrong_leaders(t: Target) -> None:
    leases(t)
    t.call(ELECTION + "Proclaim", election_pb2.ProclaimRequest(value=b"v"))
    t.call(ELECTION + "Resign", election_pb2.ResignRequest())
    for fields in ({}, {"key": b"k"}, {"key": b"k", "lease": 99}, {"key": b"k", "lease": 10, "rev": 1}):
        leader = election_pb2.LeaderKey(**fields)  # type: ignore[arg-type]
        t.call(ELECTION + "Resign", election_pb2.ResignRequest(leader=leader))
        if leader.lease or not leader.key:
            t.call(ELECTION + "Proclaim", election_pb2.ProclaimRequest(leader=leader, value=b"v"))


def a_campaign_whose_lease_has_ended(t: Target) -> None:
    leases(t)
    t.call(ELECTION + "Campaign", campaign(10, b"1"))
    second = begin(t, ELECTION + "Campaign", campaign(11, b"2"), 2)
    t.revoke(11)
    unlock(t, b"q/a")
    second()


def observers(t: Target) -> None:
    leases(t)
    with t.server_stream(ELECTION + "Observe", election_pb2.LeaderRequest(name=b"q")) as stream:
        stream.quiet()
        leader = t.call(ELECTION + "Campaign", campaign(10, b"1")).leader
        stream.receive(1)
        second = begin(t, ELECTION + "Campaign", campaign(11, b"2"), 2)
        stream.quiet()
        t.call(ELECTION + "Proclaim", election_pb2.ProclaimRequest(leader=leader, value=b"3"))
        stream.receive(1)
        t.call(ELECTION + "Resign", election_pb2.ResignRequest(leader=leader))
        second()
        stream.receive(1)
        t.revoke(11)
        stream.quiet()


CASES = (
    locks,
    the_queue_of_a_lock,
    a_lock_whose_lease_has_ended,
    a_lock_without_a_lease,
    clients_that_give_up,
    elections,
    wrong_leaders,
    a_campaign_whose_lease_has_ended,
    observers,
)


def over_the_gateway(g: Gateway) -> None:
    name, value = text64("q"), text64("v")
    g.post("/v3/lease/grant", {"ID": 10, "TTL": 100})
    g.post("/v3/lock/lock", {"name": name, "lease": 10})
    g.post("/v3/lock/lock", {"name": name, "lease": "10"})
    g.post("/v3beta/lock/lock", {"name": name, "lease": "99"})
    g.post("/v3/lock/lock", {"name": name}, headers={"Grpc-Timeout": "300m"})
    g.post("/v3/lock/unlock", {"key": text64("q/a")})
    g.post("/v3/lock/unlock")
    g.post("/v3/election/leader", {"name": name})
    leader = g.post("/v3/election/campaign", {"name": name, "value": value, "lease": 10})["leader"]
    g.post("/v3/election/leader", {"name": name})
    g.post("/v3/election/proclaim", {"leader": leader, "value": text64("w")})
    g.stream("/v3/election/observe", {"name": name}, 1)
    g.post("/v3/election/resign", {"leader": leader})
    g.post("/v3/election/proclaim", {"leader": leader, "value": value})
    g.post("/v3/election/proclaim", {"value": value})
    g.post("/v3/election/resign")
    g.post("/v3/kv/range", {"key": text64("q/"), "range_end": text64("q0")})
