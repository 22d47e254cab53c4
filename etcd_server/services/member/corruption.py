"""The leader compares the data of all members by their hashes, and raises the CORRUPT alarm for those whose
data differ (etcd: server/etcdserver/corrupt.go).

There are two checks, each with its own interval: one of the current revision, and one of the latest compacted
revision. Hashes can be compared only if they are of the same revision and the same compacted revision. So a
member that is behind is asked again, until it has applied both, or until the check has taken too long.
Members that are not connected are not waited for, nor are those of the first release, which do not answer.

The members whose hash is that of a majority are right. Without a majority it is unknown which data are
damaged, and the alarm names member 0, as in etcd.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from google.protobuf.message import Message

from etcd_server.api.errors import Compacted, EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.raft.quorum import majority
from etcd_server.services.service import Parts, Service
from etcd_server.services.turn.proposals import ALARM

HASH_KV = "/etcdserverpb.Maintenance/HashKV"
ASK_AGAIN_S = 5.0
"""After this time without an answer a member is asked again: the link may have been lost."""
LONGEST_CHECK_S = 600.0
"""A hash of many keys takes long, because it is computed in steps between the requests."""
UNKNOWN_MEMBER = 0


@dataclass(frozen=True, slots=True)
class Hash:
    """The hash of one member's keys at the revision of a check."""

    value: int
    compacted_revision: int


@dataclass(slots=True)
class Check:
    """A comparison in progress. hashes: the answers by member. asked_s: when each member was last asked.
    is_over: the revision has been compacted."""

    revision: int
    is_of_compaction: bool
    begun_s: float
    hashes: dict[int, Hash] = field(default_factory=dict)
    asked_s: dict[int, float] = field(default_factory=dict)
    is_over: bool = False


def comparable(hashes: Mapping[int, Hash]) -> dict[int, int]:
    """The values of the hashes with the highest compacted revision, by member."""
    highest = max((found.compacted_revision for found in hashes.values()), default=0)
    return {member: found.value for member, found in hashes.items() if found.compacted_revision == highest}


def differing(values: Mapping[int, int], size: int) -> list[int]:
    """The members whose data differ from those of a majority. size: the number of members in the cluster.

    Returns UNKNOWN_MEMBER if there are different hashes, but none of a majority.
    """
    counts = Counter(values.values())
    if len(counts) < 2:
        return []
    [(most_common, count)] = counts.most_common(1)
    if count < majority(size):
        return [UNKNOWN_MEMBER]
    return sorted(member for member, value in values.items() if value != most_common)


class Corruption(Service):
    """The checks of one member; they run only while it is the leader."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._check: Check | None = None
        self._current_s = self._compacted_s = 0.0
        """When the next check of each kind is due."""
        self._checked_compaction = 0
        """The latest compacted revision at which all members have been compared."""

    def leadership_changed(self) -> None:
        self._end()
        now, settings = self._state.turn.now, self._state.settings
        self._current_s = now + settings.corrupt_check_interval_s
        self._compacted_s = now + settings.compact_hash_check_interval_s

    def tick(self) -> None:
        state = self._state
        if not state.is_leader:
            return
        self._check = self._check or self._due(state.turn.now)
        if self._check is not None:
            self._continue(self._check)

    def _due(self, now: float) -> Check | None:
        """The check that is due."""
        settings, machine = self._state.settings, self._state.machine
        if settings.corrupt_check_interval_s and now >= self._current_s:
            self._current_s = now + settings.corrupt_check_interval_s
            return Check(machine.revision, False, now)
        if settings.compact_hash_check_interval_s and now >= self._compacted_s:
            self._compacted_s = now + settings.compact_hash_check_interval_s
            if machine.compacted_revision > self._checked_compaction:
                return Check(machine.compacted_revision, True, now)
        return None

    def _continue(self, check: Check) -> None:
        """Ask the members whose hash is missing or cannot be compared yet; decide when there is none."""
        state, now = self._state, self._state.turn.now
        members = [member.ID for member in state.machine.members.all()]
        values = comparable(check.hashes)
        missing = [each for each in members if each not in values and self._state.peers.is_connected(each)]
        if check.is_over or not missing or now - check.begun_s >= LONGEST_CHECK_S:
            self._end()
            if not check.is_over:
                self._raise(differing(values, len(members)))
            if check.is_of_compaction and len(values) == len(members):
                self._checked_compaction = check.revision
            return
        for member in missing:
            if now - check.asked_s.get(member, -ASK_AGAIN_S) >= ASK_AGAIN_S:
                check.asked_s[member] = now
                request = rpc_pb2.HashKVRequest(revision=check.revision)
                self._forwarding.ask(member, HASH_KV, request, partial(self._take, check, member))

    def _take(self, check: Check, member: int, answer: Message | EtcdError) -> None:
        if isinstance(answer, rpc_pb2.HashKVResponse):
            check.hashes[member] = Hash(answer.hash, answer.compact_revision)
        elif isinstance(answer, Compacted):
            check.is_over = True  # The next check has a newer revision.
            return
        # Ask again at the next tick if the member was behind.
        check.asked_s.pop(member, None)

    def _end(self) -> None:
        self._check = None
        self._forwarding.forget_asked()

    def _raise(self, members: list[int]) -> None:
        known = {alarm.memberID for alarm in self._state.machine.alarms.all(rpc_pb2.CORRUPT)}
        for member in members:
            if member not in known:
                alarm = rpc_pb2.AlarmRequest(
                    action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member, alarm=rpc_pb2.CORRUPT
                )
                self._state.propose_as_leader(ALARM, alarm, None)
