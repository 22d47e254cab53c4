"""The status follows a real nginx that starts and stops beside the agent, wherever its pid file is."""

from __future__ import annotations

import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.test_agent_nginx import NGINX, World
from tests.servers import start_server
from tests.service_support import needs, running
from tests.waiting import wait_until

pytestmark = needs(NGINX)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    store = start_server("etcd-py", tmp_path)
    made = World(tmp_path, store)
    try:
        made.put_all(made.one)
        yield made
    finally:
        made.close()
        store.stop()


def configure(world: World, more: str = "") -> None:
    """The resource names neither the pid file nor a marker, so only the processes tell."""
    world.write_agent(more, "[report]\nenabled = true")
    resource = world.folder / "etc/conf.d/nginx.toml"
    lines = resource.read_text().splitlines()
    resource.write_text("\n".join(line for line in lines if not line.startswith(("pid =", "marker ="))))


def test_nginx_starts_during_an_apply_and_stops_later(world: World) -> None:
    configure(world)
    assert "the files are written, but nginx is not running" in world.agent("once").stderr
    world.client.put("/demo/nginx/upstreams/app/servers/a", world.two.address)
    prefix = world.folder / "nginx"
    log = prefix / "logs/error.log"
    # nginx has read the old file when it finds its address busy, and tries again for some seconds.
    with (
        socket.create_server(("127.0.0.1", world.http_port)) as holder,
        running(NGINX, "-p", prefix, "-c", prefix / "nginx.conf", "-e", log) as nginx,
    ):
        wait_until(lambda: log.exists() and "bind()" in log.read_text(), "the first attempt of nginx")
        nginx.send_signal(signal.SIGSTOP)
        try:
            holder.close()
            world.start_agent()
            wait_until(lambda: "ready" in world.log, "the first pass")
            assert "nginx is not running yet" in str(world.wait_status(state="NOT_RUNNING")["error"])
        finally:
            nginx.send_signal(signal.SIGCONT)
        world.wait_status(state="APPLIED")
        assert world.answer() == "two"
    world.wait_status(state="NOT_RUNNING")
    assert world.agent("status").returncode == 6
    wait_until(lambda: "NOT_RUNNING" in world.agent("fleet").stdout, "the report")


def test_an_own_reload_that_nginx_refuses_is_rolled_back(world: World) -> None:
    configure(world, f'[reload]\ncmd = "kill -HUP $(cat {world.folder}/nginx/nginx.pid)"')
    world.start_nginx()
    assert world.agent("once").returncode == 0
    world.wait_answer("one")
    with socket.create_server(("127.0.0.1", 0)) as holder:
        world.client.put("/demo/nginx/servers/web/listen", f"127.0.0.1:{holder.getsockname()[1]}")
        done = world.agent("once")
    assert done.returncode == 5 and "Address already in use" in done.stderr
    assert world.answer() == "one"


def test_status_does_not_depend_on_its_file(world: World) -> None:
    configure(world)
    world.start_nginx()
    world.start_agent()
    file = world.folder / "state/status.json"
    wait_until(lambda: file.exists() and "APPLIED" in file.read_text(), "the apply")
    world.wait_status(state="APPLIED")
    (world.folder / "link").symlink_to("/dev/full")
    (world.folder / "link").rename(f"{file}.new")
    world.client.put("/demo/nginx/upstreams/app/servers/a", "not an address")
    world.wait_status(state="FAILED", alive=True)
    wait_until(lambda: not file.exists(), "the removal of the outdated file")
