"""The addresses from which requests to other members come. Nothing is sent."""

from __future__ import annotations

import pytest

from etcd_server.startup.sources import sources_toward

PEER = "https://127.0.0.9:2380"


@pytest.mark.parametrize(
    ("own_hosts", "expected"),
    [
        pytest.param(["127.0.0.2", "127.0.0.2"], ["127.0.0.2", None], id="a further address"),
        pytest.param(["127.0.0.1"], ["127.0.0.1"], id="the kernel's choice is tried once"),
        pytest.param(["localhost"], ["127.0.0.1"], id="a name"),
        pytest.param(["127.0.0.2", "0.0.0.0"], ["127.0.0.2", None], id="listening on all addresses"),
        pytest.param(["192.0.2.1", "127.0.0.2"], ["127.0.0.2", None], id="behind NAT"),
        pytest.param(["[::1]", "[::]", "0.0.0.0"], [None], id="another family"),
        pytest.param([], [None], id="no member"),
    ],
)
def test_own_addresses_come_first(own_hosts: list[str], expected: list[str | None]) -> None:
    assert sources_toward(PEER, [f"https://{host}:2380" for host in own_hosts]) == expected


def test_unix_sockets_have_no_source() -> None:
    assert sources_toward("unix://peer:1", ["http://127.0.0.2:2380"]) == [None]
    assert sources_toward(PEER, ["unix://own:1"]) == [None]
