"""Resources that name no container, and an nginx that has their files mounted in namespaces of its own."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_client import Client
from tests.limits import with_agent_limits
from tests.servers import free_ports, start_server, stores_of_plugins
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif(
    subprocess.run(["unshare", "-mpf", "true"], capture_output=True, check=False).returncode != 0,
    reason="needs root for a mount namespace",
)


class Host:
    """A store and an agent's folder. nginx sees ``out`` or one of its files in ``in``."""

    def __init__(self, folder, stack):
        self.folder, self._stack, (self.port, self.dead_port) = folder, stack, free_ports(2)
        for name in ("conf.d", "in", "out", "store"):
            (folder / name).mkdir()
        server = start_server(stores_of_plugins()[-1], folder / "store")
        stack.callback(server.stop)
        self.client = stack.enter_context(Client([server.url]))
        settings = f'nodes = ["{server.url}"]\nstate_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n'
        (folder / "agent.toml").write_text(with_agent_limits(settings))
        self.dest = folder / "out/up.conf"
        self.dest.write_text(f"upstream app {{ server 127.0.0.1:{self.port}; }}\n")

    def start_nginx(self, mounts):
        """Returns its view of the destination."""
        folder = self.folder
        (folder / "in/up.conf").touch()
        (folder / "in/nginx.conf").write_text(
            f"daemon off; pid {folder}/pid; error_log stderr; events {{}} http {{ access_log off; "
            f"include {folder}/in/up.conf; server {{ listen 127.0.0.1:{self.port}; return 200; }} }}"
        )
        script = f"cd {folder} && {mounts} && exec /usr/sbin/nginx -e stderr -c {folder}/in/nginx.conf"
        process = subprocess.Popen(["unshare", "-mpf", "--kill-child", "sh", "-c", script])
        self._stack.callback(process.wait, WAIT_S)
        self._stack.callback(process.kill)
        wait_until((folder / "pid").exists, "nginx starts")
        return Path(f"/proc/{process.pid}/root{folder}/in/up.conf")

    def agent(self, *arguments):
        command = [sys.executable, "-m", "etcd_agent.cli", "--config", self.folder / "agent.toml", *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)

    def apply(self, port, more="[probe]\nenabled = false"):
        (self.folder / "conf.d/a.toml").write_text(
            f'[resource]\nkeys = ["/upstreams"]\n[[template]]\nsrc = "nginx:http.conf.j2"\n'
            f'dest = "{self.dest}"\n[plugins.nginx]\nconf = "{self.folder}/none"\ncheck = false\n'
            f'[reload]\ncmd = "true"\nobserve = false\n[health]\nretries = 0\n{more}'
        )
        self.client.put("/upstreams/app/servers/1", f"127.0.0.1:{port}")
        return self.agent("once")


@pytest.fixture
def host(tmp_path):
    with ExitStack() as stack:
        yield Host(tmp_path, stack)


def test_a_mounted_file_is_written_in_place_until_someone_replaces_it(host):
    inside = host.start_nginx("mount --bind out/up.conf in/up.conf")
    assert host.apply(host.dead_port).returncode == 0
    assert f":{host.dead_port}" in inside.read_text()
    subprocess.run(["sed", "-i", "", host.dest], check=True)
    done = host.apply(host.port)
    assert done.returncode != 0
    assert "has mounted an earlier file" in done.stderr


def test_a_file_that_is_mounted_onto_itself_is_still_replaced_atomically(host):
    host.start_nginx("mount --bind out/up.conf out/up.conf")
    before = os.stat(host.dest).st_ino
    assert host.apply(host.port).returncode == 0
    assert os.stat(host.dest).st_ino != before


def test_a_probe_needs_no_main_file(host):
    host.start_nginx("true")
    assert host.apply(host.port, "").returncode == 0
    assert "connection refused" in host.apply(host.dead_port, "").stderr
    assert f":{host.port}" in host.dest.read_text()


def test_adopt_refuses_an_include_that_the_container_would_not_find(host):
    host.start_nginx("mount --bind out/up.conf in/up.conf && mount -t tmpfs none out")
    before, main = host.dest.read_text(), host.folder / "out/nginx.conf"
    main.write_text(f"events {{}} http {{ include {host.dest}; }}")
    assert (
        "name the container with --container" in host.agent("adopt", "nginx", "--conf", main, "--yes").stderr
    )
    assert host.dest.read_text() == before
