"""Locks and elections of the client library and of etcd-pyctl, at each available server."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence

import pytest

from etcd_client import Client, NotFound, Unavailable
from etcd_client.connection.runtime import finish
from etcd_client.recipes.waiting import Waiting
from tests.limits import etcdctl_command, expiring
from tests.servers import Server, available_servers, etcdctl_path, start_server
from tests.waiting import WAIT_S, wait_until

PROGRAM = [sys.executable, "-c", "from etcd_ctl import main; main()"]


@pytest.fixture(scope="module", params=available_servers())
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server(request.param, tmp_path_factory.mktemp("server")) as running:
        yield running


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client
        assert client.get_prefix("").kvs == (), "nothing is left behind"


def size_of(client: Client, name: str) -> int:
    return client.get_prefix(f"{name}/", count_only=True).count


# --- the library --------------------------------------------------------------------------------------------


def test_one_holder_at_a_time(client: Client) -> None:
    held: list[int] = []
    inside = threading.Semaphore(1)

    def take() -> None:
        with client.lock("job") as lock:
            assert inside.acquire(blocking=False), "another thread has the lock"
            held.append(lock.revision)
            inside.release()

    threads = [threading.Thread(target=take, daemon=True) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    assert len(held) == 8 and held == sorted(held)


def test_a_lock_that_is_not_free_in_time(client: Client) -> None:
    with client.lock("job") as lock:
        assert client.get(lock.key) is not None
        with (
            pytest.raises(Unavailable, match=r"^lock job: not free within 2 s$"),
            client.lock("job", timeout_s=expiring(2.0)),
        ):
            raise AssertionError("two holders")
        assert size_of(client, "job") == 1
        assert not lock.lost.is_set()


def test_a_deletion_that_was_compacted_ends_a_wait(client: Client) -> None:
    """etcd 3.4 accepts a watch from the revision of a compaction, but omits its deletions."""
    read_revision = client.put("gate").revision
    client.compact(client.delete("gate").revision, physical=True)
    waiting = Waiting(client, "gate", WAIT_S)
    finish(waiting.change(read_revision, b"gate", puts=False, deletes=True))
    assert waiting._left_s() > 0, "only the time limit has ended the wait"


def test_the_end_of_a_lease(client: Client) -> None:
    """The holder is informed, and one that waits gets an error."""
    errors: list[Exception] = []

    def wait() -> None:
        try:
            with client.lock("job", ttl_s=5):
                raise AssertionError("the lease has ended")
        except NotFound as error:
            errors.append(error)

    with client.lock("job", ttl_s=5) as lock:
        waiting = threading.Thread(target=wait, daemon=True)
        waiting.start()
        wait_until(lambda: size_of(client, "job") == 2, "the second key", WAIT_S)
        [own, other] = client.get_prefix("job/", sort_order="ASCEND", sort_target="CREATE").kvs
        client.existing_lease(other.lease).revoke()
        waiting.join(WAIT_S)
        client.existing_lease(own.lease).revoke()
        assert lock.lost.wait(WAIT_S)
    assert str(errors[0]) == "lock job: the lease expired or was revoked while waiting"


# --- the command line ---------------------------------------------------------------------------------------


def begin(server: Server, *arguments: str, program: Sequence[str] = PROGRAM) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*program, *arguments],
        env=os.environ | {"ETCDCTL_ENDPOINTS": server.url, "ETCDCTL_API": "3"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def end(process: subprocess.Popen[str], number: signal.Signals | None = None) -> tuple[int, str, str]:
    """The exit status, the rest of the output, and the errors."""
    if number is not None:
        process.send_signal(number)
    output, errors = process.communicate(timeout=WAIT_S)
    return process.returncode, output, errors


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().rstrip("\n")


def test_a_command_that_runs_with_a_lock(server: Server, client: Client) -> None:
    script = 'echo "$ETCD_LOCK_KEY $ETCD_LOCK_REV"; exit 3'
    status, output, errors = end(begin(server, "lock", "job", "--", "sh", "-c", script))
    key, revision = output.split()
    assert (status, errors) == (3, "Error: command sh ended with exit status 3\n")
    assert key.startswith("job/") and int(revision) > 1
    assert end(begin(server, "lock", "job", "--ttl", "600", "true")) == (0, "", "")
    assert end(begin(server, "lock", "job", "no-such-program"))[0] == 1


WORKERS = {
    "a child": "sleep 600 & echo $!; wait",
    "an orphan in a session of its own": "(setsid sleep 600 & echo $!); sleep 600",
    "one that ignores SIGTERM": "trap 'exit 0' TERM; sh -c 'trap \"\" TERM; echo $$; exec sleep 600' & wait",
}


@pytest.mark.parametrize("script", WORKERS.values(), ids=WORKERS)
def test_a_lost_lock_ends_the_command_with_its_children(server: Server, client: Client, script: str) -> None:
    holder = begin(server, "lock", "job", "--", "sh", "-c", script)
    assert first_line(holder).isdecimal()
    client.existing_lease(client.get_prefix("job/").kvs[0].lease).revoke()
    status, _, errors = end(holder)  # The output ends only with the last process that has it.
    assert status == 1 and "the lock was lost while the command sh ran" in errors


def test_a_killed_holder_leaves_no_command_behind(server: Server, client: Client) -> None:
    holder = begin(server, "lock", "killed", "--", "sh", "-c", WORKERS["a child"])
    assert first_line(holder).isdecimal()
    assert end(holder, signal.SIGKILL) == (-signal.SIGKILL, "", "")
    client.delete(client.get_prefix("killed/").kvs[0].key)


def test_a_loss_is_noticed_although_the_command_ends_first(server: Server, client: Client, tmp_path) -> None:
    os.mkfifo(gate := tmp_path / "gate")
    holder = begin(server, "lock", "job", "--", "sh", "-c", f"echo; cat {gate}; echo done")
    first_line(holder)
    holder.send_signal(signal.SIGSTOP)
    client.delete(client.get_prefix("job/").kvs[0].key)
    gate.write_text("")
    assert first_line(holder) == "done"
    assert end(holder, signal.SIGCONT)[0] == 1


def test_a_lock_is_held_until_a_signal(server: Server, client: Client) -> None:
    holder = begin(server, "lock", "job")
    assert first_line(holder).startswith("job/")
    waiting = begin(server, "lock", "job")
    wait_until(lambda: size_of(client, "job") == 2, "the second key", WAIT_S)
    assert end(waiting, signal.SIGTERM) == (1, "", "Error: context canceled\n")
    assert size_of(client, "job") == 1
    assert end(holder, signal.SIGINT)[::2] == (0, "")


def test_etcdctl_takes_part(server: Server, client: Client) -> None:
    program = etcdctl_path()
    if program is None:
        pytest.skip("etcdctl is not installed here")
    with client.lock("job"):
        other = begin(server, "lock", "job", program=etcdctl_command(program))
        wait_until(lambda: size_of(client, "job") == 2, "the key of etcdctl", WAIT_S)
    assert first_line(other).startswith("job/")
    with pytest.raises(Unavailable), client.lock("job", timeout_s=expiring(2.0)):
        raise AssertionError("two holders")
    assert end(other, signal.SIGINT)[0] == 0


def test_an_election(server: Server, client: Client) -> None:
    observer = begin(server, "elect", "--listen", "boss")
    leader = begin(server, "elect", "boss", "one")
    first = first_line(leader)
    assert first.startswith("boss/") and first_line(leader) == "one"
    assert (first_line(observer), first_line(observer)) == (first, "one")
    follower = begin(server, "elect", "boss", "two")
    wait_until(lambda: size_of(client, "boss") == 2, "the second candidate", WAIT_S)
    assert end(leader, signal.SIGTERM)[::2] == (0, "")
    second = first_line(follower)
    assert (first_line(observer), first_line(observer)) == (second, "two")
    assert end(observer, signal.SIGINT)[::2] == (0, "")
    assert end(follower, signal.SIGINT)[::2] == (0, "")


def test_wrong_arguments(server: Server) -> None:
    for arguments, text in (
        (["boss"], "no proposal argument but -l not set"),
        (["-l", "boss", "x"], "proposal given but -l is set"),
    ):
        assert end(begin(server, "elect", *arguments)) == (128, "", f"Error: {text}\n")
