"""The paths below /console of a real member, without a browser."""

from pathlib import Path

import pytest
import requests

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


@pytest.mark.parametrize("flag", ["--enable-console=false", "--enable-grpc-gateway=false"])
def test_it_can_be_turned_off(tmp_path: Path, flag: str) -> None:
    with LiveServer(tmp_path, flags=(flag,)) as server:
        assert requests.get(f"{server.url}/console/", timeout=WAIT_S).status_code == 404
        assert requests.post(f"{server.url}/console/session", timeout=WAIT_S).status_code == 404
