"""The wire serves a request whatever its `:authority` is, and reports the streams that it resets."""

from __future__ import annotations

import logging
import socket
import string
from collections.abc import Iterator
from random import Random

import grpc
import hpack
import pytest

from etcd_server.transport import _wire
from etcd_server.transport.grpc import Transport
from etcd_server.transport.guard import LINES_PER_MINUTE
from etcd_server.transport.port import CLIENT
from tests.integration.wire_support import (
    CHAT,
    ECHO,
    PREFACE,
    SETTINGS,
    Http2Client,
    Owner,
    frame,
    grpc_frame,
    grpc_headers,
    owner,
)
from tests.waiting import WAIT_S

HEADERS, CONTINUATION = 1, 9
END_STREAM, END_HEADERS, PADDED, PRIORITY = 1, 4, 8, 32
PROTOCOL_ERROR = 1
VALID = [
    b"a.example:2379",
    b"[::1]:2379",
    (string.ascii_letters + string.digits + "-._~!$&'()*+,;=").encode(),
]
OTHERS = [
    b"",
    b"#initially=[http://10.0.0.1:2379;10.0.0.2:2379]",
    b"ipv4:10.0.0.1:2379,10.0.0.2:2379",
    b"ipv6:[::1]:1,[::1]:2",
    b"http://a:1",
    b"/run/etcd.sock",
    b"%2Frun%2Fetcd.sock",
    b"a b",
    b"user@",
    "bücher.example".encode(),
    b"\xff\x00{^}",
    b"/" * 5000,  # larger than the dynamic table
]


@pytest.fixture(scope="module")
def served() -> Iterator[Owner]:
    with owner() as served:
        yield served


@pytest.mark.parametrize("authority", ["", "#initially=[http://a:1]", "#initially=[a:1;b:2]"])
def test_the_authorities_of_grpc_clients(served: Owner, authority: str) -> None:
    """Without the option, gRPC takes its target."""
    options = [("grpc.default_authority", authority)] if authority else []
    with grpc.insecure_channel(f"ipv4:{served.target},{served.target}", options) as channel:
        for message in (b"first", b"second"):
            assert channel.unary_unary(ECHO)(message, timeout=WAIT_S) == message


def frames_of(block: bytes, stream: int, draw: Random) -> bytes:
    """A request without a body, cut at random places."""
    cuts = sorted(draw.choices(range(len(block) + 1), k=draw.choice([0, 0, 1, 12])))
    parts = [block[begin:end] for begin, end in zip([0, *cuts], [*cuts, len(block)], strict=True)]
    flags = [END_STREAM, *[0] * len(cuts)]
    flags[-1] |= END_HEADERS
    if draw.random() < 0.3:
        parts[0], flags[0] = b"\x03" + bytes(5) + parts[0] + bytes(3), flags[0] | PADDED | PRIORITY
    kinds = [HEADERS, *[CONTINUATION] * len(cuts)]
    return b"".join(map(frame, kinds, flags, [stream] * len(parts), parts))


@pytest.mark.parametrize("seed", range(5))
def test_any_authority_in_any_form_leaves_the_other_headers_intact(served: Owner, seed: int) -> None:
    """One connection with changing authorities, as from a proxy, while the table fills and shrinks."""
    draw, encoder = Random(seed), hpack.Encoder()
    sent, expected = bytearray(PREFACE + SETTINGS), {}
    for stream in range(1, 600, 2):
        authority = draw.choice(VALID if stream == 1 else VALID + OTHERS)
        target = f"/echo?{seed}-{stream}"
        fields = [(f"x-{draw.randrange(9)}", "v" * draw.randrange(5)) for _ in range(draw.randrange(6))]
        pseudo = [(":method", "GET"), (":scheme", "http"), (":path", target)]
        headers: list[tuple[object, ...]] = [*draw.sample(pseudo, 3), *fields]
        headers.insert(draw.randrange(4), (":authority", authority, draw.random() < 0.2))
        if draw.random() < 0.03:
            encoder.header_table_size = draw.choice([0, 43, 200, 4096, 4096])
        sent += frames_of(encoder.encode(headers, huffman=draw.random() < 0.6), stream, draw)  # type: ignore[arg-type]
        expected[target] = sorted([*fields, ("host", authority.decode())] if authority in VALID else fields)
    with socket.create_connection(served.address, timeout=WAIT_S) as client:
        client.sendall(sent)
        served.wait(lambda event: event[0] == _wire.RESET or target in event)
    assert served.wire.statistics()["streams_reset_total"] == 0
    received = {each[3]: sorted(each[4]) for each in served.events if each[0] == _wire.HTTP}
    assert {target: received.get(target) for target in expected} == expected


@pytest.mark.parametrize("name", [b"\x0a:authority", b"\x88" + bytes.fromhex("b83b5339ec327d7f")])
def test_the_name_of_the_authority_may_be_spelled_out(served: Owner, name: bytes) -> None:
    target = b"/echo?" + name.hex().encode()
    start = b"\x82\x86\x04" + bytes([len(target)]) + target
    blocks = [b"\x40" + name + b"\x02/a", b"\xbe", b"\x7e\x01b", b"\xbe", b"\xbf"]
    with socket.create_connection(served.address, timeout=WAIT_S) as client:
        client.sendall(PREFACE + SETTINGS)
        for number, block in enumerate(blocks):
            client.sendall(frame(HEADERS, END_STREAM | END_HEADERS, 2 * number + 1, start + block))
        served.wait(lambda event: target.decode() in event, len(blocks))
    hosts = [dict(event[4]).get("host") for event in served.events if target.decode() in event]
    assert hosts == [None, None, "b", "b", None]


def test_each_reset_is_counted_and_some_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    transport = Transport([], 1000)
    port = int(transport.listen("http://127.0.0.1:0", CLIENT).rpartition(":")[2])
    try:
        with Http2Client(("127.0.0.1", port)) as client, caplog.at_level(logging.WARNING):
            # A complete answer before the end of the request is followed by a reset without an error.
            assert client.finish(client.request(grpc_headers(CHAT), end=False)).status[0] == 12
            for _ in range(100):
                assert client.call(ECHO, b"", ("connection", "close")).reset == PROTOCOL_ERROR
            transport.gather(WAIT_S)
            own_port = client.socket.getsockname()[1]
        assert transport.statistics()["streams_reset_total"] == 100
    finally:
        transport.close(0)
    assert caplog.messages == ["reset an HTTP/2 stream"] * LINES_PER_MINUTE
    fields = vars(caplog.records[0])
    assert (fields["remote-addr"], fields["stream"]) == (f"127.0.0.1:{own_port}", 3)
    assert fields["error"].startswith("PROTOCOL_ERROR")


def test_a_connection_that_is_ended_with_an_error_is_reported() -> None:
    with owner() as served, Http2Client(served.address) as client:
        assert client.call(ECHO, grpc_frame(b"")).status[0] == 0
        client.raw(frame(CONTINUATION, END_HEADERS, 1))
        _, listener, _, stream, reason = served.wait_kind(_wire.RESET)
        assert (listener, stream, reason.partition(":")[0]) == ("clients", 0, "PROTOCOL_ERROR")
