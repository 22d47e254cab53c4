"""Which keys and changes log, history, diff and revert select, and what they say about the rest."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from etcd_client import Client, changelog, ops
from etcd_client.internal_keys import PREFIXES
from tests.ctl import run_ctl
from tests.integration.ctl.test_changes import ROOT, Store, shared, store
from tests.integration.secure_support import protect
from tests.servers import available_servers, start_server
from tests.waiting import wait_until

__all__ = ["shared", "store"]
INTERNAL = [f"{each.decode()}x" for each in PREFIXES]


def revisions_in(text: str) -> list[int]:
    return [int(each) for each in re.findall(r"^revision (\d+)", text, re.MULTILINE)]


@pytest.fixture
def ours(store: Store) -> Store:
    if not store.is_ours:
        pytest.skip("etcd records no times")
    return store


def test_internal_keys_are_left_alone_unless_named(store: Store, tmp_path) -> None:
    def internal() -> set[str]:
        return {key for key in [*INTERNAL, "/fleet/x"] if store.client.get(key)}

    start = store.write(a="old")
    store.client.txn(success=[ops.put(key, "needle") for key in [*INTERNAL, "/fleet/x", f"{store.top}a"]])
    own = ("--internal-prefix", "/fleet")
    for command in (["log"], ["log", "/"], ["grep", "needle"], ["diff", "/", "--rev", start]):
        shown = store.ctl(*command, *own).stdout
        assert "~/a" in shown and "/_" not in shown and "/fleet" not in shown, command
        shown = store.ctl(*command, "--include-internal").stdout
        assert all(key in shown for key in INTERNAL), command
    assert "/_agents/x" in store.ctl("log", "/_agents").stdout

    exported = store.ctl("export", "/", "--as", "json", *own)
    assert [key for key in json.loads(exported.stdout) if key[0] != "~"] == ["/_schemas/x", "/_secrets/x"]
    assert "/_agents/" in exported.stderr
    planned = store.ctl("revert", "--change", start + 1, "--dry-run", *own).stdout
    assert planned == "- /_schemas/x\n- /_secrets/x\n~ ~/a\n"

    done = store.ctl("revert", "/", "--to", start, "--yes", *own)
    assert store.values() == {"a": "old"} and len(internal()) == 7 and "--include-internal" in done.stderr
    (file := tmp_path / "keys.json").write_text(json.dumps({f"{store.top}b": "1", "/_schemas/x": "{}"}))
    store.ctl("apply", file, "--prefix", "/", "--prune", "--yes", *own)
    assert store.values() == {"b": "1"} and len(internal()) == 7
    assert store.client.get("/_schemas/x").value == b"{}"

    store.ctl("revert", "/_secrets/", "--to", start, "--yes")
    assert "/_secrets/x" not in internal() and len(internal()) == 6
    store.ctl("revert", "/", "--to", start, "--yes", "--include-internal", "--allow-deletions")
    assert not internal()


def test_one_key_and_its_neighbours(store: Store, tmp_path) -> None:
    start = store.write(db="1", db_password="1", **{"db/port": "1"})
    store.write(db="2", db_password="2", **{"db/port": "2"})
    assert store.ctl("revert", "~/db", "--to", start, "--dry-run").stdout == "~ ~/db\n~ ~/db/port\n"
    for command in (["log"], ["diff", "--rev", start]):
        assert set(re.findall(r"~/\S+", store.ctl(*command, "~/db", "--exact").stdout)) == {"~/db"}
    assert not store.ctl("revert", "~/db", "--exact", "--to", start, "--yes").stderr
    assert store.values() == {"db": "1", "db_password": "2", "db/port": "2"}
    (file := tmp_path / "keys.yaml").write_text("/port: 3")
    done = store.ctl("apply", file, "--prefix", "~/db", "--prune", "-p", "--dry-run")
    assert "db_password" not in done.stdout and "-2\n+3\n" in done.stdout


def test_the_reach_is_told_whenever_the_answer_may_be_cut(store: Store) -> None:
    store.write(a="1")
    compacted = store.write(b="1")
    store.client.compact(compacted)
    told = f"The history begins after revision {compacted}"
    for command in (["log", "~/"], ["log", "~/", "-w", "json"], ["history", "~/a"], ["history", "~/none"]):
        assert told in store.ctl(*command).stderr, command
    store.write(a="2")
    assert told not in store.ctl("log", "~/", "-n", "1").stderr
    assert told in store.ctl("log", "~/", "-n", "2").stderr
    assert [line.split()[-1] for line in store.ctl("history", "~/a").stdout.splitlines()] == ["1", "2"]
    if store.is_ours:
        assert told in store.ctl("log", "~/", "--since", "1d").stderr


def with_times(store: Store, monkeypatch, *minutes_ago: int) -> list[int]:
    """A change of one key for each number, as if the member's clock had shown that time."""
    now, log = datetime.now(UTC).replace(microsecond=0), changelog.log
    times = {store.write(a=str(each)): now - timedelta(minutes=each) for each in minutes_ago}
    monkeypatch.setattr(
        changelog,
        "log",
        lambda *a, **k: (replace(each, time=times.get(each.revision, each.time)) for each in log(*a, **k)),
    )
    return list(times)


def test_since_and_until(ours: Store, monkeypatch) -> None:
    _, second, third, _ = with_times(ours, monkeypatch, 40, 30, 20, 10)
    done = ours.ctl("log", "~/", "--since", "35min ago", "--until", "15min ago", "-p")
    assert re.findall(r"^[-+](\d+)$", done.stdout, re.MULTILINE) == ["30", "20", "40", "30"]
    assert (revisions_in(done.stdout), done.stderr) == ([third, second], "")
    assert "is after --until" in ours.ctl("log", "--since", "1m", "--until", "1h", status=128).stderr
    assert f"is revision {second} " in ours.ctl("revert", "~/", "--to", "25m-ago", "--yes").stderr
    assert ours.values() == {"a": "30"}


@pytest.mark.parametrize(
    ("minutes_ago", "shown", "other"),
    [
        pytest.param((50, 10, 70), [1], 0, id="set back across the time"),
        pytest.param((50, 40, 70), [], 1, id="set back before it"),
        pytest.param((50, 5, 40), [1], 0, id="ahead for a while"),
    ],
)
def test_a_clock_that_jumps_misleads_nobody(ours: Store, monkeypatch, minutes_ago, shown, other) -> None:
    revisions = with_times(ours, monkeypatch, *minutes_ago)
    done = ours.ctl("log", "~/", "--since", "30m")
    assert revisions_in(done.stdout) == [revisions[each] for each in shown]
    assert "a clock was set" in done.stderr
    refused = ours.ctl("revert", "~/", "--to", "30m", "--yes", status=1).stderr
    assert f"--to {revisions[-1]} or --to {revisions[other]}" in refused
    assert ours.values() == {"a": str(minutes_ago[-1])}


def test_a_time_in_the_future_is_named_and_passed_over(ours: Store, monkeypatch) -> None:
    _, wrong, _, _ = with_times(ours, monkeypatch, 50, -600_000, 40, 10)
    told = ours.ctl("revert", "~/", "--to", "30m", "--yes").stderr
    assert f"revision {wrong} has a time in the future" in told and ours.values() == {"a": "40"}


def test_an_old_jump_does_not_stand_in_the_way(ours: Store, monkeypatch) -> None:
    with_times(ours, monkeypatch, 50, 70, 40, 10)
    assert not ours.ctl("log", "~/", "--since", "30m").stderr
    ours.ctl("revert", "~/", "--to", "30m", "--yes")
    assert ours.values() == {"a": "40"}


def test_a_diff_goes_from_the_first_argument_to_the_second(ours: Store) -> None:
    def value_at(moment: str) -> str:
        return run_ctl(ours.url, "get", f"{ours.top}a", "--at", moment, "--print-value-only").stdout

    ours.write(a="earlier")
    wait_until(lambda: value_at("now") == "earlier\n", "the member's record of the time")
    moment, later = datetime.now(UTC).isoformat(), ours.write(a="later")
    assert "-earlier\n+later\n" in ours.ctl("diff", "~/", "--at", moment, "--rev", later).stdout
    assert "-later\n+earlier\n" in ours.ctl("diff", "~/", "--rev", later, "--at", moment).stdout


@pytest.mark.parametrize("kind", available_servers())
def test_a_user_of_a_prefix_sees_and_reverts_deletions(kind: str, tmp_path) -> None:
    with (
        start_server(kind, tmp_path, flags=("--bcrypt-cost", "4")) as server,
        Client(server.url, **ROOT) as root,
    ):

        def ctl(*words: object) -> str:
            done = run_ctl(server.url, "--user", "app:app's password", *map(str, words))
            assert done.returncode == 0, done
            return done.stdout

        protect(server)
        start = root.txn(success=[ops.put("/app/db", "db1"), ops.put("/app/port", "1")]).revision
        deletion = root.delete_prefix("/app/").revision
        root.put("/other", "1")
        assert ctl("history", "/app/db") == f"{start} PUT db1\n{deletion} DELETE\n"
        assert revisions_in(ctl("log", "/app/")) == [deletion, start]
        for choice in (("--to", start), ("--change", deletion)):
            ctl("revert", "/app/", *choice, "--yes")
            assert [kv.value for kv in root.get_prefix("/app/").kvs] == [b"db1", b"1"]
            root.delete_prefix("/app/")


def test_a_part_is_reverted_with_a_word_and_without_a_refused_request(tmp_path) -> None:
    flags = ("--bcrypt-cost", "4", "--audit-log", str(audit := tmp_path / "audit.log"))
    with start_server("etcd-py", tmp_path, flags=flags) as server, Client(server.url, **ROOT) as root:
        protect(server)
        revision = root.txn(success=[ops.put("/app/a", "1"), ops.put("/other", "1")]).revision
        done = run_ctl(server.url, "--user", "app:app's password", "revert", f"--change={revision}", "--yes")
        assert done.returncode == 0 and "changes of other keys are not undone" in done.stderr
        assert [kv.key for kv in root.get_prefix("/").kvs] == [b"/other"]
    assert '"app"' in audit.read_text() and "permission denied" not in audit.read_text()


def test_a_time_of_the_log_means_the_same_to_each_command(ours: Store, monkeypatch) -> None:
    """These times are before the member's own record begins, as after a restore."""
    with_times(ours, monkeypatch, 300, 200, 100)
    shown = re.findall(r"^revision \d+  (.*)", ours.ctl("log", "~/").stdout, re.MULTILINE)[1]
    for moment in (shown, "150m-ago"):
        assert ours.ctl("get", "~/a", "--at", moment).stdout == "~/a\n200\n"
        assert "200" in ours.ctl("export", "~/", "--at", moment).stdout
        assert "-200\n+100\n" in ours.ctl("diff", "~/", "--at", moment).stdout
        assert "-100\n+200\n" in ours.ctl("revert", "~/", "--to", moment, "-p", "--dry-run").stdout
        assert ours.ctl("tree", "~/", "--at", moment).stdout.endswith("1 key\n")


def test_a_plan_masks_the_secrets_that_it_declares(store: Store, tmp_path) -> None:
    keys = {f"{store.top}pw": "hunter2", f"/_secrets{store.top}pw": "[]"}
    (file := tmp_path / "keys.json").write_text(json.dumps(keys))
    assert "hunter2" not in store.ctl("apply", file, "-p", "--dry-run").stdout
    assert "hunter2" in store.ctl("apply", file, "-p", "--dry-run", "--show-secrets").stdout


def test_an_author_is_not_looked_for_where_none_is_recorded(store: Store) -> None:
    done = store.ctl("log", "~/", "--author", "alice", status=0 if store.is_ours else 1)
    assert ("records no users" in done.stderr) != store.is_ours
