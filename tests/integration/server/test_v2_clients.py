"""Clients of the v2 API with connections of their own, at a real server."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from tests.live import LiveServer, assert_no_traceback
from tests.waiting import WAIT_S

FORM = {"Content-Type": "application/x-www-form-urlencoded"}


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
        """None if the read is refused."""
        status, _, body = self.ask("GET", path)
        return json.loads(body).get("node") if status == 200 else None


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


def test_the_port_for_members_serves_no_keys(server: LiveServer, client: Client) -> None:
    with closing(Client(server.peer_url, FORM | {"Host": server.url.removeprefix("http://")})) as stranger:
        assert stranger.ask("GET", "/d/f")[0] == stranger.ask("PUT", "/d/f", "value=2")[0] == 404
