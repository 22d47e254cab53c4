"""The first hour on loopback: three members, and the hosts m1 to m3, whose agents have adopted a real nginx.

It needs the ports of the tutorial's servers, because the pictures show them.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from etcd_client import Client
from etcd_ctl.setup.permissions import paths_of
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.state.policies import write_policy
from tests.ctl import run_ctl
from tests.integration.fleet_support import run_agent
from tests.limits import STEADY, with_agent_limits
from tests.live_cluster import LiveCluster
from tests.waiting import WAIT_S, wait_until

ANN = ("ann", "correct horse")
SERVER = "/nginx/upstreams/app/servers/1"
GREEN, BROKEN, CLOSED = "127.0.0.1:8009", "127.0.0.1:9000", "127.0.0.1:8090"
SITE_PORTS = {"m1": 8081, "m2": 8082, "m3": 8083}
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or "nginx"
NGINX_CONF = """daemon off; pid {folder}/nginx.pid; error_log {folder}/error.log; events {{}}
http {{
    access_log off; client_body_temp_path {folder}/t; proxy_temp_path {folder}/t;
    fastcgi_temp_path {folder}/t; uwsgi_temp_path {folder}/t; scgi_temp_path {folder}/t;
    {servers}
}}
"""
BACKENDS = """server { listen 127.0.0.1:8008; return 200 "blue\\n"; }
    server { listen 127.0.0.1:8009; return 200 "green\\n"; }
    server { listen 127.0.0.1:9000; if ($http_x_forwarded_proto) { return 200; } return 500; }"""
"""The broken server fails only through the site, so that the story has a rollback."""
SITE = """upstream app {{ server 127.0.0.1:8008; }}
    server {{ listen 127.0.0.1:{port}; server_name example.com; location / {{ proxy_pass http://app; }} }}"""
AGENT = """state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
nodes = {nodes}
username = "root"
password_file = "{folder}/password"
[host]
id = "{name}"
[rollout]
group = "web"
answer_plans = true
[report]
enabled = true
"""


class Story:
    """The cluster, as Ann uses it."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls

    def ctl(self, *arguments: str, status: int = 0) -> str:
        """Run etcd-pyctl, which must exit with `status`, and return all that it prints."""
        done = run_ctl(",".join(self.urls), "--user", ":".join(ANN), *arguments)
        assert done.returncode == status, done
        return done.stderr + done.stdout


@contextmanager
def first_hour(folder: Path) -> Iterator[Story]:
    """All hosts send their traffic to the blue server."""
    with ExitStack() as stack:
        stack.enter_context(socket.socket()).bind(("127.0.0.1", int(CLOSED.partition(":")[2])))
        cluster = stack.enter_context(LiveCluster(folder, flags=("--bcrypt-cost", "4", *STEADY)))
        for member in cluster.members:
            (member.folder / "archive").mkdir()
            member.add_flags("--archive-dir", str(member.folder / "archive"))
        cluster.start()
        story = Story([member.url for member in cluster.members])
        for user in ("root", ANN[0]):
            for command in (("user", "add", f"{user}:{ANN[1]}"), ("user", "grant-role", user, "root")):
                assert run_ctl(story.urls[0], *command).returncode == 0
        assert run_ctl(story.urls[0], "auth", "enable").returncode == 0
        with Client(story.urls, user=ANN[0], password=ANN[1]) as client:
            write_policy(
                client, paths_of("web"), replace(DEFAULT_POLICY, by=ANN[0], at=time.time()), replaces=0
            )
        _start_nginx(stack, folder / "backends", BACKENDS)
        for name, port in SITE_PORTS.items():
            _start_nginx(stack, folder / name, SITE.format(port=port))
            _adopt(stack, folder / name, story.urls)
        wait_until(lambda: story.ctl("get", "--prefix", "/_agents/status/").count("APPLIED") == 3, "reports")
        story.ctl("rollout", "status", "web", "--wait")
        yield story


def _start(stack: ExitStack, log: Path, *command: str | Path) -> None:
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    stack.callback(process.wait, WAIT_S)
    stack.callback(process.terminate)


def _start_nginx(stack: ExitStack, folder: Path, servers: str) -> None:
    folder.mkdir()
    (folder / "nginx.conf").write_text(NGINX_CONF.format(folder=folder, servers=servers))
    _start(stack, folder / "nginx.log", NGINX, "-c", folder / "nginx.conf")
    wait_until((folder / "nginx.pid").exists, lambda: (folder / "nginx.log").read_text())


def _adopt(stack: ExitStack, folder: Path, urls: list[str]) -> None:
    """Let the agent of a host adopt its nginx, and start that agent."""
    config = folder / "agent.toml"
    config.write_text(with_agent_limits(AGENT.format(folder=folder, nodes=urls, name=folder.name)))
    (folder / "password").write_text(ANN[1])
    (folder / "password").chmod(0o600)
    options = ("--conf", folder / "nginx.conf", "--user", ":".join(ANN), "--yes")
    done = run_agent("--config", config, "adopt", "nginx", *options)
    assert done.returncode == 0, done
    _start(stack, folder / "agent.log", sys.executable, "-m", "etcd_agent.cli.main", "--config", config)
