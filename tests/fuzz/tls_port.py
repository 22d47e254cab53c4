"""A port with TLS: damaged handshakes, records and requests of clients with and without certificates."""

from __future__ import annotations

import random
import socket
import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from etcd_client.certificates.issue import Use
from tests.fuzz import http1, http2
from tests.fuzz.http1 import damaged
from tests.fuzz.member import FuzzedMember
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

PATIENCE_S = 0.05
MAX_FLIGHTS = 5


class TlsPort(FuzzedMember):
    """The target; the other client uses a listener without TLS of the same member."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        [self._port] = free_ports(1)
        issuer = Issuer(folder)
        certificate, key = issuer.issue("server")
        urls = f"{self.server.url},https://127.0.0.1:{self._port}"
        self.server.add_flags("--listen-client-urls", urls, "--client-crl-file", issuer.crl)
        self.server.add_flags("--cert-file", certificate, "--key-file", key, "--trusted-ca-file", issuer.ca)
        identities = [None, issuer.issue("user", use=Use.USER), issuer.issue("expired", days=1)]
        self._contexts = [issuer.context(identity) for identity in identities]
        self._contexts += [issuer.context(identity) for identity in identities]
        for context in self._contexts[3:]:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        self._completed = 0

    def start(self) -> None:
        super().start()
        # Its connection attempts have a short time limit, which a busy machine may exceed.
        wait_until(lambda: self._witness.answers, "the other client is connected")

    def feed(self, draw: random.Random) -> tuple[str, object]:
        """One connection. Most of them break in one of the messages of the client."""
        if draw.random() < 0.2:
            text = draw.choice((http1.requests, http2.connection, lambda draw: draw.randbytes(300)))(draw)
            http1.exchange(self._port, text)
            return "no TLS", text
        number = draw.randrange(len(self._contexts))
        broken = draw.randrange(MAX_FLIGHTS)
        sent: list[bytes] = []
        self._handshake(self._contexts[number], broken, sent, draw)
        return f"flight {broken} damaged", (number, sent)

    def _handshake(
        self, context: ssl.SSLContext, broken: int, sent: list[bytes], draw: random.Random
    ) -> None:
        """A handshake and a request; the flight number `broken` is damaged."""
        received, to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context.wrap_bio(received, to_send, server_hostname="127.0.0.1")
        with socket.create_connection(("127.0.0.1", self._port), WAIT_S) as connection:
            connection.settimeout(PATIENCE_S)
            for flight in range(MAX_FLIGHTS):
                try:
                    # While it waits for the server, the client's message is in `to_send`.
                    with suppress(ssl.SSLWantReadError):
                        tls.do_handshake()
                        tls.write(http1.requests(draw))
                except ssl.SSLError:
                    return
                text = to_send.read()
                sent.append(damaged(draw, text) if flight == broken and text else text)
                try:
                    connection.sendall(sent[-1])
                    received.write(connection.recv(1 << 16))
                except OSError:
                    return
        self._completed += 1

    def numbers(self) -> Mapping[str, float]:
        return {**super().numbers(), "completed handshakes": self._completed}
