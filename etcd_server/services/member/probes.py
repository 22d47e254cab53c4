"""Tells apart the two releases that announce nothing when they open a link (`turn/gate.py`).

Both send the same handshake and call themselves 0.1.0. But 8e58883 answers another member's HashKV, while
7cd90b6 refuses the call. The probe asks for a future revision, so that nothing is hashed.
"""

from __future__ import annotations

from functools import partial

from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.levels import FIRST_LEVEL, SECOND_LEVEL, Release
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.member.corruption import HASH_KV
from etcd_server.services.service import Parts, Service
from etcd_server.services.turn.gate import SILENT_VERSION

ASK_AGAIN_S = 1.0
FUTURE = rpc_pb2.HashKVRequest(revision=(1 << 63) - 1)


class Probes(Service):
    """The probes of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._asked: dict[int, tuple[int, float]] = {}
        """By member: the id of the latest call, and when it was sent."""

    def tick(self) -> None:
        state, now = self._state, self._state.turn.now
        for member_id, (call_id, asked_s) in list(self._asked.items()):
            if now - asked_s >= ASK_AGAIN_S:
                del self._asked[member_id]
                self._forwarding.forget(call_id)
        for member_id in sorted(state.gate.silent - self._asked.keys()):
            if state.peers.is_connected(member_id):
                call_id = self._forwarding.ask(member_id, HASH_KV, FUTURE, partial(self._take, member_id))
                self._asked[member_id] = call_id, now

    def _take(self, member_id: int, answer: Message | errors.EtcdError) -> None:
        gate = self._state.gate
        if member_id not in gate.silent or isinstance(answer, errors.Stopped):
            return  # It has announced its release meanwhile, or it stops.
        level = SECOND_LEVEL if isinstance(answer, errors.FutureRevision) else FIRST_LEVEL
        gate.learn(member_id, Release(SILENT_VERSION, level))
