"""The way back from a lost password of root: the member proposes a new one on its own authority.

The change is an ordinary entry of the log, so all members apply it at the same place, and the others need no
restart. A change of one member's files would make the members differ.
"""

from __future__ import annotations

from collections.abc import Callable

from etcd_server.api import errors
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.auth.store import ROOT, encode_hash
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.machine.v2.users import USERS, encoded, path_of
from etcd_server.services.turn.caller import SELF
from etcd_server.services.turn.proposals import AUTH, V2
from etcd_server.services.turn.state import MemberState
from etcd_server.storage.directory.root_password import Reset

Done = Callable[[str], None]
"""Receives why the password was not changed; empty: it was."""


class RootPassword:
    """Proposes a requested password until it is applied or refused."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self._waiting: tuple[Reset, Done] | None = None

    def request(self, reset: Reset, done: Done) -> None:
        self._waiting = reset, done

    def propose(self) -> None:
        """Propose the waiting reset of root's password. Called while a leader is known."""
        state = self._state
        if self._waiting is None or state.machine.applied_term != state.header.term:
            return
        (reset, done), self._waiting = self._waiting, None

        def applied(outcome: Outcome) -> None:
            if not isinstance(outcome, errors.EtcdError):
                done("")
            elif isinstance(outcome, errors.ClientError | errors.NoSpace | errors.Corrupt):
                done(str(outcome))
            else:  # Setting the same password twice is harmless.
                self.request(reset, done)

        refusal = (self._propose_v2 if reset.is_v2 else self._propose_v3)(reset.password_hash, applied)
        if refusal:
            done(refusal)

    def _propose_v3(self, password_hash: str, applied: Callable[[Outcome], None]) -> str:
        auth = self._state.machine.auth
        if auth.permissions(ROOT) is None:
            return "there is no user root; for that of the v2 API, add --v2"
        if auth.has_no_password(ROOT):
            return "root was added with --no-password; issue a client certificate with the common name root"
        change = rpc_pb2.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=encode_hash(password_hash))
        self._state.propose(AUTH, command_pb2.AuthCommand(user_change_password=change), applied, SELF)
        return ""

    def _propose_v2(self, password_hash: str, applied: Callable[[Outcome], None]) -> str:
        state = self._state
        root = state.machine.v2.users.user(ROOT)
        if root is None:
            return "the v2 API has no user root; for that of the RPCs, omit --v2"
        request = V2Request(
            method=V2Request.PUT,
            path=path_of(USERS, ROOT),
            value=encoded(root._replace(password=password_hash).document()),
            time_ns=int(state.turn.unix_time_s * SECOND_NS),
        )
        state.propose(V2, request, applied, SELF)
        return ""
