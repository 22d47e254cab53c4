"""Programs outside the agent's sandbox get their input and output without a descriptor of the agent."""

import os
import socket
import sys

import pytest

from etcd_agent.containers import network, privileged
from etcd_agent.errors import ReloadError
from tests.waiting import WAIT_S, wait_until

# As systemd, it opens the files that the unit names, and passes on none of its caller's descriptors.
SYSTEMD_RUN = """#!{python} -IS
import os, subprocess, sys
options, words = sys.argv[1 : sys.argv.index("--")], sys.argv[sys.argv.index("--") + 1 :]
if "--pipe" in options:
    sys.exit("Failed to start transient service unit: Connection reset by peer")
unit = dict(each.split("=", 2)[1:] for each in options if each.startswith("--property="))
def stream(name, flags):
    way = unit.get(name, "null")
    if way == "inherit":
        return subprocess.STDOUT
    return os.open(way[5:], flags) if way.startswith("file:") else subprocess.DEVNULL
streams = stream("StandardInput", 0), stream("StandardOutput", 1), stream("StandardError", 1)
sys.exit(subprocess.call([each.replace("$$", "$") for each in words], 0, None, *streams))
"""


@pytest.fixture(autouse=True, params=["as a unit", "directly"])
def way(request, tmp_path, monkeypatch):
    (program := tmp_path / "systemd-run").write_text(SYSTEMD_RUN.format(python=sys.executable))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(privileged, "_needs_unit", lambda: request.param == "as a unit")


def test_a_program_has_its_input_both_outputs_and_its_status():
    done = privileged.run(
        ("sh", "-c", 'read -r word; echo "$word"; echo warned >&2; exit 3'), stdin=b"given\n"
    )
    assert (done.status, done.output) == (3, "given\nwarned\n")


def test_the_whole_output_lacks_the_warnings():
    assert privileged.output(("sh", "-c", "echo warned >&2; head -c 100000 /dev/zero")) == bytes(100_000)
    with pytest.raises(ReloadError, match="exit status 1: no such container"):
        privileged.output(("sh", "-c", "echo no such container >&2; false"))


def test_a_program_talks_on_a_socket():
    process, ours = privileged.start_connected(("cat",), WAIT_S)
    with process, ours:
        ours.settimeout(WAIT_S)
        ours.sendall(b"asked")
        assert ours.recv(10) == b"asked"
    assert process.returncode == 0


def test_a_program_that_cannot_start_is_not_waited_for(monkeypatch):
    monkeypatch.setattr(privileged, "_CONNECT", "raise SystemExit(1)")
    with pytest.raises(ConnectionError, match="cat cannot be started"):
        privileged.start_connected(("cat",), WAIT_S)


def test_the_helper_of_a_network_hands_over_sockets(monkeypatch):
    monkeypatch.setattr(network.ContainerNetwork, "entering", lambda self, words: tuple(words))
    with socket.create_server(("127.0.0.1", 0)) as server:
        with network.ContainerNetwork(None).connect(*server.getsockname(), WAIT_S) as connection:
            assert connection.getpeername() == server.getsockname()
        for helper in network._helpers.values():
            helper.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: not network._helpers, "the end of the helper", WAIT_S)
