"""The leader's own proposals: the cluster version.

The cluster version is the lowest version of all members, so that no member uses a feature that another lacks.
It rises, or falls to the target of a downgrade (etcd: server/etcdserver/version/monitor.go). A downgrade ends
when all members run its target. If a member of a new cluster has not reported its version after
VERSION_EXCHANGE_S, the cluster version is LOWEST_CLUSTER_VERSION until it does.
"""

from __future__ import annotations

from etcd_server.api.proto import command_pb2
from etcd_server.services.turn.peers import Version, parse_version
from etcd_server.services.turn.proposals import CLUSTER_VERSION
from etcd_server.services.turn.state import MemberState

LOWEST_CLUSTER_VERSION: Version = (3, 0, 0)
VERSION_EXCHANGE_S = 4.0
"""How long a new cluster waits for the versions of its members (etcd: monitorVersionInterval)."""


class LeaderDuties:
    """The proposals of a member while it is the leader."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        settings = state.settings
        self._own_version = parse_version(settings.cluster_version) or LOWEST_CLUSTER_VERSION
        self._is_proposed = False

    def propose(self) -> None:
        """Propose what is due; called at each tick."""
        state, machine = self._state, self._state.machine
        if machine.applied_term == state.header.term and not self._is_proposed:
            self._update_cluster_version()

    def _update_cluster_version(self) -> None:
        state, machine = self._state, self._state.machine
        if machine.downgrade_target:
            self._continue_downgrade()
            return
        present = parse_version(machine.cluster_version)
        if present is not None and present >= self._own_version:
            return
        lowest = state.peers.lowest_version(member.ID for member in machine.members.all())
        if lowest is None and present is None and state.turn.now - state.elected_s >= VERSION_EXCHANGE_S:
            lowest = LOWEST_CLUSTER_VERSION
        if lowest is not None and (present is None or present < lowest):
            self._propose_version(command_pb2.ClusterVersion(version=".".join(map(str, lowest))))

    def _continue_downgrade(self) -> None:
        """Lower the cluster version, so that members of the target version can join. End the downgrade when
        all members run it."""
        state, machine = self._state, self._state.machine
        target = parse_version(machine.downgrade_target)
        if machine.cluster_version != machine.downgrade_target:
            self._propose_version(command_pb2.ClusterVersion(version=machine.downgrade_target))
        elif target is not None and state.peers.all_run((each.ID for each in machine.members.all()), target):
            end = command_pb2.ClusterVersion(version=machine.cluster_version, downgrade_target="")
            self._propose_version(end)

    def _propose_version(self, command: command_pb2.ClusterVersion) -> None:
        self._is_proposed = True
        self._state.propose_as_leader(CLUSTER_VERSION, command, self._version_applied)

    def _version_applied(self, outcome: object) -> None:
        self._is_proposed = False
