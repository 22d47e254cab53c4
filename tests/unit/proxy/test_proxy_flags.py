"""The command lines of the proxies, and the choice of a member."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_server.config.settings import ConfigError
from etcd_server.proxy import endpoints, grpc_proxy
from etcd_server.proxy.endpoints import Endpoint
from etcd_server.proxy.flags import parse


def members(*flags: str) -> list[Endpoint]:
    return endpoints.find(parse("gateway", ["start", *flags])[0])


def test_lists_are_joined_and_schemes_are_optional() -> None:
    found = members("--endpoints", "a:1,https://b:2/", "--endpoints=[::1]:3")
    assert found == [Endpoint("a", 1), Endpoint("b", 2, is_tls=True), Endpoint("::1", 3)]
    assert str(found[2]) == "[::1]:3"


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("--endpoints=", "expected at least one member"),
        ("--endpoints=host", "--endpoints: URL scheme"),
        ("--endpoints=unix:///run/a", "expected HOST:PORT"),
        ("--endpoints=localhost:23790", "is the proxy's own address"),
        ("--listen-addr=:2379", "is the proxy's own address"),
        ("--listen-addr=2379", "for --listen-addr: expected HOST:PORT"),
        ("--retry-delay=5", "expected a duration"),
        ("--insecure-discovery=perhaps", "expected true or false"),
        ("--name=a", "gateway: unrecognized arguments: --name=a"),
    ],
)
def test_refusals(flags: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        members(flags)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("--experimental-leasing-prefix=a", "Refused: writes that ignore"),
        ("--resolver-prefix=a", "expected both or none"),
        ("--resolver-prefix=a --resolver-ttl=1 --advertise-client-url=", "needs --advertise-client-url"),
        ("--max-send-bytes=0", "expected 1 to"),
        ("--dial-keepalive-time=-1s", "expected 0 to 500h"),
        ("--cert=a", "expected both or none"),
        ("--cacert=/missing", "cannot load /missing"),
        ("--trusted-ca-file=a", "must be provided"),
        ("--client-crl-file=a", "needs --trusted-ca-file"),
        ("--tls-min-version=TLS1.1", "unexpected TLS version"),
        ("--metrics-addr=https://127.0.0.1:0", "with https needs --cert-file"),
        ("--listen-addr=192.0.2.1:1", "192.0.2.1:1"),
    ],
)
def test_refusals_of_the_grpc_proxy(flags: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        grpc_proxy.run(parse("grpc-proxy", ["start", *flags.split()])[0])


@given(st.lists(st.sampled_from([*"a.:[]/-0@% é\0", "http://", "2379", "::1"])).map("".join))
def test_any_text_is_an_endpoint_or_refused(text: str) -> None:
    try:
        found = endpoints.endpoint(text)
    except ValueError:
        return
    assert found.host and 0 <= found.port < 2**16


def test_members_take_turns_within_the_lowest_priority() -> None:
    a, b, spare = Endpoint("a", 1), Endpoint("b", 1), Endpoint("spare", 1, priority=10)
    orders = [endpoints.in_order([spare, a, b], turn, Random(0)) for turn in range(3)]
    assert orders == [[a, b, spare], [b, a, spare], [a, b, spare]]


def test_members_are_drawn_by_weight() -> None:
    known, random = [Endpoint(str(weight), 1, weight=weight) for weight in (0, 1, 3)], Random(0)
    firsts = Counter(endpoints.in_order(known, turn, random)[0].weight for turn in range(2000))
    assert firsts[0] == 0 and 1400 < firsts[3] < 1600
