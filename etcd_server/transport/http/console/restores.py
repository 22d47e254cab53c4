"""Tells the console which writes put the keys of a stopped rollout back.

`restore_plan.py` has no connection to the store. It names the reads that it lacks, the page repeats its
request with them, and the member makes them as the page's user. So the member keeps nothing between requests.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import NamedTuple

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.http.console.undos import Question

RANGE = "/etcdserverpb.KV/Range"
MOST_READS = 128
EXPECTED = 'expected the "reads" of the previous answer, or none'


class Read(NamedTuple):
    """A range of keys at a revision. Without ``end`` it is one key."""

    key: bytes
    end: bytes
    revision: int

    @classmethod
    def from_json(cls, fields: object) -> Read:
        """The reverse of ``to_json``. Raises ValueError."""
        match fields:
            case [str(key), str(end), int(revision)] if 0 <= revision < 1 << 63:
                return cls(b64decode(key), b64decode(end), int(revision))
        raise ValueError(EXPECTED)

    def to_json(self) -> tuple[str, str, int]:
        """Return the fields, with bytes in base64."""
        return b64encode(self.key).decode(), b64encode(self.end).decode(), self.revision

    def request(self) -> rpc_pb2.RangeRequest:
        """Return the request that makes this read."""
        return rpc_pb2.RangeRequest(key=self.key, range_end=self.end, revision=self.revision)


def parse_reads(question: Question, body: bytes) -> list[Read] | None:
    """Return the reads in a question's body, or at first that of the group; None if they are malformed."""
    listed = json.loads(body).get("reads", [])
    if not isinstance(listed, list) or len(listed) > MOST_READS:
        return None
    of_group = Read(f"{question.group}/".encode(), f"{question.group}0".encode(), 0)
    try:
        return [Read.from_json(each) for each in listed] or [of_group]
    except ValueError:
        return None


def input_of(reads: Sequence[Read], results: Sequence[bytes | EtcdError]) -> list[bytes]:
    """Return the process's input: for each read a line with the error or size, and then the response."""
    parts = []
    for read, result in zip(reads, results, strict=True):
        if isinstance(result, EtcdError):
            error, response = [int(result.code), result.text], b""
        else:
            error, response = None, result
        parts += [f"{json.dumps([read.to_json(), error, len(response)])}\n".encode(), response]
    return parts
