"""Leases and promotions over HTTP on the peer port, as etcd 3.7 answers them.

The same requests go to etcd-py and, if the folder in ETCD_PROGRAMS has one, to an etcd of version 3.7 or
newer.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from etcd_client import Client
from etcd_client.admin.gateway import call
from etcd_server.api.proto import lease_pb2, rpc_pb2
from tests.etcd_programs import releases
from tests.integration.server.test_snapshot_rpc import add_users
from tests.live import LiveServer
from tests.servers import Server
from tests.waiting import WAIT_S, wait_until

NEWEST = [each for each in releases() if tuple(map(int, each.version.split(".")[:2])) >= (3, 7)]
TEXT = "text/plain; charset=utf-8"


@pytest.fixture(params=["etcd-py", *(each.version for each in NEWEST)])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    programs = [str(each.folder / "etcd") for each in NEWEST if each.version == request.param]
    with Server(programs, tmp_path) if programs else LiveServer(tmp_path) as server:
        yield server


def post(server: Server, path: str, body: bytes = b"", **headers: str) -> tuple[int, str, bytes]:
    """(status, content type, body)."""
    answer = requests.post(f"{server.peer_url}{path}", data=body, headers=headers, timeout=WAIT_S)
    return answer.status_code, answer.headers["Content-Type"], answer.content


def internal(lease_id: int) -> bytes:
    wanted = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=True)
    return lease_pb2.LeaseInternalRequest(LeaseTimeToLiveRequest=wanted).SerializeToString()


def test_leases(server: Server) -> None:
    with Client(server.url) as client:
        lease_id = client.lease(6000).lease_id
        client.put("/l/a", "1", lease=lease_id)
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
    renewed = rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=6000).SerializeToString()
    assert post(server, "/leases", renewal) == (200, "application/protobuf", renewed)
    status, kind, body = post(server, "/leases/internal", internal(lease_id))
    found = lease_pb2.LeaseInternalResponse.FromString(body).LeaseTimeToLiveResponse
    assert (status, kind, found.ID, found.grantedTTL) == (200, "application/protobuf", lease_id, 6000)
    assert 0 < found.TTL <= 6000 and [*found.keys] == [b"/l/a"]
    assert found.HasField("header") and not found.header.ListFields()
    for path, unknown in (("/leases", b"\x08\x05"), ("/leases/internal", internal(5))):
        assert post(server, path, unknown) == (404, TEXT, b"lease not found\n")
        assert post(server, path, b"\xff") == (400, TEXT, b"error unmarshalling request\n")
        too_large = b"request body too large: the limit is 65536 bytes\n"
        assert post(server, path, b"x" * 70_000) == (413, TEXT, too_large)
        assert requests.get(f"{server.peer_url}{path}", timeout=WAIT_S).status_code == 405


def test_promotions_that_are_refused(server: Server) -> None:
    with Client(server.url) as client:
        [own] = call(client, "MemberList")["members"]
        added = {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}
        learner = call(client, "MemberAdd", added)["member"]["ID"]
    for name, status, text in (
        (own["ID"], 412, "membership: can only promote a learner member"),
        (learner, 412, "etcdserver: can only promote a learner member which is in sync with leader"),
        (7, 404, "membership: ID not found"),
        *((name, 404, f"member {name} not found in cluster") for name in ("", "x", f"{learner:x}x", 1 << 64)),
    ):
        assert post(server, f"/members/promote/{name}") == (status, TEXT, f"{text}\n".encode()), name
    refused = requests.get(f"{server.peer_url}/members/promote/7", timeout=WAIT_S)
    assert (refused.status_code, refused.headers["Allow"]) == (405, "POST")


def test_a_learner_is_promoted(tmp_path: Path) -> None:
    with LiveServer(tmp_path, name="first") as first, first.calls() as calls:
        second = LiveServer(tmp_path, name="second")
        request = rpc_pb2.MemberAddRequest(peerURLs=[second.peer_url], isLearner=True)
        path = f"/members/promote/{calls.call('/etcdserverpb.Cluster/MemberAdd', request).member.ID}"
        cluster = f"first={first.peer_url},second={second.peer_url}"
        second.add_flags("--initial-cluster", cluster, "--initial-cluster-state", "existing")
        with second:
            assert post(first, path, **{"X-Etcd-Cluster-ID": "1"}) == (412, TEXT, b"cluster ID mismatch\n")
            wait_until(lambda: post(first, path)[0] == 200, "the learner is ready")
            members = requests.get(f"{first.peer_url}/members", timeout=WAIT_S).json()
            assert len(members) == 2 and not any("isLearner" in member for member in members)
            follower = first if b"not a primary lessor" in post(first, "/leases", b"\x08\x05")[2] else second
            assert post(follower, "/leases", b"\x08\x05") == (400, TEXT, b"not a primary lessor\n")
            assert post(follower, "/leases/internal", internal(5))[0] == 500
            add_users(calls)
            status, _, text = post(first, path)
            assert (status, text) == (500, b'{"message":"etcdserver: user name is empty"}')
