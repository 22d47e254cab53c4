"""The endpoint /debug/vars: the variables that etcd publishes with Go's expvar."""

from __future__ import annotations

import gc
import json
import resource
import sys
from collections.abc import Iterator, Sequence

from etcd_server.raft.node import Status
from etcd_server.raft.state import Role
from etcd_server.services.member.engine import Engine
from etcd_server.transport.answers import HttpAnswer

_JSON = ("Content-Type", "application/json; charset=utf-8")
_STATES = {
    Role.FOLLOWER: "StateFollower",
    Role.PRE_CANDIDATE: "StatePreCandidate",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
}


def debug_variables(engine: Engine) -> HttpAnswer:
    """The response. `memstats` has only the two fields of Go's that mean something here."""
    with open("/proc/self/statm", encoding="ascii") as file:
        resident_pages = int(file.read().split()[1])
    variables = {
        "cmdline": list(_without_passwords(sys.argv)),
        "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "memstats": {
            "Sys": resident_pages * resource.getpagesize(),
            "NumGC": sum(generation["collections"] for generation in gc.get_stats()),
        },
        "raft.status": raft_status(engine.node.status),
    }
    return HttpAnswer(200, [_JSON], json.dumps(variables, indent=1).encode() + b"\n")


def raft_status(status: Status) -> dict[str, object]:
    """Raft's status as a document, with the names of etcd's raft library; IDs in hexadecimal digits."""
    progress = {
        f"{peer.member_id:x}": _progress(peer.match_index, peer.next_index, peer.state.value)
        for peer in status.peers
    }
    if status.role is Role.LEADER:
        own = _progress(status.stable_index, status.last_index + 1, "replicate")
        progress[f"{status.member_id:x}"] = own
    return {
        "id": f"{status.member_id:x}",
        "term": status.term,
        "vote": f"{status.vote:x}",
        "commit": status.commit_index,
        "lead": f"{status.leader_id:x}",
        "raftState": _STATES[status.role],
        "applied": status.applied_index,
        "progress": progress,
        "leadtransferee": f"{status.transfer_target:x}",
    }


def _progress(match_index: int, next_index: int, state: str) -> dict[str, object]:
    return {"match": match_index, "next": next_index, "state": f"State{state.title()}"}


def _without_passwords(arguments: Sequence[str]) -> Iterator[str]:
    """The command line, in which "***" replaces the value of each flag that can have a password."""
    is_value = False
    for argument in arguments:
        name, separator, _ = argument.partition("=")
        is_password = name.startswith("-") and name.endswith(
            ("password", "discovery-user", "discovery-proxy")
        )
        yield "***" if is_value else f"{name}=***" if is_password and separator else argument
        is_value = is_password and not separator
