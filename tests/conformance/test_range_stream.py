"""KV.RangeStream compared with the answers of etcd 3.7.1, which are recorded here because the installed etcds
are older.

Each message is described by its keys and by the fields that only the last one has. Revisions are relative to
the start of the case.
"""

from __future__ import annotations

from typing import Any

import grpc
import pytest

from etcd_server.api.proto import rpc_pb2
from tests.conformance.lab import OURS, Lab
from tests.conformance.target import Target
from tests.waiting import WAIT_S

KEYS = 100
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}

CASES: dict[str, tuple[dict[str, Any], list[str]]] = {
    "all keys": (
        ALL,
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k11..k30 with 100 bytes",
            "40 keys, k31..k70 with 200 bytes",
            "29 keys, k71..k99 with 145 bytes, revision 102, count 99",
        ],
    ),
    "a limit inside a message": (
        {**ALL, "limit": 25},
        ["10 keys, k00..k09 with 50 bytes", "15 keys, k11..k25 with 75 bytes, revision 102, more, count 99"],
    ),
    "a limit at the end of a message": (
        {**ALL, "limit": 30},
        ["10 keys, k00..k09 with 50 bytes", "20 keys, k11..k30 with 100 bytes, revision 102, more, count 99"],
    ),
    "a limit of all keys": (
        {**ALL, "limit": 99},
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k11..k30 with 100 bytes",
            "40 keys, k31..k70 with 200 bytes",
            "29 keys, k71..k99 with 145 bytes, revision 102, count 99",
        ],
    ),
    "a limit above all keys": (
        {**ALL, "limit": 1000},
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k11..k30 with 100 bytes",
            "40 keys, k31..k70 with 200 bytes",
            "29 keys, k71..k99 with 145 bytes, revision 102, count 99",
        ],
    ),
    "a limit of one": ({**ALL, "limit": 1}, ["1 keys, k00..k00 with 5 bytes, revision 102, more, count 99"]),
    "one key": ({"key": b"k42"}, ["1 keys, k42..k42 with 5 bytes, revision 102, count 1"]),
    "a missing key": ({"key": b"x"}, ["0 keys, revision 102"]),
    "an empty interval": ({"key": b"k", "range_end": b"a"}, ["0 keys, revision 102"]),
    "from a key on": (
        {"key": b"k95", "range_end": b"\x00"},
        ["5 keys, k95..k99 with 25 bytes, revision 102, count 5"],
    ),
    "every key": (
        {"key": b"\x00", "range_end": b"\x00"},
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k11..k30 with 100 bytes",
            "40 keys, k31..k70 with 200 bytes",
            "29 keys, k71..k99 with 145 bytes, revision 102, count 99",
        ],
    ),
    "an earlier revision": (
        {**ALL, "revision": 100},
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k10..k29 with 100 bytes",
            "40 keys, k30..k69 with 200 bytes",
            "30 keys, k70..k99 with 150 bytes, revision 102, count 100",
        ],
    ),
    "an earlier revision with a limit": (
        {**ALL, "revision": 50, "limit": 12},
        ["10 keys, k00..k09 with 50 bytes", "2 keys, k10..k11 with 10 bytes, revision 102, more, count 50"],
    ),
    "only keys": (
        {**ALL, "keys_only": True},
        [
            "10 keys, k00..k09 with 0 bytes",
            "20 keys, k11..k30 with 0 bytes",
            "40 keys, k31..k70 with 0 bytes",
            "29 keys, k71..k99 with 0 bytes, revision 102, count 99",
        ],
    ),
    "only the number": ({**ALL, "count_only": True}, ["0 keys, revision 102, count 99"]),
    "only the number, with a limit": (
        {**ALL, "count_only": True, "limit": 5},
        ["0 keys, revision 102, count 99"],
    ),
    "only the number, earlier": (
        {**ALL, "count_only": True, "revision": 20},
        ["0 keys, revision 102, count 20"],
    ),
    "serializable": (
        {**ALL, "serializable": True, "limit": 3},
        ["3 keys, k00..k02 with 15 bytes, revision 102, more, count 99"],
    ),
    "ascending keys": (
        {**ALL, "limit": 2, "sort_order": "ASCEND"},
        ["2 keys, k00..k01 with 10 bytes, revision 102, more, count 99"],
    ),
    "descending keys": (
        {**ALL, "sort_order": "DESCEND"},
        ["UNIMPLEMENTED: RangeStream does not support custom sort orders"],
    ),
    "sorted by another field": (
        {**ALL, "sort_order": "ASCEND", "sort_target": "MOD"},
        ["UNIMPLEMENTED: RangeStream does not support custom sort orders"],
    ),
    "an unknown order": ({**ALL, "sort_order": 9}, ["INVALID_ARGUMENT: etcdserver: invalid sort option"]),
    "filtered by modification": (
        {**ALL, "min_mod_revision": 3},
        ["UNIMPLEMENTED: RangeStream does not support revision filters"],
    ),
    "filtered by creation": (
        {**ALL, "max_create_revision": 3},
        ["UNIMPLEMENTED: RangeStream does not support revision filters"],
    ),
    "a future revision": (
        {**ALL, "revision": 500},
        ["OUT_OF_RANGE: etcdserver: mvcc: required revision is a future revision"],
    ),
    "no key": ({"range_end": b"l"}, ["INVALID_ARGUMENT: etcdserver: key is not provided"]),
    "a negative revision": (
        {**ALL, "revision": -1000},
        [
            "10 keys, k00..k09 with 50 bytes",
            "20 keys, k11..k30 with 100 bytes",
            "40 keys, k31..k70 with 200 bytes",
            "29 keys, k71..k99 with 145 bytes, revision 102, count 99",
        ],
    ),
}


def prepare(target: Target) -> None:
    """k00 to k99 at revisions 1 to 100; k10 is deleted at 101, k20 written again at 102."""
    target.begin()
    for number in range(KEYS):
        target.call("KV/Put", rpc_pb2.PutRequest(key=b"k%02d" % number, value=b"value"))
    target.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k10"))
    target.call("KV/Put", rpc_pb2.PutRequest(key=b"k20", value=b"again"))


def messages(target: Target, options: dict[str, Any]) -> list[str]:
    """The messages of a stream, each as one line, and the error that ends it. The option `revision` is
    relative, too."""
    request = rpc_pb2.RangeRequest(**options)
    if request.revision > 0:
        request.revision += target.base
    call = target.channel.unary_stream(
        "/etcdserverpb.KV/RangeStream",
        request_serializer=rpc_pb2.RangeRequest.SerializeToString,
        response_deserializer=rpc_pb2.RangeStreamResponse.FromString,
    )
    told = []
    try:
        for message in call(request, timeout=WAIT_S):
            told.append(described(message.range_response, target.base))
    except grpc.RpcError as error:
        told.append(f"{error.code().name}: {error.details()}")
    return told


def described(response: rpc_pb2.RangeResponse, base: int) -> str:
    kvs = response.kvs
    parts = [f"{len(kvs)} keys"]
    if kvs:
        size = sum(len(kv.value) for kv in kvs)
        parts.append(f"{kvs[0].key.decode()}..{kvs[-1].key.decode()} with {size} bytes")
    if response.HasField("header"):
        header = response.header
        known = bool(header.cluster_id and header.member_id and header.raft_term)
        parts.append(f"revision {header.revision - base}" + ("" if known else " without identity"))
    if response.more:
        parts.append("more")
    if response.count:
        parts.append(f"count {response.count}")
    return ", ".join(parts)


@pytest.fixture(scope="module")
def target(lab: Lab) -> Target:
    found = lab.target(OURS)
    prepare(found)
    return found


@pytest.mark.parametrize("name", CASES)
def test_the_messages_are_those_of_etcd(target: Target, name: str) -> None:
    options, expected = CASES[name]
    assert messages(target, options) == expected
