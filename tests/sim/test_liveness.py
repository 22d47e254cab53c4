"""A healthy majority serves while the other members stay sick (`liveness.py`)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from math import inf
from pathlib import Path
from unittest.mock import patch

import pytest

from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.handover import Handover
from etcd_server.services.rpc.lease import Lease
from tests.sim.liveness import PUT, LivenessRun, draw_liveness_plan
from tests.sim.node import Host
from tests.sim.run import run_many, show_failure
from tests.sim.sickness import SICKNESSES
from tests.sim.world import Violation

SEEDS = int(os.environ.get("SIM_SEEDS", "20"))
FIRST_SEED = int(os.environ.get("SIM_FIRST_SEED", "1"))


@contextmanager
def settled(folder: Path, voters: int = 3) -> Iterator[tuple[LivenessRun, Host, list[Host]]]:
    """A cluster that has had no fault, its leader and its followers."""
    plan = replace(
        draw_liveness_plan(1), voters=voters, safety_s=0, heartbeat_interval_s=0.2, election_ticks=5
    )
    with ExitStack() as stack:
        run = LivenessRun(plan, folder, stack)
        run.settle()
        leader = run.leader()
        assert leader is not None
        yield run, leader, [host for host in run.hosts if host is not leader]


def term(host: Host) -> int:
    assert host.process is not None
    return host.process.node.term


@pytest.mark.timeout(SEEDS * 20 + 600)
def test_no_seed_fails() -> None:
    seeds = range(FIRST_SEED, FIRST_SEED + SEEDS)
    failed = [report for report in run_many(seeds, os.cpu_count() or 1, liveness=True) if report.failed]
    for report in failed:
        show_failure(report, liveness=True)
    assert not [report.failure for report in failed]


@pytest.mark.parametrize("sickness", SICKNESSES)
def test_the_others_serve_beside_a_sick_leader(tmp_path: Path, sickness: str) -> None:
    with settled(tmp_path) as (run, leader, _):
        run.stay_sick({leader: [sickness]})
        assert run.world.counts[f"sick: {sickness}"] == 1


@pytest.mark.parametrize("sickness", ["hanging log", "cannot send to one", "cannot hear one"])
def test_the_check_fails_without_the_handover(tmp_path: Path, sickness: str) -> None:
    with (
        patch.object(Handover, "_hand_over"),
        settled(tmp_path) as (run, leader, _),
        pytest.raises(Violation, match=r"majority serves|renewed lease ended"),
    ):
        run.stay_sick({leader: [sickness]})


def test_the_check_fails_if_leases_expire_while_a_member_is_cut_off(tmp_path: Path) -> None:
    with (
        patch.object(Lease, "_answers_keepalives", lambda lease: lease._state.is_leader),
        settled(tmp_path) as (run, leader, _),
        pytest.raises(Violation, match="renewed lease ended"),
    ):
        run.stay_sick({leader: ["cannot hear one"]})


@pytest.mark.parametrize("delay_s", [(0, 0.8), (0, 3), (0, 8), (2.5, 3)], ids=str)
def test_disks_that_are_slow_everywhere_cause_no_election(
    tmp_path: Path, delay_s: tuple[float, float]
) -> None:
    with settled(tmp_path) as (run, leader, _):
        first_term = term(leader)
        for host in run.hosts:
            host.write_delay_s = delay_s
        run.world.run_until(run.world.now + 60)
        assert [term(host) for host in run.hosts] == [first_term] * 3


def test_a_stalled_leader_stays_if_nobody_else_could_win(tmp_path: Path) -> None:
    with settled(tmp_path) as (run, leader, followers):
        first_term = term(leader)
        followers[0].kill(1000)
        leader.write_delay_s = (4, 4)
        run.world.run_until(run.world.now + 30)
        assert run.leader() is leader
        assert term(followers[1]) == first_term


def test_a_leader_that_hears_only_a_minority_of_sound_disks_hands_over(tmp_path: Path) -> None:
    """The member with the hanging disk answers heartbeats, so raft's check of the quorum is satisfied."""
    with settled(tmp_path, voters=5) as (run, leader, followers):
        paths = [(leader.member_id, host.member_id) for host in followers[2:]]
        run.world.after(3, run.network.cut_for_good, paths)
        run.stay_sick({leader: [], followers[0]: ["hanging log"]})
        assert run.leader() is not leader


def test_a_lost_link_is_not_taken_for_a_slow_disk(tmp_path: Path) -> None:
    """Entries stay unconfirmed from the loss of the link until the follower counts as silent."""
    with settled(tmp_path) as (run, leader, followers):
        assert leader.process is not None
        run.network.cut_for_good([(followers[0].member_id, leader.member_id)])
        leader.write_delay_s = (inf, inf)
        leader.process.call(10_000, PUT, rpc_pb2.PutRequest(key=b"a"), lambda answer: None)
        run.world.run_until(run.world.now + 3)
        assert run.leader() is followers[1]


def test_short_stalls_do_not_put_off_the_handover_for_a_lost_link(tmp_path: Path) -> None:
    """The other disks are sound, but not so much faster that the stalls alone would be a reason."""
    with settled(tmp_path) as (run, leader, followers):
        followers[1].write_delay_s = (0.3, 0.3)
        run.world.run_until(run.world.now + 5)
        run.network.cut_for_good([(followers[0].member_id, leader.member_id)])
        leader.write_delay_s = (2.4, 2.4)
        run.world.run_until(run.world.now + 11)
        assert run.leader() is followers[1]
