"""``put`` in a script whose variables ETCDCTL_USER and ETCDCTL_CERT are meant for another program."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from etcd_client import Client
from tests.proxies import etcdctl
from tests.servers import EtcdPy
from tests.unit.agent.support import KEY, configure
from tests.waiting import WAIT_S

SETUP = (
    "role add writer, role grant-permission writer readwrite --prefix /, "
    "role add reader, role grant-permission reader read --prefix /, "
    "user add agent:a, user grant-role agent writer, user add ann:b, user grant-role ann writer, "
    "user add report:c, user grant-role report reader, user add nobody:d, "
    "user add root:e, user grant-role root root, auth enable"
)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with EtcdPy(tmp_path_factory.mktemp("store")) as server:
        for command in SETUP.split(", "):
            etcdctl(server.address, *command.split())
        yield server


def put(folder, store, variables, *options, answer=""):
    """Runs without a terminal. Returns the result, and whether the key was written."""
    (folder / "password").write_text("a")
    (folder / "password").chmod(0o600)
    configure(
        folder, head=f'nodes = ["{store.url}"]\nusername = "agent"\npassword_file = "{folder}/password"'
    )
    command = [sys.executable, "-m", "etcd_agent.cli.main", "--config", folder / "agent.toml", "put"]
    done = subprocess.run(
        [*command, f"{KEY}={folder}", *options],
        env={**os.environ, **{f"ETCDCTL_{name}": value for name, value in variables.items()}},
        input=answer,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        start_new_session=True,
    )
    assert "Warning" not in done.stderr and "Traceback" not in done.stderr
    with Client(store.url, user="root", password="e") as client:
        found = client.get(KEY)
    return done, found is not None and found.value.decode() == str(folder)


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({"USER": "report:c"}, "are refused (etcdserver: permission denied"),
        ({"USER": "nobody:d"}, "are refused (etcdserver: permission denied"),
        ({"USER": "ann:wrong"}, "are refused (user 'ann': etcdserver: authentication failed"),
        ({"USER": "ann"}, "are incomplete (ETCDCTL_PASSWORD"),
        ({"CERT": "/none.pem"}, "are incomplete (ETCDCTL_CERT and"),
        ({"CERT": "/none.pem", "KEY": "/none.key"}, "cannot be used"),
    ],
)
def test_the_credentials_of_the_agent_replace_those_that_do_not_work(tmp_path, store, variables, reason):
    done, is_written = put(tmp_path, store, variables, "--plan", answer="y\n")
    assert (done.returncode, is_written) == (0, True), done.stderr
    assert reason in done.stderr and f"using those of {tmp_path}/agent.toml" in done.stderr
    assert done.stderr.count("Write these keys?") == 1


@pytest.mark.parametrize(
    ("variables", "options", "answer", "error"),
    [
        ({"USER": "ann", "PASSWORD": "b"}, [], "", ""),
        ({"PASSWORD": "e"}, ["--user", "ann:b"], "", ""),
        ({}, ["--user", "ann"], "b\n", ""),
        ({}, ["--user", "ann"], "", "user ann: expected a password"),
        ({}, ["--user", "report:c"], "", "permission denied"),
    ],
)
def test_working_variables_and_options_are_not_replaced(tmp_path, store, variables, options, answer, error):
    done, is_written = put(tmp_path, store, variables, *options, answer=answer)
    assert (done.returncode, is_written) == ((1, False) if error else (0, True)), done.stderr
    assert error in done.stderr and "using those" not in done.stderr
