"""etcdserverpb.Maintenance: Hash and HashKV, which compare the data of members.

A hash covers all keys and takes long, so it is computed in steps, one for each turn of the engine. It covers
one revision, whose rows do not change; only a compaction restarts it. One hash is computed at a time, and
calls for the same hash share a job.

Hash covers all replicated data: the key space at the current revision, leases, alarms and members. etcd
hashes the replicated part of its database file, so hashes of etcd and etcd-py cannot be compared.

A client that names the compacted revision gets the hash from before the compaction, as in etcd. A member
forgets that with a restart, so the checks between members ask for the hash of what is stored now.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.machine.hashing import KeySpaceHash
from etcd_server.services.service import Calls, Handler, Parts, Service, always
from etcd_server.services.turn.caller import CallerKind

STEP_ROWS = 1_000
STEP_BYTES = 1024 * 1024


@dataclass(slots=True)
class Job:
    """A hash and the calls that it answers. revision: of HashKV; None for Hash. as_before: see
    `Hasher.begin_hash`."""

    revision: int | None
    as_before: bool
    call_ids: list[int]
    begun_s: float = 0.0
    hash: KeySpaceHash | None = None


class Hashes(Service):
    """Hash and HashKV of one member; jobs run in the order of their requests."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._jobs: deque[Job] = deque()

    def hash_kv(self, calls: Calls) -> None:
        """Compute the hash of the key space at a revision; 0: the revision at the call's arrival."""
        for call_id, request, caller in calls:
            as_before = request.revision > 0 and caller.kind not in (CallerKind.MEMBER, CallerKind.SELF)
            self._add(call_id, request.revision or self._state.machine.revision, as_before=as_before)

    def hash(self, calls: Calls) -> None:
        """Compute the hash of all replicated data."""
        for call_id, _, _ in calls:
            self._add(call_id, None)

    def _add(self, call_id: int, revision: int | None, *, as_before: bool = False) -> None:
        for job in self._jobs:
            # A running Hash covers an older state; do not join it.
            is_same = (job.revision, job.as_before) == (revision, as_before)
            if is_same and (revision is not None or job.hash is None):
                job.call_ids.append(call_id)
                return
        self._jobs.append(Job(revision, as_before, [call_id]))

    def step(self) -> None:
        """Continue the first job; answer its calls when it is done."""
        if not self._jobs:
            return
        job, state = self._jobs[0], self._state
        try:
            unfinished = self._started(job)
            if not state.machine.hasher.hash_step(unfinished, STEP_ROWS, STEP_BYTES):
                self._answer(job, unfinished)
                self._jobs.popleft()
        except errors.EtcdError as error:
            self._fail_first(error)
        except Exception as error:
            state.guard.caught("hash", error)
            self._fail_first(errors.Internal())
        state.turn.effects.more_work |= bool(self._jobs)

    def _fail_first(self, error: errors.EtcdError) -> None:
        for call_id in self._jobs.popleft().call_ids:
            self._state.answer(call_id, error)

    def _started(self, job: Job) -> KeySpaceHash:
        machine = self._state.machine
        if job.hash is None:
            job.begun_s = self._state.turn.now
        if job.hash is None or not machine.hasher.can_continue(job.hash):
            job.hash = machine.hasher.begin_hash(
                job.revision or 0, with_small_tables=job.revision is None, as_before=job.as_before
            )
        return job.hash

    def _answer(self, job: Job, finished: KeySpaceHash) -> None:
        state = self._state
        state.machine.observer.hashed(state.turn.now - job.begun_s, by_revision=job.revision is not None)
        response: rpc_pb2.HashResponse | rpc_pb2.HashKVResponse
        if job.revision is None:
            response = rpc_pb2.HashResponse(hash=finished.value)
        else:
            response = rpc_pb2.HashKVResponse(
                hash=finished.value,
                compact_revision=finished.compacted_revision,
                hash_revision=finished.revision,
            )
        body = response.SerializeToString()
        for call_id in job.call_ids:
            state.reply(call_id, body)

    def cancelled(self, ids: Collection[int]) -> None:
        if not self._jobs:
            return
        gone = set(ids)
        for job in self._jobs:
            job.call_ids = [call_id for call_id in job.call_ids if call_id not in gone]
        self._jobs = deque(job for job in self._jobs if job.call_ids)

    def stop(self) -> None:
        while self._jobs:
            for call_id in self._jobs.popleft().call_ids:
                self._state.answer(call_id, errors.Stopped())

    rpcs = {
        # Also served by learners, so that their data can be checked.
        "/etcdserverpb.Maintenance/Hash": Handler(hash, for_learners=always),
        "/etcdserverpb.Maintenance/HashKV": Handler(hash_kv, for_learners=always, for_members=True),
    }
