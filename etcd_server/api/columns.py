"""Reads an entry of many puts as lists of their keys, values and leases.

Python makes an object for each message that it touches, which takes a third of the time of applying a put.
Protobuf merges the occurrences of a message field that is not repeated. So with the types `PutColumns` of
command.proto, the parser itself collects each field of all puts in one list.

Source: https://protobuf.dev/programming-guides/encoding/#last-one-wins.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from etcd_server.api.proto import command_pb2

FEWEST_PUTS = 4
"""Fewer are read faster as a Batch."""
FEWEST_BYTES = 1024
"""A shorter entry is not examined, because that would delay the put of a single client."""


class Puts(NamedTuple):
    """The commands of an entry, if all are puts without options. The three lists have the same length.

    signer: (user, auth_revision) of all of them; None if they differ. data: the entry.
    """

    proposal_id: int
    keys: Sequence[bytes]
    values: Sequence[bytes]
    leases: Sequence[int]
    signer: tuple[str, int] | None
    data: bytes

    def commands(self) -> Sequence[command_pb2.Command]:
        """The same as messages."""
        return command_pb2.Batch.FromString(self.data).commands


def read_entry(data: bytes, count: int | None = None) -> command_pb2.Batch | Puts:
    """Parse the data of a NORMAL entry. count: its number of commands, if known. Raises DecodeError."""
    return (len(data) >= FEWEST_BYTES and _puts(data, count)) or command_pb2.Batch.FromString(data)


def _puts(data: bytes, known_count: int | None) -> Puts | None:
    """None unless the lists line up. Protobuf omits an empty value and the lease 0, so all puts or none must
    have them."""
    entry = command_pb2.PutColumns.FromString(data)
    commands = entry.commands
    put = commands.put
    count = len(put.key)
    if (
        count < FEWEST_PUTS
        or commands.HasField("other")
        or put.prev_kv
        or put.ignore_value
        or put.ignore_lease
    ):
        return None
    if not {len(put.value), len(put.lease)} <= {0, count}:
        return None
    if (known_count or len(command_pb2.CommandCount.FromString(data).commands)) != count:
        return None
    users, revisions = commands.user[:], commands.auth_revision[:]
    is_of_one = len(users) == len(revisions) == count and len(set(users)) == len(set(revisions)) == 1
    signer = (users[0], revisions[0]) if is_of_one else None
    values, leases = put.value[:] or [b""] * count, put.lease[:] or [0] * count
    return Puts(entry.proposal_id, put.key[:], values, leases, signer, data)
