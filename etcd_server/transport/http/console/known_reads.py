"""A transport for the client library that answers from reads which a member has made. It does no I/O."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Mapping, Sequence
from typing import Any

from google.protobuf.json_format import MessageToDict

from etcd_client.connection.transport import Answer, Request
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.http.console.restores import Read

Result = rpc_pb2.RangeResponse | tuple[int, str]
"""A response, or the code and the text of an error."""


class UnknownReadsError(Exception):
    """The member has not made these ``reads`` yet."""

    def __init__(self, reads: Sequence[Read]) -> None:
        super().__init__()
        self.reads = reads


class KnownReads:
    """Serves ranges, and transactions of ranges, as a store that stands still at ``revision``."""

    def __init__(self, results: Mapping[Read, Result], revision: int) -> None:
        self._results = results
        self._revision = revision

    def send(self, request: Request) -> Answer:
        """Answer as the JSON gateway does. Raises UnknownReadsError."""
        is_txn = request.url.endswith("/v3/kv/txn")
        if not is_txn and not request.url.endswith("/v3/kv/range"):
            return Answer(404, b"Not Found")
        body = json.loads(request.body)
        ranges = [each["request_range"] for each in body["success"]] if is_txn else [body]
        reads = [self._read_of(each) for each in ranges]
        results = {read: result for read in reads if (result := self._find(read)) is not None}
        if unknown := [read for read in reads if read not in results]:
            raise UnknownReadsError(unknown)

        header, answers = {"revision": self._revision}, []
        for read in reads:
            result = results[read]
            if isinstance(result, tuple):
                return Answer(400, json.dumps({"code": result[0], "message": result[1]}).encode())
            found = [kv for kv in result.kvs if read.key <= kv.key < _end_of(read)]
            kvs = [MessageToDict(kv, preserving_proto_field_name=True) for kv in found]
            answers.append({"header": header, "kvs": kvs, "count": len(kvs)})
        txn = {
            "header": header,
            "succeeded": True,
            "responses": [{"response_range": each} for each in answers],
        }
        return Answer(200, json.dumps(txn if is_txn else answers[0]).encode())

    def close(self) -> None:
        """Do nothing: there is no connection."""

    def _read_of(self, body: Mapping[str, Any]) -> Read:
        key, end = (b64decode(body.get(name, "")) for name in ("key", "range_end"))
        return Read(key, end, int(body.get("revision", 0)) or self._revision)

    def _find(self, wanted: Read) -> Result | None:
        """Return the response to a read that covers the wanted keys, or the error of exactly that read."""
        for read, result in self._results.items():
            is_covered = read.key <= wanted.key and _end_of(wanted) <= _end_of(read)
            if is_covered and read.revision == wanted.revision and not isinstance(result, tuple):
                return result
        return self._results.get(wanted)


def _end_of(read: Read) -> bytes:
    return read.end or read.key + b"\0"
