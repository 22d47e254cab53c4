"""Users and roles of running members, with etcd's own client and over HTTP."""

from __future__ import annotations

import json
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from etcd_client import Client
from etcd_client.past import times_of
from tests import servers
from tests.limits import etcdctl_command
from tests.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module")
def audit_log(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("audit") / "audit.log"


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory, audit_log: Path) -> Iterator[servers.Server]:
    """A member with the users root and eve, who may read and write r*. The password of each is its name."""
    if servers.etcd_py_command() is None:
        pytest.skip("etcd-py is not built")
    flags = [f"--audit-log={audit_log}"]
    with servers.start_server("etcd-py", tmp_path_factory.mktemp("member"), flags=flags) as member:
        for path, body in (
            ("role/add", {"name": "r"}),
            (
                "role/grant",
                {"name": "r", "perm": {"permType": 2, "key": text64("r"), "range_end": text64("s")}},
            ),
            ("user/add", {"name": "root", "password": "root"}),
            ("user/add", {"name": "eve", "password": "eve"}),
            ("user/grant", {"user": "root", "role": "root"}),
            ("user/grant", {"user": "eve", "role": "r"}),
            ("enable", {}),
        ):
            answer = requests.post(f"{member.url}/v3/auth/{path}", json=body, timeout=WAIT_S)
            assert answer.status_code == 200, answer.text
        yield member


def text64(text: str) -> str:
    return b64encode(text.encode()).decode()


def token(member: servers.Server, user: str) -> str:
    body = {"name": user, "password": user}
    answer = requests.post(f"{member.url}/v3/auth/authenticate", json=body, timeout=WAIT_S)
    return str(answer.json()["token"])


def test_the_gateway(member: servers.Server) -> None:
    def put(key: str, **headers: str) -> tuple[int, Any]:
        body = {"key": text64(key)}
        answer = requests.post(f"{member.url}/v3/kv/put", json=body, headers=headers, timeout=WAIT_S)
        return answer.status_code, answer.json().get("message")

    assert put("r") == (400, "etcdserver: user name is empty")
    assert put("r", Authorization="abc") == (401, "etcdserver: invalid auth token")
    assert put("r", Authorization=token(member, "eve")) == (200, None)
    assert put("r", Authorization=f"Bearer {token(member, 'eve')}") == (200, None)
    assert put("x", Authorization=token(member, "eve")) == (403, "etcdserver: permission denied")


def test_the_times_of_revisions_need_a_user(member: servers.Server) -> None:
    def ask(**headers: str) -> tuple[int, Any]:
        answer = requests.post(f"{member.url}/revisions", json={"of": []}, headers=headers, timeout=WAIT_S)
        return answer.status_code, answer.json().get("message")

    assert ask() == (400, "etcdserver: user name is empty")
    assert ask(Authorization="abc") == (401, "etcdserver: invalid auth token")
    assert ask(Authorization=token(member, "eve")) == (200, None)
    with Client(member.url, user="eve", password="eve") as client:
        assert times_of(client, [1 << 40]) == [None]


def test_pages_that_change_something(member: servers.Server) -> None:
    """Anyone may look at the pages; only root may change the members."""
    for page in ("/health", "/metrics", "/version", "/v2/members"):
        assert requests.get(member.url + page, timeout=WAIT_S).status_code == 200, page

    def add(**headers: str) -> tuple[int, Any]:
        body = {"peerURLs": ["no URL"]}
        answer = requests.post(f"{member.url}/v2/members", json=body, headers=headers, timeout=WAIT_S)
        return answer.status_code, answer.json()["message"]

    def remove(**headers: str) -> tuple[int, Any]:
        answer = requests.delete(f"{member.url}/v2/members/abc", headers=headers, timeout=WAIT_S)
        return answer.status_code, answer.json()["message"]

    assert add()[0] == 400
    refused = (401, "Insufficient credentials")
    assert remove() == remove(Authorization="x") == remove(Authorization=token(member, "eve")) == refused
    assert remove(Authorization=token(member, "root")) == (404, "No such member: abc")


def test_failed_logins_are_counted(member: servers.Server) -> None:
    def failed_logins() -> float:
        page = requests.get(f"{member.url}/metrics", timeout=WAIT_S).text
        return next(
            float(line.split()[1]) for line in page.splitlines() if line.startswith("etcdpy_failed_logins")
        )

    before = failed_logins()
    body = {"name": "eve", "password": "wrong"}
    assert requests.post(f"{member.url}/v3/auth/authenticate", json=body, timeout=WAIT_S).status_code == 400
    assert failed_logins() == before + 1


def test_the_audit_log_names_the_users(member: servers.Server, audit_log: Path) -> None:
    def records() -> list[dict[str, Any]]:
        return [json.loads(line) for line in audit_log.read_text().splitlines()]

    headers = {"Authorization": token(member, "eve")}
    body = {"key": text64("x"), "value": text64("hidden")}
    for key in ("x", "r/audit"):
        body["key"] = text64(key)
        requests.post(f"{member.url}/v3/kv/put", json=body, headers=headers, timeout=WAIT_S)
    last = wait_until(lambda: [one for one in records() if one.get("keys") == ["r/audit"]], "the line")[0]
    assert (last["user"], last["rpc"], last["revision"] > 1) == ("eve", "KV/Put", True)
    refused = [one for one in records() if one.get("keys") == ["x"]]
    assert refused[-1]["user"] == "eve" and refused[-1]["error"] == "etcdserver: permission denied"
    text = audit_log.read_text()
    assert "hidden" not in text and headers["Authorization"] not in text


def test_etcdctl(member: servers.Server) -> None:
    program = servers.etcdctl_path()
    if program is None:
        pytest.skip("etcdctl is not installed")

    def run(*arguments: str, user: str = "eve:eve") -> str:
        command = [*etcdctl_command(program), "--endpoints", member.address, "--user", user, *arguments]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
            env={"ETCDCTL_API": "3"},
        )
        return (done.stdout + done.stderr).strip()

    assert run("put", "r1", "v") == "OK"
    assert run("get", "--prefix", "r1") == "r1\nv"
    assert "permission denied" in run("get", "--prefix", "x")
    assert "authentication failed" in run("get", "r1", user="eve:wrong")
    assert run("user", "list", user="root:root") == "eve\nroot"
    assert "permission denied" in run("user", "list")
