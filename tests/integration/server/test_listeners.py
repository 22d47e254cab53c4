"""The services of each kind of port: clients' ports have all, those for members and metrics only the
pages."""

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
import requests

from etcd_server.api.proto import rpc_pb2
from tests.servers import EtcdPy, available_servers, free_ports
from tests.waiting import WAIT_S

pytestmark = pytest.mark.skipif("etcd-py" not in available_servers(), reason="the server is not built")


class Ports:
    """A member with a listener of each kind; one of them is a unix socket."""

    def __init__(self, folder: Path) -> None:
        [metrics_port] = free_ports(1)
        self.metrics = f"127.0.0.1:{metrics_port}"
        self.server = EtcdPy(folder, flags=["--listen-metrics-urls", f"http://{self.metrics}"])
        self.server.start()
        self.client = self.server.address
        self.peer = self.server.peer_url.removeprefix("http://")


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ports]:
    ports = Ports(tmp_path_factory.mktemp("listeners"))
    yield ports
    ports.server.stop()


def put(address: str) -> int:
    with grpc.insecure_channel(address) as channel:
        call = channel.unary_unary(
            "/etcdserverpb.KV/Put",
            request_serializer=rpc_pb2.PutRequest.SerializeToString,
            response_deserializer=rpc_pb2.PutResponse.FromString,
        )
        return int(call(rpc_pb2.PutRequest(key=b"k", value=b"v"), timeout=WAIT_S).header.revision)


def test_browsers_and_hosts_that_are_not_listed_are_refused(tmp_path: Path) -> None:
    flags = ["--host-whitelist", "store.example,127.0.0.1", "--cors", "http://a.example"]
    with EtcdPy(tmp_path, flags=flags) as server:

        def ask(**headers: str) -> requests.Response:
            return requests.get(f"{server.url}/version", headers=headers, timeout=WAIT_S)

        assert ask(host="store.example").status_code == 200
        assert ask(host="evil.example").status_code == 421
        assert ask(origin="http://evil.example").status_code == 403
        answer = ask(origin="http://a.example")
        assert (answer.status_code, answer.headers["access-control-allow-origin"]) == (
            200,
            "http://a.example",
        )


def test_clients_have_grpc_gateway_and_pages(ports: Ports) -> None:
    assert put(ports.client) > 1
    answer = requests.post(f"http://{ports.client}/v3/kv/range", json={"key": "aw=="}, timeout=WAIT_S)
    assert answer.json()["count"] == "1"
    assert requests.get(f"http://{ports.client}/version", timeout=WAIT_S).json()["etcdserver"]


@pytest.mark.parametrize("kind", ["peer", "metrics"])
def test_the_other_ports_have_only_the_pages(ports: Ports, kind: str) -> None:
    address = getattr(ports, kind)
    with pytest.raises(grpc.RpcError) as refused:
        put(address)
    assert refused.value.code() is grpc.StatusCode.UNIMPLEMENTED
    assert requests.post(f"http://{address}/v3/kv/range", json={}, timeout=WAIT_S).status_code == 404
    assert requests.get(f"http://{address}/health", timeout=WAIT_S).json()["health"] == "true"
    metrics = requests.get(f"http://{address}/metrics", timeout=WAIT_S)
    assert "etcd_server_has_leader 1" in metrics.text
    assert metrics.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
