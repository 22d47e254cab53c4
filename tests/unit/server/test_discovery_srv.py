"""The first members of a cluster from DNS SRV records."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from etcd_server.config.settings import Config, load, parse_command_line
from etcd_server.startup.bootstrap import BootstrapError
from etcd_server.startup.discovery.srv import with_members_from_dns

SECURE, PLAIN = "_etcd-server-ssl._tcp.example.com", "_etcd-server._tcp.example.com"
ADDRESSES = {"m1.example.com": "10.0.0.1", "m2.example.com": "10.0.0.2", "10.0.0.1": "10.0.0.1"}
Records = Mapping[str, Sequence[tuple[str, int]]]


def found(records: Records, *arguments: str) -> Config:
    given = ["--name=a", "--discovery-srv=example.com", "--initial-advertise-peer-urls=http://10.0.0.1:2380"]
    config = load(parse_command_line([*given, *arguments]), {}).config

    def look_up(name: str) -> Sequence[tuple[str, int]]:
        if name not in records:
            raise LookupError(f"{name}: there is none")
        return records[name]

    return with_members_from_dns(config, look_up, ADDRESSES.__getitem__)


def test_this_member_is_found_by_its_address() -> None:
    config = found({PLAIN: [("m2.example.com.", 2380), ("m1.example.com.", 2380)]})
    assert config.initial_cluster == "0=http://m2.example.com:2380,a=http://m1.example.com:2380"


def test_members_with_tls_and_a_suffix() -> None:
    config = found(
        {"_etcd-server-ssl-x._tcp.example.com": [("m1.example.com.", 2380)]},
        "--discovery-srv-name=x",
        "--initial-advertise-peer-urls=https://m1.example.com:2380",
    )
    assert config.initial_cluster == "a=https://m1.example.com:2380"


@pytest.mark.parametrize(
    ("flags", "name"), [((), "example.com"), (("--peer-trusted-ca-file=ca",), ""), (("--peer-auto-tls",), "")]
)
def test_only_public_authorities_must_name_the_domain(flags: tuple[str, ...], name: str) -> None:
    assert found({PLAIN: [("m1.example.com.", 2380)]}, *flags).peer_tls.server_name == name


@pytest.mark.parametrize(
    ("records", "text"),
    [
        ({}, f"{SECURE}: there is none; {PLAIN}: there is none"),
        ({PLAIN: [("m2.example.com.", 2380)]}, 'cannot find local etcd member "a" in SRV records'),
        ({SECURE: [("m1.example.com.", 2380)]}, "has another scheme than"),
    ],
)
def test_unusable_records(records: Records, text: str) -> None:
    with pytest.raises(BootstrapError) as caught:
        found(records)
    assert text in str(caught.value) and "\n" not in str(caught.value)
