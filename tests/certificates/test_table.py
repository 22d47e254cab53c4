"""Each certificate of the table, at each place that checks one."""

from __future__ import annotations

import http.client
import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from etcd_client.connection.over_requests import RequestsTransport
from etcd_client.connection.session import Backoff
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import ConnectFailed, Request
from etcd_server.config.tls import TlsFiles, TlsProtocols
from etcd_server.runtime.tls.certificates import listener_use
from etcd_server.transport import _wire
from tests.certificates import places
from tests.certificates.kinds import BOTH, KINDS, PYTHON, ROOT, WIRE, Kind, of_root
from tests.certificates.make import hosts, make
from tests.certificates.places import LOOPBACK, Asked, Server, presenting
from tests.integration.wire_support import Owner, owner
from tests.waiting import WAIT_S

PLAIN = KINDS[0]
NAME_OF_A_LIBRARY = re.compile(r"[a-z][A-Z][a-z]|[A-Z]{3}_[A-Z]{3}|_ssl\.c")
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.title)
AT_EACH_PLACE = (
    "plain",
    "expired",
    "unknown authority",
    "127.0.0.2 for 127.0.0.1",
    "*.etcd for a.etcd",
    "for any purpose",
    "for clients",
    "root renewed with other identifiers",
    "intermediate renewed with wider constraints",
)
"""One kind for each way through the verifier, which all places share."""
_links = count(1)


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[Owner, int]]:
    with owner() as served:
        served.wire.configure_tls("t", certificate=PLAIN.certificate, key=PLAIN.key)
        yield served, int(served.wire.listen("https://127.0.0.1:0", "secure", "t").rpartition(":")[2])


@pytest.fixture
def served(shared: tuple[Owner, int]) -> Owner:
    shared[0].events.clear()
    return shared[0]


@pytest.fixture
def port(shared: tuple[Owner, int]) -> int:
    return shared[1]


@pytest.fixture
def files(kind: Kind, tmp_path: Path) -> Path:
    kind.write(tmp_path / "kind")
    PLAIN.write(tmp_path / "plain")
    return tmp_path / "kind"


def is_served(port: int, context: ssl.SSLContext, host: str = LOOPBACK) -> bool:
    with closing(http.client.HTTPSConnection(host, port, context=context, timeout=WAIT_S)) as connection:
        connection._create_connection = lambda *_: socket.create_connection((LOOPBACK, port), WAIT_S)
        try:
            connection.request("GET", "/echo")
            return connection.getresponse().status == 200
        except (ssl.SSLError, ConnectionError):
            return False


def link_problem(served: Owner, url: str) -> str:
    """Why a link to `url` fails; empty if it is up."""
    served.wire.open_link(link := next(_links), [url], [])
    event = served.wait(lambda event: event[0] in (_wire.LINK_UP, _wire.LINK_DOWN) and event[1] == link)
    served.wire.close_link(link)
    return "" if event[0] == _wire.LINK_UP else str(event[2])


def assert_explained(reason: str, kind: Kind) -> None:
    sentence = reason.removeprefix("[SSL: CERTIFICATE_VERIFY_FAILED]")
    sentence = sentence.replace("keyCertSign", "").replace("serverAuth", "")
    assert kind.words in sentence and not NAME_OF_A_LIBRARY.search(sentence), reason


@each_kind
def test_at_a_listener(kind: Kind, files: Path, served: Owner, port: int) -> None:
    """The listeners for clients, members and metrics, and that of the gRPC proxy, are all `listener_use`."""
    own = files.with_name("plain")
    crl = f"{files}/crl" if kind.crl else ""
    given = TlsFiles(f"{own}/crt", f"{own}/key", trusted_ca_file=f"{files}/ca", crl_file=crl)
    listener_use(served.wire, "t", given, TlsProtocols()).load()
    context = presenting(ssl.PROTOCOL_TLS_CLIENT, files / "crt", files / "key")
    for number, context.maximum_version in enumerate((ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2), 1):
        assert is_served(port, context) == kind.is_accepted("client", WIRE)
        if kind.is_accepted("client", WIRE):
            assert served.wait_kind(_wire.HTTP, count=number)[6][2] == (kind.user or None)
        else:
            assert_explained(served.wait_kind(_wire.HANDSHAKE_REFUSED, count=number)[3], kind)


@each_kind
def test_on_a_link_to_a_member(kind: Kind, files: Path, served: Owner) -> None:
    name = None if kind.host == LOOPBACK else kind.host
    served.wire.configure_client_tls(ca=kind.trusted, crl=kind.crl or None, server_name=name)
    with closing(Server(presenting(ssl.PROTOCOL_TLS_SERVER, files / "crt", files / "key"))) as server:
        problem = link_problem(served, server.url)
    assert bool(server.received) == kind.is_accepted("server", WIRE), problem
    if not server.received:
        assert_explained(problem, kind)


@each_kind
def test_where_python_connects(kind: Kind, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A server that is refused receives no byte."""
    monkeypatch.setattr(Backoff, "next_s", lambda self: 10 * WAIT_S)  # A client gives up after one attempt.
    context = presenting(ssl.PROTOCOL_TLS_SERVER, files / "crt", files / "key")
    for place in places.PLACES if kind.title in AT_EACH_PLACE else places.FOR_EACH_KIND:
        # As in etcd, a client has no revocation list.
        if (kind.crl and place is not places.by_joining) or (
            kind.host != LOOPBACK and place in places.BY_URL_ONLY
        ):
            continue
        problem = ""
        with closing(Server(context)) as server:
            try:
                place(Asked(server, f"{files}/ca", f"{files}/crl" if kind.crl else "", kind.host))
            except Exception as error:
                problem = str(error)
        assert bool(server.received) == kind.is_accepted("server", PYTHON), f"{place.__name__}: {problem}"
        if not server.received:
            assert "certificate" in problem, f"{place.__name__}: {problem}"
            assert_explained(problem, kind)


@pytest.mark.parametrize(
    "kind",
    [kind for kind in KINDS if kind.go_accepts == BOTH and not kind.stricter],
    ids=lambda kind: kind.title,
)
def test_as_own_files_on_both_sides(kind: Kind, files: Path, served: Owner, port: int) -> None:
    own = {"certificate": kind.certificate, "key": kind.key, "ca": kind.trusted}
    served.wire.configure_tls("t", **own)
    served.wire.configure_client_tls(**own, server_name=kind.host)
    assert link_problem(served, f"https://{LOOPBACK}:{port}") == ""
    tls = Tls(f"{files}/ca", (f"{files}/crt", f"{files}/key"), kind.host)
    request = Request(f"https://{LOOPBACK}:{port}/echo", b"", WAIT_S, WAIT_S, method="GET")
    with closing(RequestsTransport(tls)) as transport:
        if kind.title == "*.etcd for a.etcd":  # decision 26 lists it.
            with pytest.raises(ConnectFailed, match=r"issue it again with the name a\.etcd"):
                transport.send(request)
            return
        with closing(transport.send(request)) as response:
            assert response.status == 200


@pytest.mark.parametrize("domain", ["db.example", "my_db.example"])
def test_the_underscore_is_named_if_the_server_is_a_listener(
    domain: str, tmp_path: Path, served: Owner, port: int
) -> None:
    wild = of_root("", BOTH, make("app", ROOT, hosts(f"*.{domain}")))
    wild.write(tmp_path / "kind")
    served.wire.configure_tls("t", certificate=wild.certificate, key=wild.key)
    request = Request(f"https://{LOOPBACK}:{port}/echo", b"", WAIT_S, WAIT_S, method="GET")
    with (
        closing(RequestsTransport(Tls(f"{tmp_path}/kind/ca", None, f"a_1.{domain}"))) as transport,
        pytest.raises(ConnectFailed, match=f"underscore; issue it again with the name a_1.{domain}"),
    ):
        transport.send(request)
