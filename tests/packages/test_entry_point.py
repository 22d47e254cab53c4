"""Where a member in the container image listens. Booted machines run the image itself."""

import re
import subprocess

import pytest

from tests.markdown import ROOT
from tests.waiting import WAIT_S

CONTAINER = ROOT / "packaging/container"
CLIENTS, PEERS = "--advertise-client-urls http://10.0.0.1:2379", "-initial-advertise-peer-urls=http://m1:2380"
OPEN = {"CLIENT": "http://0.0.0.0:2379", "PEER": "http://0.0.0.0:2380"}


def start(folder, flags, *, has_data):
    """Return how the entry point ends, and the URLs to listen on that the server finds in its environment."""
    if has_data:
        (folder / "format").touch()
    script = (CONTAINER / "entrypoint.sh").read_text().replace('/usr/bin/etcd-py "$@"', "/usr/bin/env")
    image = dict(re.findall(r"(ETCD_\w+)=(\S+)", (CONTAINER / "Containerfile").read_text()))
    command = ["/bin/sh", "-c", script, "sh", f"--data-dir={folder}", *flags.split()]
    done = subprocess.run(command, env=image, capture_output=True, text=True, timeout=WAIT_S)
    return done, dict(re.findall(r"ETCD_LISTEN_(\w+)_URLS=(\S+)", done.stdout))


@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize(
    "flags",
    ["", f"{CLIENTS} --listen-client-urls http://0.0.0.0:2379", f"{PEERS} -listen-peer-urls=http://a:1"],
)
def test_the_image_opens_no_port_by_itself(tmp_path, flags, has_data):
    done, listened = start(tmp_path, flags, has_data=has_data)
    assert (done.returncode, listened) == (0, {})


@pytest.mark.parametrize(
    ("flags", "missing"), [(CLIENTS, "--listen-client-urls"), (PEERS, "--listen-peer-urls")]
)
def test_a_new_member_must_be_told_to_open_an_advertised_port(tmp_path, flags, missing):
    done, _ = start(tmp_path, flags, has_data=False)
    assert (done.returncode, done.stdout) == (1, "") and missing in done.stderr


@pytest.mark.parametrize(("flags", "ports"), [(CLIENTS, ["CLIENT"]), (f"{CLIENTS} {PEERS}", OPEN)])
def test_a_member_with_data_stays_reachable_where_it_is_advertised(tmp_path, flags, ports):
    done, listened = start(tmp_path, flags, has_data=True)
    assert (done.returncode, listened) == (0, {port: OPEN[port] for port in ports})
