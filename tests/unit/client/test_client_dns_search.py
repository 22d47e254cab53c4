"""SRV records are looked up with the search domains of resolv.conf, in the order of Go's resolver."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import dns.resolver
import pytest

from etcd_client.connection.srv import DNS_SERVER, NoTarget, Srv, look_up
from tests.name_server import DOMAIN, NameServer, needs_dnsmasq
from tests.waiting import WAIT_S

pytestmark = needs_dnsmasq
Configure = Callable[[str], None]


@pytest.fixture(scope="module")
def name_server() -> Iterator[NameServer]:
    with NameServer() as server:
        server.serve(
            f"_s._tcp.etcd.b.{DOMAIN},short,1",
            f"_more._s._tcp.etcd.a.{DOMAIN},other,1",  # the name above it exists, but has no record
            f"_s._tcp.{DOMAIN},absolute,1",
            f"_s._tcp.{DOMAIN}.b.{DOMAIN},searched,1",
            f"_etcd-client-ssl._tcp.etcd.b.{DOMAIN},member,2379",
        )
        yield server


@pytest.fixture
def configure(name_server: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Configure:
    def use(lines: str) -> None:
        path = tmp_path / "resolv.conf"
        path.write_text(f"nameserver 127.0.0.1\n{lines}\n")
        resolver = dns.resolver.Resolver(str(path))
        resolver.port = name_server.port
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)

    monkeypatch.delenv(DNS_SERVER, raising=False)
    return use


@pytest.mark.parametrize(
    ("lines", "domain", "host"),
    [
        (f"search b.{DOMAIN}", "etcd", "short"),
        (f"domain b.{DOMAIN}", "etcd", "short"),
        (f"search refused.test none.{DOMAIN} a.{DOMAIN} b.{DOMAIN}\noptions ndots:5", "etcd", "short"),
        (f"search b.{DOMAIN}\noptions ndots:3", DOMAIN, "absolute"),
        (f"search b.{DOMAIN}\noptions ndots:4", DOMAIN, "searched"),
        (f"search b.{DOMAIN}\noptions ndots:5", f"{DOMAIN}.", "absolute"),
        (f"search . a.{DOMAIN}\noptions ndots:5", DOMAIN, "absolute"),
    ],
)
def test_the_first_name_with_a_record_counts(
    configure: Configure, lines: str, domain: str, host: str
) -> None:
    configure(lines)
    assert [target.host for target in look_up(f"_s._tcp.{domain}", WAIT_S)] == [host]


def test_clients_find_a_short_domain(configure: Configure) -> None:
    configure(f"search b.{DOMAIN}")
    assert list(Srv("etcd").targets(WAIT_S)) == ["https://member:2379"]


def test_errors_name_what_was_tried(configure: Configure) -> None:
    record = f"_none._tcp.{DOMAIN}"
    configure(f"search b.{DOMAIN}")
    with pytest.raises(NoTarget, match=f"^there is no SRV record {record} or {record}.b.{DOMAIN}$"):
        look_up(record, WAIT_S)
    configure("search refused.test")
    with pytest.raises(LookupError, match=f"^SRV {record}.refused.test: refused"):
        look_up(record, WAIT_S)
