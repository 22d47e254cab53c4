"""The JSON of random messages of every type of the gateway, compared with protobuf's json_format."""

import json
import random
from contextlib import suppress
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_server.api.methods import GATEWAY_PATHS
from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.transport.http.protojson import parse, values, written

KINDS = sorted(
    {kind for rpc in GATEWAY_PATHS.values() for kind in (rpc.request, rpc.response)},
    key=lambda kind: kind.DESCRIPTOR.full_name,
)
SCALARS: dict[int, st.SearchStrategy[Any]] = {
    3: st.integers(-(2**63), 2**63 - 1),
    4: st.integers(0, 2**64 - 1),
    8: st.booleans(),
    9: st.text(st.characters(exclude_categories=["Cs"]), max_size=8),
    12: st.binary(max_size=8),
    13: st.integers(0, 2**32 - 1),
}


@st.composite
def messages(draw: st.DrawFn, kind: type[Message], depth: int = 4) -> Message:
    message = kind()
    for field in kind.DESCRIPTOR.fields:
        if not draw(st.booleans()):
            continue
        one: st.SearchStrategy[Any]
        if field.message_type is not None:
            if depth == 0:
                continue
            inner = type(getattr(message, field.name)) if not field.is_repeated else None
            inner = inner or type(getattr(kind(), field.name).add())
            one = messages(inner, depth - 1)
        elif field.enum_type is not None:
            one = st.sampled_from([value.number for value in field.enum_type.values] + [77])
        else:
            one = SCALARS[field.type]
        if field.is_repeated:
            getattr(message, field.name).extend(draw(st.lists(one, max_size=3)))
        elif field.message_type is not None:
            getattr(message, field.name).CopyFrom(draw(one))
        else:
            setattr(message, field.name, draw(one))
    return message


ANY = st.sampled_from(KINDS).flatmap(messages)


def json_of(message: Message) -> bytes:
    return written(type(message), [message.SerializeToString()])


@given(ANY)
@settings(max_examples=400, deadline=None)
def test_the_encoder_equals_that_of_protobuf(message: Message) -> None:
    expected = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(json_of(message)) == expected


@given(ANY, st.booleans())
@settings(max_examples=400, deadline=None)
def test_the_decoder_equals_that_of_protobuf_for_both_styles_of_names(
    message: Message, original: bool
) -> None:
    text = json_format.MessageToJson(message, preserving_proto_field_name=original)
    (value,) = values(text.encode())
    assert parse(type(message), value) == message


def test_parts_are_merged_as_by_a_parser() -> None:
    """The server joins its responses from parts, whose fields have any order and may be zero."""
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, mod_revision=number) for number in range(30_000)]
    parts = [
        rpc_pb2.RangeResponse(kvs=kvs[:20], count=1, header={"revision": 5}).SerializeToString(),
        b"\x18\x00\xf8\x01\x07",  # more is false, and an unknown field
        rpc_pb2.RangeResponse(kvs=kvs[20:], count=2, header={"cluster_id": 1}).SerializeToString(),
    ]
    assert written(rpc_pb2.RangeResponse, parts) == json_of(rpc_pb2.RangeResponse.FromString(b"".join(parts)))


@given(ANY, st.randoms(use_true_random=False))
@settings(max_examples=200, deadline=None)
def test_damaged_bytes_are_refused_or_give_json(message: Message, draw: random.Random) -> None:
    damaged = bytearray(message.SerializeToString())
    at = draw.randint(0, len(damaged))
    damaged[at : at + draw.randint(0, 2)] = draw.randbytes(draw.randint(1, 3))
    text = b"{}"
    with suppress(ValueError):
        text = written(type(message), [bytes(damaged)])
    assert isinstance(json.loads(text), dict)


@given(st.lists(ANY, max_size=4))
@settings(max_examples=100, deadline=None)
def test_messages_one_after_another(several: list[Message]) -> None:
    body = b"\n".join(json_of(message) for message in several)
    again = [parse(type(m), value) for m, value in zip(several, values(body), strict=True)]
    assert again == several


@given(ANY)
@settings(max_examples=100, deadline=None)
def test_the_output_is_valid_json_without_spaces(message: Message) -> None:
    text = json_of(message)
    assert json.dumps(json.loads(text), ensure_ascii=False, separators=(",", ":")).encode() == text
