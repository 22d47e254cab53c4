"""Reads an entry or a txn of many puts as lists of their keys and values.

Python makes an object for each message that it touches, which takes a third of the time of applying a put.
Protobuf merges the occurrences of a message field that is not repeated. So with the types `PutColumns` of
command.proto, the parser itself collects each field of all puts in one list.

Source: https://protobuf.dev/programming-guides/encoding/#last-one-wins.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import NamedTuple

from etcd_server.api.proto import command_pb2, rpc_pb2

FEWEST_PUTS = 4
"""Fewer are read faster as a Batch."""
FEWEST_BYTES = 1024
"""A shorter entry is not examined, because that would delay the put of a single client."""
_MOST_JOINED_BYTES = 4 << 20
_FIRST_PUT = re.compile(
    rb"(?:\x08N)?\x12N(?:\x0a|(?P<txn>\x1aN\x12N\x12))".replace(b"N", rb"[\x80-\xff]*[\0-\x7f]")
)
"""The proposal ID, and the start of a put, or of a txn that begins with a put; N is a varint. Other entries
need not be parsed twice."""


class Puts(NamedTuple):
    """The commands of an entry, if all are puts without options and leases, or all are txns that have nothing
    but such puts, of different keys. `keys` and `values` have the same length.

    txns: the txns; empty if the commands are puts. signer: (user, auth_revision) of all commands; None if
    they differ. data: the entry.
    """

    proposal_id: int
    keys: Sequence[bytes]
    values: Sequence[bytes]
    txns: Sequence[rpc_pb2.TxnRequest]
    signer: tuple[str, int] | None
    data: bytes

    def commands(self) -> Sequence[command_pb2.Command]:
        """The same as messages."""
        return command_pb2.Batch.FromString(self.data).commands


def read_entry(data: bytes, count: int | None = None) -> command_pb2.Batch | Puts:
    """Parse the data of a NORMAL entry. count: its number of commands, if known. Raises DecodeError."""
    first = len(data) >= FEWEST_BYTES and _FIRST_PUT.match(data)
    if first and first["txn"]:
        batch = command_pb2.Batch.FromString(data)
        return _puts_of_txns(data, batch) or batch
    return (first and _puts(data, count)) or command_pb2.Batch.FromString(data)


def puts_of_success(request: rpc_pb2.TxnRequest) -> command_pb2.PutColumns.Put | None:
    """The operations of `success`, if all are puts with a key, without options and leases, and if their lists
    line up.

    It is faster than the messages only for at least FEWEST_PUTS.
    """
    operations = command_pb2.TxnColumns.FromString(request.SerializeToString()).success
    put = operations.request_put
    is_plain = len(put.key) == len(request.success) and not operations.HasField("other") and _lines_up(put)
    return put if is_plain else None


def serialize_common_txns(requests: Iterable[rpc_pb2.TxnRequest], most_operations: int) -> list[bytes]:
    """The txns, serialised, if all pass `check_txn` and have a common form; otherwise, or if they are very
    large, none. In that form, `success` has puts of different keys or one deletion, and `failure` has only
    unsorted ranges. Imports, compare-and-swap and Kubernetes send such txns.

    Joined messages are parsed as one, so a single parse replaces the check of each txn.
    """
    serialized, sizes, compares, failures = [], [], [], []
    for request in requests:
        size = len(request.success)
        if not size:
            return []
        sizes.append(size)
        compares.append(len(request.compare))
        failures.append(len(request.failure))
        serialized.append(request.SerializeToString())
    if max(sizes + compares + failures) > most_operations or sum(map(len, serialized)) > _MOST_JOINED_BYTES:
        return []
    txn = command_pb2.TxnColumns.FromString(b"".join(serialized))
    put, deleted, read = (
        txn.success.request_put,
        txn.success.request_delete_range.key,
        txn.failure.request_range,
    )
    # A compare or an operation has no key in these lists if it is of another kind, or if its key is empty.
    found = len(txn.compare.key), len(put.key) + len(deleted), len(read.key)
    if found != (sum(compares), sum(sizes), sum(failures)):
        return []
    if put.ignore_value or put.ignore_lease or read.sort_order or read.sort_target:
        return []
    if max(sizes) == 1:
        return serialized
    keys = iter(put.key[:])
    are_different = not deleted and all(len(set(islice(keys, size))) == size for size in sizes)
    return serialized if are_different else []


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
    if count < FEWEST_PUTS or commands.HasField("other") or commands.HasField("txn") or not _lines_up(put):
        return None
    if (known_count or len(command_pb2.CommandCount.FromString(data).commands)) != count:
        return None
    return Puts(entry.proposal_id, *lists(put), (), _signer(commands, count), data)


def _puts_of_txns(data: bytes, batch: command_pb2.Batch) -> Puts | None:
    commands = command_pb2.PutColumns.FromString(data).commands
    txn, operations = commands.txn, commands.txn.success
    is_conditional = txn.HasField("compare") or txn.HasField("failure")
    has_others = operations.HasField("other") or commands.HasField("other") or commands.HasField("put")
    if is_conditional or has_others or not _lines_up(operations.request_put):
        return None
    keys, values = lists(operations.request_put)
    txns = [command.txn for command in batch.commands[:]]
    sizes, different = [len(txn.success) for txn in txns], set(keys)
    # So each txn passes `check_txn`, too.
    if not all(sizes) or b"" in different or not sum(sizes) == len(keys) == len(different):
        return None
    return Puts(batch.proposal_id, keys, values, txns, _signer(commands, len(txns)), data)


def _signer(commands: command_pb2.PutColumns.Commands, count: int) -> tuple[str, int] | None:
    users, revisions = commands.user[:], commands.auth_revision[:]
    is_of_one = len(users) == len(revisions) == count and len(set(users)) == len(set(revisions)) == 1
    return (users[0], revisions[0]) if is_of_one else None
