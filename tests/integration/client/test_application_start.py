"""What an application does at its start: read options, load values, and hand them to workers."""

import pickle

import pytest

from etcd_client import Client, LiveConfig
from etcd_client.registry import Service
from tests.limits import expiring
from tests.servers import free_ports, start_server
from tests.waiting import wait_until


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with (
        start_server("etcd-py", tmp_path_factory.mktemp("server")) as server,
        Client(server.url) as client,
    ):
        yield client


def test_only_a_user_needs_a_password(client):
    with Client(client.endpoints, user=None, password=None) as anonymous:
        assert anonymous.get("/missing") is None
    with pytest.raises(TypeError, match="password: expected"):
        Client(client.endpoints, user="app", password=None)


def test_a_service_starts_from_its_copy_while_the_store_is_down(client, tmp_path):
    client.put("/web/a", "h:1")
    with Service(client, "/web/", cache_file=tmp_path / "copy"):
        wait_until((tmp_path / "copy").exists)
    with (
        Client(f"http://127.0.0.1:{free_ports(1)[0]}", timeout_s=expiring(0.1)) as cut_off,
        Service(cut_off, "/web/", cache_file=tmp_path / "copy") as web,
    ):
        assert web.pick().address == "h:1" and not web.healthy


def test_snapshots_and_changes_can_be_pickled(client):
    changes = []
    with LiveConfig(client, "/app/", changes.append) as settings:
        client.put("/app/color", "red")
        wait_until(lambda: changes)
        originals = [settings.snapshot(), changes[0]]
    snapshot, change = pickle.loads(pickle.dumps(originals))
    assert [snapshot, change] == originals
    for values in (snapshot.values, change.changed):
        with pytest.raises(TypeError):
            values["color"] = "blue"
