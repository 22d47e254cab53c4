"""/v2/stats: numbers about this member, its followers and the tree of the v2 API, in the format of etcd.

The functions are pure. Source: etcd 3.4 etcdserver/api/v2stats/{server,leader}.go and v2store/stats.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from etcd_common.durations import duration
from etcd_server.machine.v2.events import SECOND_NS, timestamp
from etcd_server.raft.state import Role
from etcd_server.transport.answers import JSON, HttpAnswer
from etcd_server.transport.http.protojson import dump
from etcd_server.transport.peer.links import Exchanged
from etcd_server.transport.peer.traffic import Traffic

PREFIX = "/v2/stats"
PAGES = ("self", "leader", "store")

_STATES = {
    Role.FOLLOWER: "StateFollower",
    Role.PRE_CANDIDATE: "StatePreCandidate",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
}
_ACTIONS = {
    "gets": "get",
    "sets": "set",
    "delete": "delete",
    "update": "update",
    "create": "create",
    "compareAndSwap": "compareAndSwap",
    "compareAndDelete": "compareAndDelete",
}
"""In the order of etcd's document: beginning of the field -> name of the action."""


@dataclass(frozen=True, slots=True)
class Own:
    """What the statistics show of this member.

    now_s, leader_since_s: monotonic; unix_s: the time that belongs to now_s. leader_id: 0 if there is none.
    """

    name: str
    member_id: int
    role: Role
    leader_id: int
    leader_since_s: float
    started_s: float
    now_s: float
    unix_s: float


def of_member(own: Own, received: Traffic, sent: Traffic) -> HttpAnswer:
    """The endpoint /v2/stats/self."""

    def moment(monotonic_s: float) -> str:
        return timestamp(int((own.unix_s - own.now_s + monotonic_s) * SECOND_NS))

    since_s = max(own.leader_since_s, own.started_s)
    document: dict[str, object] = {
        "name": own.name,
        "id": f"{own.member_id:x}",
        "state": _STATES[own.role],
        "startTime": moment(own.started_s),
        "leaderInfo": {
            "leader": f"{own.leader_id:x}" if own.leader_id else "",
            "uptime": duration(max(0.0, own.now_s - since_s)),
            "startTime": moment(since_s),
        },
    }
    for direction, traffic in (("recv", received), ("send", sent)):
        frames, size = traffic.rates(own.now_s)
        document[f"{direction}AppendRequestCnt"] = traffic.total
        if frames:
            document |= {f"{direction}PkgRate": frames, f"{direction}BandwidthRate": size}
    return _answer(document)


def of_leader(leader_id: int, followers: Mapping[int, Exchanged] | None) -> HttpAnswer:
    """The endpoint /v2/stats/leader. followers: None at other members."""
    if followers is None:
        return HttpAnswer(403, [JSON], dump({"message": "not current leader"}))
    document = {f"{member_id:x}": _follower(exchanged) for member_id, exchanged in followers.items()}
    return _answer({"leader": f"{leader_id:x}", "followers": dict(sorted(document.items()))})


def _follower(exchanged: Exchanged) -> dict[str, object]:
    latency = exchanged.latency
    times_s = {
        "current": latency.current,
        "average": latency.average,
        "standardDeviation": latency.standard_deviation,
        "minimum": latency.minimum if latency.is_known else 0.0,
        "maximum": latency.maximum,
    }
    return {
        "latency": {name: round(time_s * 1000, 6) for name, time_s in times_s.items()},
        "counts": {"fail": exchanged.failures, "success": latency.frames},
    }


def of_store(counts: Mapping[str, int], watchers: int) -> HttpAnswer:
    """The endpoint /v2/stats/store. counts: those of V2Store."""
    document = {}
    for begin, action in _ACTIONS.items():
        document[f"{begin}Success"] = counts.get(action, 0)
        document[f"{begin}Fail"] = counts.get(f"{action} failed", 0)
    return _answer(document | {"expireCount": counts.get("expire", 0), "watchers": watchers})


def _answer(document: dict[str, object]) -> HttpAnswer:
    return HttpAnswer(200, [JSON], dump(document))
