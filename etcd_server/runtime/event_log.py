"""Logs the events of the cluster, so that an outage can be analysed afterwards: the start with its settings,
elections, changes of the leader, and changes of the membership.

`transport/peer/links.py` logs connections to members. The state is compared at each tick, so changes that
were reverted between two ticks are not logged. This module only observes.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import asdict, replace
from math import inf

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import Config
from etcd_server.machine.alarms import name_of
from etcd_server.raft.state import Role
from etcd_server.runtime.logs import duration
from etcd_server.services.member.engine import Engine
from etcd_server.transport.guard import SparingLog
from etcd_server.version import ETCD_VERSION, VERSION

log = logging.getLogger("etcd_server")

REMINDER_S = 60.0
"""The interval of the warnings that there is still no leader."""


def tell_start(config: Config) -> None:
    """Log the versions and the effective settings, by the names of the flags as etcd does."""
    versions = {"etcd-version": ETCD_VERSION, "etcd-py-version": VERSION}
    public = replace(config, discovery=config.discovery.without_secrets())
    settings = dict(_shown(name, value) for name, value in asdict(public).items())
    settings["data-dir"] = os.path.abspath(config.data_dir)
    log.info("starting an etcd server", extra={"fields": {**versions, **settings}})


def _shown(name: str, value: object) -> tuple[str, object]:
    """The name of a flag, and its value with the unit that the name of the field has."""
    for suffix, unit_s in (("_ms", 0.001), ("_s", 1.0)):
        if name.endswith(suffix) and isinstance(value, int | float):
            name, value = name.removesuffix(suffix), duration(value * unit_s)
    return name.replace("_", "-"), value


class EventLog:
    """Compares the state with the last one that was logged, and logs the changes."""

    def __init__(self, engine: Engine, reached: Callable[[], int]) -> None:
        """reached: returns the number of other members whose link is up."""
        self._engine = engine
        self._reached = reached
        self._leader_id = 0
        self._term = 0
        self._looked_s = inf
        self._cluster_version = ""
        self._alarms: set[tuple[int, str]] = set()
        self._leaderless_since_s: float | None = None
        self._reminded_s = 0.0
        self._campaign_term = -1
        self._members: Mapping[int, rpc_pb2.Member] | None = None
        self._elections = SparingLog()
        """Limits the messages about elections, as repeated elections could fill the log."""
        self._heartbeats = SparingLog()
        self._disk_stalled = False
        self._stalls = SparingLog()
        self._handovers = 0
        self._compacted_early = 0
        self._early_compactions = SparingLog()
        self._lost_entries = ""

    def look(self, now: float) -> None:
        """Log what has changed since the last call. now: seconds of a monotonic clock."""
        state = self._engine.state
        self._log_sickness()
        self._log_early_compaction()
        if (state.leader_id, state.header.term) != (self._leader_id, self._term):
            self._log_leader(now)
        if not state.leader_id:
            self._log_election(now)
        if state.is_leader and now - self._looked_s > 3 * state.settings.heartbeat_interval_s:
            self._log_late_heartbeat(now - self._looked_s)
        self._looked_s = now
        members = {member.ID: member for member in self._engine.machine.members.all()}
        if members != self._members:
            self._log_members(members)
        if self._engine.machine.cluster_version != self._cluster_version:
            self._log_version()
        alarms = {(alarm.memberID, name_of(alarm.alarm)) for alarm in self._engine.machine.alarms.all()}
        if alarms != self._alarms:
            self._log_alarms(alarms)

    def _log_sickness(self) -> None:
        state, handover = self._engine.state, self._engine.handover
        is_stalled = state.disk_stalled and not state.log_full
        if is_stalled != self._disk_stalled:
            self._disk_stalled = is_stalled
            if is_stalled:
                text = "the disk is stalled: a write to the raft log has not completed"
                self._stalls.write(logging.WARNING, text, {})
            else:
                self._stalls.write(logging.INFO, "the disk is no longer stalled", {})
        if handover.total != self._handovers:
            self._handovers = handover.total
            self._elections.write(logging.WARNING, "handing the leadership over", {"reason": handover.reason})
        if state.lost_entries != self._lost_entries:
            self._lost_entries = state.lost_entries
            if state.lost_entries:
                log.error("a disk has lost entries of the log", extra={"error": state.lost_entries})
            else:
                log.info("this member's log agrees with the leader's again")

    def _log_early_compaction(self) -> None:
        revision = self._engine.early_compaction.revision
        if revision != self._compacted_early:
            self._compacted_early = revision
            text = "compacted the history early, because the quota is nearly full"
            fields = {"compact-revision": revision, "quota-size-bytes": self._engine.settings.quota_bytes}
            self._early_compactions.write(logging.WARNING, text, fields)

    def _log_leader(self, now: float) -> None:
        state, known = self._engine.state, self._leader_id
        self._leader_id, self._term = state.leader_id, state.header.term
        fields: dict[str, object] = {"leader-id": f"{state.leader_id or known:x}", "term": self._term}
        if state.leader_id:
            own, leader = f"raft.node: {state.settings.member_id:x}", f"{state.leader_id:x}"
            if known in (0, state.leader_id):
                text = f"{own} elected leader {leader} at term {self._term}"
            else:
                text = f"{own} changed leader from {known:x} to {leader} at term {self._term}"
            if self._leaderless_since_s is not None:
                fields["without-leader-s"] = round(now - self._leaderless_since_s, 1)
            self._leaderless_since_s = None
            self._campaign_term = -1
            self._elections.write(logging.INFO, text, fields)
        elif known:
            text = f"raft.node: {state.settings.member_id:x} lost leader {known:x} at term {self._term}"
            self._elections.write(logging.WARNING, text, fields)

    def _log_election(self, now: float) -> None:
        """Log each campaign of this member once, and then repeat that there is still no leader."""
        status = self._engine.node.status
        if self._leaderless_since_s is None:
            self._leaderless_since_s = self._reminded_s = now
        fields = {"term": status.term, "reached-members": self._reached()}
        if status.role is not Role.FOLLOWER and status.term > self._campaign_term:
            self._campaign_term = status.term
            self._elections.write(logging.INFO, "asking the other members for their votes", fields)
        if now - self._reminded_s >= REMINDER_S:
            self._reminded_s = now
            without_s = round(now - self._leaderless_since_s)
            log.warning("there is still no leader", extra={**fields, "without-leader-s": without_s})

    def _log_late_heartbeat(self, silence_s: float) -> None:
        """The last heartbeat was sent more than two intervals late (etcd: server/etcdserver/raft.go)."""
        self._engine.counters.late_heartbeats_total += 1
        interval_s = self._engine.state.settings.heartbeat_interval_s
        text = (
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from "
            "slow disk"
        )
        fields = {"heartbeat-interval": duration(interval_s), "silence": duration(silence_s)}
        self._heartbeats.write(logging.WARNING, text, fields)

    def _log_version(self) -> None:
        former, version = self._cluster_version, self._engine.machine.cluster_version
        self._cluster_version = version
        log.info("cluster version is updated", extra={"from": former, "cluster-version": version})
        log.info("enabled capabilities for version", extra={"cluster-version": version})

    def _log_alarms(self, alarms: set[tuple[int, str]]) -> None:
        known, self._alarms = self._alarms, alarms
        for member_id, name in sorted(alarms - known):
            log.warning("alarm raised", extra={"alarm": name, "from": f"{member_id:x}"})
        for member_id, name in sorted(known - alarms):
            log.info("alarm disarmed", extra={"alarm": name, "from": f"{member_id:x}"})

    def _log_members(self, members: Mapping[int, rpc_pb2.Member]) -> None:
        known, self._members = self._members, members
        if known is None:
            listed = {f"{number:x}": _described(member) for number, member in members.items()}
            log.info("members of the cluster", extra={"members": listed})
            return
        for number in known.keys() | members.keys():
            before, after = known.get(number), members.get(number)
            if before is None and after is not None:
                _log_member("a member was added", number, after)
            elif after is None and before is not None:
                _log_member("a member was removed", number, before)
            elif before is not None and after is not None and before != after:
                promoted = before.isLearner and not after.isLearner
                _log_member("a learner was promoted" if promoted else "a member was changed", number, after)


def _log_member(text: str, number: int, member: rpc_pb2.Member) -> None:
    log.info(text, extra={"member-id": f"{number:x}", **_described(member)})


def _described(member: rpc_pb2.Member) -> dict[str, object]:
    return {
        "member-name": member.name,
        "peer-urls": list(member.peerURLs),
        "client-urls": list(member.clientURLs),
        "is-learner": member.isLearner,
    }
