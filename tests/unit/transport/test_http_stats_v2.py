"""/v2/stats. Its form is compared with etcd (tests/conformance/test_stats_v2.py)."""

import json

from etcd_server.raft.state import Role
from etcd_server.transport.http.v2.stats import Own, of_leader, of_member
from etcd_server.transport.peer.links import Exchanged
from etcd_server.transport.peer.traffic import Latency, Traffic


def test_rates_of_a_follower() -> None:
    traffic = Traffic()
    for now_s in (10.0, 10.5, 11.0):
        traffic.add(now_s, 100)
    own = Own("a", 0xA, Role.FOLLOWER, 0xB, 5.0, 1.0, 11.5, 1_800_000_011.5)
    document = json.loads(of_member(own, traffic, Traffic()).body)
    assert document["leaderInfo"] == {
        "leader": "b",
        "uptime": "6.5s",
        "startTime": "2027-01-15T08:00:05Z",
    }
    assert (document["recvPkgRate"], document["recvBandwidthRate"]) == (3.0, 300.0)
    assert document["sendAppendRequestCnt"] == 0
    assert traffic.rates(12.5) == (0.0, 0.0)


def test_followers() -> None:
    latency = Latency(frames=7)
    for round_trip_s in (0.001, 0.003):
        latency.observe(round_trip_s)
    document = json.loads(of_leader(1, {0xB: Exchanged(latency, 2), 0xA: Exchanged(Latency(), 0)}).body)
    assert list(document["followers"]) == ["a", "b"]
    assert document["followers"]["b"] == {
        "latency": {"current": 3, "average": 2, "standardDeviation": 1, "minimum": 1, "maximum": 3},
        "counts": {"fail": 2, "success": 7},
    }
    assert of_leader(1, None).status == 403
