"""The protocol of etcd discovery in virtual time, its settings, and hostile answers of a service."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_client.connection.session import Backoff
from etcd_server.config.discovery import Discovery
from etcd_server.config.settings import ConfigError, load, parse_command_line
from etcd_server.startup.discovery.rendezvous import Listing, Outage, Refusal, Registration, Rendezvous
from etcd_server.startup.discovery.v2 import node_of

HOUR_S = 3600.0
A, B, C, D = (Registration(name, f"{name}=http://{name}:2380") for name in "abcd")


@dataclass
class World:
    """A token, the receipt of one member, and the time. arrivals: when the others register."""

    size: str | None = "3"
    members: list[Registration] = field(default_factory=list)
    arrivals: dict[Registration, float] = field(default_factory=dict)
    down_until_s: float = 0.0
    loses_an_answer: bool = False
    receipt: str = ""
    now_s: float = 0.0
    told: list[str] = field(default_factory=list)
    pauses: list[float] = field(default_factory=list)

    def join(self, own: Registration) -> str:
        backoff = Backoff(Random(1), base_s=1.0, max_s=60.0)
        return Rendezvous(self, self, backoff, self.told.append, self.sleep).join(own)

    def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.now_s += seconds

    def read(self) -> Listing:
        if self.now_s < self.down_until_s:
            raise Outage("refused")
        self._admit()
        return Listing(self.size, tuple(self.members), len(self.members))

    def register(self, own: Registration) -> None:
        self.now_s += 1
        self._admit()
        self.members.append(own)
        if self.loses_an_answer:
            raise Outage("lost")

    def wait(self, index: int) -> None:
        assert self.now_s < 2 * HOUR_S, "waits for ever"
        self.now_s += 0 if len(self.members) > index else 8

    def _admit(self) -> None:
        due = [each for each, at_s in self.arrivals.items() if at_s <= self.now_s]
        self.members += [each for each in due if each not in self.members]

    def is_for(self, member_id: str) -> bool:
        return self.receipt == member_id

    def write(self, member_id: str) -> None:
        self.receipt = member_id


def test_a_member_that_starts_an_hour_late_is_admitted() -> None:
    world = World(arrivals={B: 10, C: HOUR_S})
    cluster = world.join(A)
    assert cluster == f"{A.peers},{B.peers},{C.peers}" and world.now_s >= HOUR_S
    assert list(dict.fromkeys(world.told)) == [
        "waiting for discovery 1/3: a",
        "waiting for discovery 2/3: a, b",
    ]
    assert World(members=[A, B], now_s=HOUR_S).join(C) == cluster


def test_the_pauses_grow_while_the_service_is_down() -> None:
    world = World(size="1", down_until_s=HOUR_S)
    assert world.join(A) == A.peers
    assert world.pauses[0] <= 1 and all(one <= other for one, other in pairwise(world.pauses[:6]))
    assert all(30 <= pause_s <= 60 for pause_s in world.pauses[6:])
    assert set(world.told) == {"waiting for the discovery service: refused"}


def test_a_member_registers_once() -> None:
    """Also if the answer is lost, and if it is restarted after others have filled the token."""
    world = World(size="2", members=[B], loses_an_answer=True)
    assert world.join(A) == f"{B.peers},{A.peers}"
    world.members.append(D)
    assert world.join(A) == f"{B.peers},{A.peers}"
    assert world.members == [B, A, D]


@pytest.mark.parametrize(
    ("world", "text", "has_registered"),
    [
        (World(size=None), "size key not found", False),
        *((World(size=size), "size key is bad", False) for size in ("", "0", "-1", "3\n", "9" * 5000)),
        (World(members=[B, C, D]), "cluster is full", False),
        (World(members=[B, C], arrivals={D: 1}), "cluster is full", True),
        (World(members=[A]), "found duplicate id", True),
        (World(members=[Registration("a", "x=http://a:2380")], receipt="a"), "found duplicate id", False),
        (World(members=[Registration("b", "a=http://b:2380")]), "found duplicate name", False),
        (World(arrivals={Registration("b", "a=http://b:2380"): 1}), "found duplicate name", True),
        (World(members=[Registration("b", "b=\n")]), "invalid peer URL", False),
        (World(members=[Registration("b", f"{B.peers},{C.peers}")]), "invalid peer URL", False),
    ],
)
def test_refusals(world: World, text: str, has_registered: bool) -> None:
    with pytest.raises(Refusal, match=rf"^{text}: [^\n]*\Z"):
        world.join(A)
    assert (A in world.members) == has_registered


_FIELDS = st.sampled_from(["node", "nodes", "key", "value", "dir", "createdIndex"])
_DOCUMENTS = st.recursive(
    st.none() | st.integers() | st.text("a/", max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_FIELDS, inner, max_size=3),
)


@settings(max_examples=60, deadline=None)
@given(st.sampled_from([200, 301, 401, 503]), _DOCUMENTS, st.text("ab=,:/[]htp2\n", max_size=20))
def test_no_answer_of_a_service_causes_a_traceback(status: int, document: object, peers: str) -> None:
    with suppress(Refusal, Outage):
        node = node_of(status, json.dumps({"node": document}).encode())
        assert all(isinstance(each.value, str) for each in (node, *node.nodes))
    with suppress(Refusal):
        World(size="2", members=[Registration("b", f"b=http://{peers}")]).join(A)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("--discovery=http://h/t --initial-cluster=a", "Choose one of --initial-cluster or --discovery$"),
        ("--discovery-srv=d --discovery-endpoints=h", "one of --discovery-endpoints or --discovery-srv"),
        ("--discovery-token=t", "both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-token=a//b --discovery-endpoints=h", "invalid value 'a//b' for --discovery-token"),
        *(
            (f"--discovery={url}", "invalid value for --discovery: expected")
            for url in ("token", "http://h", "http://h:x/t", "http://[/t", "http://u:p@h/t", "http://h/t?a")
        ),
        ("--discovery-proxy=ftp://h", "invalid value for --discovery-proxy"),
        ("--discovery-cert=c", "both --discovery-cert and --discovery-key"),
        ("--discovery-user=u", "expected --discovery-user NAME:PASSWORD"),
        ("--discovery-dial-timeout=0s", "--discovery-dial-timeout must be >0"),
    ],
)
def test_wrong_settings(arguments: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        load(parse_command_line(arguments.split()), {})


def test_the_section_of_the_configuration_file(tmp_path: Path) -> None:
    client = {"endpoints": ["h:1"], "dial-timeout": 10**9, "auth": {"username": "u:p"}}
    path = tmp_path / "etcd.yml"
    path.write_text(json.dumps({"discovery-config": {"token": "t", "client": client}}))
    config = load(parse_command_line([f"--config-file={path}"]), {}).config
    expected = Discovery(token="t", endpoints=("h:1",), dial_timeout_s=1.0, user="u", password="p")
    assert (config.discovery, config.initial_cluster) == (expected, "")
