"""Queues in which clients take turns: the common part of locks and elections.

A client enters the queue `name` with the key `name/LEASE`, where LEASE is its lease ID in hexadecimal. The
key with the lowest create revision is the first one: its client has the lock, or leads, until the key is
deleted or the lease ends. The others wait only for the deletion of the key before theirs, so that one
deletion wakes one client (etcd: client/v3/concurrency/{session,mutex,election,key}.go).

A client that gives up while it waits leaves nothing behind: its key is deleted, and so is a lease that was
granted for it. If it gives up earlier, while its key is written, only the granted lease is revoked: with its
own lease, the client may have called again, perhaps another member, and already hold the lock with this key.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

from google.protobuf.message import Message

from etcd_server.api.errors import SessionExpired
from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import kv_pb2, rpc_pb2
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.coroutines import Listen, Proceed, Send, Step
from etcd_server.services.turn.proposals import LEASE_REVOKE, TXN
from etcd_server.services.turn.state import MemberState

GRANT_PATH = "/etcdserverpb.Lease/LeaseGrant"
RANGE_PATH = "/etcdserverpb.KV/Range"
TXN_PATH = "/etcdserverpb.KV/Txn"
SESSION_TTL_S = 60
"""Of a lease that the server grants for a caller without one."""

Steps = Generator[Step, Any, Any]


def first_in(name: bytes) -> rpc_pb2.RangeRequest:
    """A request for the first key of a queue."""
    prefix = name + b"/"
    return rpc_pb2.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=rpc_pb2.RangeRequest.ASCEND,
        sort_target=rpc_pb2.RangeRequest.CREATE,
    )


def if_created_at(key: bytes, revision: int, *operations: rpc_pb2.RequestOp) -> rpc_pb2.TxnRequest:
    """A transaction for the case that the key has this create revision; 0: that it does not exist."""
    compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=revision)
    return rpc_pb2.TxnRequest(compare=[compare], success=operations)


def put(key: bytes, value: bytes, lease_id: int) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease_id))


def delete(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))


def read(request: rpc_pb2.RangeRequest) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_range=request)


def _undo(state: MemberState, tag: bytes, request: Message) -> None:
    """Propose a change as the member itself, whatever the caller may do, without waiting for the result."""
    state.propose(tag, request, None, SELF)
    state.turn.effects.more_work = True  # It may be the end of a turn.


class Session:
    """The lease of a caller: the given one, or one that is granted for the call.

    lease_id: 0 before `open`.
    """

    def __init__(self, state: MemberState, lease_id: int) -> None:
        self._state = state
        self.lease_id = lease_id
        self._is_own = False

    def open(self) -> Steps:
        """Grant a lease if the caller has none. Raises the errors of LeaseGrant."""
        if not self.lease_id:
            granted = yield Send(GRANT_PATH, rpc_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S))
            self.lease_id, self._is_own = granted.ID, True

    def close(self) -> bool:
        """Revoke the lease if it was granted for the call. Returns whether it was."""
        if self._is_own:
            _undo(self._state, LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self.lease_id))
        return self._is_own


class Place:
    """A caller's place in a queue.

    key, revision: its key and the create revision of it; revision is 0 if there is no key. value: of the key.
    header: of the response that has shown that it is the first.
    """

    def __init__(self, state: MemberState, name: bytes, lease_id: int) -> None:
        self._state = state
        self._name = name
        self.session = Session(state, lease_id)
        self.key = b""
        self.value = b""
        self.revision = 0
        self.header = rpc_pb2.ResponseHeader()
        self._is_first = self._is_waiting = False

    def enter(self, value: bytes = b"") -> Steps:
        """Create the key with this value. If the lease has a key in the queue already, that one is used, and
        its value is unchanged. Raises the errors of LeaseGrant and Txn."""
        yield from self.session.open()
        lease_id = self.session.lease_id
        key = self._name + b"/%s" % f"{lease_id:x}".encode()
        first = read(first_in(self._name))
        request = if_created_at(key, 0, put(key, value, lease_id), first)
        request.failure.extend((read(rpc_pb2.RangeRequest(key=key)), first))
        entered = yield Send(TXN_PATH, request)
        self.key, self.value, self.header = key, value, entered.header
        self.revision = entered.header.revision
        if not entered.succeeded:
            found = entered.responses[0].response_range.kvs[0]
            self.revision, self.value = found.create_revision, found.value
        self._is_first = entered.responses[1].response_range.kvs[0].create_revision == self.revision

    def wait(self) -> Steps:
        """Wait until there is no earlier key. Raises SessionExpired if the own key is deleted meanwhile."""
        yield Proceed()
        self._is_waiting = True
        while not self._is_first:
            before = first_in(self._name)
            before.sort_order = rpc_pb2.RangeRequest.DESCEND
            before.max_create_revision = self.revision - 1
            # A linearizable read of both at one revision: this member may be behind, and the lease may have
            # ended meanwhile.
            own = rpc_pb2.RangeRequest(key=self.key)
            seen = yield Send(TXN_PATH, rpc_pb2.TxnRequest(success=[read(own), read(before)]))
            own_kvs, earlier = (response.response_range.kvs for response in seen.responses)
            self._check_own(own_kvs)
            self.header = seen.header
            self._is_first = not earlier
            if earlier:
                yield Listen(
                    tuple(
                        rpc_pb2.WatchCreateRequest(
                            key=key,
                            start_revision=seen.header.revision + 1,
                            filters=[rpc_pb2.WatchCreateRequest.NOPUT],
                        )
                        for key in (earlier[0].key, self.key)
                    )
                )

    def _check_own(self, kvs: Sequence[kv_pb2.KeyValue]) -> None:
        """Raises SessionExpired unless the own key is still the one that was created."""
        if [kv.create_revision for kv in kvs] != [self.revision]:
            self.revision = 0
            raise SessionExpired

    def leave(self) -> None:
        """Delete the key if `wait` has begun, without waiting for the result."""
        if not self.session.close() and self._is_waiting and self.revision:
            _undo(self._state, TXN, if_created_at(self.key, self.revision, delete(self.key)))
