"""Reads an entry or a txn of many puts as lists of their keys and values.

Python makes an object for each message that it touches, which takes a third of the time of applying a put.
Protobuf merges the occurrences of a message field that is not repeated. So with the types `PutColumns` of
command.proto, the parser itself collects each field of all puts in one list.

Source: https://protobuf.dev/programming-guides/encoding/#last-one-wins.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from etcd_server.api.proto import command_pb2, rpc_pb2

FEWEST_PUTS = 4
"""Fewer are read faster as a Batch."""
FEWEST_BYTES = 1024
"""A shorter entry is not examined, because that would delay the put of a single client."""
_FIRST_PUT = re.compile(rb"(\x08[\x80-\xff]*[\0-\x7f])?\x12[\x80-\xff]*[\0-\x7f]\x0a")
"""The proposal ID, and the start of a command that is a put. Other entries need not be parsed twice."""


class Puts(NamedTuple):
    """The commands of an entry, if all are puts without options and leases. Both lists have the same length.

    signer: (user, auth_revision) of all of them; None if they differ. data: the entry.
    """

    proposal_id: int
    keys: Sequence[bytes]
    values: Sequence[bytes]
    signer: tuple[str, int] | None
    data: bytes

    def commands(self) -> Sequence[command_pb2.Command]:
        """The same as messages."""
        return command_pb2.Batch.FromString(self.data).commands


def read_entry(data: bytes, count: int | None = None) -> command_pb2.Batch | Puts:
    """Parse the data of a NORMAL entry. count: its number of commands, if known. Raises DecodeError."""
    is_candidate = len(data) >= FEWEST_BYTES and _FIRST_PUT.match(data)
    return (is_candidate and _puts(data, count)) or command_pb2.Batch.FromString(data)


def puts_of_success(request: rpc_pb2.TxnRequest) -> command_pb2.PutColumns.Put | None:
    """The operations of `success`, if all are puts with a key, without options and leases, and if their lists
    line up.

    It is faster than the messages only for at least FEWEST_PUTS.
    """
    operations = command_pb2.TxnColumns.FromString(request.SerializeToString()).success
    put = operations.request_put
    is_plain = len(put.key) == len(request.success) and not operations.HasField("other") and _lines_up(put)
    return put if is_plain else None


def lists(put: command_pb2.PutColumns.Put) -> tuple[list[bytes], list[bytes]]:
    """The keys and values of puts whose lists line up."""
    keys = put.key[:]
    return keys, put.value[:] or [b""] * len(keys)


def _lines_up(put: command_pb2.PutColumns.Put) -> bool:
    """Protobuf omits an empty value, so all puts or none must have one."""
    has_options = put.lease or put.prev_kv or put.ignore_value or put.ignore_lease
    return not has_options and len(put.value) in (0, len(put.key))


def _puts(data: bytes, known_count: int | None) -> Puts | None:
    entry = command_pb2.PutColumns.FromString(data)
    commands = entry.commands
    put = commands.put
    count = len(put.key)
    if count < FEWEST_PUTS or commands.HasField("other") or not _lines_up(put):
        return None
    if (known_count or len(command_pb2.CommandCount.FromString(data).commands)) != count:
        return None
    users, revisions = commands.user[:], commands.auth_revision[:]
    is_of_one = len(users) == len(revisions) == count and len(set(users)) == len(set(revisions)) == 1
    signer = (users[0], revisions[0]) if is_of_one else None
    return Puts(entry.proposal_id, *lists(put), signer, data)
