"""Endpoints from DNS: the records, with a real name server, and when the client asks for them again."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from random import Random
from types import SimpleNamespace

import dns.rrset
import pytest

from etcd_client import Watch, errors
from etcd_client.connection import srv
from etcd_client.connection.session import Session
from etcd_client.connection.srv import DNS_SERVER, Srv, Target, look_up
from etcd_client.connection.transport import ConnectFailed
from tests.name_server import DOMAIN, PLAIN, TLS, NameServer, needs_dnsmasq
from tests.unit.client.fakes import A, B, C, Clock, FakeTransport, Stream, created, ok, put_events
from tests.waiting import WAIT_S


@pytest.fixture(scope="module")
def name_server() -> Iterator[NameServer]:
    with NameServer() as server, pytest.MonkeyPatch.context() as patch:
        for variable, value in server.variable.items():
            patch.setenv(variable, value)
        yield server


@needs_dnsmasq
def test_the_records_of_a_domain(name_server: NameServer) -> None:
    a, b, c = (f"{name}.{DOMAIN}" for name in "abc")
    name_server.serve(
        f"{PLAIN},{b},2379,20,5", f"{PLAIN},{a},2479,10", f"{TLS},{c},2379,30",
        f"_etcd-client-ssl-eu._tcp.{DOMAIN},{b},1", f"_none._tcp.{DOMAIN},,1,1",
    )  # fmt: skip
    secure = {f"https://{c}:2379": Target(c, 2379, 30, 0)}
    assert Srv(DOMAIN).targets(WAIT_S) == secure and Srv(DOMAIN).server_name == DOMAIN
    found = Srv(DOMAIN, insecure=True).targets(WAIT_S)
    assert list(found) == [*secure, f"http://{a}:2479", f"http://{b}:2379"], "TLS first, then by priority"
    assert found[f"http://{b}:2379"].weight == 5
    assert list(Srv(DOMAIN, "eu", insecure=True).targets(WAIT_S)) == [f"https://{b}:1"]
    with pytest.raises(LookupError, match=r"^SRV _none._tcp.test.example: names no host$"):
        look_up(f"_none._tcp.{DOMAIN}", WAIT_S)
    with pytest.raises(LookupError) as caught:
        Srv(DOMAIN, "x", insecure=True).targets(WAIT_S)
    service = f"-x._tcp.{DOMAIN}"
    expected = (
        f"there is no SRV record _etcd-client-ssl{service}; there is no SRV record _etcd-client{service}"
    )
    assert str(caught.value) == expected


@pytest.mark.parametrize("host", [r"\200" * 20 + ".example.", r"a\.\.b.example.", r"a\032b.example."])
def test_a_malformed_host_is_left_out(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """DNS allows any bytes in a name; a connection to such a host would raise UnicodeError."""
    records = dns.rrset.from_text(f"{PLAIN}.", 1, "IN", "SRV", f"0 0 1 {host}", "0 0 2 good.example.")
    resolver = SimpleNamespace(resolve=lambda *_, **__: SimpleNamespace(rrset=records))
    monkeypatch.setattr(srv, "_resolver", lambda: resolver)
    assert look_up(PLAIN, WAIT_S) == (Target("good.example", 2, 0, 0),)


def test_errors_are_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        monkeypatch.setenv(DNS_SERVER, f"127.0.0.1:{silent.getsockname()[1]}")
        with pytest.raises(LookupError, match=f"^SRV {PLAIN}: no answer in 0.2 s$"):
            look_up(PLAIN, 0.2)
    for wrong in ("ns1", "10.0.0.2:dns", "10.0.0.2:99999"):
        monkeypatch.setenv(DNS_SERVER, wrong)
        with pytest.raises(LookupError, match=f"{wrong}: expected an address such as 10.0.0.2 or"):
            look_up(PLAIN, WAIT_S)


class Names:
    """Answers of DNS, one after the other."""

    def __init__(self, *answers: Sequence[str]) -> None:
        self.left = list(answers)

    def __call__(self, limit_s: float) -> Sequence[str]:
        answer = self.left.pop(0)
        if not answer:
            raise LookupError("there is no record")
        return answer


def session_of(transport: FakeTransport, names: Names, clock: Clock) -> Session:
    return Session(
        (), transport, timeout_s=5.0, connect_timeout_s=2.0, random=Random(1), find=names, clock=clock,
        wait=clock.wait,
    )  # fmt: skip


def test_dns_is_asked_at_the_first_call_and_when_all_endpoints_have_failed() -> None:
    down = ConnectFailed("refused")
    transport = FakeTransport(a=[ok(), ok(), down], b=[ok(), down], c=[ok()])
    names, clock = Names((), (A, B), (C,)), Clock()
    session = session_of(transport, names, clock)
    with pytest.raises(errors.Unreachable, match="no endpoint: there is no record"):
        session.call("/x", {}, repeatable=True)
    assert session.endpoints == ()
    for _ in range(2):
        session.call("/x", {}, repeatable=True)
    session.rotate(A)
    clock.now_s += 60
    session.call("/x", {}, repeatable=True)
    assert (transport.asked, len(names.left)) == ("aab", 1), "one endpoint answers, so DNS is not asked"
    session.call("/x", {}, repeatable=False)
    assert (transport.asked, session.endpoints) == ("aabbac", (C,)), "the same call finds the new endpoint"


def test_the_endpoints_stay_while_dns_does_not_answer() -> None:
    transport = FakeTransport(a=[ConnectFailed("refused")] * 3 + [ok()])
    names, clock = Names((A,), (), ()), Clock()
    session = session_of(transport, names, clock)
    session.call("/x", {}, repeatable=True)
    assert session.endpoints == (A,)
    assert len(names.left) >= 1, "DNS is asked at most once a second"


def test_a_watch_finds_new_endpoints() -> None:
    transport = FakeTransport(
        a=[Stream(created(5), end=None)],
        b=[Stream(created(5), put_events(("k", "1", 6)), end=Stream.hold)],
    )
    names, clock = Names((A,), (B,)), Clock()
    session = session_of(transport, names, clock)
    assert session.preferred() == A
    clock.now_s += 60
    with Watch(session, {"key": "aw=="}, start_revision=0, idle_timeout_s=WAIT_S) as watch:
        assert next(watch).revision == 6
    assert (transport.asked, session.endpoints) == ("ab", (B,))
