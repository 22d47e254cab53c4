"""The implied permissions that a role has lost with their prefix, as keys of the store.

A key outlasts a restart and reaches every member, and all releases can apply a put. Its name has the role and
the first key of the permission, and its value is the permission's kind.
"""

from __future__ import annotations

from urllib.parse import quote, unquote_to_bytes

from etcd_common.implied_permissions import Held, Range, range_from
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.proposals import DELETE_RANGE, PUT, Waiter
from etcd_server.services.turn.state import MemberState

_TOP = "/_agents/lapsed"


def read(state: MemberState, role: str) -> Held:
    """Return the lapsed permissions of a role."""
    folder = _folder_of(role)
    request = rpc_pb2.RangeRequest(key=folder, range_end=folder[:-1] + b"0")
    records = rpc_pb2.RangeResponse.FromString(state.machine.reader.range_at_once(request)).kvs
    return {
        range_from(unquote_to_bytes(each.key.removeprefix(folder))): each.value.decode(errors="replace")
        for each in records
    }


def propose(state: MemberState, role: str, before: Held, after: Held, caller: Caller) -> None:
    """Propose the writes that turn a role's lapsed permissions from `before` into `after`."""
    for span in sorted({*before, *after}):
        if span not in after:
            forget(state, role, span, caller)
        elif span not in before and state.refuses_growth() is None:  # A full store must still revoke.
            request = rpc_pb2.PutRequest(key=_key_of(role, span), value=after[span].encode())
            state.propose(PUT, request, None, caller)


def forget(state: MemberState, role: str, span: Range, caller: Caller, waiter: Waiter = None) -> None:
    """Propose that a permission does not return with its prefix."""
    state.propose(DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=_key_of(role, span)), waiter, caller)


def _key_of(role: str, span: Range) -> bytes:
    return _folder_of(role) + quote(span[0], safe="").encode()


def _folder_of(role: str) -> bytes:
    return f"{_TOP}/{quote(role, safe='')}/".encode()
