"""Asks each member of a cluster for its status, for `doctor` and `member replace`."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.connection.transport import IdleTimeout, causes_of
from etcd_client.errors import EtcdError, ServerError, Unavailable, Unreachable
from etcd_ctl.cluster.endpoints import all_at_once
from etcd_ctl.faults import Fault, fault_of
from etcd_ctl.hints import reason

_CONNECT_S = 1.0


@dataclass(slots=True)
class Seen:
    """A member. url: where it has answered with `status`. error, fault: why it has not, as text and code.
    is_stuck: it has accepted the request, so the fault is its own, not that of the way to it.

    `doctor` adds its metrics, its version of etcd-py, the compacted revision with the hash of its keys, why
    it has not applied a new entry and served a linearizable read, and how far its clock is ahead of ours.
    """

    member: Message
    url: str = ""
    status: Message | None = None
    error: str = "it has not started"
    is_stuck: bool = False
    fault: Fault = Fault.OTHER
    metrics: dict[str, float] = field(default_factory=dict)
    release: str = ""
    hash: tuple[int, int] | None = None
    read_error: str = ""
    clock_offset_s: float | None = None

    @property
    def name(self) -> str:
        return str(self.member["name"] or f"{self.member['ID']:x}")

    @property
    def is_voter(self) -> bool:
        return not self.member["isLearner"]


def quorum_of(voters: int) -> int:
    return voters // 2 + 1


def survey(client: Client, members: Sequence[Message]) -> list[Seen]:
    """Ask each member for its status.

    Each is asked at its own URLs, and at the client's endpoints. One client asks all of them, because a
    learner issues no token.
    """
    urls = list(dict.fromkeys([*(url for each in members for url in each["clientURLs"]), *client.endpoints]))

    def status(url: str) -> Message | EtcdError:
        try:
            return call(client, "Status", endpoint=url)
        except EtcdError as error:
            return error

    found = {each["ID"]: Seen(each) for each in members}
    answers = dict(zip(urls, all_at_once(status, urls), strict=True))
    # Members often advertise localhost too, where another one answers. Their own URLs come first, because
    # an endpoint may be a proxy.
    for url, answer in reversed(answers.items()):
        if not isinstance(answer, EtcdError) and (seen := found.get(answer["header"]["member_id"])):
            seen.url, seen.status = url, answer
    advertised = Counter(url for each in members for url in each["clientURLs"])
    for seen in found.values():
        for url in seen.member["clientURLs"]:
            answer = answers[url]
            if not seen.is_stuck:
                why = reason(answer) if isinstance(answer, EtcdError) else "another member answers"
                seen.error = f"{url}: {why}"
                seen.fault = fault_of(answer) if isinstance(answer, EtcdError) else Fault.OTHER
                seen.is_stuck = advertised[url] == 1 and seen.status is None and _is_stuck(url, answer)
    return sorted(found.values(), key=lambda seen: seen.name)


def _is_stuck(url: str, answer: Message | EtcdError) -> bool:
    """Whether the port is open, but the process behind it fails or keeps silent."""
    if not isinstance(answer, Unreachable):
        return isinstance(answer, Unavailable | ServerError)
    # A handshake, or the request that finds out the protocol, may have timed out; or a firewall drops all.
    if not any(isinstance(cause, TimeoutError | IdleTimeout) for cause in causes_of(answer)):
        return False
    parts = urlsplit(url)
    try:
        socket.create_connection((parts.hostname, parts.port or 0), _CONNECT_S).close()
    except OSError:
        return False
    return True
