"""A cluster grows and shrinks as in etcd's documentation: one member, a second, a third, and a removal.

Real processes on loopback, with the flags and the v2 API of the documentation.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from etcd_server.api.proto import rpc_pb2
from tests.live import STATUS, LiveServer, assert_no_traceback, assert_one_line
from tests.waiting import WAIT_S, wait_until

TOKEN = "eagle-cluster"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
Start = Callable[..., LiveServer]


class Eagle(LiveServer):
    """A member of the cluster; --initial-cluster names the members given."""

    def __init__(self, folder: Path, name: str, state: str, others: tuple[Eagle, ...] = ()) -> None:
        super().__init__(folder, name=name)
        self.set_flag("--initial-cluster-token", TOKEN)
        self.set_flag("--initial-cluster-state", state)
        named = [f"{each.name}={each.peer_url}" for each in (*others, self)]
        self.set_flag("--initial-cluster", ",".join(named))

    def set_flag(self, name: str, value: str) -> None:
        self._command.append(f"{name}={value}")

    def members(self) -> dict[str, dict[str, Any]]:
        """The members in the v2 API, by their first peer URL."""
        listed = requests.get(f"{self.url}/v2/members", timeout=WAIT_S).json()["members"]
        return {member["peerURLs"][0]: member for member in listed}

    def add(self, peer_url: str) -> requests.Response:
        return requests.post(f"{self.url}/v2/members", json={"peerURLs": [peer_url]}, timeout=WAIT_S)

    def add_when_healthy(self, peer_url: str) -> dict[str, Any]:
        """Add a member; etcd requires that all have been connected for 5 s."""

        def added() -> requests.Response | None:
            answer = self.add(peer_url)
            assert answer.status_code in (201, 500), answer.text
            return answer if answer.status_code == 201 else None

        answer: requests.Response = wait_until(added, f"{peer_url} added", WAIT_S)
        told: dict[str, Any] = answer.json()
        return told

    def remove(self, member_id: str) -> requests.Response:
        return requests.delete(f"{self.url}/v2/members/{member_id}", timeout=WAIT_S)

    def key(self, key: bytes) -> bytes | None:
        with self.calls() as calls:
            return calls.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        with self.calls() as calls:
            calls.put(key, value)


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    for server in _started:
        if server.running:
            server.stop()
    _started.clear()


_started: list[Eagle] = []


def start(server: Eagle, *, ready: bool = True) -> Eagle:
    """Start a member, which ends with the test."""
    _started.append(server)
    if ready:
        server.start()
    else:
        server.launch()
    return server


def test_the_sequence_of_the_documentation(folder: Path) -> None:
    first = Eagle(folder, "first", "new")
    # A request waits for 5 s and two election timeouts: long enough for the start of the second member.
    first.set_flag("--heartbeat-interval", "1000")
    first.set_flag("--election-timeout", "10000")
    start(first)
    assert list(first.members()) == [first.peer_url]
    [told] = first.members().values()
    assert (told["name"], told["clientURLs"]) == ("first", [first.url])
    first.put(b"k", b"before")

    # Add a second member; until it starts there is no quorum, and the first one waits.
    second = Eagle(folder, "second", "existing", (first,))
    added = first.add(second.peer_url)
    assert added.status_code == 201
    assert added.json() | {"id": ""} == {
        "id": "",
        "name": "",
        "peerURLs": [second.peer_url],
        "clientURLs": [],
    }
    assert first.members().keys() == {first.peer_url, second.peer_url}
    assert first.add(second.peer_url).status_code in (409, 500)
    with first.calls() as calls:
        waiting = calls.function("/etcdserverpb.KV/Put").future(
            rpc_pb2.PutRequest(key=b"k", value=b"after"), timeout=WAIT_S
        )
        assert not waiting.done()
        start(second)
        assert waiting.result(WAIT_S).header.revision == 3
    assert second.key(b"k") == first.key(b"k") == b"after"
    wait_until(lambda: second.members() == first.members(), "the same members", WAIT_S)
    assert {member["name"] for member in second.members().values()} == {"first", "second"}

    # Add a third one.
    third = Eagle(folder, "third", "existing", (first, second))
    third_id = second.add_when_healthy(third.peer_url)["id"]
    start(third)
    assert third.key(b"k") == b"after"
    third.put(b"k", b"from the third")
    for member in (first, second):
        assert member.key(b"k") == b"from the third"
        with member.calls() as calls:
            status = calls.call(STATUS, rpc_pb2.StatusRequest())
            assert status.leader
            listed = calls.call(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True))
            assert {each.name for each in listed.members} == {"first", "second", "third"}

    # Remove one: its process ends by itself, and reports the reason.
    statuses: list[int] = []

    def removed() -> bool:
        """500 is a refusal, or an unknown outcome; in the second case the next answer can be 410."""
        answer = first.remove(third_id)
        statuses.append(answer.status_code)
        assert answer.status_code in ((204, 500, 410) if 500 in statuses else (204, 500)), answer.text
        return answer.status_code != 500

    wait_until(removed, "the third removed", WAIT_S)
    assert third.wait_for_exit(WAIT_S) == 0
    assert f"member {third_id} has been permanently removed from cluster" in third.output
    assert_no_traceback(third.output)
    assert first.remove(third_id).status_code == 410
    for member in (first, second):
        wait_until(
            lambda member=member: member.members().keys() == {first.peer_url, second.peer_url}, "two members"
        )
    second.put(b"k", b"without the third")
    assert first.key(b"k") == b"without the third"

    # Its data can no longer be used.
    third.launch()
    assert third.wait_for_exit(WAIT_S) == 0
    assert third.output.count("has been permanently removed") >= 2
    for member in (first, second):
        assert member.stop() == 0
        assert_no_traceback(member.output)


def test_starts_that_are_refused(folder: Path) -> None:
    first = start(Eagle(folder, "first", "new"))
    second = Eagle(folder, "second", "existing", (first,))

    def refusal(server: Eagle, **flags: str) -> str:
        for name, value in flags.items():
            server.set_flag(f"--{name.replace('_', '-')}", value)
        ended = server.run_to_the_end()
        assert ended.returncode == 1
        assert_one_line(ended.stderr)
        return ended.stderr.splitlines()[-1]

    assert "member count is unequal: --initial-cluster names 2, cluster" in refusal(second)
    assert first.add(second.peer_url).status_code == 201
    elsewhere = Eagle(folder, "elsewhere", "existing", (first,))
    assert "PeerURLs: no match found for existing member" in refusal(elsewhere)
    alone = Eagle(folder, "alone", "existing")
    assert "cannot fetch cluster info from peer urls" in refusal(alone)
    nameless = Eagle(folder, "nameless", "existing", (first,))
    assert 'couldn\'t find local name "other"' in refusal(nameless, name="other")

    start(second)
    second.stop()
    data = second.data_dir
    data.rename(folder / "kept")
    assert 'has been started before, as "second"' in refusal(second)
    (folder / "second.data").rename(folder / "emptied")
    (folder / "kept").rename(data)
    start(second)


def test_a_member_with_another_token_is_rejected(folder: Path) -> None:
    """The members name each other, but belong to two clusters."""
    first = start(Eagle(folder, "first", "new"))
    stranger = Eagle(folder, "stranger", "new", (first,))
    stranger.set_flag("--initial-cluster-token", "another-cluster")
    start(stranger, ready=False)
    wait_until(lambda: "cluster ID mismatch" in stranger.output, "the refusal", WAIT_S)
    assert list(first.members()) == [first.peer_url]
    first.put(b"k", b"v")
    assert json.loads(requests.get(f"{first.url}/health", timeout=WAIT_S).text)["health"] == "true"


def test_a_permanently_lost_quorum(folder: Path) -> None:
    first = start(Eagle(folder, "first", "new"))
    second = Eagle(folder, "second", "existing", (first,))
    second_id = first.add_when_healthy(second.peer_url)["id"]
    start(second)
    for number in range(100):
        first.put(b"k%d" % number, b"v")
    second.kill()
    first.stop()

    missing = Eagle(folder, "missing", "new")
    missing.set_flag("--force-new-cluster", "true")
    refused = missing.run_to_the_end()
    assert refused.returncode == 1
    assert_one_line(refused.stderr, "--force-new-cluster: .* holds no member's data")

    first.set_flag("--force-new-cluster", "true")
    start(first)
    assert list(first.members()) == [first.peer_url]
    with first.calls() as calls:
        assert len(calls.everything().kvs) == 100
    first.put(b"k", b"alone")
    assert first.stop() == 0
    first.set_flag("--force-new-cluster", "false")
    start(first)
    assert first.key(b"k") == b"alone"
    # The other one returns, and is informed of its removal.
    start(second, ready=False)
    assert second.wait_for_exit(WAIT_S) == 0
    assert f"member {second_id} has been permanently removed" in second.output
    assert first.stop() == 0
    assert first.verify().returncode == 0
