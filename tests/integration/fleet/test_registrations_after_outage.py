"""Readers are cut off from the store while registrations expire, and are back before the owners."""

import select
import socket
import socketserver
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from etcd_client import Client
from etcd_client._discovery.grace import MAX_SILENCE_S
from etcd_client.registry import Registration, Service, find
from tests.limits import with_agent_limits
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

PREFIX = "/services/shop/"
SETTINGS = """
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
nodes = ["{url}"]
[rollout]
group = "web"
bake = "0s"
"""
RESOURCE = """
[resource]
keys = {keys}
[[template]]
src = "names.j2"
dest = "{dest}"
[reload]
cmd = "cat {dest} >> {dest}.loaded"
[rollout]
urgent = ["/services/shop"]
"""
# Keys with different first parts have a watch each, and a pass reads them from the store.
KEYS = {"one": ["/services/shop"], "two": ["/services/shop", "/site"]}


@contextmanager
def relay(url):
    """Yields a URL that leads to `url`, and an event. While that is clear, both directions are held."""
    is_open = threading.Event()
    is_open.set()

    def forward(near, *_):
        with suppress(OSError), socket.create_connection(("127.0.0.1", url.rpartition(":")[2])) as far:
            while ready := select.select([near, far], [], [], WAIT_S)[0]:
                if not is_open.wait(WAIT_S) or not (data := ready[0].recv(65536)):
                    return
                (far if ready[0] is near else near).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}", is_open
        finally:
            is_open.set()
            server.shutdown()


@contextmanager
def agent(folder, url):
    (folder / "conf.d").mkdir()
    (folder / "templates").mkdir()
    (folder / "agent.toml").write_text(with_agent_limits(SETTINGS.format(folder=folder, url=url)))
    (folder / "templates/names.j2").write_text('[{{ ls("/services/shop") | join }}]\n')
    for name, keys in KEYS.items():
        (folder / f"conf.d/{name}.toml").write_text(RESOURCE.format(keys=keys, dest=folder / name))
        (folder / f"{name}.loaded").touch()
    program = Path(sys.executable).with_name("etcd-py-agent")
    with subprocess.Popen([program, "--config", folder / "agent.toml", "run"]) as process:
        try:
            yield
        finally:
            process.kill()


def test_readers_keep_an_instance_until_it_has_registered_again(tmp_path):
    def wait_for_files(last):
        def loaded():
            return [(tmp_path / f"{name}.loaded").read_text().split() for name in KEYS]

        wait_until(lambda: all(texts[-1:] == [last] for texts in loaded()), f"the files have {last}")
        return loaded()

    with ExitStack() as stack:
        enter = stack.enter_context
        server = enter(start_server("etcd-py", tmp_path))
        client = enter(Client(server.url))
        readers_url, readers_link = enter(relay(server.url))
        owner_url, owner_link = enter(relay(server.url))
        client.put(f"{PREFIX}a", "127.0.0.1:81")
        owner = enter(Registration(enter(Client(owner_url)), f"{PREFIX}b", "127.0.0.1:82", ttl_s=7))
        assert owner.wait(WAIT_S)
        seen = []
        service = enter(Service(enter(Client(readers_url)), PREFIX, seen.append))
        enter(agent(tmp_path, readers_url))
        wait_for_files("[ab]")

        readers_link.clear()
        owner_link.clear()
        noticed_at_s = time.monotonic() + MAX_SILENCE_S + 1
        wait_until(lambda: len(find(client, PREFIX)) == 1, "the registration expires")
        # After a late renewal, it expires before the silence counts as an outage.
        time.sleep(max(0, noticed_at_s - time.monotonic()))
        client.put("/site/title", "starts a pass")
        readers_link.set()
        time.sleep(2)  # The owner is back later than the readers.
        owner_link.set()
        wait_until(lambda: len(find(client, PREFIX)) == 2, "it registers again")
        client.put(f"{PREFIX}c", "127.0.0.1:83")
        wait_for_files("[abc]")
        assert service.wait_for(lambda found: len(found) == 3, WAIT_S)

        owner.stop()
        loaded = wait_for_files("[ac]")
        wait_until(lambda: len(seen[-1]) == 2, "the service drops it")
        names = ["".join(endpoint.name for endpoint in found) for found in seen]
        assert (names, loaded) == (["abc", "ac"], [["[ab]", "[abc]", "[ac]"]] * 2)
