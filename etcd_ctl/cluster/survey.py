"""Asks each member of a cluster for its status, for `doctor` and `member replace`."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_ctl.cluster.endpoints import all_at_once, member_list
from etcd_ctl.hints import reason


@dataclass(slots=True)
class Seen:
    """A member. url: where it has answered with `status`. error: why it has not.

    `doctor` adds its metrics, its version of etcd-py, and the compacted revision with the hash of its keys.
    """

    member: Message
    url: str = ""
    status: Message | None = None
    error: str = "it has not started"
    metrics: dict[str, float] = field(default_factory=dict)
    release: str = ""
    hash: tuple[int, int] | None = None

    @property
    def name(self) -> str:
        return str(self.member["name"] or f"{self.member['ID']:x}")

    @property
    def is_voter(self) -> bool:
        return not self.member["isLearner"]


def quorum_of(voters: int) -> int:
    return voters // 2 + 1


def survey(client: Client) -> list[Seen]:
    """Each is asked at its own URLs, and at the client's endpoints. One client asks all of them, because a
    learner issues no token. Raises EtcdError if the members cannot be listed."""
    members = member_list(client)["members"]
    urls = list(dict.fromkeys([*(url for each in members for url in each["clientURLs"]), *client.endpoints]))

    def status(url: str) -> Message | str:
        try:
            return call(client, "Status", endpoint=url)
        except EtcdError as error:
            return reason(error)

    found = {each["ID"]: Seen(each) for each in members}
    answers = dict(zip(urls, all_at_once(status, urls), strict=True))
    for url, answer in answers.items():
        # Members often advertise localhost too, where another one answers.
        if not isinstance(answer, str) and (seen := found.get(answer["header"]["member_id"])):
            seen.url, seen.status = url, answer
    for seen in found.values():
        for url in seen.member["clientURLs"]:
            answer = answers[url]
            seen.error = f"{url}: {answer if isinstance(answer, str) else 'another member answers'}"
    return sorted(found.values(), key=lambda seen: seen.name)
