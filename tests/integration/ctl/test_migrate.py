"""migrate: copies between the v2 API and v3, of etcd 3.4 and etcd-py, through outages and lost histories."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from etcd_client import Client, EtcdError
from etcd_client.copies import migrate
from etcd_client.copies.migrate import Migration, ToV2, ToV3
from etcd_client.errors import NotFound
from etcd_client.v2.watch import FollowV2
from etcd_server.api.proto import rpc_pb2
from tests.ctl import run_ctl
from tests.integration.ctl.test_mirror import values
from tests.live import Calls
from tests.servers import Server, available_servers, start_server
from tests.waiting import FOREVER_S, WAIT_S, wait_until

KINDS = [kind for kind in ("3.4", "etcd-py") if kind in available_servers()]


@pytest.fixture(scope="module", params=KINDS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ["--enable-v2", "--unsafe-no-fsync"]
    with start_server(request.param, tmp_path_factory.mktemp("migrate"), flags=flags) as started:
        yield started


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client


@contextmanager
def running(migration: Migration[Any]) -> Iterator[None]:
    """The first copy is complete when the context begins."""
    thread = threading.Thread(target=migration.run, daemon=True)
    thread.start()
    try:
        wait_until(lambda: migration.position > 0)
        yield
        assert thread.is_alive()
    finally:
        migration.stop()
        thread.join(WAIT_S)
    assert not thread.is_alive()


def files(client: Client, top: str) -> dict[str, str]:
    return {file.key: file.value for file in client.keys_v2().tree(top).node.files()}


def left_s(client: Client, key: str) -> int:
    """The remaining time of the lease of a key; 0 if there is no such key or lease."""
    kv = client.get(key)
    try:
        return client.existing_lease(kv.lease).time_to_live().ttl_s if kv and kv.lease else 0
    except NotFound:
        return left_s(client, key)  # The migration has replaced the lease meanwhile.


def test_keys_follow_a_tree(client: Client) -> None:
    ask = client.keys_v2().request
    ask("PUT", "/tree/app/plain", value="é")
    ask("PUT", "/tree/app/timed", value="1", ttl=1000)
    ask("PUT", "/tree/app/d", dir=True, ttl=2000)
    ask("PUT", "/tree/app/d/first", value="")
    ask("PUT", "/tree/app0", value="outside")
    client.put("/copy/d/foreign", "stays")
    with running(ToV3(client, client, prefix="tree/app/", destination_prefix="/copy")):
        assert values(client, "/copy") == {
            b"/copy/plain": "é".encode(),
            b"/copy/timed": b"1",
            b"/copy/d/first": b"",
            b"/copy/d/foreign": b"stays",
        }
        assert left_s(client, "/copy/plain") == 0
        assert 500 < left_s(client, "/copy/timed") <= 1005 < left_s(client, "/copy/d/first") <= 2005
        ask("PUT", "/tree/app/d/second", value="2")
        wait_until(lambda: left_s(client, "/copy/d/second") > 1005)
        ask("PUT", "/tree/app/d", dir=True, prevExist=True)
        wait_until(lambda: left_s(client, "/copy/d/second") == 0)
        assert values(client, "/copy/d/second") == {b"/copy/d/second": b"2"}
        ask("DELETE", "/tree/app/d", recursive=True)
        ask("PUT", "/tree/app/plain", dir=True)
        wait_until(lambda: values(client, "/copy") == {b"/copy/timed": b"1", b"/copy/d/foreign": b"stays"})
        ask("DELETE", "/tree", recursive=True)
        wait_until(lambda: values(client, "/copy") == {b"/copy/d/foreign": b"stays"})


def test_the_ttl_of_a_removed_directory_is_forgotten(client: Client) -> None:
    ask = client.keys_v2().request
    ask("PUT", "/again/a/b", dir=True, ttl=1000)
    with running(ToV3(client, client, prefix="/again")):
        ask("DELETE", "/again/a", recursive=True)
        ask("PUT", "/again/a/b/lasting", value="1")
        wait_until(lambda: client.get("/again/a/b/lasting") is not None)
    assert left_s(client, "/again/a/b/lasting") == 0


def test_a_lease_is_revoked_with_its_last_copy(client: Client) -> None:
    ask, before = client.keys_v2().request, set(client.leases())
    ask("PUT", "/shared", dir=True, ttl=1000)
    for name in ("stays", "changes", "goes"):
        ask("PUT", f"/shared/{name}", value="first")
    with running(ToV3(client, client, prefix="/shared")):
        for key, value in (("changes", "second"), ("goes", "second"), ("changes", "third")):
            ask("PUT", f"/shared/{key}", value=value)
        ask("DELETE", "/shared/goes")
        wait_until(
            lambda: values(client, "/shared/") == {b"/shared/stays": b"first", b"/shared/changes": b"third"}
        )
    assert set(client.leases()) - before == {kv.lease for kv in client.get_prefix("/shared/").kvs}


def test_a_tree_follows_keys(client: Client) -> None:
    client.put("/keys/a/b", "1")
    client.put("/keys/timed", "", lease=client.lease(1000))
    with running(ToV2(client, client, prefix="/keys", destination_prefix="/files")):
        assert files(client, "/files") == {"/files/a/b": "1", "/files/timed": ""}
        assert 500 < client.keys_v2().request("GET", "/files/timed").node.ttl_s <= 1005
        client.delete("/keys/a/b")
        client.put("/keys/a", "in the place of a directory")
        client.put("/keys/timed", b"\xff")
        wait_until(lambda: files(client, "/files") == {"/files/a": "in the place of a directory"})


def test_a_longer_life_is_copied(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """No event tells of it. The keys seem to be due in a second, so that none can expire by a delay."""
    original = migrate.Deadlines.set

    def set_early(deadlines: migrate.Deadlines, key: str, ttl_s: int) -> None:
        original(deadlines, key, min(ttl_s, 1) if ttl_s <= 100 or key == "/pulse/v3" else ttl_s)

    monkeypatch.setattr(migrate.Deadlines, "set", set_early)
    ask = client.keys_v2().request
    ask("PUT", "/beat/v2", value="1", ttl=100)
    client.put("/pulse/v3", "1", lease=client.lease(1000))
    with running(ToV3(client, client, prefix="/beat")), running(ToV2(client, client, prefix="/pulse")):
        ask("PUT", "/beat/v2", refresh=True, ttl=1000)
        ask("PUT", "/pulse/v3", refresh=True, ttl=100)
        wait_until(lambda: left_s(client, "/beat/v2") > 500)
        wait_until(lambda: ask("GET", "/pulse/v3").node.ttl_s > 500)
    assert values(client, "/beat/") == {b"/beat/v2": b"1"}


def test_a_lost_history_is_read_again(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    ask = client.keys_v2().request
    ask("PUT", "/lost/gone", value="1")
    read, may_follow = FollowV2.__next__, threading.Event()
    migration = ToV3(client, client, prefix="/lost")

    def delayed(follow: FollowV2) -> Any:
        assert not migration.position or may_follow.wait(FOREVER_S)
        return read(follow)

    monkeypatch.setattr(FollowV2, "__next__", delayed)
    with running(migration):
        ask("DELETE", "/lost/gone")
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda _: ask("PUT", "/lost/new", value="1000"), range(1001)))
        may_follow.set()
        wait_until(lambda: values(client, "/lost/") == {b"/lost/new": b"1000"})
    assert migration.written == 2


def test_the_command(server: Server, client: Client) -> None:
    client.keys_v2().request("PUT", "/once/a", value="1")
    client.put("/once/old", "1")
    once = ("migrate", "--once")
    done = run_ctl(server.url, *once, "--prune", "--prefix", "/once")
    assert done.returncode == 0
    assert re.search(r"copied up to index \d+: 1 written, 1 deleted, 0 skipped\n$", done.stdout)
    assert values(client, "/once") == {b"/once/a": b"1"}
    for key in (b"/once/a/b", b"/once//c", b"/once/\xff"):
        client.put(key, "1")
    done = run_ctl(server.url, *once, "--from-v3", "--prefix=/once", "--dest-prefix=/back", server.url)
    assert done.returncode == 1
    assert [line.partition(":")[0] for line in done.stderr.splitlines()] == [
        "skipped /once//c",
        "skipped /once/a/b",
        "skipped /once/\\xff",
        "Error",
    ]
    assert files(client, "/back") == {"/back/a": "1"}


def test_a_full_destination_is_waited_for(tmp_path: Path) -> None:
    troubles: list[EtcdError] = []
    with (
        start_server("etcd-py", tmp_path) as server,
        Client(server.url) as client,
        Calls(server.address) as calls,
    ):

        def alarm(action: str) -> None:
            request = rpc_pb2.AlarmRequest(action=action, memberID=1, alarm="NOSPACE")
            calls.call("/etcdserverpb.Maintenance/Alarm", request, WAIT_S)

        client.put("/full/a", "1")
        alarm("ACTIVATE")
        migration = ToV2(client, client, prefix="/full", on_trouble=troubles.append)
        thread = threading.Thread(target=partial(migration.run, once=True), daemon=True)
        thread.start()
        wait_until(lambda: bool(troubles or migration.skipped))
        alarm("DEACTIVATE")
        thread.join(WAIT_S)
        assert files(client, "/full") == {"/full/a": "1"}


def test_the_server_is_away_and_back(tmp_path: Path) -> None:
    troubles: list[EtcdError] = []
    with start_server("etcd-py", tmp_path) as server, Client(server.url) as client:
        to_v3 = ToV3(client, client, prefix="/v2", on_trouble=troubles.append)
        with running(to_v3), running(ToV2(client, client, prefix="/v3")):
            server.kill()
            wait_until(lambda: bool(troubles))
            server.start()
            with Client(server.url) as other:
                other.keys_v2().request("PUT", "/v2/a", value="2")
                other.put("/v3/a", "3")
                wait_until(lambda: values(other, "/v2") == {b"/v2/a": b"2"})
                wait_until(lambda: files(other, "/v3") == {"/v3/a": "3"})
