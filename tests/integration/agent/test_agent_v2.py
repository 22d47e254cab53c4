"""The agent on the keys of the v2 API, of etcd-py and of etcd 3.4: `backend = "etcd"`, as in confd."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.errors import ConfigError, StoreError
from etcd_agent.model.results import Snapshot
from etcd_agent.store.follower import Follower, Store, changes
from etcd_agent.store.keyspace import Mirror
from etcd_client import Client, Compacted, WatchBatch
from etcd_client.v2.keys import KeysV2
from etcd_client.v2.watch import WatchV2
from tests.limits import REQUEST_S, expiring, with_agent_limits
from tests.servers import EtcdPy, RealEtcd, Server, available_servers, free_ports, start_server
from tests.tls import Issuer
from tests.unit.agent.live import LiveAgent
from tests.waiting import WAIT_S, wait_until

KINDS = [kind for kind in ("3.4", "etcd-py") if kind in available_servers()]


@pytest.fixture(scope="module", params=KINDS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server(
        request.param, tmp_path_factory.mktemp("v2"), flags=["--enable-v2", "--logger=zap"]
    ) as started:
        yield started


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client


@pytest.fixture
def keys(client: Client) -> KeysV2:
    return client.keys_v2()


def configuration(folder: Path, server: Server, extra: str = 'backend = "etcd"') -> Path:
    """An agent with one resource, which writes the site of the v2 tree into a file."""
    for name in ("conf.d", "templates"):
        (folder / name).mkdir()
    (folder / "agent.toml").write_text(
        with_agent_limits(
            f'state_dir = "{folder}/state"\nruntime_dir = "{folder}"\nnodes = ["{server.url}"]\n{extra}\n'
        )
    )
    (folder / "conf.d/web.toml").write_text(
        f'[resource]\nkeys = ["/site", "/web"]\n[[template]]\nsrc = "web.j2"\ndest = "{folder}/out"\n'
    )
    (folder / "templates/web.j2").write_text(
        '{{ getv("/site") }}{% for each in gets("/web/*") %} {{ each.key }}={{ each.value }}{% endfor %}'
    )
    return folder / "agent.toml"


def test_an_agent_follows(server: Server, keys: KeysV2, tmp_path: Path) -> None:
    """The first read, a new value, a key that expires, and a deleted directory."""
    keys.request("PUT", "/site", value="www.example.com")
    keys.request("PUT", "/web/a", value="1")
    out = tmp_path / "out"

    def becomes(text: str) -> None:
        wait_until(lambda: out.exists() and out.read_text() == text, text)

    agent = LiveAgent(load(str(configuration(tmp_path, server))))
    try:
        becomes("www.example.com /web/a=1")
        keys.request("PUT", "/site", value="new")
        becomes("new /web/a=1")
        keys.request("PUT", "/web/b", value="2", ttl=3600)
        becomes("new /web/a=1 /web/b=2")
        keys.request("PUT", "/web/b", value="2", ttl=1)
        becomes("new /web/a=1")
        keys.request("DELETE", "/web", recursive=True)
        becomes("new")
    finally:
        agent.agent.stop()
        agent.thread.join(WAIT_S)
    assert agent.result == 0


def test_a_lost_history_is_read_again(server: Server, keys: KeysV2, tmp_path: Path) -> None:
    """The follower begins at an index that the store no longer has."""
    stale: list[Snapshot] = []

    class SlowStore(Store):
        def read(self, tops, above=None):
            return stale.pop() if stale else super().read(tops, above)

    store = SlowStore(load(str(configuration(tmp_path, server))))
    keys.request("PUT", "/site", value="first")
    first = store.read(["/site"])
    for number in range(1100):
        keys.request("PUT", "/other", value=number)
    keys.request("PUT", "/site", value="last")
    with pytest.raises(Compacted, match="no changes from index"):
        next(iter(store.watch("/site", ["/site"], first.revision + 1)))
    stale.append(first)
    mirror, changed = Mirror(["/site"]), threading.Semaphore(0)

    def on_list(found: Snapshot) -> None:
        mirror.replace(found.cluster_id, found.revision, found.entries)
        changed.release()

    def on_batch(batch: WatchBatch) -> None:
        mirror.apply(batch.revision, changes(batch))
        changed.release()

    retry = load(str(tmp_path / "agent.toml")).backend.retry
    follower = Follower(
        store, "/site", ["/site"], watch=True, retry=retry,
        on_list=on_list, on_batch=on_batch, on_trouble=changed.release,
    )  # fmt: skip
    follower.start()
    for _ in range(2):
        assert changed.acquire(timeout=WAIT_S)
    assert mirror.snapshot().entries["/site"].value == b"last"
    follower.stop()
    follower.join(WAIT_S)
    store.close()


def test_a_quiet_directory_does_not_fall_behind(client: Client, keys: KeysV2) -> None:
    """A request without a change moves the watch forward, and a later one continues from there."""
    keys.request("PUT", "/quiet/a", value=1)
    began = keys.request("GET", "/quiet").index
    watch = WatchV2(client.pages(), "/quiet", start_index=began + 1, idle_timeout_s=expiring(0.2))
    seen: list[str] = []
    follower = threading.Thread(target=lambda: seen.extend(change.node.value for change in watch))
    follower.start()
    for number in range(300):
        keys.request("PUT", "/busy", value=number)
    wait_until(lambda: watch.next_index > began + 300)
    assert watch.last_error is None
    keys.request("PUT", "/quiet/a", value=2)
    wait_until(lambda: seen == ["2"])
    watch.cancel()
    follower.join(WAIT_S)
    assert not follower.is_alive()


def test_the_server_is_away_and_back(tmp_path: Path) -> None:
    with start_server("etcd-py", tmp_path) as server, Client(server.url) as client:
        keys = client.keys_v2()
        index = keys.request("PUT", "/a", value=1).node.modified_index
        watch = WatchV2(client.pages(), "/a", start_index=index + 1)
        seen: list[str] = []
        follower = threading.Thread(target=lambda: seen.extend(change.node.value for change in watch))
        follower.start()
        server.kill()
        wait_until(lambda: watch.last_error is not None)
        server.start()
        keys.request("PUT", "/a", value=2)
        wait_until(lambda: seen == ["2"])
        assert watch.last_error is None
        watch.cancel()
        follower.join(WAIT_S)


@pytest.mark.parametrize("kind", KINDS)
def test_tls_and_a_user(kind: str, tmp_path: Path) -> None:
    """The certificates and the password file of agent.toml are used for the v2 API, too."""
    server = EtcdPy(tmp_path) if kind == "etcd-py" else RealEtcd(kind, tmp_path)
    issuer, (port,) = Issuer(tmp_path), free_ports(1)
    certificate, key = issuer.issue("server")
    url = f"https://127.0.0.1:{port}"
    server.add_flags("--enable-v2", "--listen-client-urls", f"{server.url},{url}")
    server.add_flags("--cert-file", certificate, "--key-file", key)
    password = tmp_path / "password"
    password.write_text("secret\n")
    password.chmod(0o600)
    settings = f'client_cakeys = "{issuer.ca}"\nusername = "root"\npassword_file = "{password}"'
    path = configuration(tmp_path, server, f'{settings}\nbackend = "etcd"')
    path.write_text(path.read_text().replace(server.url, url))
    with server, Client(server.url) as client:
        client.keys_v2().request("PUT", "/site", value="1")
        pages = client.pages()
        root = {"user": "root", "password": "secret"}
        assert pages.fetch("PUT", "/v2/auth/users/root", root).status == 201
        assert pages.fetch("PUT", "/v2/auth/enable").status == 200
        rights = {"kv": {"read": ["/*"], "write": ["/*"]}}
        with Client(server.url, user="root", password="secret") as as_root:
            guest = {"role": "guest", "revoke": rights}
            assert as_root.pages().fetch("PUT", "/v2/auth/roles/guest", guest).status == 200
        store = Store(load(str(path)))
        assert store.read(["/site"]).entries["/site"].value == b"1"
        password.write_text("guessed")
        with pytest.raises(StoreError, match="may not read all of /site: 110: "):
            store.read(["/site"])
        store.close()


def test_settings(tmp_path: Path) -> None:
    with start_server("etcd-py", tmp_path, flags=["--enable-v2=false"]) as server:
        (tmp_path / "one").mkdir()
        path = configuration(tmp_path / "one", server)
        with pytest.raises(StoreError, match="a real etcd needs --enable-v2"):
            Store(load(str(path))).read(["/site"])
        text = path.read_text()
        path.write_text(
            text.replace('backend = "etcd"', f'[backend]\ntype = "etcd"\ndial_timeout = "{REQUEST_S:g}s"')
        )
        assert load(str(path)).backend.type == "etcd"
        path.write_text(text.replace('backend = "etcd"', 'backend = "etcdv3"'))
        assert Store(load(str(path))).read(["/site"]).entries == {}
        path.write_text(text.replace('backend = "etcd"', 'backend = "consul"'))
        with pytest.raises(ConfigError, match="backend: expected one of etcdv3, etcd, not"):
            load(str(path))
