"""A live configuration opens sealed values, and never gives the program their text."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import Client, LiveConfig, SealError, ops
from etcd_client.sealing import PrivateKey
from tests.limits import expiring
from tests.live import LiveServer
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until

OURS, NEXT = PrivateKey(), PrivateKey()


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with LiveServer(tmp_path_factory.mktemp("store")) as server, Client(server.url) as client:
        yield client


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    (path := tmp_path / "shop.key").write_text(OURS.file_text())
    return path


def sealed(key: str, secret: str, private: PrivateKey = OURS) -> ops.Operation:
    return ops.put(key, private.public.seal(key, secret))


def test_values_are_opened_and_stay_while_a_new_value_does_not_open(client: Client, key_file: Path) -> None:
    client.txn(success=[ops.put("/a/user", "blue"), sealed("/a/password", "hunter1")])
    changes, copy = [], key_file.with_name("copy.json")
    with LiveConfig(client, "/a/", changes.append, key_file=key_file, cache_file=copy) as config:
        assert config.wait_for(client.txn(success=[sealed("/a/password", "hunter1")]).revision, WAIT_S)
        client.txn(success=[ops.put("/a/user", "green"), sealed("/a/password", "hunter2", NEXT)])
        assert NEXT.public.id in str(wait_until(lambda: config.last_error, "the error"))
        assert dict(config) == {"user": "blue", "password": "hunter1"} and config.stale and not changes

        key_file.write_text(OURS.file_text() + NEXT.file_text())
        client.put("/a/user", "green")
        wait_until(lambda: changes, "the change")
        assert [each.changed for each in changes] == [{"user": "green", "password": "hunter2"}]
        assert config.healthy
    assert "hunter" not in copy.read_text()
    with (
        Client(f"http://127.0.0.1:{free_ports(1)[0]}", timeout_s=expiring(0.2)) as absent,
        LiveConfig(absent, "/a/", key_file=key_file, cache_file=copy) as config,
    ):
        assert config["password"] == "hunter2"


def test_a_copy_in_another_layer_does_not_open(client: Client, key_file: Path) -> None:
    client.txn(success=[sealed("/b/default/password", "hunter1")])
    with LiveConfig(client, layers=["/b/default", "/b/own"], key_file=key_file) as config:
        assert config["password"] == "hunter1"
    client.put("/b/own/password", client.get("/b/default/password").value)
    with pytest.raises(SealError, match="/b/own/password has a value that was sealed for"):
        LiveConfig(client, layers=["/b/default", "/b/own"], key_file=key_file)


def test_without_a_key_file_sealed_text_is_never_a_value(client: Client) -> None:
    client.txn(success=[ops.put("/c/password", "plain"), sealed("/c/token", "hunter1")])
    with LiveConfig(client, "/c/") as config:
        assert dict(config) == {"password": "plain"} and config.healthy
        client.txn(success=[sealed("/c/password", "hunter2")])
        assert "give key_file" in str(wait_until(lambda: config.last_error, "the error"))
        assert dict(config) == {"password": "plain"}


def test_the_tag_of_an_imported_type_is_never_a_part_of_a_value(client: Client) -> None:
    client.put("/typed/ratio", "!!plain 0.50")
    with LiveConfig(client, "/typed/") as config:
        assert config.wait_for(client.put("/typed/debug", "!!plain no").revision, WAIT_S)
        assert dict(config) == {"ratio": "0.50", "debug": "no"}
