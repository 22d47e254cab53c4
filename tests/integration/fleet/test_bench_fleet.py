"""The fleet's benchmark runs, and a host that cannot come back fails it."""

import sys
from pathlib import Path

import pytest

from benchmarks import fleet, loads
from benchmarks.invited import SecuredMember
from benchmarks.servers import BenchError, Binary, running

SERVER = Binary.of(str(Path(sys.executable).with_name("etcd-py")))


@pytest.fixture(autouse=True)
def loadgen():
    loads.build_loadgen()


def test_three_hosts(tmp_path):
    figures = dict(fleet.measure(SERVER, tmp_path, 3, 1))
    assert figures["logins of hosts after an invite"] == 0
    assert figures["light hosts back after a restart, s"] > 0
    assert figures["rollout beside a busy core, s"] > 0


def test_a_light_host_that_is_refused_fails_the_row(tmp_path):
    with running(SERVER, tmp_path, tls=True) as server:
        member = SecuredMember(server)
        first, _ = member.add_hosts(2)
        with member.root_client() as client:
            client.put("/app/value", "first")
        with pytest.raises(BenchError, match=r"^1 hosts have not come back: auth/authenticate"):
            fleet._light_hosts_back_s(server, tmp_path, [first, "wrong"])
