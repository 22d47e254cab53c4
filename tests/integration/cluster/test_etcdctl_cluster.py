"""etcdctl 3.4 and 3.5 with a cluster of three, through each of the members."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests.ctl import run_ctl
from tests.etcd_programs import programs
from tests.limits import STEADY, etcdctl_command
from tests.live import assert_no_traceback
from tests.live_cluster import LiveCluster
from tests.waiting import WAIT_S

PROGRAMS = programs("etcdctl")

pytestmark = pytest.mark.skipif(not PROGRAMS, reason="etcdctl is not installed here")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path_factory.mktemp("members"), flags=STEADY) as cluster:
        cluster.start()
        yield cluster
        for member in cluster.members:
            assert_no_traceback(member.output)


def run(version: str, address: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*etcdctl_command(PROGRAMS[version]), "--endpoints", address, *words],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        env=os.environ | {"ETCDCTL_API": "3"},
        check=False,
    )


def answer(version: str, address: str, *words: str) -> str:
    done = run(version, address, *words)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


@pytest.mark.parametrize("version", PROGRAMS)
def test_the_whole_cluster_through_each_member(cluster: LiveCluster, version: str) -> None:
    # With --cluster, etcdctl 3.4 names the members by their whole URLs.
    urls = {member.url for member in cluster.members}
    for member in cluster.members:
        told = json.loads(answer(version, member.address, "endpoint", "status", "--cluster", "-w", "json"))
        assert {one["Endpoint"] for one in told} == urls
        assert len({one["Status"]["leader"] for one in told}) == 1
        assert len({one["Status"]["header"]["member_id"] for one in told}) == 3
        health = answer(version, member.address, "endpoint", "health", "--cluster").splitlines()
        healthy = {line.split()[0] for line in health if " is healthy: " in line}
        assert healthy == urls
        told = json.loads(answer(version, member.address, "endpoint", "hashkv", "--cluster", "-w", "json"))
        assert {one["Endpoint"] for one in told} == urls
        assert len({one["HashKV"]["hash"] for one in told}) == 1


def test_etcd_pyctl_moves_the_leader(cluster: LiveCluster) -> None:
    everyone = ",".join(member.address for member in cluster.members)

    def statuses() -> list[dict[str, Any]]:
        return [
            each["Status"]
            for each in json.loads(run_ctl(everyone, "endpoint", "status", "-w", "json").stdout)
        ]

    leader = statuses()[0]["leader"]
    follower = next(
        each["header"]["member_id"] for each in statuses() if each["header"]["member_id"] != leader
    )
    done = run_ctl(everyone, "move-leader", f"{follower:x}")
    assert done.stdout == f"Leadership transferred from {leader:x} to {follower:x}\n", done.stderr
    assert {each["leader"] for each in statuses()} <= {leader, follower}
    (other,) = (m.address for m, each in zip(cluster.members, statuses(), strict=True)
                if each["header"]["member_id"] not in (leader, follower))  # fmt: skip
    done = run_ctl(other, "move-leader", f"{leader:x}")
    assert done.returncode == 128 and "no leader endpoint" in done.stderr
