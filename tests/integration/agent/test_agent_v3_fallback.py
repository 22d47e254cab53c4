"""`[backend] type = "etcd"` once meant the keys of v3: a resource without v2 keys still gets those."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import make_applier
from etcd_agent.errors import GuardError, StoreError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import State
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.follower import Store, read_resource
from etcd_client import Client
from etcd_client.admin.gateway import call
from tests.limits import with_agent_limits
from tests.servers import Server, available_servers, start_server
from tests.unit.agent.live import LiveAgent
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_server("etcd-py", tmp_path_factory.mktemp("both")) as started:
        yield started


def configure(folder: Path, server: Server, *names: str, kind: str = "etcd") -> AgentConfig:
    """For each name a resource that writes the values below /FOLDER/NAME into the file NAME."""
    (folder / "conf.d").mkdir(exist_ok=True)
    (folder / "agent.toml").write_text(
        with_agent_limits(
            f'state_dir = "{folder}/state"\nruntime_dir = "{folder}"\nnodes = ["{server.url}"]\n'
            f'prefix = "/{folder.name}"\n[backend]\ntype = "{kind}"\n'
            f'[schema]\nprefix = "/schemas"\n'
        )
    )
    for name in names:
        (folder / f"conf.d/{name}.toml").write_text(
            f'[resource]\nkeys = ["/{name}"]\nallow_no_keys = true\n[[template]]\ndest = "{folder}/{name}"\n'
            f"""contents = '={{{{ getvs("/{name}/*") | join }}}}'"""
        )
    return load(str(folder / "agent.toml"))


@contextmanager
def running(config: AgentConfig) -> Iterator[LiveAgent]:
    agent = LiveAgent(config)
    try:
        yield agent
    finally:
        agent.stop()


def becomes(path: Path, text: str) -> None:
    wait_until(lambda: path.exists() and path.read_text() == text, f"{path.name}: {text}")


def once(config: AgentConfig) -> tuple[str, ...]:
    """Applies the only resource; returns the warnings."""
    (resource,) = config.resources
    with closing(Store(config)) as store:
        return (
            make_applier(config, PluginSet(config.plugins))
            .run(resource, read_resource(store, config.schema_prefix, resource))
            .findings.warnings
        )


def test_each_resource_follows_the_api_that_has_its_keys(server: Server, tmp_path: Path) -> None:
    top = f"/{tmp_path.name}"
    with Client(server.url) as client:
        v2 = client.keys_v2()
        v2.request("PUT", f"{top}/both/a", value="v2")
        client.put(f"{top}/both/a", "v3")
        client.put(f"{top}/old/a", "1")
        with running(configure(tmp_path, server, "both", "old", "later2", "later3")) as agent:
            for name, text in {"both": "=v2", "old": "=1", "later2": "=", "later3": "="}.items():
                becomes(tmp_path / name, text)
            assert 'type = "etcdv3"' in agent.wait("old", state=State.APPLIED).warnings[0]
            assert not agent.wait("both", state=State.APPLIED).warnings
            client.put(f"{top}/old/b", "2")
            client.put(f"{top}/later3/a", "3")
            v2.request("PUT", f"{top}/later2/a", value="2")
            for name, text in {"old": "=12", "later2": "=2", "later3": "=3"}.items():
                becomes(tmp_path / name, text)
            client.delete(f"{top}/later3/a")
            v2.request("DELETE", f"{top}/later2/a")
            becomes(tmp_path / "later3", "=")
            becomes(tmp_path / "later2", "=")

            client.put(f"/schemas{top}/old", '{"type": "integer"}')
            client.put(f"{top}/old/b", "no number")
            agent.wait("old", state=State.FAILED)
            client.put(f"{top}/old/b", "2")
            agent.wait("old", state=State.APPLIED)

            # Keys of the other API take the place of applied ones only with consent.
            v2.request("PUT", f"{top}/old/a", value="stray")
            v2.request("DELETE", f"{top}/both/a")
            for name in ("old", "both"):
                agent.wait(name, error=lambda error: "accept-cluster" in error)
            assert [(tmp_path / name).read_text() for name in ("old", "both")] == ["=12", "=v2"]


def test_a_store_without_the_v2_api(tmp_path: Path) -> None:
    key = f"/{tmp_path.name}/old/a"
    with (
        start_server("etcd-py", tmp_path, flags=["--enable-v2=false"]) as server,
        Client(server.url) as client,
    ):
        config = configure(tmp_path, server, "old")
        with running(config) as agent:
            wait_until(lambda: "--enable-v2" in agent.agent.status().store_error)
            assert not (tmp_path / "old").exists(), "neither API has keys, and the one that is meant is off"
            client.put(key, "1")
            becomes(tmp_path / "old", "=1")
            wait_until(lambda: agent.agent.ready and not agent.agent.status().degraded)
        client.put(key, "2")
        assert "only v3 keys" in once(config)[0]
        assert (tmp_path / "old").read_text() == "=2"


@pytest.mark.parametrize("kind", [kind for kind in available_servers() if kind in ("3.4", "etcd-py")])
def test_a_refusal_of_v3_does_not_empty_the_files(kind: str, tmp_path: Path) -> None:
    """etcd goes on serving the empty v2 tree; etcd-py refuses both APIs."""
    with start_server(kind, tmp_path, flags=["--enable-v2"]) as server, Client(server.url) as client:
        client.put(f"/{tmp_path.name}/old/a", "1")
        assert once(configure(tmp_path, server, "old", kind="etcdv3")) == ()
        config = configure(tmp_path, server, "old")
        assert once(config), "the state of the former agent is continued"
        call(client, "UserAdd", {"name": "root", "password": "secret"})
        call(client, "UserGrantRole", {"user": "root", "role": "root"})
        call(client, "AuthEnable", {})
        with pytest.raises(StoreError if kind == "etcd-py" else GuardError):
            once(config)
        with running(config) as agent:
            wait_until(lambda: agent.agent.status().degraded)
        assert (tmp_path / "old").read_text() == "=1"
