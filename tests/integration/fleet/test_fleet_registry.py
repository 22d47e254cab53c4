"""Services in real stores, etcd-py and etcd 3.4: their registration, how clients follow them, and
failures."""

from __future__ import annotations

import json
import logging
import socket
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from itertools import count, repeat
from pathlib import Path

import pytest

from etcd_agent.fleet.registrar import Registrar, Watcher
from etcd_agent.model.settings import ServiceCheck, ServiceConfig
from etcd_client import Client, NotNow
from etcd_client.registry import Endpoint, NoEndpoint, Registration, Service, find
from tests.ctl import run_ctl
from tests.limits import REQUEST_S, expiring
from tests.servers import Server, available_servers, free_ports, start_server
from tests.waiting import FOREVER_S, WAIT_S, wait_until

STORES = [kind for kind in available_servers() if kind != "3.5"]
LONG_TTL_S = int(FOREVER_S)
"""For a lease that must not expire, even if its process stalls."""
_numbers = count()


@pytest.fixture(scope="module", params=STORES)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    running = start_server(request.param, tmp_path_factory.mktemp("server"))
    yield running
    running.stop()


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.url) as made:
        yield made


@pytest.fixture
def prefix() -> str:
    return f"/services/s{next(_numbers)}/"


def names(service: Service) -> list[str]:
    return [endpoint.name for endpoint in service.endpoints]


def test_a_service_is_registered_followed_and_removed(client: Client, prefix: str) -> None:
    changes: list[tuple[Endpoint, ...]] = []
    with Service(client, prefix, changes.append) as service:
        with pytest.raises(NoEndpoint):
            service.pick()
        with Registration(client, f"{prefix}a", "10.0.0.1:80", {"weight": 3}, ttl_s=LONG_TTL_S) as first:
            assert first.wait(WAIT_S) and first.registered
            assert service.wait_for(lambda found: len(found) == 1, WAIT_S)
            assert service.pick() == Endpoint("a", "10.0.0.1:80", {"weight": 3})
            with Registration(client, f"{prefix}b", "10.0.0.2:80", ttl_s=LONG_TTL_S):
                assert service.wait_for(lambda found: len(found) == 2, WAIT_S)
                assert {service.pick().address for _ in range(2)} == {"10.0.0.1:80", "10.0.0.2:80"}
            assert service.wait_for(lambda found: len(found) == 1, WAIT_S)
        assert service.wait_for(lambda found: not found, WAIT_S)
        wait_until(lambda: len(changes) >= 4, "on_change, which follows the new endpoints")
        assert [len(each) for each in changes] == [1, 2, 1, 0]
    stored = client.get_prefix(prefix)
    assert stored.kvs == ()


def test_the_key_can_be_read_by_others(client: Client, prefix: str) -> None:
    with Registration(client, f"{prefix}a", "10.0.0.1:80", {"zone": "ö"}, ttl_s=LONG_TTL_S) as registration:
        assert registration.wait(WAIT_S)
        found = client.get(f"{prefix}a")
        assert found is not None and found.lease
        assert json.loads(found.value) == {"Op": 0, "Addr": "10.0.0.1:80", "Metadata": {"zone": "ö"}}
        assert find(client, prefix) == (Endpoint("a", "10.0.0.1:80", {"zone": "ö"}),)


def test_a_lost_lease_and_a_deleted_key_are_restored(client: Client, prefix: str) -> None:
    with Registration(client, f"{prefix}a", "10.0.0.1:80", ttl_s=LONG_TTL_S) as registration:
        assert registration.wait(WAIT_S)
        found = client.get(f"{prefix}a")
        assert found is not None
        client.existing_lease(found.lease).revoke()
        again = wait_until(lambda: client.get(f"{prefix}a"), "the key, under a new lease")
        assert again.lease != found.lease
        assert again.create_revision > found.create_revision, "it was deleted with the lease"
        client.delete(f"{prefix}a")
        wait_until(lambda: client.get(f"{prefix}a"), "the key, once it is missed")


def test_a_key_of_another_host_is_not_changed(
    client: Client, prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    with Registration(client, f"{prefix}a", "10.0.0.1:80", ttl_s=LONG_TTL_S) as first:
        assert first.wait(WAIT_S)
        with Registration(client, f"{prefix}a", "10.0.0.2:80", ttl_s=LONG_TTL_S) as second:
            assert second.wait(WAIT_S)
            wait_until(lambda: "another program holds this key" in caplog.text, "it is noticed")
            assert find(client, prefix)[0].address == "10.0.0.2:80"
        wait_until(lambda: find(client, prefix), "the first takes it back")
        assert find(client, prefix)[0].address == "10.0.0.1:80"


def test_a_store_that_is_replaced(tmp_path: Path) -> None:
    """The store is stopped for longer than the TTL, then started with an empty folder: followers keep their
    data, and the service is registered again."""
    with start_server(STORES[-1], tmp_path) as server, Client(server.url) as client:
        registration = Registration(client, "/services/web/a", "10.0.0.1:80", ttl_s=1)
        registration.start()
        assert registration.wait(WAIT_S)
        with Service(client, "/services/web/", idle_timeout_s=expiring(2.0)) as service:
            assert service.wait_for(bool, WAIT_S)
            client._session.timeout_s = expiring(1.0)  # Only the calls during the outage are to time out.
            server.stop()
            wait_until(lambda: not registration.registered, "the loss is noticed")
            assert names(service) == ["a"] and not service.healthy
            wait_until(lambda: isinstance(registration.last_error, NotNow), "the reason")
            client._session.timeout_s = REQUEST_S
            server.start()
            wait_until(lambda: registration.registered, "registered again")
            server.stop()
            server.data_dir.rename(tmp_path / "old")
            server.start()
            wait_until(lambda: find(client, "/services/web/"), "registered in the new store, too")
            assert service.wait_for(bool, WAIT_S) and names(service) == ["a"]
        registration.stop()
        assert find(client, "/services/web/") == ()


# --- the agent's side -------------------------------------------------------------------------------------


def entry(prefix: str, name: str, **check: object) -> ServiceConfig:
    return ServiceConfig(
        name, f"{name}.toml", "10.0.0.1:80", f"{prefix}{name}", {}, LONG_TTL_S,
        ServiceCheck(**{"interval_s": 0.05, "timeout_s": REQUEST_S, **check}),  # type: ignore[arg-type]
    )  # fmt: skip


def test_in_the_store_while_the_check_passes(client: Client, prefix: str) -> None:
    # The port must stay free while it is closed. Nothing accepts the connections of the checks.
    listener = socket.create_server(("127.0.0.1", *free_ports(1)), backlog=socket.SOMAXCONN)
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    registrar = Registrar(client)
    registrar.set_services([entry(prefix, "web", tcp=address), entry(prefix, "always")])
    try:
        with Service(client, prefix) as service:
            assert service.wait_for(lambda found: len(found) == 2, WAIT_S)
            wait_until(lambda: set(registrar.states().values()) == {"registered"}, "both know it")
            listener.close()
            assert service.wait_for(lambda found: len(found) == 1, WAIT_S)
            assert registrar.states()["web"] == f"{address}: Connection refused"
            host, _, port = address.partition(":")
            listener = socket.create_server((host, int(port)), backlog=socket.SOMAXCONN)
            assert service.wait_for(lambda found: len(found) == 2, WAIT_S)
            registrar.set_services([entry(prefix, "web", tcp=address, rise=1)])
            assert service.wait_for(lambda found: [each.name for each in found] == ["web"], WAIT_S)
            registrar.close()
            assert service.wait_for(lambda found: not found, WAIT_S), "removed when the agent stops"
    finally:
        registrar.close()
        listener.close()


def test_one_bad_result_changes_nothing(client: Client, prefix: str) -> None:
    def script() -> Iterator[str | None]:
        yield from (None, None, "sick", None)
        checked.set()
        seen.wait(WAIT_S)
        yield from ("sick", "sick", None)
        yield from repeat("sick")

    results, checked, seen = script(), threading.Event(), threading.Event()
    watcher = Watcher(entry(prefix, "web", tcp="h:1"), client, run_check=lambda check: next(results))
    watcher.start()
    assert checked.wait(WAIT_S)
    with Service(client, prefix) as service:
        assert service.wait_for(bool, WAIT_S)
        seen.set()
        assert service.wait_for(lambda found: not found, WAIT_S)
    watcher.stop()
    watcher.join(WAIT_S)


def test_a_check_that_fails_removes_the_service(
    client: Client, prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    def run(check: ServiceCheck) -> str | None:
        raise RuntimeError("a bug")

    with caplog.at_level(logging.CRITICAL):
        watcher = Watcher(entry(prefix, "web", tcp="h:1"), client, run_check=run)
        watcher.start()
        wait_until(lambda: watcher.reason == "RuntimeError: a bug", "the reason")
        watcher.stop()
        watcher.join(WAIT_S)
    assert not watcher.registered


def test_the_lease_removes_the_service_of_a_dead_host(server: Server, client: Client, prefix: str) -> None:
    with Client(server.url) as dying:
        registration = Registration(dying, f"{prefix}a", "10.0.0.1:80", ttl_s=1)
        registration.start()
        assert registration.wait(WAIT_S)
    # The client is closed, so nothing is renewed, as after the loss of the host.
    wait_until(lambda: not find(client, prefix), "the lease runs out")
    registration.stop()


def taken_over(registrar: Registrar, service: ServiceConfig) -> None:
    registrar.set_services([service])
    wait_until(lambda: registrar.states() == {"web": "registered"}, "the registration")


def test_the_key_outlasts_new_metadata_a_new_client_and_restarts(server, client, prefix, monkeypatch):
    service = entry(prefix, "web", cmd=("true",), timeout_s=WAIT_S)
    with closing(Registrar(client)) as first, closing(Registrar(client)) as second:
        taken_over(first, service)
        created = client.get(service.key).create_revision
        # From here on, the checks alone would never register it.
        service = replace(service, metadata={"v": "2"}, check=replace(service.check, rise=10**9))
        taken_over(first, service)
        with monkeypatch.context() as patch:
            patch.setattr("etcd_agent.systemd.own_unit.is_restarting", lambda: True)
            first.close()
        taken_over(second, replace(service, keep_on_stop=True, ttl_s=60))
        second.close()
        taken_over(first, service)
        with Client(server.url) as other, closing(Registrar(other)) as third:
            third.adopt(first)
            taken_over(third, service)
            assert client.get(service.key).create_revision == created
            assert find(client, prefix)[0].metadata == {"v": "2"}
        assert client.get(service.key) is None


def test_a_service_that_has_failed_during_a_restart_is_removed(client, prefix, caplog):
    service = replace(entry(prefix, "web"), keep_on_stop=True, ttl_s=3600)
    with closing(Registrar(client)) as registrar:
        taken_over(registrar, service)
        registrar.close()
        registrar.set_services([entry(prefix, "web", cmd=("false",), fall=10**9)])
        wait_until(lambda: "but its check fails" in registrar.states()["web"], "the reason in the status")
        assert caplog.text.count("service web: the check fails") == 1
        registrar.set_services([entry(prefix, "web", cmd=("false",), fall=1)])
        wait_until(lambda: client.get(service.key) is None, "the removal")


def test_an_override_stays_until_it_is_deleted(client, prefix):
    client.put(f"{prefix}a", override := b'{"address": "10.0.0.1:80", "down": true}')
    with Registration(client, f"{prefix}a", "10.0.0.1:80", value="10.0.0.1:80") as registration:
        wait_until(lambda: "overrides" in str(registration.last_error), "the reason")
        assert client.get(f"{prefix}a").value == override and not registration.registered
        client.delete(f"{prefix}a")
        assert registration.wait(WAIT_S) and client.get(f"{prefix}a").value == b"10.0.0.1:80"


@pytest.mark.parametrize(
    ("name", "folder"), [("orders", "/services/orders/"), ("orders.rpc/", "orders.rpc/")]
)
def test_a_drain_outlasts_a_restart_under_a_new_id(server, client, name, folder):
    def ctl(command, *arguments):
        return run_ctl(server.url, "service", command, name, *arguments)

    def states():
        listed = json.loads(ctl("list", "-w", "json").stdout)
        return {row["key"].removeprefix(folder): row["state"] for row in listed}

    client.put(f"{folder}1", "10.0.0.1:80")
    client.put(f"{folder}2", "10.0.0.2:80")
    client.put(f"{folder}idle", '{"Addr": "10.0.0.3:80", "Metadata": {"weight": "0"}}')
    assert "no instance 9" in ctl("drain", "9").stderr
    assert ctl("drain", "1").stdout == f"{folder}1 is drained\n"
    assert ctl("drain", "1").stderr == "Warning: 1 was already drained\n"
    refused = ctl("drain", "10.0.0.2:80")
    assert refused.returncode == 1 and "the last instance" in refused.stderr
    client.delete(f"{folder}1")
    assert states() == {"1": "drained, not registered", "2": "serving", "idle": "weight 0"}
    client.put(f"{folder}7", "10.0.0.1:80")
    assert states() == {"7": "drained", "2": "serving", "idle": "weight 0"}
    assert f"│ {name} " in ctl("list").stdout
    with Service(client, folder) as service:
        assert {service.pick().name for _ in range(6)} == {"2"}
        assert ctl("drain", "2", "--force").returncode == 0
        assert service.wait_for(lambda found: len(found) == 1, WAIT_S)
        with pytest.raises(NoEndpoint):
            service.pick()
        assert ctl("undrain", "7").returncode == ctl("undrain", "10.0.0.2:80").returncode == 0
        assert service.wait_for(lambda found: len(found) == 3, WAIT_S)
    assert (ctl("undrain", "7").returncode, ctl("undrain", "9").returncode) == (0, 1)
