"""The JSON gateway: RPCs as POST requests with JSON. It does no I/O.

`decode` converts a request to a `Call` (an RPC and its request messages) or to an error; the other functions
convert results to JSON. `api/methods.py` maps paths to RPCs; `protojson.py` converts messages. The format is
that of etcd 3.5.1 (grpc-gateway v1). Fields that etcd >= 3.6 has renamed are present under both names:

    unary        {...}, or {"error": text, "code": number, "message": text} with the status of the error
    streaming    {"result": {...}} in a line each; an error is a line too:
                 {"error": {"grpc_code", "http_code", "message", "http_status", "code"}}

The body of a streaming call holds its request messages, one JSON value after another. As in etcd, everything
after the first value of a unary call is ignored. An invalid value in a streaming body is an error only if it
is the first; otherwise the requests end before it. `websocket.py` uses this module for messages.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from itertools import chain, islice

from google.protobuf.message import Message

from etcd_server.api.errors import EtcdError, InvalidRequest, MessageTooLarge
from etcd_server.api.methods import GATEWAY_PATHS, Kind, Rpc
from etcd_server.services.turn.events import Response
from etcd_server.transport.answers import JSON, Headers, HttpAnswer, Request, error_text
from etcd_server.transport.http.protojson import (
    TooManyValues,
    WrongJson,
    dump,
    first_value,
    parse,
    values,
    written,
)

_RPCS = {
    path.replace("/v3/", prefix, 1): rpc
    for path, rpc in GATEWAY_PATHS.items()
    for prefix in ("/v3/", "/v3beta/")
}
_METADATA_PREFIX = "grpc-metadata-"
_BINARY_SUFFIX = "-bin"
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}(?:==)?|[A-Za-z0-9+/]{3}=?)?")
_TIMEOUT = re.compile(r"([0-9]{1,8})([HMSmun])")
_UNIT_S = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_FROM_GRPC = ("Grpc-Metadata-Content-Type", "application/grpc")


@dataclass(slots=True)
class Call:
    """A call of an RPC, decoded from JSON.

    requests: one message; for a streaming RPC any number, each parsed when it is taken from the iterator,
    which may raise EtcdError. metadata: the gRPC metadata, such as "authorization" and "hasleader".
    timeout_s: None means no limit.
    """

    rpc: Rpc
    requests: Iterable[Message]
    metadata: Mapping[str, str]
    timeout_s: float | None


def decode(request: Request, max_message_bytes: int) -> Call | HttpAnswer:
    """Convert a request to a call, or to an error.

    max_message_bytes: the limit of each message in protobuf encoding.
    """
    rpc = _RPCS.get(request.path)
    if rpc is None:
        return error_text(404, "Not Found")
    if request.method != "POST":
        return error_text(405, "Method Not Allowed")
    try:
        metadata, timeout_s = _read_headers(request.headers)
        requests = _requests(rpc, request.body, max_message_bytes)
    except EtcdError as error:
        return failure(error)
    return Call(rpc, requests, metadata, timeout_s)


def next_request(path: str, body: bytes, max_message_bytes: int) -> Message:
    """A further request of a stream, the first JSON value of `body`. Raises EtcdError."""
    rpc = _RPCS[path]
    try:
        return _limited(parse(rpc.request, first_value(body)), max_message_bytes)
    except WrongJson as wrong:
        raise InvalidRequest(f"request body: {wrong}") from None


def answer(rpc: Rpc, response: Response) -> HttpAnswer:
    """The answer to a unary call. response: the serialised message, or parts of it with whole fields."""
    parts = response if isinstance(response, tuple) else (response,)
    return HttpAnswer(200, [JSON, _FROM_GRPC], written(rpc.response, parts))


def failure(error: EtcdError) -> HttpAnswer:
    """The answer to a failed unary call."""
    fields = {"error": error.text, "code": int(error.code), "message": error.text}
    return HttpAnswer(error.http_status, [JSON], dump(fields))


STREAM_STATUS = 200
STREAM_HEADERS: Headers = [JSON, _FROM_GRPC]
"""Status and headers of a streamed answer. Like etcd, send them with the first message, not earlier."""


def frame(rpc: Rpc, response: bytes) -> bytes:
    """A message of a stream as one line."""
    return b'{"result":%b}\n' % written(rpc.response, (response,))


def error_frame(error: EtcdError) -> bytes:
    """The last line of a stream that ends with an error."""
    fields = {
        "grpc_code": int(error.code),
        "http_code": error.http_status,
        "message": error.text,
        "http_status": _phrase(error.http_status),
        "code": int(error.code),
    }
    return dump({"error": fields}) + b"\n"


def stream_failure(error: EtcdError) -> HttpAnswer:
    """The answer to a streaming call that failed before its first message."""
    return HttpAnswer(error.http_status, [JSON], error_frame(error))


def empty_stream() -> HttpAnswer:
    """The answer to a streaming call that ended without a message and without an error."""
    return HttpAnswer(200, [JSON], b"")


def _requests(rpc: Rpc, body: bytes, max_bytes: int) -> Iterable[Message]:
    """Parse the request messages in a body.

    Raises InvalidRequest or MessageTooLarge; like etcd, EtcdError with code UNKNOWN for an invalid first
    message of a stream.
    """
    if rpc.kind is Kind.BIDI:
        messages = _messages(rpc, body, max_bytes)
        return chain(list(islice(messages, 1)), messages)
    try:
        return (_limited(parse(rpc.request, first_value(body)), max_bytes),)
    except WrongJson as wrong:
        raise InvalidRequest(f"request body: {wrong}") from None


def _messages(rpc: Rpc, body: bytes, max_bytes: int) -> Iterator[Message]:
    """The messages of a stream, parsed one at a time, so that those before an error are used."""
    is_first = True
    try:
        for value in values(body):
            yield _limited(parse(rpc.request, value), max_bytes)
            is_first = False
    except TooManyValues as wrong:
        raise InvalidRequest(f"request body: {wrong}") from None
    except WrongJson as wrong:
        if is_first:
            raise EtcdError(f"request body: {wrong}") from None


def _limited(request: Message, max_bytes: int) -> Message:
    size_bytes = request.ByteSize()
    if size_bytes > max_bytes:
        raise MessageTooLarge(f"{MessageTooLarge.text} ({size_bytes} vs. {max_bytes})")
    return request


def _read_headers(headers: Sequence[tuple[str, str]]) -> tuple[dict[str, str], float | None]:
    """The gRPC metadata and the timeout in seconds that HTTP headers stand for.

    Raises InvalidRequest for an invalid timeout, and for binary metadata that is not base64.
    """
    metadata: dict[str, str] = {}
    timeout_s = None
    for name, value in headers:
        if name == "authorization":
            metadata.setdefault(name, value)
        elif "grpc-" not in name:
            continue
        elif name.startswith(_METADATA_PREFIX):
            if name.endswith(_BINARY_SUFFIX) and not _BASE64.fullmatch(value):
                raise InvalidRequest(f"invalid binary header {name}: expected base64")
            metadata.setdefault(name.removeprefix(_METADATA_PREFIX), value)
        elif name == "grpc-timeout" and value and timeout_s is None:
            timeout_s = _timeout_s(value)
    return metadata, timeout_s


def _timeout_s(value: str) -> float:
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        raise InvalidRequest(f"invalid grpc-timeout: {value}")
    return int(match[1]) * _UNIT_S[match[2]]


def _phrase(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:  # 499 is not a standard status
        return "Client Closed Request"
