"""Forms of /v2/keys that http clients rarely send. The usual ones are compared with etcd
(tests/conformance/test_keys_v2.py)."""

import pytest

from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.transport.answers import Request
from etcd_server.transport.connections import Connection
from etcd_server.transport.http.v2.keys import parse, redirect
from etcd_server.transport.port import CLIENT

FORM = ("content-type", "application/x-www-form-urlencoded")
NOW_NS = 1_800_000_000 * 10**9


def put(query: str = "", body: bytes = b"", path: str = "/v2/keys/a") -> Request:
    return Request("PUT", path, query, [FORM], body, Connection(CLIENT), 0.0)


@pytest.mark.parametrize(
    ("query", "body", "value"),
    [
        ("value=é\u0663", b"", "é\u0663"),
        ("value=%C3%A9+b", b"", "é b"),
        ("value=2", b"value=1", "1"),
        ("", "value=é".encode(), "é"),
        ("", b"value=\xe2\x80%ff", "\ufffd" * 3),
        ("", b"&&x=%00&value=a=b", "a=b"),
    ],
)
def test_values(query: str, body: bytes, value: str) -> None:
    assert parse(put(query, body), NOW_NS) == (
        V2Request(method=V2Request.PUT, path="/a", value=value, time_ns=NOW_NS),
        False,
    )


def test_huge_numbers() -> None:
    """As in Go, whose time is an int64, so that a huge TTL ends in the past."""
    assert parse(put("ttl=5"), NOW_NS)[0].expires_ns == NOW_NS + 5 * 10**9
    assert parse(put("ttl=18446744073709551615"), NOW_NS)[0].expires_ns == NOW_NS - 10**9
    assert parse(put("prevIndex=" + "0" * 9000 + "7"), NOW_NS)[0].prev_index == 7
    with pytest.raises(V2Refusal):
        parse(put("ttl=1" + "0" * 400), NOW_NS)


def test_a_redirect_keeps_the_query_in_ascii() -> None:
    request = Request("GET", "/v2/keys//a", "a=%00&b=\u0663&c=%", *put()[3:])
    assert dict(redirect(request).headers)["Location"] == "/v2/keys/a?a=%00&b=%D9%A3&c=%"


@pytest.mark.parametrize(
    ("path", "location"),
    [("/v2/keys//a", "/v2/keys/a"), ("/v2/keys/a/../é/", "/v2/keys/%C3%A9/"), ("/v2/keys/a/./b?", None)],
)
def test_paths_that_are_not_clean(path: str, location: str | None) -> None:
    answer = redirect(put(path=path))
    assert answer is not None
    assert dict(answer.headers)["Location"] == (location or "/v2/keys/a/b%3F")
