"""The time limits of the probes of servers. A host that is busy for a while blames no server for that."""

import asyncio
import signal
import socket
import subprocess
import sys
import time

import psutil
import pytest

from tests.limits import expiring
from tests.plugin_support import plugin_module
from tests.waiting import WAIT_S, wait_until

asking, answers = plugin_module("common.asking"), plugin_module("common.answers")
LIMIT_S = expiring(0.5)


def stall():
    """Let more than the limit pass, as while the scheduler of a busy host runs other programs."""
    time.sleep(1.5 * LIMIT_S)


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def answer_of(server, request=None):
    question = answers.Question(f"127.0.0.1:{server.getsockname()[1]}", request)
    return asking.ask([question], LIMIT_S)[question]


def test_a_connection_that_the_agent_notices_late_counts(server, monkeypatch):
    connect = asyncio.SelectorEventLoop.sock_connect

    def stall_and_connect(loop, *arguments):
        stall()
        return connect(loop, *arguments)

    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", stall_and_connect)
    assert answer_of(server).grade is answers.Grade.GOOD


def test_a_server_has_its_time_although_the_agent_sends_the_request_late(server, monkeypatch, request):
    encoded = asking._encoded

    def stall_before_the_request(*arguments):
        stall()
        connection, _ = server.accept()
        connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        request.addfinalizer(connection.close)
        return encoded(*arguments)

    monkeypatch.setattr(asking, "_encoded", stall_before_the_request)
    assert answer_of(server, answers.Request()).status == 200


def test_a_mute_server_gets_the_whole_limit(server):
    began_s = time.monotonic()
    assert answer_of(server, answers.Request()).text == "no answer to GET / in 0.5 s"
    assert time.monotonic() - began_s >= LIMIT_S


PAUSED_LOGIN = f"""
import os, signal, threading
from etcd_agent_plugins.database.login import answers, libpq

waits, wait = threading.Semaphore(0), libpq.queue.Queue.get

class Counting(libpq.queue.Queue):
    def get(self, **limit):
        waits.release()
        return wait(self, **limit)

def log_in(*_):
    waits.acquire()
    os.kill(os.getpid(), signal.SIGSTOP)
    waits.acquire()  # The answer comes only if the caller waits once more.
    return answers.Answer(answers.WORKS), None

libpq._log_in, libpq._parameters, libpq.queue.SimpleQueue = log_in, lambda _: {{}}, Counting
print(libpq.ask(answers.Question(["127.0.0.1:1"], {{}}, {{}}, {LIMIT_S})).result)
"""


def test_a_database_has_its_time_although_the_login_is_paused():
    with subprocess.Popen([sys.executable, "-c", PAUSED_LOGIN], stdout=subprocess.PIPE, text=True) as login:
        try:
            wait_until(lambda: psutil.Process(login.pid).status() == psutil.STATUS_STOPPED)
            stall()
        finally:
            login.send_signal(signal.SIGCONT)
        assert login.communicate(timeout=WAIT_S)[0] == "works\n"
