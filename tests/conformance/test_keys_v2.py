"""/v2/keys: the same requests to etcd 3.4 and etcd-py; statuses, headers and bodies are compared.

Every form is sent to every kind of path, so that most errors and their precedence are covered. Both servers
begin empty and get the requests in the same order; their indexes are the same, too. Only times, identifiers
and the order of unsorted directories are replaced.
"""

from __future__ import annotations

import http.client
import json
import re
from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest

from tests.servers import available_servers, start_server
from tests.waiting import WAIT_S

KINDS = ("3.4", "etcd-py")
FLAGS = ("--enable-v2", "--unsafe-no-fsync")
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
COMPARED = ("Content-Type", "Content-Length", "X-Etcd-Index", "Allow", "X-Content-Type-Options", "Location")
PRESENT = ("X-Etcd-Cluster-Id", "X-Raft-Index", "X-Raft-Term")

Step = tuple[str, str, str, dict[str, str]]
"""Method, target, body, headers."""

PATHS = ("", "/", "/file", "/file/below", "/dir", "/dir/", "/dir/_hidden", "/new/a/b", "/none")
CHANGES = (
    "value=1",
    "value=",
    "",
    "value=2&value=3",
    "dir=true",
    "dir=true&value=x",
    "value=1&ttl=1000",
    "value=1&ttl=",
    "value=1&ttl=x",
    "ttl=-1",
    "ttl=18446744073709551616",
    "value=1&prevExist=true",
    "prevExist=true&ttl=1000",
    "value=4&prevExist=false",
    "value=1&prevExist=",
    "value=5&prevValue=1",
    "value=5&prevValue=",
    "value=5&prevIndex=1",
    "value=5&prevIndex=1&prevValue=zz",
    "value=5&prevIndex=x",
    "value=5&prevIndex=",
    "refresh=true&ttl=1000",
    "refresh=true&ttl=1000&prevExist=true",
    "refresh=true&value=1&ttl=5",
    "refresh=true",
    "refresh=x",
    "value=6&noValueOnSuccess=true",
    "value=6&noValueOnSuccess=x",
    "value=6&wait=true",
    "value=%3Ca%26+b%3E%ff%00%08%E2%80%A8",
    "value=%zz",
    "value=1;x=2",
)
REMOVALS = (
    "",
    "dir=true",
    "dir=x",
    "prevValue=1",
    "prevValue=",
    "prevIndex=1",
    "prevIndex=1&prevValue=no",
    "recursive=x",
)
READS = (
    "",
    "recursive=true&sorted=true",
    "sorted=true",
    "quorum=true",
    "quorum=true&wait=true&recursive=1&sorted=T",
    "recursive=maybe",
    "sorted=2",
    "quorum=yes",
    "stream=no",
    "wait=perhaps",
    "waitIndex=-1",
    "prevExist=x",
    "refresh=true",
    "%zz",
)


def steps() -> Iterator[Step]:
    """All requests but those whose answer depends on an index of an earlier one."""
    yield "GET", "/v2/keys/?recursive=true", "", {}
    yield "PUT", "/v2/keys/dir/inside", "value=1", FORM
    yield "PUT", "/v2/keys/dir/_hidden/x", "value=1", FORM
    for form, path in product(CHANGES, PATHS):
        yield "PUT", f"/v2/keys{path}", form, FORM
    for form, path in product(("value=1", "dir=true", "ttl=1000", "ttl=x", "prevExist=true"), PATHS):
        yield "POST", f"/v2/keys{path}", form, FORM
    for query, path in product(READS, PATHS):
        yield "GET", f"/v2/keys{path}?{query}", "", {}
    for path in PATHS:
        yield "HEAD", f"/v2/keys{path}", "", {}
        yield "PUT", f"/v2/keys{path}?value=query&ttl=1000", "value=body", FORM
        yield "GET", f"/v2/keys{path}?wait=true&waitIndex=4&recursive=true", "", {}
    for query, path in product(REMOVALS, PATHS):
        yield "DELETE", f"/v2/keys{path}?{query}", "", {}
    for path in PATHS[2:]:
        yield "DELETE", f"/v2/keys{path}?recursive=true", "", {}
    # The body counts only as a form, and only of PUT and POST.
    yield "PUT", "/v2/keys/typed", "value=1", {}
    yield "PUT", "/v2/keys/typed", "value=1", {"Content-Type": "application/X-WWW-form-urlencoded ; x=y"}
    yield "PUT", "/v2/keys/typed", '{"value":"1"}', {"Content-Type": "application/json"}
    yield "DELETE", "/v2/keys/typed", "prevValue=1", FORM
    # What Go's net/http answers.
    for method, target in (
        ("GET", "/v2/keys//a/./b/../c?x=1"),
        ("PUT", "/v2/keys//a"),
        ("GET", "/v2/keys/a/.."),
        ("GET", "/v2/keysx"),
        ("PATCH", "/v2/keys/a"),
        ("PATCH", "/v2/keys"),
    ):
        yield method, target, "", {}


def in_one_order(node: Any) -> Any:
    """Sort the content of directories by key."""
    if "nodes" in node:
        node["nodes"] = sorted(map(in_one_order, node["nodes"]), key=lambda each: str(each["key"]))
    return node


class Talk:
    """Requests to one server, and its answers as comparable text."""

    def __init__(self, address: str) -> None:
        self._connection = http.client.HTTPConnection(address, timeout=WAIT_S)
        self.heard: list[str] = []

    def send(self, method: str, target: str, body: str = "", headers: dict[str, str] | None = None) -> str:
        self._connection.request(method, target, body, headers or {})
        answer = self._connection.getresponse()
        text = answer.read().decode()
        shown = [f"{name}: {answer.getheader(name)}" for name in COMPARED if answer.getheader(name)]
        shown += [name for name in PRESENT if answer.getheader(name)]
        if '"nodes"' in text:
            text = json.dumps(in_one_order(json.loads(text)["node"]))
        text, times = re.subn(r'"(expiration)": ?"[^"]*"|"(ttl)": ?[0-9]+', r"\1\2", text)
        if times or method == "HEAD":  # The number of digits in a time varies.
            shown = [each for each in shown if not each.startswith("Content-Length")]
        self.heard.append(f"{method} {target} {body!r}\n    {answer.status} {shown} {text!r}")
        return text

    def close(self) -> None:
        self._connection.close()


def compare_and_wait(talk: Talk) -> None:
    """Requests with the indexes of the answers before them, and watches."""
    index = re.compile(r'"modifiedIndex":(\d+)')

    def put(form: str, method: str = "PUT") -> int:
        found = index.search(talk.send(method, "/v2/keys/c/k", form, FORM))
        assert found is not None
        return int(found[1])

    first = put("value=1")
    second = put(f"value=2&prevIndex={first}")
    third = put(f"value=3&prevIndex={second}&prevValue=2")
    talk.send("PUT", "/v2/keys/c/k", f"value=3&prevIndex={second}&prevValue=3", FORM)
    talk.send("PUT", "/v2/keys/c/k", f"value=3&prevIndex={third}&prevValue=2", FORM)
    put(f"refresh=true&ttl=1000&prevIndex={third}")
    put("value=3&prevExist=true")
    for start in (first, second, third, third + 1):
        talk.send("GET", f"/v2/keys/c/k?wait=true&waitIndex={start}")
        talk.send("GET", f"/v2/keys/c?wait=true&recursive=true&waitIndex={start}")
    last = put("value=9")
    talk.send("DELETE", f"/v2/keys/c/k?prevIndex={last}&prevValue=9")
    talk.send("GET", f"/v2/keys/c/k?wait=true&waitIndex={last + 1}")
    # A node expires, and with a directory all that is below it.
    for target, form in (("/v2/keys/e", "value=1&ttl=1"), ("/v2/keys/t", "dir=true&ttl=1")):
        found = index.search(talk.send("PUT", target, form, FORM))
        assert found is not None
        talk.send("GET", f"{target}?wait=true&waitIndex={int(found[1]) + 1}")
        talk.send("GET", target)


@pytest.fixture(scope="module")
def heard(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    found = {}
    for kind in KINDS:
        if kind not in available_servers():
            pytest.skip(f"{kind} is not installed here")
        with start_server(kind, tmp_path_factory.mktemp(kind), flags=FLAGS) as server:
            talk = Talk(server.address)
            for step in steps():
                talk.send(*step)
            compare_and_wait(talk)
            talk.close()
        found[kind] = talk.heard
    return found


def test_both_servers_answer_alike(heard: dict[str, list[str]]) -> None:
    etcd, ours = (heard[kind] for kind in KINDS)
    assert len(etcd) == len(ours) > 400
    different = [(one, other) for one, other in zip(etcd, ours, strict=True) if one != other]
    assert not different, f"{len(different)} of {len(etcd)} differ; the first:\n" + "\n".join(different[0])
