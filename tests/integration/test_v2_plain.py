"""Plain requests of the v2 API: they get the answers of the general path, and the wire repeats no answer that
has changed."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.live import WAIT_S, LiveServer, assert_no_traceback, wait_until
from tests.live_cluster import STEADY, LiveCluster

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
PATHS = ("/a", "/b", "/a/b", "/d/e/f", "/d/e", "/_h", "/a+b", "/a/", "//a", "/d/../a", "/%61", "/x" * 129)
BODIES = ("value=1", "value=", "value=a+b%3C", "value=%zz", "value=a;b", "value=1&dir=true", "value=é", "x=1")
QUERIES = ("", "", "", "?quorum=false&recursive=false&sorted=false", "?recursive=true", "?sorted=x")


class Client:
    """One connection."""

    def __init__(self, url: str, headers: dict[str, str] = FORM) -> None:
        self._connection = HTTPConnection(url.removeprefix("http://"), timeout=WAIT_S)
        self._headers = headers
        self.close = self._connection.close

    def ask(self, method: str, target: str, body: str = "") -> tuple[int, dict[str, str], bytes]:
        """The status, the headers and the body of the answer."""
        self._connection.request(method, f"/v2/keys{target}", body.encode() or None, self._headers)
        answer = self._connection.getresponse()
        return answer.status, {name.lower(): value for name, value in answer.getheaders()}, answer.read()

    def node(self, path: str) -> Any:
        """None if the read is refused. It is made twice, so that the wire repeats an answer if it can."""
        first, second = (self.ask("GET", path) for _ in range(2))
        return json.loads(second[2]).get("node") if first[0] == second[0] == 200 else None


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LiveServer]:
    with LiveServer(tmp_path, flags=("--bcrypt-cost=4", "--host-whitelist=127.0.0.1")) as server:
        yield server
        assert_no_traceback(server.output)


@pytest.fixture
def client(server: LiveServer) -> Iterator[Client]:
    with closing(Client(server.url)) as client:
        assert client.ask("PUT", "/d/f", "value=1")[0] == 201
        assert client.node("/d/f")["value"] == "1"
        yield client


def test_the_answers_are_those_of_the_general_path(tmp_path: Path) -> None:
    """With an audit log no request is plain."""
    for name in ("plain", "general"):
        (tmp_path / name).mkdir()
    audited = (f"--audit-log={tmp_path / 'audit.log'}", "--audit-level=all")
    with (
        LiveServer(tmp_path / "plain", flags=("--cors=*",)) as plain,
        LiveServer(tmp_path / "general", flags=("--cors=*", *audited)) as general,
        closing(Client(plain.url)) as first,
        closing(Client(general.url)) as second,
    ):
        draw = random.Random(1)
        for _ in range(1500):
            method = draw.choice(("GET", "GET", "GET", "GET", "PUT", "PUT", "HEAD", "DELETE"))
            target = draw.choice(PATHS[: draw.choice((5, None))]) + draw.choice(QUERIES)
            body = draw.choice(BODIES) if method == "PUT" else ""
            ours, expected = first.ask(method, target, body), second.ask(method, target, body)
            for _, headers, _ in (ours, expected):
                # Each server has its own, and the leader's own entries come at any time.
                headers.update(
                    dict.fromkeys(headers.keys() & {"date", "x-etcd-cluster-id", "x-raft-index"}, "")
                )
            assert ours == expected, (method, target, body)
        counts = [
            requests.get(f"{each.url}/v2/stats/store", timeout=WAIT_S).json() for each in (plain, general)
        ]
        assert counts[0] == counts[1]
    assert '"rpc":"V2/Keys"' in (tmp_path / "audit.log").read_text()


def test_a_read_sees_each_kind_of_change(client: Client) -> None:
    for method, target, body, expected in (
        ("PUT", "/d/f", "value=2", "2"),
        ("PUT", "/d/f?prevValue=2", "value=3", "3"),
        ("DELETE", "/d/f", "", None),
        ("PUT", "/d/f", "value=4", "4"),
        ("DELETE", "/d?recursive=true", "", None),
        ("PUT", "/d/f", "value=5", "5"),
    ):
        assert client.ask(method, target, body)[0] < 300
        assert (client.node("/d/f") or {}).get("value") == expected
    assert client.ask("PUT", "/d/f", "ttl=1000&refresh=true")[0] == 200
    first_s = client.node("/d/f")["ttl"]
    wait_until(lambda: client.node("/d/f")["ttl"] < first_s, "the remaining time decreases")


def test_a_repeated_answer_has_the_current_indexes(server: LiveServer, client: Client) -> None:
    written = client.ask("PUT", "/other", "value=1")[1]
    with server.calls() as calls:
        calls.put(b"of v3", b"")
    read = client.ask("GET", "/d/f")[1]
    assert read["x-etcd-index"] == written["x-etcd-index"]
    assert int(read["x-raft-index"]) > int(written["x-raft-index"])


def test_concurrent_clients_read_what_they_have_written(server: LiveServer) -> None:
    def write_and_read(number: int) -> list[int]:
        indexes = []
        with closing(Client(server.url)) as client:
            for value in range(50):
                status, headers, body = client.ask("PUT", f"/{number}", f"value={value}")
                node = json.loads(body)["node"]
                assert (status, node["value"]) == (200 if value else 201, str(value))
                assert headers["x-etcd-index"] == str(node["modifiedIndex"])
                assert client.node(f"/{number}") == node
                assert client.ask("PUT", f"/{number}/below", "value=")[0] == 400
                indexes.append(node["modifiedIndex"])
        return indexes

    with ThreadPoolExecutor(8) as pool:
        indexes = [index for some in pool.map(write_and_read, range(8)) for index in some]
    assert sorted(indexes) == list(range(4, 404))


@pytest.mark.parametrize(
    ("header", "status"), [({"Origin": "https://page.example"}, 403), ({"Host": "page.example"}, 421)]
)
def test_a_kept_answer_is_not_given_to_a_refused_request(
    server: LiveServer, client: Client, header: dict[str, str], status: int
) -> None:
    with closing(Client(server.url, FORM | header)) as stranger:
        assert [stranger.ask(method, "/d/f", "value=2")[0] for method in ("GET", "PUT")] == [status, status]
        assert stranger.ask("GET", "/d/f")[0] == status


def test_the_port_for_members_serves_no_keys(server: LiveServer, client: Client) -> None:
    with closing(Client(server.peer_url, FORM | {"Host": server.url.removeprefix("http://")})) as stranger:
        assert stranger.ask("GET", "/d/f")[0] == stranger.ask("PUT", "/d/f", "value=2")[0] == 404


def test_users_end_the_repeated_answers(server: LiveServer, client: Client) -> None:
    for path, document in (
        ("user/add", {"name": "root", "password": "secret"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ):
        assert requests.post(f"{server.url}/v3/auth/{path}", json=document, timeout=WAIT_S).ok
    assert client.ask("GET", "/d/f")[0] == client.ask("PUT", "/d/f", "value=2")[0] == 401


def test_the_files_of_users_are_not_plain(server: LiveServer, client: Client) -> None:
    document = {"user": "ann", "password": "secret"}
    assert requests.put(f"{server.url}/v2/auth/users/ann", json=document, timeout=WAIT_S).ok
    for method in ("GET", "PUT"):
        assert client.ask(method, "/_etcd-py-auth/users/ann", "value=1" if method == "PUT" else "")[0] == 401


def test_a_follower_revises_its_answers(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, flags=STEADY) as cluster:
        cluster.start()
        leader, follower = cluster.leader(), cluster.followers()[0]
        with closing(Client(leader.url)) as elsewhere, closing(Client(follower.url)) as client:
            for value in "123":
                assert client.ask("PUT", "/f", f"value={value}")[0] < 300
                assert client.node("/f")["value"] == value
            assert elsewhere.ask("PUT", "/f", "value=4")[0] == 200
            wait_until(lambda: client.node("/f")["value"] == "4", "the follower has the new value")
