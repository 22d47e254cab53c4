"""The leader revokes a group's permission for the proposals of a prefix that the group has lost.

A member before 0.6.0 revokes only the prefix. So the leader looks once in its term, and again when it learns
of an upgrade. It proposes ordinary revocations, which members of all releases apply alike.
"""

from __future__ import annotations

from functools import partial

from etcd_common.implied_permissions import orphaned
from etcd_common.invited import GROUP_ROLE_PREFIX
from etcd_server.api import errors
from etcd_server.api.levels import Release
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.turn.proposals import AUTH
from etcd_server.services.turn.state import MemberState


class OrphanedPermissions:
    """Proposes the revocations. `revoked`: (role, prefix) of those that are applied and not yet logged."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self._checked_for: tuple[int, dict[int, Release]] | None = None
        self.revoked: list[tuple[str, bytes]] = []

    def propose(self) -> None:
        """Propose what is due; called at each tick of the leader."""
        state, auth, term = self._state, self._state.machine.auth, self._state.header.term
        if state.machine.applied_term != term or self._checked_for == (term, state.gate.known):
            return
        self._checked_for = term, dict(state.gate.known)
        for role in (name for name in auth.roles() if name.startswith(GROUP_ROLE_PREFIX)):
            for key, range_end in orphaned(role, auth.held_by(role)):
                request = rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)
                command = command_pb2.AuthCommand(role_revoke_permission=request)
                state.propose_as_leader(AUTH, command, partial(self._applied, role, key))

    def _applied(self, role: str, prefix: bytes, outcome: Outcome) -> None:
        if not isinstance(outcome, errors.EtcdError):
            self.revoked.append((role, prefix))
        elif not isinstance(outcome, errors.ClientError | errors.Corrupt):
            self._checked_for = None
