"""One listener of the wire for connections with and without TLS."""

from __future__ import annotations

import socket
from pathlib import Path

import grpc
import pytest

from etcd_server.transport import _wire
from etcd_server.transport._wire import WireError
from tests.integration.wire_support import ECHO, owner, read_to_end
from tests.limits import expiring
from tests.tls import Issuer
from tests.waiting import WAIT_S


@pytest.mark.parametrize("schemes", [("http", "https"), ("https", "http"), ("unix", "unixs")])
def test_both_schemes_on_one_address(tmp_path: Path, schemes: tuple[str, str]) -> None:
    issuer, is_unix = Issuer(tmp_path), "unix" in schemes
    certificate, key = (Path(path).read_bytes() for path in issuer.issue("server"))
    with owner() as served:
        served.wire.configure_tls("t", certificate=certificate, key=key)
        wanted = f"{tmp_path}/s" if is_unix else "127.0.0.1:0"
        address = served.wire.listen(f"{schemes[0]}://{wanted}", "both", "t").partition("://")[2]
        second = f"{schemes[1]}://{address}"
        with pytest.raises(WireError, match="in use"):
            served.wire.listen(second, "of another kind", "t")
        assert served.wire.listen(second, "both", "t") == second
        with pytest.raises(WireError, match="in use"):
            served.wire.listen(second, "both", "t")

        target = f"unix://{address}" if is_unix else address
        credentials = grpc.ssl_channel_credentials(Path(issuer.ca).read_bytes())
        secure = grpc.secure_channel(target, credentials, [("grpc.ssl_target_name_override", "127.0.0.1")])
        for channel, is_tls in ((grpc.insecure_channel(target), False), (secure, True)):
            message = str(is_tls).encode()
            with channel:
                assert channel.unary_unary(ECHO)(message, timeout=WAIT_S) == message
            assert served.wait_kind(_wire.CALL, count=1 + is_tls)[4][3] is is_tls


def test_a_silent_client_is_closed(tmp_path: Path) -> None:
    certificate, key = (Path(path).read_bytes() for path in Issuer(tmp_path).issue("server"))
    with owner(header_timeout_s=expiring(0.1)) as served:
        served.wire.configure_tls("t", certificate=certificate, key=key)
        served.wire.listen(f"https://{served.target}", "clients", "t")
        with socket.create_connection(served.address, timeout=WAIT_S) as client:
            assert read_to_end(client) == b""
        served.wait_statistic("connections_open", lambda count: count == 0)
