"""--resolver-prefix: each proxy registers its address under a lease, and lists the proxies as the members.

Keys and values are those of etcd (server/proxy/grpcproxy/register.go, client/v3/naming/endpoints), so the
proxies of both can share a prefix. The proxy has no user: this works only while authentication is disabled.
"""

from __future__ import annotations

import json
from functools import partial
from math import inf

from google.protobuf.message import Message

from etcd_server.api.errors import EtcdError
from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import rpc_pb2
from etcd_server.proxy.core.calls import Answered, Calls
from etcd_server.proxy.core.leases import KEEP_ALIVE
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.events import Turn

RANGE, PUT = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"
GRANT, REVOKE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseRevoke"
RETRY_S = 1.0
CALL_LIMIT_S = 5.0


class Registry:
    """problem: why the latest step of the registration has failed, or ""."""

    def __init__(self, turn: Turn, calls: Calls, prefix: bytes, address: str, name: str, ttl_s: int) -> None:
        """prefix: of the keys, with its "/"; empty: the proxy does not register. name: of this host."""
        self._turn = turn
        self._calls = calls
        self._prefix = prefix
        self._own = rpc_pb2.Member(name=name, clientURLs=[address])
        self._ttl_s = ttl_s
        self._due_s = 0.0 if prefix else inf
        self._lease = 0
        self._is_written = False
        self._step_number = 0
        self.problem = ""

    def tick(self) -> None:
        """Take the next step when it is due: get a lease, write the key, or renew the lease."""
        if self._turn.now < self._due_s:
            return
        self._due_s = inf
        request: Message
        if not self._lease:
            path, request = GRANT, rpc_pb2.LeaseGrantRequest(TTL=self._ttl_s)
        elif self._is_written:
            path, request = KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=self._lease)
        else:
            (address,) = self._own.clientURLs
            value = _json({"Op": 0, "Addr": address, "Metadata": _json({"name": self._own.name})}).encode()
            key = self._prefix + address.encode()
            path, request = PUT, rpc_pb2.PutRequest(key=key, value=value, lease=self._lease)
        self._step_number = self._calls.ask(path, request, SELF, partial(self._stepped, path), CALL_LIMIT_S)

    def _stepped(self, path: str, answer: bytes | EtcdError) -> None:
        self._due_s = self._turn.now
        if isinstance(answer, EtcdError):
            self.problem = answer.text
            self._due_s += RETRY_S
            if path == PUT:
                self._lease = 0
        elif path == GRANT:
            self._lease, self._is_written = rpc_pb2.LeaseGrantResponse.FromString(answer).ID, False
        elif path == KEEP_ALIVE and rpc_pb2.LeaseKeepAliveResponse.FromString(answer).TTL <= 0:
            self._lease = 0
        else:
            self._is_written, self.problem = True, ""
            self._due_s += self._ttl_s / 3

    def withdraw(self) -> None:
        """The proxy stops: remove its key."""
        self._calls.cancel(self._step_number)
        self._due_s = inf
        if self._lease:
            self._calls.ask(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self._lease), SELF, lambda _: None)

    def list_members(self, answered: Answered) -> int:
        """Answer MemberList with the registered proxies, or else with this one. Returns a call's number."""
        if not self._prefix:
            answered(
                rpc_pb2.MemberListResponse(
                    header=rpc_pb2.ResponseHeader(), members=[self._own]
                ).SerializeToString()
            )
            return 0

        def listed(answer: bytes | EtcdError) -> None:
            found = rpc_pb2.RangeResponse.FromString(answer if isinstance(answer, bytes) else b"")
            members = [member for each in found.kvs if (member := _member(each.value))] or [self._own]
            answered(rpc_pb2.MemberListResponse(header=found.header, members=members).SerializeToString())

        request = rpc_pb2.RangeRequest(key=self._prefix, range_end=prefix_end(self._prefix))
        return self._calls.ask(RANGE, request, SELF, listed)


_json = partial(json.dumps, separators=(",", ":"))


def _member(value: bytes) -> rpc_pb2.Member | None:
    """The proxy of a key's value; None if it has another form."""
    try:
        record = json.loads(value)
        return rpc_pb2.Member(name=json.loads(record["Metadata"])["name"], clientURLs=[record["Addr"]])
    except (ValueError, TypeError, KeyError, RecursionError):
        return None
