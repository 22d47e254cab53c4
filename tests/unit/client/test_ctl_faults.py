"""The code of a failed connection comes from what has happened on a real socket."""

import socket
import ssl
import threading
from contextlib import contextmanager, suppress
from socketserver import TCPServer

import pytest

from etcd_client.admin.gateway import call
from etcd_client.errors import EtcdError, Unreachable
from etcd_ctl.faults import Fault, fault_of
from etcd_ctl.settings import Settings
from tests.tls import Issuer
from tests.waiting import WAIT_S


@contextmanager
def hanging_up(context=None):
    """The address of a server that ends each connection, after the handshake if it has a context."""

    def handle(connection, *_):
        connection.settimeout(WAIT_S)
        with suppress(OSError):
            if context:
                context.wrap_socket(connection.dup(), server_side=True).close()
        with suppress(OSError):
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(4096):  # Unread bytes would turn the close into a reset.
                pass

    with TCPServer(("127.0.0.1", 0), handle) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def fault_at(url, **options):
    with Settings(url, **options).client() as client, pytest.raises(EtcdError) as caught:
        call(client, "Status", endpoint=url)
    return fault_of(caught.value)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_port_that_hangs_up(scheme):
    with hanging_up() as address:
        assert fault_at(f"{scheme}://{address}") is Fault.DROPPED


@pytest.mark.parametrize(
    ("certificate", "clients", "fault"),
    [
        ({"days": 1}, ssl.CERT_NONE, Fault.EXPIRED),
        ({"hosts": ("other.example",)}, ssl.CERT_NONE, Fault.CERTIFICATE),
        ({}, ssl.CERT_REQUIRED, Fault.CERTIFICATE),
    ],
)
def test_a_refused_certificate(tmp_path, certificate, clients, fault):
    issuer = Issuer(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=issuer.ca)
    context.load_cert_chain(*issuer.issue("server", **certificate))
    context.verify_mode = clients
    with hanging_up(context) as address:
        assert fault_at(f"https://{address}", ca_file=issuer.ca) is fault


def test_the_name_of_a_host_is_no_cause():
    assert fault_of(Unreachable("cannot connect: certificates.closed.example is unknown")) is Fault.OTHER
