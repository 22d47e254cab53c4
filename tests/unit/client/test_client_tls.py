"""TLS: which servers the client trusts, and its own certificate."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_client import Client, Unreachable
from etcd_client.connection.refusals import _listed
from tests.limits import expiring
from tests.waiting import WAIT_S

OPENSSL = shutil.which("openssl")
ANSWER = b'{"header":{"revision":"7"},"count":"0"}'

pytestmark = pytest.mark.skipif(OPENSSL is None, reason="the openssl program is not installed")


def authority(folder: Path, name: str) -> Path:
    """Create a certificate authority; returns its certificate, with the key in the same folder."""
    _openssl(
        "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
        "-subj", f"/CN={name}", "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt",
    )  # fmt: skip
    return folder / f"{name}.crt"


def issued(folder: Path, name: str, ca: Path) -> tuple[str, str]:
    """A certificate for 127.0.0.1, issued by `ca`: (certificate, key)."""
    request, extensions = folder / f"{name}.csr", folder / f"{name}.ext"
    extensions.write_text("subjectAltName=IP:127.0.0.1\n")
    _openssl(
        "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
        "-subj", f"/CN={name}", "-keyout", folder / f"{name}.key", "-out", request,
    )  # fmt: skip
    _openssl(
        "x509", "-req", "-in", request, "-CA", ca, "-CAkey", ca.with_suffix(".key"), "-CAcreateserial",
        "-days", "2", "-extfile", extensions, "-out", folder / f"{name}.crt",
    )  # fmt: skip
    return str(folder / f"{name}.crt"), str(folder / f"{name}.key")


def _openssl(*arguments: str | Path) -> None:
    assert OPENSSL is not None
    subprocess.run([OPENSSL, *map(str, arguments)], check=True, capture_output=True, timeout=WAIT_S)


class TlsServer:
    """Answers every request with ANSWER, requires a client certificate, and records the names in them."""

    def __init__(self, folder: Path) -> None:
        self.ca = authority(folder, "ca")
        self.names: list[str] = []
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*issued(folder, "server", self.ca))
        context.load_verify_locations(self.ca)
        context.verify_mode = ssl.CERT_REQUIRED
        self._listener = context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True)
        self.url = f"https://127.0.0.1:{self._listener.getsockname()[1]}"
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while not self._closing.is_set():
            try:
                connection, _ = self._listener.accept()
            except OSError:
                # A failed handshake, or the end of the test, which the loop's condition checks.
                continue
            with connection:
                connection.settimeout(WAIT_S)
                shown: Any = connection.getpeercert()
                self.names.append(dict(pair for group in shown["subject"] for pair in group)["commonName"])
                read = b""
                while not read.endswith(b"}"):
                    read += connection.recv(65536)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(ANSWER), ANSWER))

    def close(self) -> None:
        self._closing.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join(WAIT_S)
        self._listener.close()
        assert not self._thread.is_alive()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[TlsServer]:
    made = TlsServer(tmp_path)
    yield made
    made.close()


def test_both_sides_verify_the_other(server: TlsServer, tmp_path: Path) -> None:
    certificate = issued(tmp_path, "me", server.ca)
    with Client(server.url, ca_file=str(server.ca), cert=certificate) as client:
        assert client.range("k").revision == 7
    assert server.names == ["me"]


def test_nothing_is_sent_to_a_server_that_cannot_be_verified(server: TlsServer, tmp_path: Path) -> None:
    certificate = issued(tmp_path, "me", server.ca)
    other = authority(tmp_path, "other")
    with (
        Client(server.url, ca_file=str(other), cert=certificate, timeout_s=expiring(3.0)) as client,
        pytest.raises(Unreachable, match="unknown issuer 'ca'"),
    ):
        client.put("k", "v")
    assert server.names == []


def test_the_names_in_a_foreign_certificate_stay_in_one_line() -> None:
    assert _listed(()) == "no host"
    assert _listed(("a",)) == "a"
    assert _listed(("a", "b", "c")) == "a, b and c"
    assert _listed(("a\nb" * 99, *"123456")).endswith(", 1, 2, 3, 4 and 2 more")
    assert "\n" not in _listed(("a\nb",))
