"""Plain requests of the v2 API with a real engine: many in a turn, refusals of all, and a replaced state.
`tests/integration/test_v2_plain.py` compares their answers with those of the general path."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_server.services.rpc.v2 import keys as service
from etcd_server.services.turn.events import Batch, Effects
from etcd_server.transport import _wire
from etcd_server.transport.connections import Connection
from etcd_server.transport.grpc import CLIENT, Transport
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.v2.guard import GuardV2
from etcd_server.transport.http.v2.keys import INDEX_HEADER, KeysV2
from etcd_server.transport.http.v2.plain import MOST_SETS, PlainRequests
from tests.member import Member

FORM = [("content-type", "application/x-www-form-urlencoded")]


class Port:
    """A member behind a transport whose wire is a mock."""

    def __init__(self, folder: Path) -> None:
        self.member = Member(folder)
        self.transport = Transport((), 1 << 20)
        self.transport.close(0.0)
        self.transport.is_serving = True
        self.wire = self.transport._wire = Mock()
        self.transport.revise_answers = self.wire.revise_answers
        engine = self.member.engine
        guard = GuardV2(engine)
        self.plain = PlainRequests(
            engine, self.transport, KeysV2(engine, guard), guard, AccessRules(), CLIENT
        )

    def ask(self, *requests: tuple[str, str, bytes]) -> dict[int, tuple[int, dict[str, str], bytes]]:
        """The answers to the requests of one turn, by their positions; those that are not plain have none."""
        events = [
            (_wire.HTTP, number, method, f"/v2/keys{path}", FORM, body, Connection(CLIENT))
            for number, (method, path, body) in enumerate(requests)
        ]
        batch = Batch()
        others = self.plain.take(events, batch)
        self.member.turn(batch)
        self.plain.follow()
        self.wire.send.reset_mock()
        answers, self.member.answers = self.member.answers, {}
        self.transport.perform(Effects(answers=list(answers.items())))
        replies: list[Any] = [reply for call in self.wire.send.call_args_list for reply in call.args[0]]
        assert sorted(each[1] for each in [*replies, *others]) == list(range(len(requests)))
        return {number: (status, dict(headers), body) for _, number, status, headers, body in replies}


@pytest.fixture
def port(tmp_path: Path) -> Iterator[Port]:
    port = Port(tmp_path)
    yield port
    port.member.close()


def test_each_set_of_a_turn_gets_its_own_answer(port: Port) -> None:
    many = [("PUT", f"/{number}", b"value=%d" % number) for number in range(2 * MOST_SETS)]
    odd = [("PUT", "/0/below", b"value="), ("PUT", "/ttl", b"value=1&ttl=5"), ("PUT", "/1", b"value=a+%3C")]
    answers = port.ask(*many, *odd)
    for number in range(len(many)):
        status, headers, body = answers[number]
        node = json.loads(body)["node"]
        assert (status, node["key"], node["value"]) == (201, f"/{number}", str(number))
        assert headers[INDEX_HEADER] == str(node["modifiedIndex"]) == str(4 + number)
    refused, replaced = answers[len(many)], answers[len(many) + 2]
    assert (refused[0], refused[1][INDEX_HEADER]) == (400, str(3 + len(many)))
    assert "X-Raft-Index" in replaced[1].keys() - refused[1].keys()
    assert (replaced[0], json.loads(replaced[2])["node"]["value"]) == (200, "a <")
    assert len(many) + 1 not in answers


def test_the_longest_plain_sets_fit_into_a_request(port: Port) -> None:
    form = b"value=".ljust(port.plain._longest_form, b"x")
    sets = [("PUT", f"/{number:03}" + "\N{PAGE}" * 252, form) for number in range(MOST_SETS)]
    answers = port.ask(*sets, ("PUT", "/long", form + b"x"), ("PUT", "/" + "x" * 256, b"value="))
    assert [status for status, _, _ in answers.values()] == [201] * MOST_SETS


def test_a_refused_command_refuses_each_set(port: Port) -> None:
    port.member.engine.core.disk_full = True
    answers = port.ask(("PUT", "/a", b"value=1"), ("PUT", "/b", b"value=1"))
    assert [(status, json.loads(body)["errorCode"]) for status, _, body in answers.values()] == [
        (500, 300)
    ] * 2


def test_the_sets_of_a_full_tree_are_not_plain(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only those of new nodes may be refused."""
    monkeypatch.setattr(service, "MAX_NODES", 1)
    assert len(port.ask(("PUT", "/a", b"value=1"))) == 1
    assert port.ask(("PUT", "/a", b"value=2")) == {}


def test_a_replaced_state_withdraws_all_kept_answers(port: Port) -> None:
    port.ask(("PUT", "/a", b"value=1"))
    port.ask(("GET", "/a", b""), ("PUT", "/b", b"value=1"))
    assert port.wire.revise_answers.call_args.args[0] == ["/v2/keys/b"]
    port.member.engine.machine.commit()
    port.member.engine.machine.reopen()
    port.plain.follow()
    assert port.wire.revise_answers.call_args.args[0] is None


def test_an_exception_ends_only_the_requests_of_its_turn(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(KeysV2, "headers", Mock(side_effect=ZeroDivisionError))
        assert port.ask(("PUT", "/a", b"value=1"))[0][0] == port.ask(("GET", "/a", b""))[0][0] == 500
    assert port.transport.guard.caught_total == {"page": 2}
    assert port.ask(("GET", "/a", b""))[0][0] == 200
