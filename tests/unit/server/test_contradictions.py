"""A start says where the flags contradict the data directory, and is silent about flags that are stale."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.members import Members, member_id
from etcd_server.startup.bootstrap import BootstrapError, first_entries
from etcd_server.startup.contradictions import check_flags, moved_urls
from tests.unit.machine.machines import Lab
from tests.unit.server.test_restore import config_of

A, B, C, D = (f"http://10.0.0.{number}:2380" for number in (1, 2, 3, 4))
ONE, THREE = f"a={A}", f"a={A},b={B},c={C}"
NAME, URLS, CLUSTER = "--name", "--initial-advertise-peer-urls", "--initial-cluster"
KIND = command_pb2.ConfChange


def flags(cluster: str = THREE, name: str = "a", url: str = A, **more: str) -> dict[str, str]:
    return {"name": name, "initial_cluster": cluster, "initial_advertise_peer_urls": url, **more}


class Directory:
    """That of a first member with these flags."""

    def __init__(self, folder: Path, caplog: pytest.LogCaptureFixture, made_with: dict[str, str]) -> None:
        self.members: Members = Lab(folder).machine.members
        self._caplog = caplog
        first = first_entries(config_of(folder, **made_with), resolve=lambda host: "10.0.0.1")
        self.own_id = first.member_id
        for entry in first.entries:
            self.members.change(KIND.FromString(entry.data))

    def run(self) -> Directory:
        for member in self.members.all():
            attributes = {"member_id": member.ID, "name": member.name, "client_urls": ["http://x:1"]}
            self.members.update_attributes(command_pb2.MemberAttributes(**attributes))  # type: ignore[arg-type]
        return self

    def change(self, kind: Any, number: int, *urls: str) -> None:
        self.members.change(KIND(kind=kind, member={"ID": number, "peerURLs": urls}))

    def warned(self, given: dict[str, str], *, is_restored: bool = True) -> list[str]:
        self._caplog.clear()
        check_flags(config_of(Path("/data"), **given), self.own_id, self.members, is_restored=is_restored)
        return [record.__dict__["flag"] for record in self._caplog.records]


Make = Callable[[dict[str, str]], Directory]


@pytest.fixture
def make(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Make:
    return lambda made_with: Directory(tmp_path, caplog, made_with)


@pytest.mark.parametrize("made_with", [{}, flags(ONE)], ids=["without flags", "with its own name"])
def test_restored_alone_and_started_with_three(make: Make, made_with: dict[str, str]) -> None:
    directory = make(made_with)
    with pytest.raises(BootstrapError, match=r"/data was restored as a cluster of one .* names 3 .* empty"):
        directory.warned(flags())
    assert CLUSTER not in directory.warned(flags(force_new_cluster="true"))
    assert CLUSTER in directory.warned(flags(), is_restored=False), "an earlier version has restored it"
    assert CLUSTER in directory.run().warned(flags())


def test_restored_without_flags_and_started_alone(make: Make) -> None:
    directory = make({})
    assert directory.warned({}) == []
    assert directory.warned(flags(ONE)) == [NAME, URLS]


def test_the_directory_of_another_member(make: Make) -> None:
    directory = make(flags())
    with pytest.raises(BootstrapError, match=r'belongs to member "a" .* those of member "b"'):
        directory.warned(flags(name="b", url=B))
    assert directory.warned(flags(name="b", url=B, force_new_cluster="true")) == [NAME]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (flags(), []),
        (flags(initial_cluster_token="another", initial_cluster_state="existing"), []),
        (flags("nonsense"), []),
        (flags(""), []),
        (flags(THREE.replace("a=", "z="), name="z"), [NAME]),
        (flags(url=D), [URLS]),
        (flags(url=A.replace("2380", "2381")), [URLS]),
        (flags(url=f"{A},{D}"), [URLS]),
        (flags(f"{THREE},d={D}"), [CLUSTER]),
        (flags(f"a={A},b={B},c={D}"), [CLUSTER]),
        (flags(ONE), [CLUSTER]),
    ],
)
def test_the_first_start_of_three(make: Make, given: dict[str, str], expected: list[str]) -> None:
    assert make(flags()).warned(given) == expected


def test_a_host_name_for_an_address(make: Make) -> None:
    given = flags("a=http://a.example:2380")
    assert make(given).warned(given) == []


def test_flags_that_have_become_stale(make: Make) -> None:
    directory, moved = make(flags()).run(), "http://10.0.1.1:2380"
    assert directory.warned({"name": "a"}) == []
    directory.change(KIND.ADD_VOTER, 4, D)
    assert directory.warned(flags()) == directory.warned(flags(f"{THREE},d={D}")) == []
    directory.change(KIND.UPDATE, member_id([B], "etcd-cluster"), "http://10.0.1.2:2380")
    directory.change(KIND.UPDATE, directory.own_id, moved)
    assert directory.warned(flags()) == directory.warned(flags(url=moved)) == []
    directory.change(KIND.REMOVE, 4)
    assert directory.warned(flags(f"{THREE},d={D}")) == []


ANY = "http://0.0.0.0:2380"


@pytest.mark.parametrize(
    ("stored", "advertised", "listens_at", "moved"),
    [
        (A, A, ANY, ()),
        (A, B, ANY, (B,)),
        (A, "http://a.example.com:2380", ANY, ("http://a.example.com:2380",)),
        (B, A, ANY, ()),  # the flag of the first start, after `member update`
        (B, A, A, (A,)),  # back at the first address
        (B, C, B, ()),
        (B, "http://localhost:2380", ANY, ()),  # the default
    ],
)
def test_the_peer_urls_of_a_forced_cluster(
    stored: str, advertised: str, listens_at: str, moved: tuple[str, ...]
) -> None:
    config = config_of(Path("/data"), **flags(ONE, url=advertised, listen_peer_urls=listens_at))
    own = rpc_pb2.Member(ID=member_id([A], config.initial_cluster_token), peerURLs=[stored])
    assert moved_urls(config, own) == moved
