"""An application that connects on import, for gunicorn, for Celery, and as a script that forks itself."""

import os

if os.environ.get("PATCH"):
    from gevent import monkey

    monkey.patch_all()

import ctypes
import multiprocessing
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

from etcd_client import Client, LiveConfig
from etcd_client.registry import Registration
from tests.waiting import WAIT_S, wait_until

PREFIX = os.environ["PREFIX"]
if "fork_in_c" in sys.argv:
    MASTER = os.getpid()
    sys.modules["uwsgi"] = SimpleNamespace(
        masterpid=lambda: MASTER, worker_id=lambda: int(os.getpid() != MASTER)
    )


def report(changes=None):
    """Tells the test what this process sees."""
    client.put(f"{PREFIX}/seen/{os.getpid()}", settings["color"])


client = Client(os.environ["STORE"], timeout_s=WAIT_S)
settings = LiveConfig(client, f"{PREFIX}/config/", report)
registration = Registration(client, f"{PREFIX}/services/a", "127.0.0.1:80")
time.sleep(0.1)  # The fork is to find the watch waiting.


def application(environment, start_response):
    start_response("200 OK", [])
    return [settings["color"].encode()]


def post_worker_init(worker):
    registration.start()
    registration.wait(WAIT_S)
    report()


def worker_exit(server, worker):
    registration.stop()


if "celery" in sys.modules:
    from celery import Celery, signals

    app = Celery(broker="memory://")

    @signals.worker_process_init.connect
    def announce(**arguments):
        """The worker never touches `settings` except in `on_change`."""
        client.put(f"{PREFIX}/seen/{os.getpid()}", "red")


def read_own_key(number):
    client.put(f"{PREFIX}/own/{number}", str(number))
    return {client.get(f"{PREFIX}/own/{number}").value for _ in range(20)}


def pool():
    client.get("/leaves an idle connection")
    with multiprocessing.get_context("fork").Pool(3) as workers:
        assert workers.map(read_own_key, range(3), 1) == [{b"0"}, {b"1"}, {b"2"}]


def follow():
    client.put(f"{PREFIX}/config/color", "green")
    wait_until(lambda: settings["color"] == "green" and settings.healthy)


def fork_in_c():
    """As uWSGI does, without Python's fork handlers."""
    client.get("/leaves an idle connection")
    assert threading.active_count() == 1 and settings.healthy
    if child := ctypes.PyDLL(None).fork():
        assert os.waitpid(child, 0)[1] == 0
    else:
        client.put(f"{PREFIX}/config/color", "blue")
        wait_until(lambda: settings["color"] == "blue")
        follow()
        os._exit(0)


def daemonize():
    client.get("/leaves an idle connection")
    for _ in range(2):
        if os.fork():
            os._exit(0)
    os.closerange(3, 100)
    own = [os.open(os.devnull, os.O_RDONLY) for _ in range(20)]
    follow()
    settings.close()
    client.close()
    assert {os.readlink(f"/proc/self/fd/{descriptor}") for descriptor in own} == {os.devnull}


def orphan():
    """The lock of a parent that dies becomes free, although its child lives."""
    with client.lock(f"{PREFIX}/lock", ttl_s=2):
        if os.fork():
            os._exit(0)
        wait_until(lambda: not client.get_prefix(f"{PREFIX}/lock/").kvs)
    follow()


def fork_at_once():
    """Under gevent, the fork finds a thread that was started and has not run yet."""
    with LiveConfig(client, f"{PREFIX}/other/"):
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
        else:
            follow()
            os._exit(0)


def fork_in_on_change():
    """If the child called that `on_change` too, each change would double the processes."""
    parent, children = os.getpid(), []

    def work():
        assert other.wait_for(client.put(f"{PREFIX}/other/a", "2").revision, WAIT_S)
        other.close()

    def start_worker(changes):
        assert os.getpid() == parent
        if not children:
            children.append(multiprocessing.get_context("fork").Process(target=work))
            children[0].start()

    other = LiveConfig(client, f"{PREFIX}/other/", start_worker)
    client.put(f"{PREFIX}/other/a", "1")
    wait_until(lambda: children and children[0].exitcode == 0)


def helpers():
    """A command and the agent's renderer open no connection."""
    from etcd_agent.render.isolation import _ForkServer

    listed = subprocess.check_output(["ls", "-l", "/proc/self/fd"], preexec_fn=os.setsid, close_fds=False)
    assert b"socket" not in listed
    server = _ForkServer(lambda socket: socket.sendall(f"{settings['color']} {settings.healthy}".encode()))
    follow()
    assert server.worker().recv(100) == b"red False"


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("passed")
