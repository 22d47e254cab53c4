"""Users of the v2 API and of the RPCs, over TLS and from web pages."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import requests

from tests.integration.server.test_tls import SecureServer
from tests.tls import Issuer
from tests.waiting import WAIT_S

PAGE = "https://page.example"
SECRET = "a-secret-password"


def test_users(tmp_path: Path) -> None:
    issuer, audit = Issuer(tmp_path), tmp_path / "audit.log"
    flags = (f"--cors={PAGE}", f"--audit-log={audit}", "--audit-level=all", "--bcrypt-cost=4")
    with SecureServer(tmp_path, issuer, *flags) as server:
        use(server, issuer.ca)
        recorded = audit.read_text() + server.log_path.read_text()
    assert len(re.findall(r'"rpc":"V2/Login","name":"ann"', recorded)) == 1
    assert '"rpc":"V2/AuthPut","name":"users/ann"' in recorded
    assert SECRET not in recorded
    assert "$2b$" not in recorded


def use(server: SecureServer, ca: str) -> None:
    def ask(method: str, path: str, user: str = "", password: str = SECRET, **content: Any) -> int:
        """The status of an answer."""
        given = (user, password) if user else None
        answer = requests.request(
            method,
            server.url + path,
            auth=given,
            headers={"Origin": PAGE},
            cert=server.client,
            verify=ca,
            timeout=WAIT_S,
            **content,
        )
        assert answer.headers["Access-Control-Allow-Origin"] == PAGE
        assert SECRET not in answer.text
        assert "$2b$" not in answer.text
        return answer.status_code

    # Only the users of the RPCs: root may use the v2 API.
    for path, document in (
        ("user/add", {"name": "root", "password": SECRET}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/add", {"name": "eve", "password": SECRET}),
        ("enable", {}),
    ):
        assert ask("POST", f"/v3/auth/{path}", json=document) == 200
    assert ask("GET", "/v2/keys/") == ask("GET", "/v2/keys/", "eve") == ask("GET", "/v2/auth/users") == 401
    assert ask("PUT", "/v2/keys/a", "root", data={"value": "1"}) == 201
    assert ask("GET", "/v2/keys/a", "root", "wrong") == 401
    assert ask("DELETE", "/v2/members/1", "eve") == 401
    assert ask("DELETE", "/v2/members/1", "root") == 404

    # Both: those of the v2 API decide there, but not on members.
    for name in ("root", "ann"):
        document = {"user": name, "password": SECRET + name}
        assert ask("PUT", f"/v2/auth/users/{name}", "root", json=document) == 201
    assert ask("PUT", "/v2/auth/enable", "root") == 200
    assert ask("GET", "/v2/keys/a") == 200
    assert ask("GET", "/v2/keys/a", "root") == 401
    assert ask("GET", "/v2/auth/users", "root", SECRET + "root") == 200
    assert ask("DELETE", "/v2/members/1", "root", SECRET + "root") == 401
    assert ask("DELETE", "/v2/members/1", "root") == 404

    # Their files cannot be reached.
    for path in ("/_etcd-py-auth", "/_etcd-py-auth/users/ann", "/%5Fetcd-py-auth/enabled"):
        for method in ("GET", "PUT", "DELETE"):
            assert ask(method, f"/v2/keys{path}", "root", SECRET + "root") == 401
    assert ask("GET", "/v2/keys/?recursive=true", "root", SECRET + "root") == 200

    # A password is checked once.
    for _ in range(5):
        assert ask("GET", "/v2/keys/a", "ann", SECRET + "ann") == 401
