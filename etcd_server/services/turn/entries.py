"""Parses the data of log entries, and validates them before they enter the log.

An entry that cannot be parsed ends each member that applies it, at every start again. So all data are parsed
before they enter the log: proposals of this member and of others, and entries that a leader sends. A request
that can be parsed alone may be nested too deeply inside an entry.

The parsed data are kept until the entry is applied, so that they are not parsed twice.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

from google.protobuf.message import DecodeError

from etcd_server.api import errors, urls
from etcd_server.api.levels import LOWEST_LEVEL, level_of
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.txn import MAX_NESTED, check_txn
from etcd_server.machine.v2.store import CHANGES
from etcd_server.raft.messages import EntryKind
from etcd_server.services.turn.peers import parse_version

MAX_KEPT_BYTES = 16 * 1024 * 1024
UNLIMITED = 1 << 62
"""The member that receives a txn from its client limits the number of operations."""

Change = command_pb2.ConfChange
_ADDS = frozenset((Change.ADD_VOTER, Change.ADD_LEARNER))
_HAVE_URLS = frozenset((Change.ADD_VOTER, Change.ADD_LEARNER, Change.UPDATE))


def _check_txn(request: rpc_pb2.TxnRequest) -> None:
    check_txn(request, UNLIMITED)


def _check_version(request: command_pb2.ClusterVersion) -> None:
    if parse_version(request.version) is None:
        raise ValueError("an invalid cluster version")
    if request.downgrade_target and parse_version(request.downgrade_target) is None:
        raise ValueError("an invalid target of a downgrade")


def check_depth(request: rpc_pb2.TxnRequest, left: int = MAX_NESTED) -> None:
    """Limit the nesting of txns, because the functions that handle them are recursive. Raises ValueError."""
    for operation in request.success[:] + request.failure[:]:
        if operation.HasField("request_txn"):
            if not left:
                raise ValueError(f"more than {MAX_NESTED} txns inside each other")
            check_depth(operation.request_txn, left - 1)


def _check_auth(request: command_pb2.AuthCommand) -> None:
    if request.WhichOneof("kind") is None:
        raise ValueError("a change of users of an unknown kind")


def _check_v2(request: V2Request) -> None:
    if request.method not in CHANGES:
        raise ValueError(f"a request of the v2 API with the method {request.method}, which changes nothing")
    if len(request.paths) != len(request.values):
        raise ValueError("a request of the v2 API that has not one value for each path")


Checks = Mapping[str | None, Callable[[Any], None]]
"""By the fields of etcdpy.Command. Each raises EtcdError or ValueError. Other commands need no check: the
state machine answers them with an error if they are invalid."""

PROPOSAL_CHECKS: Checks = {
    "txn": _check_txn,
    "cluster_version": _check_version,
    "auth": _check_auth,
    "v2": _check_v2,
}
ENTRY_CHECKS: Checks = {"txn": check_depth, "auth": _check_auth, "v2": _check_v2}
"""Only checks against what would end this member. An older version may have accepted the entry by other
rules, and a follower that rejects an entry of the leader's log can never commit the entries after it."""


def needed_level(part: bytes) -> int | None:
    """The level that the commands of a serialised Batch need; None if they cannot be parsed."""
    try:
        commands = command_pb2.Batch.FromString(part).commands
        return max(map(level_of, commands), default=LOWEST_LEVEL)
    except DecodeError:
        return None


class Entries:
    """Parses the data of entries for one member."""

    def __init__(self) -> None:
        self._read: OrderedDict[int, tuple[bytes, command_pb2.Batch]] = OrderedDict()
        self._read_bytes = 0

    def read(self, data: bytes) -> command_pb2.Batch:
        """Parse the data of a NORMAL entry before it enters the log, and keep the result. Raises
        DecodeError."""
        read = command_pb2.Batch.FromString(data)
        self._read_bytes += len(data)
        if self._read_bytes > MAX_KEPT_BYTES:
            self._read.clear()
            self._read_bytes = len(data)
        # The reference to the data keeps its id from being reused.
        self._read[id(data)] = data, read
        return read

    def take(self, data: bytes) -> command_pb2.Batch:
        """The parsed data of a NORMAL entry that is being applied.

        Data that were read earlier are dropped, because they will hardly be taken: a follower's proposal
        comes back from the leader as a copy, and an entry can be refused, repeated or overwritten.
        """
        while id(data) in self._read:
            _, (oldest, parsed) = self._read.popitem(last=False)
            self._read_bytes -= len(oldest)
            if oldest is data:
                return parsed
        return command_pb2.Batch.FromString(data)

    def is_readable(self, data: bytes) -> bool:
        """Whether commands of this member can be parsed, and so may enter the log."""
        try:
            self.read(data)
        except DecodeError:
            return False
        return True

    def find_fault(self, kind: EntryKind, data: bytes, *, is_proposed: bool) -> str | None:
        """Validate data that another member has sent. Returns the reason for rejecting them, in one line, or
        None.

        is_proposed: the data are a proposal; otherwise an entry of the leader's log.
        """
        checks = PROPOSAL_CHECKS if is_proposed else ENTRY_CHECKS
        try:
            if kind is EntryKind.NORMAL:
                read = self.read(data)
                commands = read.commands[:]  # Iterating over a list is faster.
                kinds = {command.WhichOneof("kind") for command in commands}
                if None in kinds:
                    return "a command of an unknown kind"
                if kinds.isdisjoint(checks):
                    return None  # The common case; the loop below costs time for each command.
                for command in commands:
                    name = command.WhichOneof("kind")
                    if name is not None and name in checks:
                        checks[name](getattr(command, name))
            elif kind is EntryKind.CONF_CHANGE:
                _check_change(Change.FromString(data), is_proposed)
        except DecodeError:
            return f"data that cannot be parsed as {'Batch' if kind is EntryKind.NORMAL else 'ConfChange'}"
        except (errors.EtcdError, ValueError) as error:
            return str(error)
        return None


def _check_change(change: command_pb2.ConfChange, is_proposed: bool) -> None:
    """Raises ValueError."""
    if change.kind not in Change.Kind.values():
        raise ValueError(f"a membership change of the unknown kind {change.kind}")
    if change.kind in _ADDS and not change.member.ID:
        raise ValueError("a new member without an ID")
    if is_proposed and change.kind in _HAVE_URLS:
        urls.of_member(change.member.peerURLs)
