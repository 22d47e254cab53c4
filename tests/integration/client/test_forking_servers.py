"""The library in real programs that fork: gunicorn, Celery, multiprocessing and daemons."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from etcd_client import Client
from tests.servers import free_ports, start_server
from tests.waiting import WAIT_S, wait_until

APP = "tests.integration.client.forking_app"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("server")) as server:
        yield server


@pytest.fixture
def client(store):
    with Client(store.url, timeout_s=WAIT_S) as client:
        client.delete_prefix("/app/")
        client.put("/app/config/color", "red")
        yield client


@contextmanager
def running(client, folder, command, patch=""):
    variables = {"STORE": client.endpoints[0], "PREFIX": "/app", "PATCH": patch}
    variables |= {
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "HOME": str(folder),
        "XDG_RUNTIME_DIR": str(folder),
    }
    with subprocess.Popen(
        [sys.executable, "-m", *command.split()],
        env=os.environ | variables,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def await_processes(client, color, number):
    """Waits until so many processes have reported the color; returns their IDs."""

    def reporters():
        reports = client.get_prefix("/app/seen/").kvs
        return {int(kv.key.rpartition(b"/")[2]) for kv in reports if kv.value.decode() == color}

    wait_until(lambda: len(reporters()) == number, f"{number} processes see {color}")
    return reporters()


def assert_all_follow(client):
    for color in ("green", "blue", "white"):
        client.put("/app/config/color", color)
        await_processes(client, color, 3)  # with the master


@pytest.mark.parametrize(("kind", "patch"), [("sync", ""), ("gevent", "early"), ("gevent", "")])
def test_gunicorn(client, tmp_path, capfd, kind, patch):
    [port] = free_ports(1)
    command = f"gunicorn --preload -w 2 -k {kind} -b 127.0.0.1:{port} -c python:{APP} {APP}"
    with running(client, tmp_path, command, patch) as master:
        workers = await_processes(client, "red", 2)
        assert_all_follow(client)
        with urlopen(f"http://127.0.0.1:{port}", timeout=WAIT_S) as response:
            assert response.read() == b"white"
        os.kill(max(workers), signal.SIGTERM)
        await_processes(client, "white", 4)
        assert client.get("/app/services/a") is not None
        master.terminate()
        assert master.wait(WAIT_S) == 0
    assert client.get("/app/services/a") is None
    assert "Traceback" not in capfd.readouterr().err


def test_celery(client, tmp_path):
    with running(client, tmp_path, f"celery -A {APP} worker -c 2 --without-mingle --without-gossip"):
        await_processes(client, "red", 2)
        assert_all_follow(client)


@pytest.mark.parametrize(
    ("case", "patch"),
    [
        ("pool", ""),
        ("fork_in_c", ""),
        ("daemonize", ""),
        ("fork_in_on_change", ""),
        ("helpers", ""),
        ("fork_at_once", "early"),
        ("orphan", "early"),
    ],
)
def test_a_program_that_forks(client, tmp_path, capfd, case, patch):
    with running(client, tmp_path, f"{APP} {case}", patch) as process:
        assert process.communicate(timeout=WAIT_S)[0] == b"passed\n"
    assert "Traceback" not in capfd.readouterr().err
