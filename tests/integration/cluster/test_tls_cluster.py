"""Members that are connected by TLS: a cluster starts, grows by a snapshot, and replaces its certificates."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from tests.limits import STEADY
from tests.live import assert_no_traceback
from tests.live_cluster import LiveCluster, LiveMember
from tests.servers import available_servers
from tests.tls import Issuer
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif("etcd-py" not in available_servers(), reason="the server is not built")

MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
FLAGS = ("--snapshot-count", "100", "--snapshot-catchup-entries", "50", *STEADY)


class SecureCluster(LiveCluster):
    """A cluster with `https` between its members."""

    def __init__(self, folder: Path, size: int, *flags: str) -> None:
        super().__init__(folder, size, flags=(*FLAGS, *flags))
        for member in self.members:
            member.peer_url = member.peer_url.replace("http:", "https:")
        self.name_members(*self.members)

    def name_members(self, *members: LiveMember) -> None:
        """Start these with --initial-cluster for all of them."""
        named = ",".join(f"{member.folder.name}={member.peer_url}" for member in members)
        for member in members:
            member.add_flags("--listen-peer-urls", member.peer_url, "--initial-cluster", named)
            member.add_flags("--initial-advertise-peer-urls", member.peer_url)


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path, "peer-ca")


@pytest.fixture
def cluster(tmp_path: Path, issuer: Issuer) -> Iterator[SecureCluster]:
    flags = ("--peer-trusted-ca-file", issuer.ca, "--peer-crl-file", issuer.crl)
    with SecureCluster(tmp_path, 3, *flags, "--peer-cert-allowed-cn", "member") as cluster:
        for member in cluster.members:
            certificate, key = issuer.issue("member", file=member.folder.name)
            member.add_flags("--peer-cert-file", certificate, "--peer-key-file", key)
        yield cluster
        for member in cluster.running:
            assert_no_traceback(member.output)


def test_certificates_of_members_are_replaced_one_after_another(
    cluster: SecureCluster, issuer: Issuer
) -> None:
    cluster.start()
    leader = cluster.leader()
    for number, member in enumerate(cluster.members):
        former = issuer.folder / f"{member.folder.name}.crt"
        certificate, key = issuer.issue("member", file=f"new{number}")
        for path, new in ((former, certificate), (former.with_suffix(".key"), key)):
            path.write_bytes(Path(new).read_bytes())
        wait_until(lambda member=member: "loaded TLS files" in member.output, "the new certificate is loaded")
        with member.calls() as calls:
            calls.put(b"k%d" % number, b"v")
    # Links that are opened from now on use the new certificates.
    [follower, _] = cluster.followers()
    follower.stop()
    cluster.start(follower)
    with follower.calls() as calls:
        assert calls.range(key=b"k", range_end=b"l").count == 3
    assert cluster.leader() is leader


def test_a_revoked_member_is_refused_and_both_sides_say_why(cluster: SecureCluster, issuer: Issuer) -> None:
    cluster.start()
    [follower, _] = cluster.followers()
    follower.stop()
    issuer.revoke(str(issuer.folder / f"{follower.folder.name}.crt"))
    others = cluster.running
    # Each member loads it twice: for its listener, and for its links to others.
    wait_until(lambda: all(member.output.count("loaded TLS files") == 2 for member in others), "the list")
    follower.launch()
    wait_until(lambda: "says that this side's certificate is revoked" in follower.output, "its own line")
    for member in others:
        wait_until(lambda member=member: "its certificate is revoked" in member.output, "a line")
        refusal = "rejected connection on peer endpoint"
        wait_until(lambda member=member, refusal=refusal: refusal in member.output, refusal)
    assert follower.status() is None or follower.status().leader == 0  # type: ignore[union-attr]


def test_a_member_joins_and_receives_a_snapshot(cluster: SecureCluster) -> None:
    join_by_snapshot(cluster, *cluster.members[:2])


def join_by_snapshot(cluster: SecureCluster, first: LiveMember, second: LiveMember) -> None:
    """Start the first member alone, and add the second when the log has been cut."""
    cluster.name_members(first)
    cluster.start(first)
    with first.calls() as calls:
        for number in range(300):
            calls.put(b"%03d" % number, b"v")
        calls.call(MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=[second.peer_url]))
    cluster.name_members(first, second)
    second.add_flags("--initial-cluster-state", "existing")
    cluster.start(second)
    with second.calls() as calls:
        assert calls.range(key=b"0", range_end=b"9").count == 300
    assert any("snapshot" in line["msg"] for line in second.log)


@pytest.mark.parametrize(
    "certified",
    [
        pytest.param("127.0.0.{}", id="its own address"),
        # The kernel's choice was the only source in earlier releases.
        pytest.param("127.0.0.1", id="the kernel's choice"),
    ],
)
def test_a_member_with_a_further_address_joins(tmp_path: Path, issuer: Issuer, certified: str) -> None:
    """On loopback the kernel chooses 127.0.0.1. The request for the members, both links and the snapshot must
    come from the one address that the member's certificate names."""
    with SecureCluster(tmp_path, 2, "--peer-trusted-ca-file", issuer.ca) as cluster:
        first, second = cluster.members
        for number, member in enumerate(cluster.members, start=2):
            address = f"127.0.0.{number}"
            member.peer_url = member.peer_url.replace("127.0.0.1", address)
            certificate, key = issuer.issue(f"to{number}", hosts=(address,))
            member.add_flags("--peer-cert-file", certificate, "--peer-key-file", key)
            certificate, key = issuer.issue(f"from{number}", hosts=(certified.format(number),))
            member.add_flags("--peer-client-cert-file", certificate, "--peer-client-key-file", key)
        join_by_snapshot(cluster, first, second)


def test_generated_certificates_between_members(tmp_path: Path) -> None:
    with SecureCluster(tmp_path, 3, "--peer-auto-tls") as cluster:
        cluster.start()
        assert (cluster.members[0].data_dir / "fixtures" / "peer" / "cert.pem").exists()
        with cluster.followers()[0].calls() as calls:
            assert calls.put(b"k", b"v").header.revision == 2
