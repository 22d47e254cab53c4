"""How each release of etcd answers a call that only etcd-py has, as recorded from the programs."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import requests

from etcd_client import Client, NotFound
from etcd_client._tools.capabilities import Capability, supports
from tests.servers import available_servers, start_server
from tests.waiting import WAIT_S

_PLAIN, _JSON = (404, b"Not Found\n"), (404, b'{"code":5,"message":"Not Found"}')
_NO_PAGE = (404, b"404 page not found\n")
ANSWERS = {"3.4": (_PLAIN, _NO_PAGE), "3.5": (_PLAIN, _NO_PAGE), "3.7": (_JSON, _NO_PAGE)}
"""To an unknown path below /v3/, and to one elsewhere."""
NO_LEASE = (404, b'{"code":5,"message":"etcdserver: requested lease not found"}')


@pytest.fixture
def client(request):
    class Recorded(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            status, body = ANSWERS[request.param][not self.path.startswith("/v3/")]
            status, body = NO_LEASE if self.path == "/v3/kv/put" else (status, body)
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Recorded) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with Client(f"127.0.0.1:{server.server_port}") as found:
                yield found
        finally:
            server.shutdown()


@pytest.mark.parametrize("client", ANSWERS, indirect=True)
def test_no_etcd_has_a_capability_and_a_missing_lease_is_something_else(client: Client) -> None:
    assert not any(supports(client, each) for each in Capability)
    with pytest.raises(NotFound):
        client.put("a", lease=1)


@pytest.mark.parametrize("kind", available_servers())
def test_the_record_is_what_the_programs_answer(kind: str, tmp_path) -> None:
    with start_server(kind, tmp_path) as server, Client(server.url) as client:
        assert {supports(client, each) for each in Capability} == {kind == "etcd-py"}
        for each in Capability if kind in ANSWERS else ():
            answer = requests.post(server.url + each.value, "{}", timeout=WAIT_S)
            status, body = ANSWERS[kind][not each.value.startswith("/v3/")]
            # etcd 3.7 varies the spaces of its JSON on purpose.
            assert (answer.status_code, answer.content.replace(b" ", b"")) == (
                status,
                body.replace(b" ", b""),
            )
