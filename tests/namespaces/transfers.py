"""Scenarios in which a process is killed during the transfer of a snapshot.

Member 1 leads and cuts its log early. Member 2 was stopped for too long, and its link is slow, so that the
kill can hit a half-transferred file; its size shows the progress. Member 3 never cuts its log, because the
checkers need all of it. It is not connected with member 2 meanwhile, so only member 1 can send a snapshot.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable
from pathlib import Path

import grpc

from etcd_server.api.proto import rpc_pb2
from tests.namespaces.machines import Machine, Machines
from tests.namespaces.scenario import Scenario
from tests.namespaces.traffic import Client, Traffic
from tests.sim.history import PUT
from tests.waiting import wait_until

MOVE_LEADER = "/etcdserverpb.Maintenance/MoveLeader"
CUTS_EARLY = ("--snapshot-count", "100", "--snapshot-catchup-entries", "10")
VALUE_BYTES, VALUES = 100_000, 160
RATE_KILOBITS_PER_S = 16_000


def receiver_killed(scenario: Scenario) -> None:
    """SIGKILL to the member that receives a snapshot; after its restart it receives a complete one."""
    with scenario.running(own_flags={1: CUTS_EARLY, 2: CUTS_EARLY}) as (cluster, traffic):
        sender, receiver, _ = cluster.machines
        total = half_sent(scenario, cluster, traffic)
        receiver.kill()
        [left] = incoming(receiver)
        assert 0 < left.stat().st_size < total
        scenario.counts["bytes at the kill"] = left.stat().st_size
        wait_until(lambda: sender.metric("etcd_network_snapshot_send_failures"), "the sender knows")
        scenario.network.unlimited(receiver.number)
        scenario.goes_on()
        cluster.start(receiver)
        whole_at_last(scenario, receiver)


def sender_killed(scenario: Scenario) -> None:
    """SIGKILL to the leader that sends a snapshot; after its restart it leads again and sends a complete
    one."""
    with scenario.running(own_flags={1: CUTS_EARLY, 2: CUTS_EARLY}) as (cluster, traffic):
        sender, receiver, _ = cluster.machines
        total = half_sent(scenario, cluster, traffic)
        [file] = incoming(receiver)
        with file.open("rb") as half:  # The receiver removes it when the connection ends.
            sender.kill()
            scenario.counts["bytes at the kill"] = size = os.fstat(half.fileno()).st_size
        assert 0 < size < total
        wait_until(lambda: "could not use a snapshot" in receiver.output, "the receiver knows")
        wait_until(lambda: not incoming(receiver), "the half is removed")
        assert receiver.metric("etcd_network_snapshot_receive_success") == 0
        scenario.network.unlimited(receiver.number)
        cluster.start(sender)
        lead(cluster, sender, receiver)
        whole_at_last(scenario, receiver)


def half_sent(scenario: Scenario, cluster: Machines, traffic: Traffic) -> int:
    """Wait until member 1 has sent about half of a snapshot to member 2; returns the snapshot's size."""
    sender, receiver, keeper = cluster.machines
    lead(cluster, sender)
    receiver.kill()
    loader = Loader(traffic)
    loader.load()
    loader.leave()
    scenario.network.cut([receiver.number], [keeper.number])
    scenario.network.slow(receiver.number, RATE_KILOBITS_PER_S)
    share = scenario.draw.uniform(0.2, 0.7)
    receiver.launch()
    total = wait_for_sender(cluster, lambda: announced_bytes(receiver), "a snapshot is on its way")
    scenario.counts["bytes of the snapshot"] = total
    assert total > VALUES * VALUE_BYTES
    wait_until(
        lambda: wait_for_sender(cluster, lambda: received_bytes(receiver), "a part of it") > share * total,
        "half of it",
    )
    return total


def wait_for_sender(cluster: Machines, progress: Callable[[], int], what: str) -> int:
    """Wait until `progress` is not 0, and return it. Member 1 is kept in the lead meanwhile: a loaded machine
    causes elections, and member 3 cannot reach member 2."""
    sender, receiver, _ = cluster.machines

    def look() -> int:
        if not (found := progress()):
            lead(cluster, sender, receiver)
        return found

    return wait_until(look, what)


def whole_at_last(scenario: Scenario, receiver: Machine) -> None:
    """Wait until the receiver has installed a snapshot, then connect it with all members."""
    name = "etcd_network_snapshot_receive_success"
    wait_for_sender(scenario.cluster, lambda: int(receiver.metric(name)), "a snapshot was taken in")
    scenario.counts["snapshot taken in"] += 1
    scenario.counts["packets dropped"] = scenario.network.heal()
    scenario.recovered()


def announced_bytes(receiver: Machine) -> int:
    """The size of the last announced snapshot; 0: none."""
    lines = [line for line in receiver.output.splitlines() if '"receiving a snapshot"' in line]
    return int(json.loads(lines[-1])["bytes"]) if lines else 0


def received_bytes(receiver: Machine) -> int:
    """The received size of an incomplete snapshot; 0: none."""
    with contextlib.suppress(FileNotFoundError):
        return sum(file.stat().st_size for file in incoming(receiver))
    return 0


def incoming(receiver: Machine) -> list[Path]:
    return list((receiver.data_dir / "snapshot").glob("incoming-*"))


def lead(cluster: Machines, wanted: Machine, *besides: Machine) -> None:
    """Make `wanted` the leader. besides: members that need not follow it yet."""
    target = wait_until(wanted.status, "it answers").header.member_id

    def leads() -> bool:
        leader = cluster.head(*besides)
        if leader is not wanted:
            with leader.calls() as calls, contextlib.suppress(grpc.RpcError):  # during an election
                calls.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=target))
        return leader is wanted

    wait_until(leads, f"{wanted.name} leads")


class Loader(Client):
    """Writes large values to one key, so that the history grows."""

    def __init__(self, traffic: Traffic) -> None:
        super().__init__(traffic, "loader", 200)

    def load(self) -> None:
        """Write until the wanted number of puts is acknowledged; some members may not be reachable."""
        taken = 0
        while taken < VALUES:
            value = self.draw.randbytes(VALUE_BYTES)
            taken += self.call(PUT, rpc_pb2.PutRequest(key=b"large", value=value)).succeeded
