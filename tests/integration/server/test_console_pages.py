"""The paths below /console of a real member, without a browser."""

import json
import shutil
import subprocess
import sys
from base64 import b64encode
from pathlib import Path

import pytest
import requests

from etcd_client import Client
from tests.integration.secure_support import protect
from tests.live import LiveServer
from tests.waiting import WAIT_S


def test_it_is_served_to_clients_only(tmp_path: Path) -> None:
    with LiveServer(tmp_path) as server:
        page = requests.get(f"{server.url}/console", timeout=WAIT_S)
        assert (page.url, page.headers["Cache-Control"]) == (f"{server.url}/console/", "no-cache")
        assert page.headers["Content-Security-Policy"].endswith(f"{server.url} ws://{server.address}")
        assert "preact" in requests.get(f"{server.url}/console/licenses.txt", timeout=WAIT_S).text
        assert requests.get(f"{server.peer_url}/console/", timeout=WAIT_S).status_code == 404
        session = requests.post(f"{server.url}/console/session", timeout=WAIT_S).json()
        assert session == {"certificate": False, "user": "", "origins": [server.url]}
        audit = requests.post(f"{server.url}/console/audit", timeout=WAIT_S)
        assert (audit.status_code, audit.text) == (404, "this member has no --audit-log\n")


def test_a_file_is_read_only_for_a_user_and_within_limits(tmp_path: Path) -> None:
    def read(content: bytes, token: str = "") -> requests.Response:
        body = {"name": "a.yaml", "content": b64encode(content).decode()}
        return requests.post(
            url, json=body, headers={"Authorization": token} if token else {}, timeout=WAIT_S
        )

    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server:
        url = f"{server.url}/console/import"
        assert read(b"a: b").json() == {"keys": [["YQ==", "Yg=="]], "warnings": []}
        repeated = b"a: &a " + b"x" * 100_000 + b"".join(b"\n%d: *a" % each for each in range(700))
        assert "over 64 MiB" in read(repeated).json()["message"]
        for wrong in (b"", b"[]", b'{"name": "a.yaml", "content": 1}', b'{"name": "a.yaml", "keys": []}'):
            assert requests.post(url, data=wrong, timeout=WAIT_S).status_code == 400
        protect(server)
        assert "user name is empty" in read(b"a: b").text
        login = {"name": "app", "password": "app's password"}
        token = requests.post(f"{server.url}/v3/auth/authenticate", json=login, timeout=WAIT_S).json()[
            "token"
        ]
        assert read(b"a: b", token).ok


def test_the_scope_of_an_undo_is_told_to_those_who_may_read_the_group(tmp_path: Path) -> None:
    group = "/_agents/rollout/a%2Fb"
    before, *older = ({"name": "v", "rollout": number} for number in (8, 7, 6, 5, 3))
    records = {
        "good/app/%2Fapp": {"version": {"name": "v"}, "rollout": 9, "before": before, "older": older},
        "state/app": {"resource": "app", "number": 9, "revision": 90, "result": "completed"},
        "good/db/%2Fapp": {"version": {"name": "v"}, "rollout": 1},
        "state/db": {"resource": "db", "number": 2, "revision": 80},
        "history/app/broken": [],
    }
    for number in range(1, 9):
        result = "withdrawn" if number == 4 else "completed"
        rollout = {"resource": "app", "number": number, "revision": 10 * number, "result": result}
        records[f"history/app/{number:010}"] = rollout

    def ask(rollout: object) -> requests.Response:
        body = {"group": group, "resource": "app", "rollout": rollout}
        return requests.post(url, json=body, timeout=WAIT_S)

    def undone(rollout: int) -> list[tuple[str, int]]:
        return sorted((name, record["number"]) for name, record in ask(rollout).json()["rollouts"])

    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server, Client(server.url) as client:
        url = f"{server.url}/console/undo"
        for path, record in records.items():
            client.put(f"{group}/{path}", json.dumps(record))
        assert ask(0).json() == {"undoable": [5, 6, 7, 8, 9], "rollouts": [], "latest": {}}
        assert undone(9) == [("app", 9)]
        assert undone(8) == [("app", 8), ("app", 9), ("db", 2)]
        assert ask(8).json()["latest"] == {"app": 9, "db": 2}
        assert undone(3) == []
        assert ask("9").status_code == 400
        for wrong in (b"", b"[]", b"[" * 100_000, rb'{"group": "/\ud800", "resource": "", "rollout": 1}'):
            refused = requests.post(url, data=wrong, timeout=WAIT_S)
            assert (refused.status_code, refused.text[:8]) == (400, "expected")
        protect(server)
        assert "user name is empty" in ask(9).text
        login = {"name": "app", "password": "app's password"}
        token = requests.post(f"{server.url}/v3/auth/authenticate", json=login, timeout=WAIT_S).json()
        body = {"group": group, "resource": "app", "rollout": 9}
        refused = requests.post(url, json=body, headers={"Authorization": token["token"]}, timeout=WAIT_S)
        assert "permission denied" in refused.text


def test_the_keys_to_put_back_are_read_as_the_caller(tmp_path: Path) -> None:
    def ask(token: str = "", **fields: object) -> requests.Response:
        body = {"group": "/fleet/web", "resource": "shop", "rollout": 2, **fields}
        headers = {"Authorization": token} if token else {}
        return requests.post(f"{server.url}/console/restore", json=body, headers=headers, timeout=WAIT_S)

    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server:
        assert ask().json() == {"refusal": "rollout shop #2 holds no keys back any more"}
        for reads in (1, [[]], [["a", "", 1]], [["YQ==", "", 1 << 63]], [["YQ==", "", 1]] * 129):
            assert ask(reads=reads).status_code == 400
        protect(server)
        assert "user name is empty" in ask().text
        login = {"name": "app", "password": "app's password"}
        token = requests.post(f"{server.url}/v3/auth/authenticate", json=login, timeout=WAIT_S).json()
        assert "permission denied" in ask(token["token"]).text


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="it lists the groups of system calls")
def test_a_file_is_read_with_the_system_calls_of_the_unit() -> None:
    root = Path(__file__).parents[3]
    confined = [sys.executable, root / "tests/packages/confine.py", root / "systemd/etcd-py.service"]
    code = (
        "from etcd_server.transport.http.console.imports import _answer;"
        """print(_answer(b'{"name": "a.yaml", "content": "YTogYg=="}').body.decode())"""
    )
    printed = subprocess.check_output([*confined, sys.executable, "-c", code], text=True, timeout=WAIT_S)
    assert '"keys": [["YQ==", "Yg=="]]' in printed


@pytest.mark.parametrize("flag", ["--enable-console=false", "--enable-grpc-gateway=false"])
def test_it_can_be_turned_off(tmp_path: Path, flag: str) -> None:
    with LiveServer(tmp_path, flags=(flag,)) as server:
        assert requests.get(f"{server.url}/console/", timeout=WAIT_S).status_code == 404
        assert requests.post(f"{server.url}/console/session", timeout=WAIT_S).status_code == 404
