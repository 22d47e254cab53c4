"""Tells the console which rollouts an undo takes back.

It reads the group's records as the user of the page, and changes nothing. A process runs `undo_scope.py` on
them, so a member never loads the code of rollouts.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from etcd_server.api.keys import prefix_end
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.answers import JSON, HttpAnswer, error_text
from etcd_server.transport.http.console.processes import StartThread, Threads, run_module

TXN = "/etcdserverpb.KV/Txn"
EXPECTED = 'expected {"group": "/_agents/rollout/GROUP", "resource": "NAME", "rollout": NUMBER}'
_KINDS = ("state", "history", "keys", "good")
_AT_ONCE = 8


class Question(NamedTuple):
    """A request of the page. The group and the resource are written as in keys."""

    group: str
    resource: str
    rollout: int


def parse_question(body: bytes) -> Question | None:
    """Return the question in a request's body; None if it is not as EXPECTED."""
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        return None
    match document:
        case {"group": str(group), "resource": str(resource), "rollout": int(rollout)}:
            if "/" in group and group.isprintable():
                return Question(group, resource, rollout)
    return None


def reads_for(question: Question) -> rpc_pb2.TxnRequest:
    """Return the transaction that reads the records which the answer depends on."""
    folders = [f"{question.group}/{kind}/".encode() for kind in _KINDS]
    ranges = [rpc_pb2.RangeRequest(key=folder, range_end=prefix_end(folder)) for folder in folders]
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=each) for each in ranges])


class Undos:
    """The questions that a member is answering."""

    def __init__(self, start_thread: StartThread) -> None:
        busy = "this member is looking at other rollouts; try again"
        self._threads = Threads(start_thread, "undo", _AT_ONCE, busy)

    def start(
        self, module: str, question: Question, data: Sequence[bytes], respond: Callable[[HttpAnswer], None]
    ) -> None:
        """Let a module of this folder answer from the data that was read. Any thread calls `respond`."""
        self._threads.start(partial(_answer, module, question, data), respond)


def _answer(module: str, question: Question, data: Sequence[bytes]) -> HttpAnswer:
    stdin = b"".join([f"{json.dumps(question)}\n".encode(), *data])
    try:
        done = run_module(f"{__package__}.{module}", stdin)
    except (subprocess.TimeoutExpired, OSError, MemoryError) as error:
        reason = type(error).__name__
    else:
        if done.returncode == 0:
            return HttpAnswer(200, [JSON, ("Cache-Control", "no-store")], done.stdout)
        reason = f"status {done.returncode}"
    return error_text(
        500, f"the process that reads the rollouts has failed ({reason}); use etcd-pyctl rollout undo"
    )
