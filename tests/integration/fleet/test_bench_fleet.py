"""The fleet's benchmark runs, and a host that cannot come back fails it."""

import sys
from pathlib import Path

import pytest

from benchmarks import churn, fleet, loads
from benchmarks.churn_hosts import Reload
from benchmarks.invited import SecuredMember
from benchmarks.servers import BenchError, Binary, running

SERVER = Binary.of(str(Path(sys.executable).with_name("etcd-py")))


@pytest.fixture(autouse=True)
def loadgen():
    loads.build_loadgen()


def test_three_hosts(tmp_path):
    figures = dict(fleet.measure(SERVER, tmp_path, 3, 1, idle_s=0.1))
    assert "idle, two endpoints: % of a core" in figures
    assert figures["logins of hosts after an invite"] == 0
    assert figures["light hosts back after a restart, s"] > 0
    assert figures["rollout beside a busy core, s"] > 0


def test_churn_reaches_real_and_simulated_hosts(tmp_path):
    figures = dict(churn.measure(SERVER, tmp_path, churn.Load(hosts=2, instances=20, rate=10, seconds=1)))
    assert figures["writes of instances"] == 10
    assert figures["real agent: departure, p50, s"] > 0
    assert figures["simulated: departure, p50, s"] > 0


def test_a_departure_lasts_until_the_first_reload_without_the_instance():
    reloads = [Reload(2, "a"), Reload(5, "c"), Reload(9, "d")]
    assert churn.delays_s(reloads, {"a": 1, "b": 3, "c": 4}) == [4, 2, 5]
    with pytest.raises(BenchError, match="gone back"):
        churn.delays_s([*reloads, Reload(10, "c")], {})


def test_a_light_host_that_is_refused_fails_the_row(tmp_path):
    with running(SERVER, tmp_path, tls=True) as server:
        member = SecuredMember(server)
        first, _ = member.add_hosts(2)
        with member.root_client() as client:
            client.put("/app/value", "first")
        with pytest.raises(BenchError, match=r"^1 hosts have not come back: auth/authenticate"):
            fleet._light_hosts_back_s(server, tmp_path, [first, "wrong"])
