"""etcdserverpb.Maintenance: Status, Alarm and MoveLeader."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.alarms import check_alarm, name_of
from etcd_server.services.service import Calls, Handler, Parts, Service, always
from etcd_server.services.turn.proposals import ALARM

NO_LEADER = "etcdserver: no leader"
DISK_STALLED = "etcdserver: disk is stalled: a write to the raft log has not completed"


@dataclass(frozen=True, slots=True)
class Move:
    """A call of MoveLeader that is not answered yet. target: member ID of the new leader."""

    call_id: int
    target: int
    deadline_s: float


class Maintenance(Service):
    """Status, Alarm and MoveLeader of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._moves: deque[Move] = deque()

    def status(self, calls: Calls) -> None:
        state, machine, settings = self._state, self._state.machine, self._state.settings
        status = self._node.status
        response = rpc_pb2.StatusResponse(
            version=settings.server_version,
            dbSize=machine.database.size_bytes,
            dbSizeInUse=machine.database.size_in_use_bytes,
            leader=status.leader_id,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=machine.applied_index,
            isLearner=state.is_learner,
            storageVersion=state.storage_version,
            dbSizeQuota=max(settings.quota_bytes, 0),
            downgradeInfo=rpc_pb2.DowngradeInfo(
                enabled=bool(machine.downgrade_target), targetVersion=machine.downgrade_target
            ),
        )
        if not status.leader_id:
            response.errors.append(NO_LEADER)
        if state.is_device_full:
            response.errors.append(errors.DeviceFull.text)
        if state.disk_stalled and not state.log_full:
            response.errors.append(DISK_STALLED)
        if state.lost_entries:
            response.errors.append(state.lost_entries)
        if state.is_wrongly_alone:
            response.errors.append(state.alone_error)
        # With a space at the end, as Go prints the message.
        response.errors.extend(
            f"memberID:{alarm.memberID} alarm:{name_of(alarm.alarm)} " for alarm in machine.alarms.all()
        )
        body = response.SerializeToString()
        for call_id, _, _ in calls:
            state.reply(call_id, body)

    def move_leader(self, calls: Calls) -> None:
        """Transfer the leadership to another voter, and answer when it is the leader (etcd:
        server/etcdserver/server.go MoveLeader)."""
        state = self._state
        for call_id, request, _ in calls:
            member = state.machine.members.get(request.targetID)
            if not state.is_leader:
                state.answer(call_id, errors.NotLeader())
            elif member is None or member.isLearner:
                state.answer(call_id, errors.BadLeaderTransferee())
            else:
                if state.settings.member_id != member.ID:
                    self._node.transfer_leadership(member.ID)
                deadline_s = state.turn.now + state.settings.request_timeout_s
                self._moves.append(Move(call_id, member.ID, deadline_s))
        self._answer_moves()

    def _answer_moves(self) -> None:
        state, moves = self._state, self._moves
        if not moves:
            return
        self._moves = deque()
        # Raft aborts a transfer after an election time-out; this member is then still the leader.
        target = self._node.status.transfer_target if state.is_leader else 0
        for move in moves:
            if state.leader_id == move.target:
                state.respond(move.call_id, b"")  # etcd sends no header here
            elif move.deadline_s <= state.turn.now or (state.is_leader and target != move.target):
                state.answer(move.call_id, errors.TimedOutLeaderTransfer())
            else:
                self._moves.append(move)

    def tick(self) -> None:
        self._answer_moves()

    def stop(self) -> None:
        while self._moves:
            self._state.answer(self._moves.popleft().call_id, errors.Stopped())

    def alarm(self, calls: Calls) -> None:
        for call_id, request, caller in calls:
            try:
                check_alarm(request)
            except errors.InvalidRequest as error:
                self._state.answer(call_id, error)
            else:
                self._state.propose(ALARM, request, call_id, caller)

    rpcs = {
        "/etcdserverpb.Maintenance/Status": Handler(status, for_learners=always),
        "/etcdserverpb.Maintenance/Alarm": Handler(alarm),
        "/etcdserverpb.Maintenance/MoveLeader": Handler(move_leader),
    }
