"""Members with TLS on both ports, for the test of a page."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_client.certificates.issue import Use
from tests.live_cluster import LiveMember
from tests.tls import Issuer

PASSWORD = "correct horse"


def member(folder: Path, name: str, issuer: Issuer) -> LiveMember:
    folder.mkdir()
    made = LiveMember(folder, name=name, flags=("--bcrypt-cost", "4"))
    made.url, made.peer_url = (url.replace("http:", "https:") for url in (made.url, made.peer_url))
    own, peer = (
        issuer.issue(name, use=Use.SERVER, file=f"{folder.name}-s"),
        issuer.issue(name, file=folder.name),
    )
    made.add_flags("--listen-client-urls", made.url, "--advertise-client-urls", made.url)
    made.add_flags("--listen-peer-urls", made.peer_url, "--initial-advertise-peer-urls", made.peer_url)
    made.add_flags("--cert-file", own[0], "--key-file", own[1], "--peer-trusted-ca-file", issuer.ca)
    made.add_flags("--peer-cert-file", peer[0], "--peer-key-file", peer[1])
    return made


@contextmanager
def running(members: list[LiveMember]) -> Iterator[None]:
    """All but the last are a cluster."""
    try:
        for each in members[:-1]:
            each.add_flags(
                "--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in members[:-1])
            )
            each.launch()
        yield
    finally:
        for each in members:
            each.kill()
