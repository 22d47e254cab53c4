"""`etcd-py gateway` before plain TCP servers, with a real name server. `test_proxies.py` has real members."""

from __future__ import annotations

import os
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests import proxies
from tests.live import assert_one_line
from tests.name_server import DOMAIN, PLAIN, TLS, NameServer, needs_dnsmasq
from tests.proxies import Proxy
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until


@contextmanager
def member(port: int, certificate: tuple[str, str] | None = None) -> Iterator[None]:
    """Reads to the end, then answers with its port and all that it has read."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError):
                if certificate is None:
                    self.request.sendall(b"%5d" % port + self.request.makefile("rb").read())
                    return
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(*certificate)
                with context.wrap_socket(self.request, server_side=True) as secure:
                    secure.sendall(b"%5d" % port)

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with Server(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def connect(gateway: Proxy) -> socket.socket:
    return socket.create_connection(("127.0.0.1", int(gateway.address.partition(":")[2])), WAIT_S)


def ask(gateway: Proxy, sent: bytes = b"") -> int | None:
    """The port of the member that answers."""
    with connect(gateway) as client:
        client.sendall(sent)
        client.shutdown(socket.SHUT_WR)
        answer = client.makefile("rb").read()
    assert answer[5:] == sent
    return int(answer[:5]) if answer else None


def test_members_take_turns_fail_and_return(tmp_path: Path) -> None:
    a, b = free_ports(2)
    flags = (f"--endpoints=127.0.0.1:{a},http://127.0.0.1:{b}", "--retry-delay=50ms")
    with member(a), Proxy("gateway", tmp_path, *flags) as gateway:
        assert {ask(gateway, os.urandom(3_000_000)) for _ in range(2)} == {a}
        assert gateway.log().count("deactivated endpoint") == 1
        with member(b):
            wait_until(lambda: '"activated"' in gateway.log(), "the probe")
            assert {ask(gateway), ask(gateway)} == {a, b}
        idle = connect(gateway)  # it does not delay the end
    idle.close()


def test_clients_that_have_sent_all_get_late_answers(tmp_path: Path) -> None:
    """So many connections make the gateway's garbage collector run while the first ones wait."""
    (port,) = free_ports(1)
    with (
        socket.create_server(("127.0.0.1", port)) as slow_member,
        Proxy("gateway", tmp_path, f"--endpoints=127.0.0.1:{port}") as gateway,
        ExitStack() as opened,
    ):
        slow_member.settimeout(WAIT_S)
        pairs = []
        for _ in range(100):
            client = opened.enter_context(connect(gateway))
            client.shutdown(socket.SHUT_WR)
            served = opened.enter_context(slow_member.accept()[0])
            served.settimeout(WAIT_S)
            assert served.recv(1) == b""
            pairs.append((client, served))
        for client, served in pairs:
            served.sendall(b"!")
            assert client.recv(1) == b"!"


@needs_dnsmasq
def test_dns_is_queried_again_when_no_member_is_left(tmp_path: Path) -> None:
    first, spare, later = free_ports(3)
    with NameServer() as names:
        names.serve(f"{PLAIN},localhost,{first},0", f"{PLAIN},localhost,{spare},10")
        flags = (f"--discovery-srv={DOMAIN}", "--insecure-discovery", "--retry-delay=1h")
        with Proxy("gateway", tmp_path, *flags, environment=names.variable) as gateway:
            with member(spare):
                with member(first):
                    assert {ask(gateway) for _ in range(3)} == {first}
                assert ask(gateway) == spare
            assert ask(gateway) is None
            with member(first):
                assert ask(gateway) == first
            names.serve(f"{PLAIN},localhost,{later}")
            with member(later):
                wait_until(lambda: ask(gateway) == later, "the new record")


@needs_dnsmasq
def test_members_from_dns_need_a_certificate_for_the_domain(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    good, forged = free_ports(2)
    flags = (f"--discovery-srv={DOMAIN}", f"--trusted-ca-file={issuer.ca}")
    with NameServer() as names, member(forged, issuer.issue("forged")):
        names.serve(f"{TLS},localhost,{good}", f"{TLS},localhost,{forged}")
        done = subprocess.run(
            proxies.command("gateway", *flags),
            env=os.environ | names.variable, capture_output=True, text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
        assert done.returncode == 1
        assert_one_line(done.stderr, f"no member has shown a certificate for {DOMAIN}")
        with (
            member(good, issuer.issue("good", hosts=(DOMAIN,))),
            Proxy("gateway", tmp_path, *flags, environment=names.variable) as gateway,
        ):
            for _ in range(2):
                with issuer.context().wrap_socket(connect(gateway), server_hostname=DOMAIN) as client:
                    assert int(client.recv(5)) == good
