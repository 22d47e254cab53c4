"""A client that does not read its RangeStream: the member's memory stays small, and it serves others."""

from __future__ import annotations

from pathlib import Path

import grpc

from etcd_server.api.proto import rpc_pb2
from tests.servers import EtcdPy, Server
from tests.waiting import WAIT_S

VALUES = 100
VALUE_BYTES = 1_000_000
MAX_GROWTH_BYTES = 45_000_000


def resident_bytes(server: Server) -> int:
    assert server.process is not None
    pages = Path(f"/proc/{server.process.pid}/statm").read_text().split()[1]
    return int(pages) * 4096


def test_a_slow_client_occupies_little_memory(tmp_path: Path) -> None:
    with EtcdPy(tmp_path) as server, grpc.insecure_channel(server.address) as channel:
        put = channel.unary_unary(
            "/etcdserverpb.KV/Put",
            request_serializer=rpc_pb2.PutRequest.SerializeToString,
            response_deserializer=rpc_pb2.PutResponse.FromString,
        )
        for number in range(VALUES):
            put(rpc_pb2.PutRequest(key=b"k%03d" % number, value=bytes(VALUE_BYTES)), timeout=WAIT_S)
        with grpc.insecure_channel(server.address) as slow:
            stream = slow.unary_stream(
                "/etcdserverpb.KV/RangeStream",
                request_serializer=rpc_pb2.RangeRequest.SerializeToString,
                response_deserializer=rpc_pb2.RangeStreamResponse.FromString,
            )
            everything = rpc_pb2.RangeRequest(key=b"k", range_end=b"l")
            # A client that reads at once fills the caches, which would be counted as memory of the slow one.
            assert (
                sum(len(message.range_response.kvs) for message in stream(everything, timeout=WAIT_S))
                == VALUES
            )
            before = resident_bytes(server)
            messages = stream(everything, timeout=WAIT_S)
            received = len(next(messages).range_response.kvs)
            for _ in range(200):
                put(rpc_pb2.PutRequest(key=b"other"), timeout=WAIT_S)
            assert resident_bytes(server) - before < MAX_GROWTH_BYTES
            received += sum(len(message.range_response.kvs) for message in messages)
            assert received == VALUES
