"""etcdserverpb.Maintenance/Downgrade: lower the cluster version by one minor release.

etcd's operators do this before they install an older release on the members, one after another. The leader
then lowers the cluster version (`member/leader_duties.py`). Only while it is lowered can members of the older
release join.

Source of the checks and their order: etcd server/etcdserver/v3_server.go Downgrade, version/version.go. As
there, cancelling without a downgrade is not an error.
"""

from __future__ import annotations

from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.mvcc import Outcome
from etcd_server.services.service import Calls, Handler, Service
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.peers import Version, parse_version
from etcd_server.services.turn.proposals import CLUSTER_VERSION

Request = rpc_pb2.DowngradeRequest


def target_version(text: str) -> Version:
    """The version of a request, "3.5" or "3.5.0", without its patch number. Raises
    WrongDowngradeVersionFormat."""
    version = parse_version(text) or parse_version(f"{text}.0")
    if version is None:
        raise errors.WrongDowngradeVersionFormat
    return version[0], version[1], 0


class Downgrade(Service):
    """The Downgrade calls of one member."""

    def request(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            try:
                if request.action not in Request.DowngradeAction.values():
                    raise errors.UnknownDowngradeAction
                if request.action != Request.CANCEL:
                    target_version(request.version)
            except errors.EtcdError as error:
                self._state.answer(call_id, error)
            else:
                self._reads.gathered.append((self._decide, call_id, (request, caller)))

    def _decide(self, call_id: int, call: tuple[rpc_pb2.DowngradeRequest, Caller]) -> None:
        """Decide on a request, now that all that was committed when the call arrived is applied."""
        state, machine = self._state, self._state.machine
        request, caller = call
        present = parse_version(machine.cluster_version)
        if present is None:
            state.answer(call_id, errors.ClusterVersionUnavailable())
            return
        target = ""
        if request.action != Request.CANCEL:
            version = target_version(request.version)
            if version != (present[0], present[1] - 1, 0):
                state.answer(call_id, errors.InvalidDowngradeTargetVersion())
                return
            if machine.downgrade_target:
                state.answer(call_id, errors.DowngradeInProgress())
                return
            target = ".".join(map(str, version))
        body = bytes_field(2, f"{present[0]}.{present[1]}".encode())
        if request.action == Request.VALIDATE or target == machine.downgrade_target:
            state.reply(call_id, body)
            return

        def applied(outcome: Outcome) -> None:
            if isinstance(outcome, errors.EtcdError):
                state.answer(call_id, outcome)
            else:
                revision, _ = outcome
                state.answer(call_id, (revision, body))

        command = command_pb2.ClusterVersion(version=machine.cluster_version, downgrade_target=target)
        state.propose(CLUSTER_VERSION, command, applied, caller)
        state.turn.effects.more_work = True

    rpcs = {"/etcdserverpb.Maintenance/Downgrade": Handler(request)}
