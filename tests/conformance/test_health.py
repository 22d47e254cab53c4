"""The gRPC health check of a member that has lost its quorum."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from etcd_server.api.proto import health_pb2
from tests.conformance.differences import HEALTH_WITHOUT_A_LEADER
from tests.live import Calls
from tests.servers import EtcdPy, RealEtcd, Server, available_servers
from tests.waiting import WAIT_S, wait_until


@pytest.mark.parametrize("kind", [kind for kind in HEALTH_WITHOUT_A_LEADER if kind in available_servers()])
def test_without_a_leader(kind, tmp_path):
    left, lost = members = [
        EtcdPy(tmp_path, name=name) if kind == "etcd-py" else RealEtcd(kind, tmp_path, name=name)
        for name in ("m1", "m2")
    ]
    for member in members:
        member.add_flags("--initial-cluster", f"m1={left.peer_url},m2={lost.peer_url}")
    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Server.start, members))
        with Calls(left.address) as calls:  # A member answers only once its start has had a quorum.
            calls.call("/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest())
        lost.kill()
        metrics = f"{left.url}/metrics"
        wait_until(lambda: "server_has_leader 0" in requests.get(metrics, timeout=WAIT_S).text, "no leader")
        with Calls(left.address) as calls:
            answer = calls.call("/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest())
        assert answer.ServingStatus.Name(answer.status) == HEALTH_WITHOUT_A_LEADER[kind]
    finally:
        for member in members:
            member.kill()
