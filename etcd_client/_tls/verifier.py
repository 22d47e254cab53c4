"""Opens TLS connections, also to servers whose valid certificates OpenSSL refuses in a handshake.

After a refusal the server's chain is read on a connection that sends nothing. If a library validates a path
of it (`paths.py`), that path is pinned: the next connections to the server trust nothing else.

Invariant: OpenSSL verifies certificate and name of each connection that is returned or that presents the
client's certificate, unless the user has turned verification off.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TypeVar

from etcd_client._tls import contexts
from etcd_client._tls.errors import refusal
from etcd_client._tls.server import Dial, Server
from etcd_client.certificates.fields import Certificate, readable

T = TypeVar("T")
Chain = tuple[bytes, ...]
"""The certificates that a server sends, in DER, its own first."""

_MOST_CHAINS = 9
"""For one address. Behind a load balancer, each member has a certificate of its own."""
_SECURITY_LEVEL = 2
"""The level of OpenSSL whose sizes of keys and hashes `paths.py` requires."""


@dataclass(frozen=True, slots=True)
class _Pin:
    """The validated chains of a server, and what a handshake with it uses until one of them expires."""

    chains: tuple[Chain, ...]
    context: ssl.SSLContext
    name: str
    expires: datetime


class Verifier:
    """Opens verified connections with one version of the files. Thread-safe.

    objection: gets the certificates of a server that `connect` has verified; a sentence refuses them.
    """

    def __init__(self, ca_file: str | None, *, insecure: bool = False) -> None:
        """Raises ValueError with the file and the reason if one cannot be used."""
        self._cert: tuple[str, str] | None = None
        self._trusted = [] if ca_file is None else contexts.read_ca_file(ca_file)
        self._pins: dict[Server, _Pin] = {}
        self.objection: Callable[[Sequence[Certificate]], str] | None = None
        if insecure:
            self._context = contexts.unverified()
        elif ca_file is None:
            self._context = contexts.trusting_the_system()
        else:
            self._context = contexts.trusting(self._trusted)

    @property
    def context(self) -> ssl.SSLContext:
        """The context for ordinary certificates."""
        return contexts.adapt_to_patch(self._context)

    def present(self, certificate: str, key: str) -> None:
        """Load the client's certificate, before the first connection. Raises ValueError."""
        self._cert = (certificate, key)
        has_cas = self.context.verify_mode == ssl.CERT_REQUIRED
        contexts.present(self.context, certificate, key, issuers=() if has_cas else self._trusted)

    def connect(self, server: Server, dial: Dial, protocols: Sequence[str] = ()) -> ssl.SSLSocket:
        """Return a verified connection. protocols: for ALPN, the same in each call. Raises OSError."""

        def handshake(context: ssl.SSLContext, name: str) -> ssl.SSLSocket:
            context.set_alpn_protocols(protocols)
            with dial() as plain:
                return context.wrap_socket(plain, server_hostname=name)

        try:
            secured = handshake(*self._context_and_name(server))
        except ssl.SSLCertVerificationError as error:
            pin = self._pin(server, dial, error)
            secured = handshake(pin.context, pin.name)
        if sentence := self._objection_to(secured):
            secured.close()
            raise refusal(sentence)
        return secured

    async def connect_async(
        self, server: Server, timeout_s: float, attempt: Callable[[ssl.SSLContext, str], Awaitable[T]]
    ) -> T:
        """As `connect`, for asyncio. attempt: connects with a context and the name to verify."""
        import asyncio  # A slow import for programs that do not use it.

        try:
            return await attempt(*self._context_and_name(server))
        except ssl.SSLCertVerificationError as error:
            pin = await asyncio.to_thread(self._pin, server, server.dialer(timeout_s), error)
        return await attempt(pin.context, pin.name)

    def _context_and_name(self, server: Server) -> tuple[ssl.SSLContext, str]:
        pin = self._pins.get(server)
        if pin is not None and datetime.now(UTC) <= pin.expires:
            return contexts.adapt_to_patch(pin.context), pin.name
        return self.context, server.name

    def _objection_to(self, secured: ssl.SSLSocket) -> str:
        if self.objection is None:
            return ""
        chain = _sent_chain(secured)
        certificates = list(readable(chain))
        if not certificates or certificates[0].der != chain[0]:
            return "it cannot be read"
        return self.objection(certificates)

    def _pin(self, server: Server, dial: Dial, error: ssl.SSLCertVerificationError) -> _Pin:
        """Pin the certificates of a server that OpenSSL has refused, or raise why they are not valid."""
        # A slow import; refusals are rare.
        from etcd_client._tls.paths import cause_in_issuers, cause_in_name, valid_path, ways_to_pin

        former = self._pins.pop(server, None)
        if self.context.security_level > _SECURITY_LEVEL:
            raise error  # A pin would exempt the CAs from the system's crypto policy.
        if not (first := read_chain(dial, server.name)):
            raise error
        trusted = dict.fromkeys([ca.der for ca in self._trusted] or contexts.read_system_cas())
        now = datetime.now(UTC)
        paths = {first: valid_path(first, trusted, server.name, now)}
        others = [*_further_chains(dial, server.name, first), *(former.chains if former else ())]
        for chain in list(dict.fromkeys(others))[:_MOST_CHAINS]:
            with suppress(ssl.SSLCertVerificationError):
                paths[chain] = valid_path(chain, trusted, server.name, now)

        expires = min(certificate.not_after for path in paths.values() for certificate in path)
        for name, pinned in ways_to_pin(list(paths.values()), server.name):
            # A listener of etcd-py refuses a handshake that asks for a name with a star.
            if name.startswith("*") and not read_chain(dial, name):
                raise refusal(
                    cause_in_name(paths[first][0], server.name)
                    or f"its wildcard {name!a} is too wide; issue it again with the name {server.name}"
                )
            context = contexts.pinning(pinned)
            if _is_accepted(dial, context, name):
                self._present_again(context)
                pin = self._pins[server] = _Pin(tuple(paths), context, name, expires)
                return pin
        raise refusal(
            cause_in_issuers(paths[first])
            or cause_in_name(paths[first][0], server.name)
            or "OpenSSL refuses its chain; issue it and its CAs again with the usage for servers, "
            "and let the server send only the CAs that it needs"
        )

    def _present_again(self, context: ssl.SSLContext) -> None:
        if self._cert is not None:
            try:
                contexts.present(context, *self._cert, issuers=self._trusted)
            except ValueError as problem:
                raise refusal(f"it needs a second handshake, for which a file fails: {problem}") from None


def _is_accepted(dial: Dial, context: ssl.SSLContext, name: str) -> bool:
    """Whether OpenSSL accepts the server's certificate with this context. Raises OSError."""
    with dial() as plain:
        try:
            context.wrap_socket(plain, server_hostname=name).close()
        except (ssl.SSLError, ConnectionError) as error:  # The server may miss the client's certificate.
            return not isinstance(error, ssl.SSLCertVerificationError)
    return True


def read_chain(dial: Dial, name: str) -> Chain:
    """Return what a server presents, unverified, or nothing. No data and no certificate is sent."""
    context = contexts.unverified()
    with (
        suppress(OSError),
        dial() as plain,
        context.wrap_socket(plain, server_hostname=name, do_handshake_on_connect=False) as secured,
    ):
        # In TLS 1.2 a server that requires a client certificate refuses now, after it has sent its own.
        with suppress(OSError):
            secured.do_handshake()
        return _sent_chain(secured)
    return ()


def _further_chains(dial: Dial, name: str, first: Chain) -> list[Chain]:
    """Read chains until one repeats: a load balancer gives each connection to another member."""
    seen = [first]
    while len(seen) < _MOST_CHAINS and (chain := read_chain(dial, name)) and chain not in seen:
        seen.append(chain)
    return seen[1:]


def _sent_chain(secured: ssl.SSLSocket) -> Chain:
    # SSLSocket has this method from Python 3.13 on; the object below has it in every version used.
    chain = secured._sslobj.get_unverified_chain() or ()  # type: ignore[attr-defined]
    return tuple(ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain)
