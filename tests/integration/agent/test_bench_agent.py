"""The agent's benchmark measures an agent that it starts and ends."""

import sys
from pathlib import Path

from benchmarks.agent import (
    SETTLE_S,
    Agent,
    coalesced,
    failover,
    features,
    for_each,
    heartbeat,
    latency,
    member,
    merge,
    nginx,
    peer,
    probes,
    sealed,
    upstreams,
    whole_files,
)
from benchmarks.agent_group import Group
from benchmarks.servers import Binary, running
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY

PROGRAMS = Path(sys.executable).parent


def test_latencies_and_bursts_of_one_agent(tmp_path: Path) -> None:
    binary = Binary.of(str(PROGRAMS / "etcd-py"))
    with (
        running(binary, tmp_path) as server,
        Agent(PROGRAMS / "etcd-py-agent", tmp_path / "agent", server, 2, SETTLE_S) as agent,
    ):
        lines = list(latency(agent, 3))
        assert [line.figure for line in lines] == ["file, p50", "file, p99", "reload, p50", "reload, p99"]
        assert all(line.row == "latency-2" and line.value.endswith(" ms") for line in lines)
        # The latency includes the settling time of a tenth of a second.
        assert all(float(line.value.removesuffix(" ms")) >= 90 for line in lines)
        (burst,) = coalesced(agent)
        assert 1 <= int(burst.value) <= 100
        process = agent._process
        assert len(list(for_each(Agent(agent.program, tmp_path / "each", server, 0, SETTLE_S), 3))) == 3
    assert process.returncode == 0


def test_the_start_and_a_change_of_one_template(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless the file gets each change."""
    monkeypatch.setattr("benchmarks.agent_peer.SIZES", (3,))
    monkeypatch.setattr("benchmarks.agent_peer._STARTS", 1)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(peer(PROGRAMS / "etcd-py-agent", None, server, 1))
    assert [line.value.split()[1] for line in lines] == ["ms"] * 4 + ["MiB"]


def test_the_time_until_nginx_has_reloaded(tmp_path: Path) -> None:
    """The row fails by itself unless each change is reloaded."""
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        (line,) = nginx(PROGRAMS / "etcd-py-agent", server, 2)
    assert float(line.value.removesuffix(" ms")) > 0


def test_the_time_of_a_failover_and_then_the_cost_of_a_heartbeat(tmp_path: Path) -> None:
    """The rows fail by themselves unless each failover arrives, and no heartbeat changes a file."""
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(failover(PROGRAMS / "etcd-py-agent", None, server, 1))
        assert {line.figure.partition(":")[0] for line in lines} == {"probe", "plugin", "signal"}
        lines = list(heartbeat(PROGRAMS / "etcd-py-agent", None, server, 2))
    assert [line.figure.partition(":")[0] for line in lines] == ["probe", "signal"]


def test_the_cost_of_probes(tmp_path: Path) -> None:
    """The row fails by itself unless each change is probed."""
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(probes(PROGRAMS / "etcd-py-agent", server, 1, 0))
    assert [line.figure.partition(":")[0] for line in lines] == ["nginx"] * 2 + ["dsn"] * 2 + ["idle"] * 2
    assert lines[-1].value == "0"


def test_the_cost_of_sealed_values(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless each change is reloaded."""
    monkeypatch.setattr("benchmarks.agent.MANY", 3)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(sealed(PROGRAMS / "etcd-py-agent", tmp_path / "sealed", server, 1))
    assert [line.figure.partition(":")[0] for line in lines] == ["one file"] * 2 + ["a file each"] * 2


def test_the_cost_of_a_change_among_many_upstreams(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless nginx is adopted and each change is applied."""
    monkeypatch.setattr("benchmarks.agent.MANY", 40)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        *_, requests = upstreams(PROGRAMS / "etcd-py-agent", tmp_path, server, 1)
    assert int(requests.value) > 0


def test_the_cost_of_whole_files(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless each change is reloaded."""
    monkeypatch.setattr("benchmarks.agent.WHOLE_FILES", 20)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(whole_files(PROGRAMS / "etcd-py-agent", tmp_path, server, 1))
    assert [line.value.split()[1] for line in lines] == ["s", "times", "times"] * 2


def test_the_time_of_a_merge(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless each host gets each change."""
    monkeypatch.setattr("benchmarks.agent_ansible.FILES", 3)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        _, baked = merge(Group(PROGRAMS / "etcd-py-agent", tmp_path / "web", server), None, 1)
    assert float(baked.value.removesuffix(" s")) >= DEFAULT_POLICY.reload_bake_s


def test_the_cost_of_each_feature(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless each command and each question succeeds."""
    monkeypatch.setattr("benchmarks.agent_features.SIZES", (2, 3))
    lines = list(features(PROGRAMS / "etcd-py-agent", tmp_path, Binary.of(str(PROGRAMS / "etcd-py")), 1))
    assert {line.figure.partition(":")[0] for line in lines[::2]} == {"command", "console", "library"}


def test_the_memory_of_a_member(tmp_path: Path, monkeypatch) -> None:
    """The row fails by itself unless each undo and each compaction succeeds."""
    for name, value in {"_FILES": 3, "_CHANGES_A_MINUTE": 1, "_KEPT_MINUTES": 1, "_MINUTE_S": 0}.items():
        monkeypatch.setattr(f"benchmarks.agent_member.{name}", value)
    with running(Binary.of(str(PROGRAMS / "etcd-py")), tmp_path) as server:
        lines = list(member(Group(PROGRAMS / "etcd-py-agent", tmp_path / "web", server), 3))
    assert [line.value[-1] for line in lines] == ["B", "B", "B", "%"]
