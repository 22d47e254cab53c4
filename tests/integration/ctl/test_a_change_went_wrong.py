"""Runs docs/how-to/a-change-went-wrong.md on three hosts, and compares the whole output of each command."""

import os
import re
import shlex
import subprocess
import sys

from etcd_client import Client
from etcd_client.admin.users import Users
from etcd_fleet.setup import files
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import CTL_VARIABLES, with_agent_limits
from tests.markdown import blocks, read
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

PAGE = blocks(read("docs/how-to/a-change-went-wrong.md"))
AGENT = """
nodes = ["URL"]
state_dir = "HOST/state"
runtime_dir = "HOST/run"
username = "root"
password_file = "FOLDER/password"
[host]
id = "NAME"
[rollout]
group = "web"
canary = ["web1"]
bake = "0s"
"""
RESOURCE = """
[resource]
prefix = "/shop"
keys = ["/"]
[[template]]
src = "files:json.j2"
dest = "HOST/app.conf"
[plugins.files]
[probe]
cmd = ["FOLDER/try-database", "{{src}}"]
[reload]
cmd = ["true"]
[health]
cmd = ["FOLDER/shop-health", "HOST/app.conf"]
retries = 0
"""
SCRIPTS = {
    "try-database": "! grep -q bd2 $1 || { echo 'bd2: no such host'; exit 1; }",
    "shop-health": "! grep -q 'workers.: 400' $1 || { echo 'out of memory'; exit 1; }",
}
VARYING = (
    (r"(?m)^waiting: .*\n", ""),
    (r"(revision |#|--rollout |--change )\d+", r"\1N"),
    (r"(\d+ (ms|s|min) )+ago", "ago"),
    (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", "TIME"),
    (r"unhealthy: .*?: exit status", "unhealthy: exit status"),
    (r"ann@\S+", "ann"),
    (r" +", " "),
)


def steady(text):
    """Return an output without what differs from run to run."""
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return text.strip()


def test_each_command_of_the_page(tmp_path):
    def ctl(command):
        words = [sys.executable, "-m", "etcd_ctl", "--endpoints", url, *shlex.split(command)[1:]]
        user = {} if "--user" in words else {"ETCDCTL_USER": "ann"}
        variables = {**os.environ, **CTL_VARIABLES, **user, "ETCDCTL_PASSWORD": "pw"}
        return subprocess.run(
            words,
            env=variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAIT_S,
            check=False,
        ).stdout

    def await_output(command, expected):
        wait_until(lambda: steady(ctl(command)) == steady(expected), lambda: ctl(command), longest_pause_s=2)

    with (
        start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"]) as server,
        AgentFleet(tmp_path, 3, [url := server.url]) as fleet,
    ):
        files.write(tmp_path / "password", "pw")
        for name, text in SCRIPTS.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
            (tmp_path / name).chmod(0o755)
        for number, name in enumerate(fleet.names, 1):
            for path, text in (("agent.toml", with_agent_limits(AGENT)), ("conf.d/shop.toml", RESOURCE)):
                text = (
                    text.replace("URL", url).replace("NAME", f"web{number}").replace("FOLDER", str(tmp_path))
                )
                (tmp_path / name / path).write_text(text.replace("HOST", str(tmp_path / name)))
            (tmp_path / name / "conf.d/app.toml").unlink()
        with Client(url) as client:
            for user in ("root", "ann", "bob"):
                assert run_ctl(url, "user", "add", f"{user}:pw").returncode == 0
                Users(client).grant_role(user, "root")
            for key, value in (("db", "db1"), ("workers", "4"), ("currency", "EUR")):
                client.put(f"/shop/{key}", value)
        assert run_ctl(url, "auth", "enable").returncode == 0
        fleet.start(*fleet.names)
        wait_until(lambda: all(map(fleet.content, fleet.names)), lambda: fleet.log(fleet.canary))
        ctl("etcd-pyctl rollout status web --wait")
        for step in re.split(r"(?m)^\$ ", "".join(block.text for block in PAGE))[1:]:
            command, _, expected = step.partition("\n")
            if " rollout status " in command:  # The hosts' reports come a moment after their results.
                await_output(command, expected)
            else:
                assert steady(ctl(command)) == steady(expected)
