"""The log of changes, revert, large applies, grep, secrets and layers; with etcd as far as it allows."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest
import requests

from etcd_client import Client, LiveConfig, aio, changeset, ops
from etcd_client.changelog import log
from etcd_client.connection.session import NOTE
from etcd_client.errors import Compacted, InputError
from etcd_client.past import revision_at
from etcd_ctl.data import confirmation
from etcd_server.storage.archive import folder as archive
from tests.ctl import Done, run_ctl
from tests.integration.secure_support import protect
from tests.integration.utl.test_restore_etcd import run
from tests.limits import STEADY, expiring
from tests.live import LiveServer
from tests.live_cluster import LiveCluster
from tests.servers import available_servers, start_server
from tests.waiting import WAIT_S, wait_until

_numbers = count()
ROOT, APP = ({"user": name, "password": f"{name}'s password"} for name in ("root", "app"))


class Store(NamedTuple):
    """top: a prefix that only this test uses."""

    url: str
    client: Client
    top: str
    is_ours: bool

    def ctl(self, *arguments: object, status: int = 0) -> Done:
        done = run_ctl(self.url, *(str(each).replace("~/", self.top) for each in arguments))
        assert done.returncode == status, done
        return done._replace(
            stdout=done.stdout.replace(self.top, "~/"), stderr=done.stderr.replace(self.top, "~/")
        )

    def write(self, lease: int = 0, **values: str | None) -> int:
        """One change; None deletes."""
        return self.client.txn(
            success=[
                ops.delete(self.top + key) if value is None else ops.put(self.top + key, value, lease=lease)
                for key, value in values.items()
            ]
        ).revision

    def values(self) -> dict[str, str]:
        kvs = self.client.get_prefix(self.top).kvs
        return {kv.key.decode().removeprefix(self.top): kv.value.decode() for kv in kvs}

    def file(self, folder: Path, size: int, value: str) -> Path:
        (path := folder / "keys.json").write_text(
            json.dumps({f"{self.top}{n:04}": value for n in range(size)})
        )
        return path


@pytest.fixture(scope="module", params=available_servers())
def shared(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    with (
        start_server(request.param, tmp_path_factory.mktemp("server")) as server,
        Client(server.url) as client,
    ):
        yield Store(server.url, client, "", request.param == "etcd-py")


@pytest.fixture
def store(shared: Store) -> Store:
    return shared._replace(top=f"/t{next(_numbers)}/")


def test_the_log_has_each_change_of_its_prefix(store: Store) -> None:
    first = store.write(a="1", b="1")
    store.client.put("/elsewhere", "1")
    told = store.ctl("put", "~/a", "2", "-m", "why\n\x1b[31m 100%").stderr
    store.ctl("del", "--prefix", "~/", "-m", "all")
    done = store.ctl("log", "~/", "-p", "-w", "json")
    newest, second, oldest = map(json.loads, done.stdout.splitlines())
    assert oldest["revision"] == first and [each["change"] for each in oldest["keys"]] == ["+", "+"]
    assert second["keys"] == [{"key": "~/a", "change": "~", "before": "1", "after": "2"}]
    assert [(each["key"], each["after"]) for each in newest["keys"]] == [("~/a", None), ("~/b", None)]
    if store.is_ours:
        assert (newest["note"], second["note"], told, done.stderr) == ("all", "why\n\x1b[31m 100%", "", "")
        assert "why\\n\\x1b[31m 100%\n" in store.ctl("log", "~/", "--since", "1m-ago").stdout
        assert "100%" in store.ctl("history", "~/a", "-w", "table").stdout
    else:
        assert "was not kept" in told and "records no time, user or note" in done.stderr


def test_a_change_is_reverted_and_so_is_that(store: Store) -> None:
    store.write(changed="1", deleted="1", other="1")
    revision = store.write(changed="2", deleted=None, new="2")
    store.write(other="2")
    after = store.values()
    assert "-2\n+1\n" in store.ctl("revert", "~/", "--change", revision, "-p", "--dry-run").stdout
    store.ctl("revert", "~/", "--change", revision, status=128)
    assert store.values() == after
    plan = store.ctl("revert", "~/", "--change", revision, "--yes").stdout
    assert plan == "~ ~/changed\n+ ~/deleted\n- ~/new\n3 changes made\n"
    assert store.values() == {"changed": "1", "deleted": "1", "other": "2"}
    assert "nothing to revert" in store.ctl("revert", "~/", "--change", revision, "--yes").stdout
    store.ctl("revert", "--change", revision + 2, "--yes")
    assert store.values() == after


def test_a_revert_stops_at_later_changes_and_leaves_leases(store: Store) -> None:
    start = store.write(a="0", b="0")
    revision = store.write(a="1", b="1", c="1")
    store.write(b="2")
    store.write(store.client.lease(600).lease_id, c="alive")
    refused = store.ctl("revert", "~/", "--change", revision, "--yes", status=1).stderr
    assert f"~/b was changed at revision {revision + 1}" in refused and store.values()["a"] == "1"
    store.ctl("revert", "~/", "--change", revision, "--yes", "--skip-changed")
    assert store.values() == {"a": "0", "b": "2", "c": "alive"}
    assert "~/c has a lease" in store.ctl("revert", "~/", "--to", start, "--yes").stderr
    assert store.values() == {"a": "0", "b": "0", "c": "alive"}


def test_a_revert_to_a_time_that_the_log_shows(store: Store) -> None:
    store.write(a="1")
    if not store.is_ours:
        assert "has not recorded the times" in store.ctl("revert", "~/", "--to", "1m-ago", status=1).stderr
        return
    shown = " ".join(store.ctl("log", "~/").stdout.split()[2:4])
    second = int(time.time())
    wait_until(lambda: time.time() > second + 1.2, "the next second")
    store.write(a="2", b="2")
    store.ctl("revert", "~/", "--to", shown, "--yes")
    assert store.values() == {"a": "1"}


def test_a_revert_reaches_back_to_the_compaction(store: Store) -> None:
    store.write(a="1")
    compacted = store.write(a="2")
    store.write(a="3")
    store.client.compact(compacted, physical=True)
    assert [each.revision for each in log(store.client, store.top)] == [compacted + 1]
    with pytest.raises(Compacted):
        list(log(store.client, store.top, min_revision=compacted))
    assert "only in backups" in store.ctl("revert", "~/", "--change", compacted, "--yes", status=1).stderr
    store.ctl("revert", "~/", "--to", compacted, "--yes")
    assert store.values() == {"a": "2"}


@pytest.mark.parametrize("size", [129, changeset.MAX_CHANGES])
def test_a_large_apply_and_its_revert_are_seen_whole(store: Store, tmp_path: Path, size: int) -> None:
    seen: list[set[str]] = []
    with LiveConfig(store.client, store.top, lambda _: seen.append({*live.values(), str(len(live))})) as live:
        for value in ("first", "second"):
            assert not store.ctl("apply", store.file(tmp_path, size, value), "--yes").stderr
        latest, before = log(store.client, store.top)
        assert (len(latest.events), len(before.events)) == (size, size)
        store.ctl("revert", "~/", "--change", latest.revision, "--yes")
        assert live.wait_for(latest.revision + 1, WAIT_S)
    assert seen[-1] == {"first", str(size)} and all(
        each - {"first", "second"} == {str(size)} for each in seen
    )
    assert all(len(each) == 2 for each in seen)


def test_more_changes_are_made_in_parts_only_on_request(store: Store, tmp_path: Path) -> None:
    path = store.file(tmp_path, changeset.MAX_CHANGES + 1, "1")
    assert "give --in-parts" in store.ctl("apply", path, "--yes", status=1).stderr and not store.values()
    assert "agents can see a part" in store.ctl("apply", path, "--yes", "--in-parts").stderr
    assert len(store.values()) == changeset.MAX_CHANGES + 1


@pytest.mark.parametrize("value", ["theirs", None])
@pytest.mark.parametrize("is_late", [False, True], ids=["before the check", "after the check"])
def test_a_large_apply_overwrites_no_other_change(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str | None, is_late: bool
) -> None:
    store.ctl("apply", store.file(tmp_path, 500, "old"), "--yes")
    owner, name = (changeset, "_changed") if is_late else (confirmation, "confirm")
    right = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *a, **k: (right(*a, **k), store.write(**{"0255": value}))[0])
    refused = store.ctl("apply", store.file(tmp_path, 500, "new"), "--yes", status=1)
    assert "0 of 500 changes were made" in refused.stderr and "new" not in store.values().values()


def test_busy_keys_between_those_of_a_large_apply(store: Store, tmp_path: Path) -> None:
    is_over = threading.Event()

    def beat() -> None:
        while not is_over.wait(expiring(0.002)):
            store.write(**{"0255-alive": "1", "0377-alive": "1"})

    (thread := threading.Thread(target=beat)).start()
    try:
        assert "500 changes made" in store.ctl("apply", store.file(tmp_path, 500, "1"), "--yes").stdout
    finally:
        is_over.set()
        thread.join(WAIT_S)


def test_grep_finds_names_and_lines_on_all_pages(store: Store, tmp_path: Path) -> None:
    store.ctl("apply", store.file(tmp_path, 300, "other"), "--yes")
    store.write(z="a\nhost 10.0.0.1\x1b\n10x0y0z1", long="x" * 9999 + "10.0.0.1", **{"10.0.0.1": "a"})
    name, long, line = store.ctl("grep", "10.0.0.1", "~/").stdout.splitlines()
    assert (name, line, long) == (
        "~/10.0.0.1",
        "~/z:2: host 10.0.0.1\\x1b",
        f"~/long:1: ...{'x' * 100}10.0.0.1",
    )
    assert len(store.ctl("grep", "-il", "OTHER", "~/").stdout.split()) == 300
    assert store.ctl("grep", "-E", "^10x", "~/").stdout == "~/z:3: 10x0y0z1\n"
    assert not store.ctl("grep", "nowhere", "~/", status=1).stdout
    assert "no regular expression" in store.ctl("grep", "-E", "(", status=128).stderr


def test_secrets_are_masked_until_asked(store: Store) -> None:
    first = store.write(db='{"host": "a", "pin": "hunter1"}', licence="hunter1")
    store.write(db='{"host": "a", "pin": "hunter2"}', licence="hunter2")
    store.ctl("secret", "add", "~/db", "--field", "pin")
    store.ctl("secret", "add", "~/lic*")
    store.ctl("secret", "add", "~/lic*", "--field", "only")
    assert "~/lic*: whole values" in store.ctl("secret", "list").stdout
    for command in (
        "log ~/ -p", "log ~/ -p -w json", f"diff ~/ --rev {first}", "history ~/db",
        "history ~/licence -w table", "grep hunter ~/", f"revert ~/ --to {first} -p --dry-run",
        "history ~/licence -w fields",
    ):  # fmt: skip
        masked = store.ctl(*command.split()).stdout
        assert "hunter" not in masked and ("***" in masked or "a secret has changed" in masked), command
        assert "hunter2" in store.ctl(*command.split(), "--show-secrets").stdout
    assert "hunter2" in store.ctl("get", "~/licence").stdout
    store.ctl("secret", "remove", "~/lic*")
    assert "hunter2" in store.ctl("grep", "hunter", "~/").stdout
    store.ctl("secret", "remove", "~/lic*", status=1)


def test_layers_are_read_at_one_revision(store: Store) -> None:
    layers = [f"{store.top}{each}" for each in ("default", "env/%{env}", "host/%H/")]
    store.write(
        **{"default/a": "0", "default/b": "0", "env/test/b": "0", "default2/c": "x", "host/h2/a": "x"}
    )
    seen: list[dict[str, str]] = []
    with LiveConfig(
        store.client,
        on_change=lambda _: seen.append(dict(live)),
        layers=layers,
        labels={"env": "test"},
        host="h1",
    ) as live:
        for number in range(1, 50):
            revision = store.write(**{"host/h1/a": str(number), "env/test/b": str(number)})
        assert live.wait_for(revision, WAIT_S) and dict(live) == {"a": "49", "b": "49"} and live.healthy
        assert all(each["a"] == each["b"] for each in seen)
        assert live.wait_for(store.write(**{"host/h1/a": None}), WAIT_S) and live["a"] == "0"
    assert not any(each.name == "etcd-layer" for each in threading.enumerate())


def test_layers_and_notes_with_asyncio(store: Store) -> None:
    async def use() -> None:
        async with (
            aio.Client(store.url) as client,
            aio.LiveConfig(client, layers=[f"{store.top}a", f"{store.top}b"]) as live,
        ):
            await client.put(f"{store.top}b/key", "later", note="why")
            assert await live.wait_for((await client.put(f"{store.top}a/key", "earlier")).revision, WAIT_S)
            assert dict(live) == {"key": "later"}

    asyncio.run(use())
    assert [each.note for each in log(store.client, store.top)] == ["", "why" * store.is_ours]


def test_a_long_note_is_refused(store: Store) -> None:
    store.client.put(f"{store.top}a", "1", note="é" * 500)
    with pytest.raises(InputError, match="1002 bytes: expected at most 1000"):
        store.client.put(f"{store.top}a", "2", note="é" * 501)
    assert "at most 1000" in store.ctl("put", "~/a", "2", "-m", "x" * 1001, status=1).stderr
    answer = requests.post(
        f"{store.url}/v3/kv/put", '{"key": "YQ=="}', headers={NOTE: "x" * 1001}, timeout=WAIT_S
    )
    assert answer.status_code == (400 if store.is_ours else 200) and store.values() == {"a": "1"}


@pytest.mark.parametrize("kind", available_servers())
def test_a_user_sees_only_what_he_may_read(kind: str, tmp_path: Path) -> None:
    with (
        start_server(kind, tmp_path, flags=("--bcrypt-cost", "4")) as server,
        Client(server.url, **ROOT) as root,
    ):
        protect(server)
        root.txn(success=[ops.put("/app/a", "wanted"), ops.put("/other/a", "wanted")], note="both")
        root.put("/other/b", "wanted", note="private")
        root.put("/_secrets/app/token", "")
        login = ("--user", "app:app's password")
        run_ctl(server.url, *login, "put", "/app/token", "hunter2")
        for command in (("log", "-p"), ("grep", "wanted")):
            done = run_ctl(server.url, *login, *command)
            assert "/app/a" in done.stdout and "/other" not in done.stdout and "private" not in done.stdout
            assert "hunter2" not in done.stdout or (kind != "etcd-py" and "nothing is masked" in done.stderr)
        assert "permission denied" in run_ctl(server.url, *login, "log", "/other/").stderr
        if kind == "etcd-py":
            assert [each.user for each in log(root, "/app/")] == ["app", "root"]


def test_authors_are_the_same_after_restarts_snapshots_and_restores(tmp_path: Path) -> None:
    def log_of(url: str) -> list:
        with Client(url, **ROOT) as client:
            return list(log(client, "/app/"))

    flags = ("--snapshot-count", "20", "--snapshot-catchup-entries", "5", "--bcrypt-cost", "4", *STEADY)
    (archived := tmp_path / "archive").mkdir()
    with LiveCluster(tmp_path, flags=flags) as cluster:
        cluster.start()
        leader, (other, behind) = cluster.leader(), cluster.followers()
        behind.stop()
        other.stop()
        other.add_flags("--archive-dir", str(archived))
        cluster.start(other)
        wait_until(lambda: archive.bases(str(archived)), "a base copy")
        cluster.protect()
        with Client(leader.url, **ROOT) as root, Client(other.url, **APP) as app:
            revisions = [
                (root, app)[n % 2].put("/app/k", str(n), note=f"note {n // 4}").revision for n in range(80)
            ]
            root.compact(revisions[9], physical=True)
            wanted = log_of(leader.url)
            assert [(each.user, each.note) for each in wanted[:2]] == [
                ("app", "note 19"),
                ("root", "note 19"),
            ]
            assert len(wanted) == 70 and abs(wanted[0].time.timestamp() - time.time()) < 300
            with (tmp_path / "snapshot.db").open("wb") as file:
                root.snapshot(file)
        cluster.start(behind)
        assert log_of(behind.url) == wanted
        behind.kill()
        cluster.start(behind)
        assert log_of(behind.url) == log_of(other.url) == wanted
        other.stop()
    for number, source in enumerate((("snapshot", tmp_path / "snapshot.db"), ("backup", archived))):
        (folder := tmp_path / f"restored{number}").mkdir()
        server = LiveServer(folder)
        place = ("--data-dir", server.data_dir, "--name", "m1", "--initial-cluster", f"m1={server.peer_url}")
        words = (source[0], "restore", source[1], *place, "--initial-advertise-peer-urls", server.peer_url)
        run(*words)
        with server, Client(server.url, **APP) as app:
            assert log_of(server.url) == wanted
            # The member's own record begins after the restore.
            assert revision_at(app, wanted[0].time) == wanted[0].revision
