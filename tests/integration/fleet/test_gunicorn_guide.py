"""Runs the example of docs/how-to/services.md with nginx and gunicorn. A shell function is systemctl.

The store has no users; tests/packages/booted/test_one_member.py runs the guide with an invited program.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
import requests

from tests import markdown
from tests.limits import expiring, with_agent_limits
from tests.servers import free_ports, start_server
from tests.waiting import SCENARIO_S, WAIT_S, wait_until

GUIDE = markdown.section(markdown.read("docs/how-to/services.md"), "Restarting gunicorn without downtime")
BIN = Path(sys.executable).parent
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
# Without retries, each request that nginx sends to a stopped instance fails.
NGINX_CONF = """
daemon off; pid {root}/nginx.pid; error_log {root}/error.log; events {{}}
http {{
    access_log off; proxy_next_upstream off; include {root}/etc/nginx/conf.d/*.conf;
    client_body_temp_path {root}/t; proxy_temp_path {root}/t; fastcgi_temp_path {root}/t;
    uwsgi_temp_path {root}/t; scgi_temp_path {root}/t;
}}
"""
HOST = """
set -e
etcd-py-agent() {{ command etcd-py-agent --config {root}/etc/etcd-py-agent/agent.toml "$@"; }}
declare -A pids
systemctl() {{
    for unit in "${{@:2}}"; do
        if [ -n "${{pids[$unit]}}" ]; then kill ${{pids[$unit]}}; wait ${{pids[$unit]}}; fi
        case $unit in
            shop@*) (cd {root}/srv/shop; PORT=${{unit#*@}} exec {gunicorn}) & ;;
            *) etcd-py-agent run & ;;
        esac
        pids[$unit]=$!
    done
}}
"""


def save_files(blocks, root, store_url):
    for block in blocks:
        if named := re.search(r"`(/[^`]+)`:$", block.before):
            Path(named[1]).parent.mkdir(parents=True, exist_ok=True)
            own = (
                f'conf = "{root}/nginx.conf"\npid = "{root}/nginx.pid"\n' if block.language == "toml" else ""
            )
            Path(named[1]).write_text(block.text + own)
    (root / "etc/etcd-py-agent/agent.toml").write_text(
        with_agent_limits(
            f'nodes = ["{store_url}"]\nstate_dir = "{root}/state"\nruntime_dir = "{root}/run"\n'
        )
    )


@pytest.fixture
def spawn():
    """Starts a command, and ends it with its children after the test."""
    started = []

    def start(*command, **options):
        started.append(subprocess.Popen(command, start_new_session=True, **options))
        return started[-1]

    yield start
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(WAIT_S)


@pytest.mark.skipif(NGINX is None, reason="needs nginx")
def test_no_request_fails_while_the_instances_restart(tmp_path, spawn):
    site, *ports = free_ports(4)
    (tmp_path / "nginx.conf").write_text(NGINX_CONF.format(root=tmp_path))
    spawn(NGINX, "-c", tmp_path / "nginx.conf")
    wait_until((tmp_path / "nginx.pid").exists, "nginx")

    def request():
        try:
            return requests.post(f"http://127.0.0.1:{site}/", timeout=WAIT_S).text
        except requests.RequestException as error:
            return repr(error)

    def await_all(greeting):
        expected = {f"{greeting} from {port}\n" for port in ports}
        wait_until(lambda: {request() for _ in range(12)} == expected, f"{greeting} from each instance")
        return expected

    def traffic():
        answers = []
        while not done.wait(expiring(0.02)):
            answers.append(request())
        return answers

    with start_server("etcd-py", tmp_path) as store, ThreadPoolExecutor() as pool:
        local = {"/srv/shop/venv/bin": BIN, "8080": site}
        local |= {"/srv/": f"{tmp_path}/srv/", "/etc/": f"{tmp_path}/etc/", "/var/cache/shop": tmp_path}
        local |= dict(zip(("8001", "8002", "8003"), ports, strict=True))
        page = re.sub("|".join(local), lambda found: str(local[found[0]]), GUIDE)
        blocks = markdown.blocks(page)
        save_files(blocks, tmp_path, store.url)
        (start,) = (block.text.replace("$ ", "") for block in blocks if "systemctl start" in block.text)
        restart = (tmp_path / "srv/shop/restart.sh").read_text()
        host = HOST.format(root=tmp_path, gunicorn=re.search("ExecStart=(.*)", page)[1])
        path = f"{BIN}:{os.environ['PATH']}:/usr/sbin"
        environment = {"PATH": path, "HOME": str(tmp_path), "ETCDCTL_ENDPOINTS": store.url}
        script = (
            f"{host}etcd-pyctl profile save shop\n{start}read\n{restart}etcd-pyctl put /shop/greeting Again"
        )
        shell = spawn("bash", "-c", script, env=environment, stdin=subprocess.PIPE)

        before = await_all("Welcome")
        done = threading.Event()
        client = pool.submit(traffic)
        try:
            shell.communicate(b"\n", SCENARIO_S)
            assert shell.returncode == 0
            after = await_all("Again")
        finally:
            done.set()
    assert before <= set(client.result()) <= before | after
    assert (tmp_path / "settings.json").exists()
