"""Errors name their cause: a lost quorum in each client, a dead member, curly quotes, commands of v2."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from etcd_client import Client, aio
from etcd_client.admin.users import Users
from etcd_client.connection.quorum import describe
from etcd_client.connection.session import Session
from etcd_client.errors import EtcdError, NotNow, OutcomeUnknown, Unavailable
from etcd_client.types import Member
from etcd_client.v2.watch import WatchV2
from tests.ctl import run_ctl
from tests.limits import REQUEST_S, expiring
from tests.live_cluster import LiveCluster
from tests.servers import Server, available_servers, free_ports, start_server
from tests.unit.agent.command import run as run_agent
from tests.waiting import WAIT_S, wait_until

FAST = ("--heartbeat-interval=20", "--election-timeout=200")
IMPATIENT = f"--command-timeout={expiring(0.3)}s"
WAY_OUT = "--force-new-cluster"
NEVER_STARTED = "(added, never started); start it with --initial-cluster-state existing"


def has_no_leader(server: Server) -> bool:
    return "\netcd_server_has_leader 0" in requests.get(f"{server.url}/metrics", timeout=WAIT_S).text


def waiting_for_a_second_member(kind: str, folder: Path) -> Iterator[Server]:
    with start_server(kind, folder, flags=FAST) as server:
        added = run_ctl(server.url, "member", "add", "m2", f"--peer-urls=http://127.0.0.1:{free_ports(1)[0]}")
        assert added.returncode == 0, added.stderr
        wait_until(lambda: has_no_leader(server), "the leader steps down")
        yield server


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    yield from waiting_for_a_second_member("etcd-py", tmp_path_factory.mktemp("alone"))


@pytest.fixture(autouse=True)
def patient_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The calls time out soon, but a busy machine must not lose their diagnosis."""
    monkeypatch.setattr("etcd_client.connection.session._SHORTEST_PROBE_S", REQUEST_S)


def test_the_library_keeps_its_errors_and_adds_the_cause(alone: Server) -> None:
    dead = f"http://127.0.0.1:{free_ports(1)[0]}"
    with Client([alone.url, dead], timeout_s=expiring(0.3)) as client:
        with pytest.raises(Unavailable) as read:
            client.get("a")
        with pytest.raises(NotNow) as of_v2:
            client.keys_v2().tree("/")
    with Client(alone.url, timeout_s=expiring(0.3)) as client, pytest.raises(OutcomeUnknown) as write:
        client.put("a", "1")

    async def get() -> None:
        async with aio.Client(alone.url, timeout_s=expiring(0.3)) as client:
            await client.get("a")

    with pytest.raises(Unavailable) as awaited:
        asyncio.run(get())
    for error in (read.value, of_v2.value, write.value, awaited.value):
        assert "no leader: 1 of 2 members connected, 2 needed" in str(error)
        assert NEVER_STARTED in error.diagnosis and WAY_OUT in error.diagnosis
        assert WAY_OUT not in error.text


def test_a_watch_says_why_it_waits(alone: Server, caplog: pytest.LogCaptureFixture) -> None:
    with (
        caplog.at_level(logging.WARNING),
        Client(alone.url, timeout_s=expiring(5)) as client,
        client.watch("a") as watch,
    ):
        threading.Thread(target=next, args=(watch, None), daemon=True).start()
        wait_until(lambda: NEVER_STARTED in str(watch.last_error), "the diagnosis")
    assert caplog.text.count(NEVER_STARTED) == 1


def test_a_watch_says_it_once_although_a_probe_in_between_gets_no_answer(alone, caplog, monkeypatch):
    explain, diagnoses = Session.explain, []

    async def explain_every_other(session, error):
        if not (diagnoses and diagnoses[-1]):
            await explain(session, error)
        diagnoses.append(error.diagnosis)

    monkeypatch.setattr(Session, "explain", explain_every_other)
    with (
        caplog.at_level(logging.WARNING),
        Client(alone.url, timeout_s=expiring(5)) as client,
        client.watch("a") as watch,
    ):
        threading.Thread(target=next, args=(watch, None), daemon=True).start()
        wait_until(lambda: sum(map(bool, diagnoses[:-1])) >= 2, "a second diagnosis")
    assert caplog.text.count(NEVER_STARTED) == 1


def test_a_silent_watch_of_v2_finds_the_cause(alone: Server) -> None:
    with Client(alone.url) as client:
        watch = WatchV2(client.pages(), "/a", start_index=1, idle_timeout_s=expiring(0.1))
        threading.Thread(target=next, args=(watch, None), daemon=True).start()
        try:
            wait_until(lambda: NEVER_STARTED in str(watch.last_error), "the diagnosis")
        finally:
            watch.cancel()


@pytest.mark.parametrize(
    ("words", "status"),
    [
        ("get a", 1),
        ("get a --max-recv-bytes=100000", 1),  # over gRPC
        ("put a 1", 1),
        ("member list", 1),
        ("lease list", 2),
        ("lease grant 5", 1),
        ("endpoint health --cluster", 1),
        ("move-leader 1", 128),
        ("cluster-health", 5),
    ],
)
def test_commands(alone: Server, words: str, status: int) -> None:
    done = run_ctl(alone.url, *words.split(), IMPATIENT)
    assert done.returncode == status
    assert NEVER_STARTED in done.stderr
    assert "cannot connect" not in done.stderr and "--command-timeout" not in done.stderr


@pytest.mark.parametrize(("words", "status"), [("set a 1", 2), ("get --quorum a", 2), ("member list", 1)])
def test_commands_of_v2(alone: Server, words: str, status: int) -> None:
    limit_s = REQUEST_S if words == "member list" else expiring(0.3)
    done = run_ctl(alone.url, f"--timeout={limit_s}s", *words.split(), ETCDCTL_API="2")
    assert done.returncode == status and NEVER_STARTED in done.stderr


def test_the_agent(alone: Server, tmp_path: Path) -> None:
    for name in ("conf.d", "templates"):
        (tmp_path / name).mkdir()
    (tmp_path / "agent.toml").write_text(
        f'nodes = ["{alone.url}"]\nstate_dir = "{tmp_path}/state"\n'
        f'[backend]\nrequest_timeout = "{expiring(0.3)}s"\n'
    )
    (tmp_path / "templates/a.j2").write_text('{{ getv("/a") }}')
    (tmp_path / "conf.d/a.toml").write_text(
        f'[resource]\nkeys = ["/a"]\n[[template]]\nsrc = "a.j2"\ndest = "{tmp_path}/a"\n'
    )
    status, out, err = run_agent("--config", str(tmp_path / "agent.toml"), "plan")
    assert status and NEVER_STARTED in out + err


@pytest.mark.skipif("3.4" not in available_servers(), reason="etcd is not installed")
def test_etcd_is_diagnosed_too(tmp_path: Path) -> None:
    for server in waiting_for_a_second_member("3.4", tmp_path):
        assert NEVER_STARTED in run_ctl(server.url, "get", "a", IMPATIENT).stderr


def test_members_die_one_after_the_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with LiveCluster(tmp_path, flags=("--bcrypt-cost=4",)) as cluster:
        cluster.start()
        last = cluster.leader()
        first, second = cluster.followers()
        first.kill()
        health = run_ctl(last.url, "cluster-health", ETCDCTL_API="2")
        assert (health.returncode, health.stdout.splitlines()[-1]) == (5, "cluster is degraded")
        with Client(last.url) as client:
            Users(client).add_user("root", "secret")
            Users(client).enable()
        second.kill()
        # A member that starts without a quorum answers no call, and no user can log in.
        last.kill()
        last.launch()
        monkeypatch.undo()  # One of the pages is waited for in vain.

        def diagnosis() -> str:
            with Client(last.url, timeout_s=expiring(0.3), user="root", password="secret") as client:
                with pytest.raises(EtcdError) as failed:
                    client.get("a")
                return failed.value.diagnosis if "missing" in failed.value.diagnosis else ""

        told = wait_until(diagnosis, "the member listens")
        assert "1 of 3 members connected, 2 needed" in told and WAY_OUT in told
        assert [member.folder.name in told for member in (first, second, last)] == [True, True, False]


def test_learners_do_not_count_and_a_majority_needs_no_recovery() -> None:
    members = [Member(n, f"m{n}", (f"http://h{n}",), (), is_learner=n > 3) for n in range(1, 6)]
    assert "1 of 3 members connected, 2 needed; missing: m2 (2 at http://h2), m3 (3 at" in describe(
        members, {1, 4, 5}
    )
    assert "an election is running" in describe(members, {1, 2})
    assert WAY_OUT not in describe(members, {1, 2})


@pytest.mark.parametrize("words", ["ls /", "mk a 1", "rm a", "--no-sync mkdir a", "-C http://h:2379 get a"])
def test_commands_of_v2_point_to_their_variable(words: str) -> None:
    done = run_ctl("http://127.0.0.1:1", *words.split())
    assert done.returncode == 1 and "ETCDCTL_API=2" in done.stderr


def test_curly_quotes_are_named(tmp_path: Path) -> None:
    pages = ("v3/kv/put", "v3/watch", "v2/members", "v2/auth/users/a", "revisions")
    bodies = ("{\u201ckey\u201d: \u201cYQ==\u201d}", '{"key": "YQ==\u201d}', "\u2018{}\u2019")
    with start_server("etcd-py", tmp_path) as server:

        def send(page: str, body: bytes) -> requests.Response:
            method, kind = "PUT" if "auth" in page else "POST", {"Content-Type": "application/json"}
            return requests.request(method, f"{server.url}/{page}", data=body, headers=kind, timeout=WAIT_S)

        for page in pages:
            for body in map(str.encode, bodies):
                answer = send(page, body)
                assert answer.status_code >= 400 and "curly quotes" in answer.text, (page, body)
            assert "curly" not in send(page, b"{key}").text
        assert send("v2/auth/users/a", '{"user": "a", "password": "\u201cp\u201d"}'.encode()).ok
