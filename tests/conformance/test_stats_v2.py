"""/v2/stats: etcd 3.4 and etcd-py count the same requests, in documents of the same form.

etcd counts a POST below a file twice, and some refused changes as successful. These are omitted.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
import requests

from tests.conformance.test_keys_v2 import COMPARED, FLAGS, KINDS
from tests.servers import Server, available_servers, start_server
from tests.waiting import WAIT_S

REQUESTS = (
    ("PUT", "a", {"value": "1"}),
    ("PUT", "a", {"value": "2"}),
    ("PUT", "a/b", {"value": "2"}),
    ("PUT", "c", {"dir": "true"}),
    ("PUT", "d/e", {"value": "2", "prevExist": "false"}),
    ("PUT", "d/e", {"value": "2", "prevExist": "false"}),
    ("PUT", "a", {"value": "3", "prevExist": "true"}),
    ("PUT", "none", {"value": "3", "prevExist": "true"}),
    ("PUT", "a", {"value": "4", "prevValue": "3"}),
    ("PUT", "a", {"value": "4", "prevValue": "3"}),
    ("PUT", "none", {"value": "4", "prevIndex": "3"}),
    ("POST", "q", {"value": "1"}),
    ("DELETE", "a?prevValue=4", {}),
    ("DELETE", "d", {}),
    ("DELETE", "none", {}),
    ("DELETE", "d?recursive=true", {}),
)


def form(document: Any) -> Any:
    """The names in a document with the kinds of their values, in order."""
    if isinstance(document, dict):
        return [(name, form(value)) for name, value in document.items()]
    if isinstance(document, str):
        return re.sub(r"\d+", "0", re.sub(r"\.\d+", "", document)).replace("m", "")
    return type(document).__name__


def counts(server: Server) -> dict[str, int]:
    answer = requests.get(f"{server.url}/v2/stats/store", timeout=WAIT_S)
    found: dict[str, int] = answer.json()
    return found


def observe(server: Server) -> dict[str, Any]:
    found: dict[str, Any] = {}
    # The ID depends on the port, and has no fixed length because leading zeros are omitted.
    [member] = requests.get(f"{server.url}/v2/members", timeout=WAIT_S).json()["members"]
    before = counts(server)
    for method, path, fields in REQUESTS:
        requests.request(method, f"{server.url}/v2/keys/{path}", data=fields, timeout=WAIT_S)
    # etcd counts also the reads by which it finds out whether there are users.
    found["changes"] = [
        (name, count - before[name]) for name, count in counts(server).items() if "get" not in name
    ]
    for method in ("GET", "HEAD", "PUT"):
        for page in ("self", "leader", "store", "none", "self/"):
            answer = requests.request(method, f"{server.url}/v2/stats/{page}", timeout=WAIT_S)
            headers = [name for name in COMPARED if name in answer.headers]
            body = form(json.loads(answer.text.replace(member["id"], "ID"))) if answer.ok else answer.text
            found[f"{method} {page}"] = (answer.status_code, headers, body)
    return found


def test_both_servers_count_alike(tmp_path_factory: pytest.TempPathFactory) -> None:
    found = []
    for kind in KINDS:
        if kind not in available_servers():
            pytest.skip(f"{kind} is not installed here")
        with start_server(kind, tmp_path_factory.mktemp(kind), flags=FLAGS) as server:
            found.append(observe(server))
    assert found[0]["changes"] == found[1]["changes"]
    assert found[0] == found[1]
