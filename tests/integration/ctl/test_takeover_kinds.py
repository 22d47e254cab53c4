"""What a move must get right besides plain writes: leases, users, large revisions, failures at each step."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from etcd_client import Client, ops
from etcd_client.admin.users import Users
from etcd_client.copies.replay import Replay, changes_between, position
from etcd_client.copies.takeover import Takeover
from etcd_client.errors import Corrupt, InputError, Unavailable
from etcd_fleet.grpc.connection import Connection
from tests.ctl import Done, run_ctl
from tests.etcd_programs import newest_utility
from tests.integration.ctl.test_takeover import keeper_of
from tests.integration.utl.test_restore_etcd import flags_of, run
from tests.limits import expiring
from tests.servers import EtcdPy, RealEtcd, Server, available_servers, free_ports
from tests.waiting import WAIT_S, wait_until

ETCD = newest_utility()
FLAGS = ("--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4")


class Pair(NamedTuple):
    source: Server
    copy: Server
    old: Client
    new: Client

    def move(self, *more: str) -> Done:
        return run_ctl(self.source.url, "make-mirror", "--move", self.copy.url, *more)

    def assert_equal(self) -> None:
        """Keys, history and revisions."""
        old, new = (
            changes_between(client, 1, position(client), lambda error: None)
            for client in (self.old, self.new)
        )
        assert old == new


def started(
    stack: ExitStack,
    folder: Path,
    kinds: str,
    fill: Callable[[Client], object],
    *flags: str,
    user: str | None = None,
) -> Pair:
    """kinds: "SOURCE>COPY". fill: writes what the snapshot has. flags: of the copy."""

    def server(kind: str, name: str, *flags: str) -> Server:
        (folder / name).mkdir()
        if kind == "py":
            return EtcdPy(folder / name, flags=flags)
        if kind == "3.4" and kind in available_servers():
            return RealEtcd(kind, folder / name, flags=flags)
        if kind == "3.4" or ETCD is None:
            pytest.skip("etcd is not installed")
        return Server([str(ETCD.folder / "etcd")], folder / name, flags=flags)

    source_kind, copy_kind = kinds.split(">")
    source = stack.enter_context(server(source_kind, "source", *FLAGS))
    old = stack.enter_context(Client(source.url, user=user, password="first"))
    fill(old)
    old.get("a")  # It logs in, if that is needed now.
    with (folder / "saved.db").open("wb") as file:
        old.snapshot(file)
    copy = server(copy_kind, "copy", *FLAGS, *flags)
    words = ("snapshot", "restore", folder / "saved.db", *flags_of(copy))
    run(*words) if copy_kind == "py" or ETCD is None else ETCD.run("etcdutl", *words)
    stack.enter_context(copy)
    return Pair(
        source,
        copy,
        old,
        stack.enter_context(Client(copy.url, user=user, password="first")),
    )


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with ExitStack() as opened:
        yield started(opened, tmp_path_factory.mktemp("pair"), "py>py", lambda client: client.put("a", "1"))


@pytest.fixture
def pair(shared: Pair) -> Iterator[Pair]:
    """Two servers with the same history. The source serves again after each test."""
    yield shared
    shared.old.accept_changes()


def put_all(client: Client, keys: list[str], lease: Callable[[int], int] = lambda number: 0) -> None:
    for start in range(0, len(keys), 100):
        client.txn(
            success=[ops.put(keys[n], lease=lease(n)) for n in range(start, min(start + 100, len(keys)))]
        )


@pytest.mark.parametrize("kinds", ["etcd>py", "py>etcd"])
def test_large_revisions_and_changed_leases(stack: ExitStack, tmp_path: Path, kinds: str) -> None:
    def fill(client: Client) -> None:
        for lease_id in (1, 2, 3, 4):
            client.lease(600, lease_id=lease_id)
        put_all(client, [f"event/{n:04}" for n in range(400)], lambda n: 1 + n % 2)
        put_all(client, [f"tree/{n:04}" for n in range(5000)])

    pair = started(stack, tmp_path, kinds, fill)
    old = pair.old
    old.existing_lease(1).revoke()  # 200 keys, between those of another lease
    old.txn(
        success=[ops.delete("tree/0010", "tree/4500"), ops.put("z"), ops.delete("tree/4600", "tree/4900")]
    )
    old.txn(success=[ops.txn(success=[ops.put(f"n/{a}/{b}") for b in range(100)]) for a in range(3)])
    old.put("large", bytes(1536 * 1024 - 45))  # too large with comparisons
    for number in range(20):
        with old.lease(60) as lease:
            old.put(f"lock/{number % 3}", bytes(100_000), lease=lease)
    old.existing_lease(3).revoke()
    old.existing_lease(4).revoke()
    old.lease(900, lease_id=4)
    old.lease(700, lease_id=5)
    done = pair.move()
    assert done.returncode == 0, done.stderr
    os.kill(keeper_of(done.stdout), signal.SIGTERM)
    assert "stop all members of the source" in done.stdout
    pair.assert_equal()
    assert {each: pair.new.existing_lease(each).ttl_s for each in pair.new.leases()} == {
        2: 600,
        4: 900,
        5: 700,
    }


def test_a_limit_of_the_destination_is_named(stack: ExitStack, tmp_path: Path) -> None:
    pair = started(stack, tmp_path, "py>py", lambda _: None, "--max-txn-ops=8", "--max-request-bytes=10000")
    put_all(pair.old, [f"k{n}" for n in range(100)])
    pair.old.put("large", bytes(1_000_000))
    for flag, value in (("--max-txn-ops", 128), ("--max-request-bytes", 2_000_000)):
        done = pair.move()
        assert done.returncode == 1 and f"a larger {flag}" in done.stderr
        pair.copy.stop()
        pair.copy.add_flags(f"{flag}={value}")
        pair.copy.start()
    assert pair.move().returncode == 0
    pair.assert_equal()


def test_a_lease_lives_while_it_is_renewed_at_the_source(stack: ExitStack, tmp_path: Path) -> None:
    pair = started(stack, tmp_path, "py>py", lambda _: None)
    held, left = pair.old.lease(5), pair.old.lease(5)
    for key, lease in (("held", held), ("left", left)):
        lease.keep_alive()
        stack.callback(lease.stop_keeping_alive)
        pair.old.put(key, lease=lease)
    done = pair.move()
    assert done.returncode == 0, done.stderr
    keeper = keeper_of(done.stdout)
    try:
        left.stop_keeping_alive()
        wait_until(lambda: pair.new.get("left") is None)
        assert pair.new.get("held") is not None and not held.lost.is_set()
    finally:
        os.kill(keeper, signal.SIGTERM)
    # The command can be run again, also after clients have moved. It ends when the source has stopped.
    own = pair.new.lease(600)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("etcd_client.copies.leases.GONE_S", 0.0)
        takeover = Takeover(pair.old, pair.new)
        takeover.run()
        assert takeover.kept_leases == (held.lease_id,)
        held.stop_keeping_alive()
        pair.source.kill()
        waiting = threading.Thread(target=takeover.wait, daemon=True)
        waiting.start()
        waiting.join(WAIT_S)
        assert not waiting.is_alive()
    assert own.lease_id in pair.new.leases()


@pytest.mark.parametrize("kinds", ["3.4>py", "py>etcd"])
def test_changed_users_are_noticed(stack: ExitStack, tmp_path: Path, kinds: str) -> None:
    def fill(client: Client) -> None:
        for name in ("root", "app", "gone"):
            Users(client).add_user(name, "first")
        Users(client).add_role("reader")
        Users(client).enable()

    pair = started(stack, tmp_path, kinds, fill, user="root")
    as_root = ("--user=root:first", "--dest-user=root:first")
    assert "--dest-user" in pair.move(as_root[0]).stderr
    changes: dict[str, Callable[[Users], object]] = {
        "user 'gone' exists only at the destination": lambda users: users.delete_user("gone"),
        "a password": lambda users: users.change_password("app", "second"),
        "user 'app' has other roles": lambda users: users.grant_role("app", "reader"),
    }
    for text, change in changes.items():
        change(Users(pair.old))
        done = pair.move(*as_root)
        assert done.returncode == 1 and text in done.stderr, done.stderr
        pair.old.put("a", text)
        change(Users(pair.new))
    Users(pair.new).add_user("extra", None)
    done = pair.move(*as_root)
    assert done.returncode == 0 and "user 'extra' exists only at the destination" in done.stderr
    pair.assert_equal()


def test_users_that_change_during_the_move(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse = pair.old.refuse_changes
    monkeypatch.setattr(pair.old, "refuse_changes", lambda: Users(pair.old).add_role("late") and refuse())
    with pytest.raises(InputError, match="during this command"):
        Takeover(pair.old, pair.new).run()
    Users(pair.new).add_role("late")
    pair.old.put("a", "2")


def test_revisions_are_sent_together_and_lost_answers_do_no_harm(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(300):
        pair.old.put(f"k{number % 7}", str(number)) if number % 3 else pair.old.delete(f"k{(number + 2) % 7}")
    call_all, sizes = Connection.call_all, []

    def lose_some(*arguments: Any) -> list[bytes | None]:
        answers = call_all(*arguments)
        sizes.append(len(answers))
        return answers if len(sizes) % 2 else [*answers[:3], *[None] * (len(answers) - 3)]

    monkeypatch.setattr(Connection, "call_all", lose_some)
    done = pair.move()
    assert done.returncode == 0, done.stderr
    assert 2 <= len(sizes) <= 40 and "process" not in done.stdout
    pair.assert_equal()


@pytest.mark.parametrize("is_in_pause", [False, True])
def test_an_interrupted_move_continues(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, is_in_pause: bool
) -> None:
    refuse, write, notices = pair.old.refuse_changes, Replay.write, list[str]()

    def interrupt(*arguments: Any) -> None:
        write(*arguments)
        raise KeyboardInterrupt

    def refuse_late() -> int:
        pair.old.put("late")
        monkeypatch.setattr(Replay, "write", interrupt)
        return refuse()

    pair.old.put("early")
    monkeypatch.setattr(
        *((pair.old, "refuse_changes", refuse_late) if is_in_pause else (Replay, "write", interrupt))
    )
    with pytest.raises(KeyboardInterrupt):
        Takeover(pair.old, pair.new, on_notice=notices.append).run()
    assert "the source serves" in notices[-1]
    monkeypatch.undo()
    pair.old.put("after")
    pair.old.refuse_changes()  # as after a command that was killed
    assert pair.move().returncode == 0
    pair.assert_equal()


def test_the_pause_ends_if_the_destination_does_not_respond(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse = pair.old.refuse_changes

    def fail(*arguments: object, **options: object) -> None:
        raise Unavailable("etcdserver: no leader")

    def refuse_late() -> int:
        pair.old.put("late")
        monkeypatch.setattr(pair.new, "_call", fail)
        return refuse()

    monkeypatch.setattr("etcd_client.copies.takeover.LONGEST_PAUSE_S", 0.2)
    monkeypatch.setattr(pair.old, "refuse_changes", refuse_late)
    with pytest.raises(InputError, match="given up after a pause"):
        Takeover(pair.old, pair.new).run()
    pair.old.put("a", "3")


def test_two_clusters_with_one_id_are_not_the_same(stack: ExitStack, tmp_path: Path) -> None:
    peers = (
        "--initial-advertise-peer-urls=http://localhost:2380",
        "--initial-cluster=m1=http://localhost:2380",
    )
    servers = []
    for name in ("source", "copy"):
        (tmp_path / name).mkdir()
        servers.append(stack.enter_context(EtcdPy(tmp_path / name, flags=(*FLAGS, *peers))))
    old, new = (stack.enter_context(Client(each.url)) for each in servers)
    assert old.put("a", "1").revision and old.range("a").cluster_id == new.range("a").cluster_id
    Takeover(old, new).run()
    assert new.get("a") == old.get("a")
    with pytest.raises(Corrupt):
        old.put("a", "2")


def test_certificates_as_users_and_waiting_in_the_foreground(stack: ExitStack, tmp_path: Path) -> None:
    """The gateway refuses certificates with a name, so each call of the move must work over gRPC."""

    def fill(client: Client) -> None:
        for name in ("root", "app"):
            Users(client).add_user(name, "first")
        Users(client).enable()

    pair = started(stack, tmp_path, "py>py", fill, user="root")
    urls, files = [], []
    for server, side in ((pair.source, "--"), (pair.copy, "--dest-")):
        pki = server.folder / "pki"
        for words in ("init-ca", "server --hosts 127.0.0.1 --name server", "client --cn root"):
            made = run_ctl("", "cert", *words.split(), "--dir", str(pki))
            assert made.returncode == 0, made.stderr
        urls.append(f"https://127.0.0.1:{free_ports(1)[0]}")
        files += [f"{side}cacert={pki}/ca.crt", f"{side}cert={pki}/root.crt", f"{side}key={pki}/root.key"]
        server.stop()
        server.add_flags(
            f"--listen-client-urls={server.url},{urls[-1]}", f"--cert-file={pki}/server.crt",
            f"--key-file={pki}/server.key", f"--trusted-ca-file={pki}/ca.crt", "--client-cert-auth",
        )  # fmt: skip
        server.start()
    for number in range(20):
        pair.old.put("a", str(number))
    words = ("make-mirror", "--move", "--wait", urls[1])
    assert "--dest-cacert" in run_ctl(urls[0], *words, *files[:3], f"--command-timeout={expiring(5)}s").stderr
    pair.old.lease(5)
    done = run_ctl(urls[0], *words, *files)
    assert done.returncode == 0 and "process" not in done.stdout, done.stderr
    pair.assert_equal()


def test_keys_of_the_v2_api_are_not_left_behind_unasked(tmp_path: Path) -> None:
    with ExitStack() as stack:
        pair = started(
            stack, tmp_path, "py>py", lambda old: old.keys_v2().request("PUT", "/saved", value="1")
        )
        pair.old.keys_v2().request("PUT", "/later", value="1")
        refused = pair.move()
        assert refused.returncode == 1 and "1 key of the v2 API, such as /later" in refused.stderr
        assert run_ctl(pair.source.url, "migrate", "--once").returncode == 0
        assert pair.move().returncode == 0 and pair.new.get("/later")
