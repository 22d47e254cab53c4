"""The member answers the console with the code of the commands, and with no permission but the caller's."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import pytest
import requests

from etcd_client import Client
from etcd_client.changelog import log
from etcd_server.transport.http.console.lanes import LANES
from tests.integration.secure_support import protect
from tests.live import LiveServer, assert_no_traceback
from tests.waiting import WAIT_S, wait_until

QUESTIONS = [name for names in LANES.values() for name in names]


class Member:
    """A member with the users root and app, whose environment has the login of root."""

    def __init__(self, server: LiveServer, root: Client) -> None:
        self.server, self.root = server, root
        self.tokens = {"": "", "forged": "forged.1"}
        for user in ("root", "app"):
            login = {"name": user, "password": f"{user}'s password"}
            answer = requests.post(f"{server.url}/v3/auth/authenticate", json=login, timeout=WAIT_S)
            self.tokens[user] = answer.json()["token"]

    def ask(self, caller: str, question: str, /, **fields: object) -> requests.Response:
        url, headers = f"{self.server.url}/console/ask/{question}", {"Authorization": self.tokens[caller]}
        return requests.post(url, json={"user": caller, **fields}, headers=headers, timeout=WAIT_S)

    def processes(self) -> set[int]:
        found = set()
        for path in Path("/proc").glob("[0-9]*/stat"):
            try:
                parent = int(path.read_text().rpartition(")")[2].split()[1])
            except OSError:
                continue
            if parent == self.server.process.pid:
                found.add(int(path.parent.name))
        return found


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Member]:
    monkeypatch.setenv("ETCDCTL_USER", "root:root's password")
    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server:
        protect(server, "/app/")
        with Client(server.url, user="root", password="root's password") as root:
            yield Member(server, root)
    assert_no_traceback(server.output)


def put(key: str, value: bytes = b"x") -> dict[str, object]:
    return {
        "changes": [{"key": key, "value": b64encode(value).decode(), "seen": "0"}],
        "note": "为什么 100 %",
    }


def test_a_stranger_gets_no_answer_and_starts_no_process(member: Member) -> None:
    for caller in ("", "forged"):
        for question in QUESTIONS:
            assert member.ask(caller, question, user="root").status_code in (400, 401), question
    assert not member.processes()


def test_each_call_is_made_as_the_caller_whatever_the_question_says(member: Member) -> None:
    member.root.put("/_agents/status/hidden-host", "{}")
    member.root.put("/other/key", "hidden-value")
    layers = {"layers": ["/other"], "names": [], "labels": {}}
    questions = {"fleet": {}, "layers": layers, "revert": {"revisions": [member.root.range("/").revision]}}
    for name, fields in questions.items():
        known = member.ask("root", name, **fields).text  # The same process then answers another user.
        assert "hidden" in known or "/other/key" in known
        for claimed in ("app", "root", ""):
            text = member.ask("app", name, user=claimed, **fields).text
            assert "hidden" not in text and "/other/key" not in text, (name, claimed)
    for claimed in ("app", "root", ""):
        for name, fields in (("write", put("/other/new")), ("halt", {"group": "web", "reason": ""})):
            assert "permission denied" in member.ask("app", name, user=claimed, **fields).text
    assert not member.root.get("/other/new") and not member.root.get("/_agents/rollout/web/halt")

    assert member.ask("app", "write", user="", **put("/app/new")).ok
    change = next(log(member.root, "/app/"))
    assert (change.user, change.note) == ("app", "为什么 100 %")


def test_a_process_has_nothing_of_the_member_and_serves_each_refresh(member: Member) -> None:
    assert member.ask("app", "fleet").ok
    (process,) = member.processes()
    for user in ("root", "app") * 3:
        assert member.ask(user, "fleet").ok
    assert member.processes() == {process}
    assert b"ETCD" not in Path(f"/proc/{process}/environ").read_bytes()
    assert {os.readlink(each)[:4] for each in Path(f"/proc/{process}/fd").iterdir()} == {"pipe", "/dev"}
    os.kill(process, signal.SIGKILL)
    wait_until(lambda: member.ask("app", "fleet").ok, "another process")


def test_halt_and_undo_work_while_the_other_questions_are_stuck(member: Member) -> None:
    records = {
        "log/app": {"number": 1, "stable": 1},
        "state/app": {"resource": "app", "number": 2, "keys": ["/app/db"], "has_all_keys": True},
    }
    for key, record in records.items():
        member.root.put(f"/_agents/rollout/web/{key}", json.dumps(record))
    others = ("fleet", "mask", "import")
    for name in others:
        member.ask("app", name)
    stuck = member.processes()
    with ThreadPoolExecutor(40 * len(others)) as pool:
        try:
            for process in stuck:
                os.kill(process, signal.SIGSTOP)
            waiting = [pool.submit(member.ask, "app", name) for name in others * 40]
            assert next(as_completed(waiting, WAIT_S)).result().status_code == 429
            assert member.ask("root", "halt", group="web", reason="overload").ok
            assert member.ask("root", "undo", group="web", resource="app", first=2, latest={"app": 2}).ok
        finally:
            for process in stuck:
                os.kill(process, signal.SIGCONT)
    assert json.loads(member.root.get("/_agents/rollout/web/undo/app").value)["to"] == 1


def test_wrong_questions_and_large_files_are_refused(member: Member) -> None:
    headers = {"Authorization": member.tokens["app"]}
    for question in QUESTIONS:
        for body in (b"", b"[]", b"[" * 100_000, b'{"user": "app", "agents": "\\ud800", "group": 1}'):
            url = f"{member.server.url}/console/ask/{question}"
            status = requests.post(url, data=body, headers=headers, timeout=WAIT_S).status_code
            assert status == 400 or (question, status) == ("proposals", 200), (question, body[:9])
    repeated = b"a: &a " + b"x" * 100_000 + b"".join(b"\n%d: *a" % each for each in range(700))
    answer = member.ask("app", "import", name="a.yaml", content=b64encode(repeated).decode(), prefix="/app/")
    assert "64 MiB" in answer.json()["message"]


def test_the_scope_of_an_undo(member: Member) -> None:
    writes = [{"revision": 10 * each, "stable": each, "rollout": each} for each in (5, 6, 7, 8, 9)]
    records = {
        "log/app": {"number": 9, "stable": 9, "writes": writes},
        "state/app": {"resource": "app", "number": 9, "revision": 90, "result": "completed"},
        "log/db": {"number": 1, "stable": 1},
        "state/db": {"resource": "db", "number": 2, "revision": 80},
        "history/app/broken": [],
    }
    for number in range(1, 9):
        result = "withdrawn" if number == 4 else "completed"
        rollout = {"resource": "app", "number": number, "revision": 10 * number, "result": result}
        records[f"history/app/{number:010}"] = rollout
    for path, record in records.items():
        member.root.put(f"/_agents/rollout/a%2Fb/{path}", json.dumps(record))

    def ask(question: str, **fields: object) -> dict:
        return member.ask("root", question, group="a/b", resource="app", **{"latest": {}, **fields}).json()

    assert [each["number"] for each in ask("earlier")["answer"] if each["canUndo"]] == [8, 7, 6, 5]
    review = ask("review", first=8)["answer"]
    assert [(each["resource"], each["number"]) for each in review["rollouts"]] == [
        ("app", 8),
        ("app", 9),
        ("db", 2),
    ]
    assert review["latest"] == {"app": 9, "db": 2}
    assert ask("review", first=3)["phrase"]["code"] == "NO_STATE_BEFORE"
    for latest in ({"app": 9}, {"app": 9, "db": 1}):
        assert ask("undo", first=8, latest=latest)["phrase"]["code"] == "REPLACED"
    assert "holds no keys back" in ask("restore", number=9)["message"]


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="it lists the groups of system calls")
def test_each_question_is_answered_with_the_system_calls_of_the_unit() -> None:
    root = Path(__file__).parents[3]
    confined = [sys.executable, root / "tests/packages/confine.py", root / "systemd/etcd-py.service"]
    code = f"""
from etcd_server.transport.answers import HttpAnswer
from etcd_server.transport.http.console.processes import Process
process = Process()
sealed = b'{{"changes": [{{"key": "/a", "value": "ZXRjZC1weS1zZWFsZWQtMTo=", "seen": 0}}]}}'
for name in {QUESTIONS}:
    print(process.answer(name, sealed, lambda *call: HttpAnswer(200, [], b'{{"header": {{}}}}')))
process.end()
"""
    printed = subprocess.check_output([*confined, sys.executable, "-c", code], text=True, timeout=WAIT_S)
    assert "status=503" not in printed and "bad-seal" in printed
