"""Services of a host: their files, the thresholds of their checks, and the checks' results."""

from __future__ import annotations

import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_agent.config.services_file import load_service, load_services
from etcd_agent.errors import ConfigError
from etcd_agent.fleet.registrar import HealthState, problem
from etcd_agent.model.settings import ServiceCheck, ServiceConfig
from tests.limits import expiring
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S

MINIMAL = '[service]\naddress = "%H:8080"\n'


def test_a_service_file(tmp_path: Path) -> None:
    text = """
        [service]
        name = "shop"
        address = "%H:8080"
        key = "/live/shop/%H"
        metadata = { version = "1.2" }
        ttl = "30s"
        [check]
        tcp = "127.0.0.1:8080"
        http = "http://127.0.0.1:8080/healthz"
        expect = 204
        cmd = ["/bin/true"]
        interval = "1s"
        timeout = "500ms"
        rise = 3
        fall = 5
    """
    write_tree(tmp_path, {"services.d/a.toml": text, "services.d/web.toml": MINIMAL})
    shop, web = load_services(str(tmp_path), "web1/x")
    assert shop == ServiceConfig(
        "shop", f"{tmp_path}/services.d/a.toml", "web1/x:8080", "/live/shop/web1%2Fx", {"version": "1.2"}, 30,
        ServiceCheck("127.0.0.1:8080", "http://127.0.0.1:8080/healthz", 204, ("/bin/true",), 1.0, 0.5, 3, 5),
    )  # fmt: skip
    assert (web.name, web.key, web.check.configured) == ("web", "/services/web/web1%2Fx", False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[check]\n", "expected a table [service]"),
        ("[service]\n", "service.address is missing"),
        ('[service]\naddress = "web1"\n', "expected host:port, not 'web1'"),
        ('[service]\naddress = "web1:99999"\n', "expected a port from 1 to 65535"),
        (MINIMAL + 'ttl = "10ms"\n', "expected a duration of a second or more"),
        (MINIMAL + "prot = 1\n", "unknown key 'service.prot'"),
        (MINIMAL + "[check]\nrise = 0\n", "expected an integer from 1"),
        (MINIMAL + '[check]\nhttp = "ftp://x"\n', "expected a URL such as"),
        (MINIMAL + '[check]\ntcp = "x"\n', "expected host:port"),
        (MINIMAL + 'value = "{{ prot }}"\n', "'prot' is undefined; expected a template with name, address"),
        (MINIMAL + 'value = "{{ port"\n', "unexpected end of template"),
        (MINIMAL + 'key = "/"\n', "expected a key such as"),
    ],
)
def test_an_invalid_file_is_rejected_with_its_location(tmp_path: Path, text: str, expected: str) -> None:
    write_tree(tmp_path, {"services.d/web.toml": text})
    with pytest.raises(ConfigError) as caught:
        load_service(f"{tmp_path}/services.d/web.toml", "web1")
    assert expected in str(caught.value)
    assert str(caught.value).startswith(f"{tmp_path}/services.d/web.toml")


def test_two_services_with_the_same_key_are_rejected(tmp_path: Path) -> None:
    same = MINIMAL + 'key = "/services/x"\n'
    write_tree(tmp_path, {"services.d/a.toml": same, "services.d/b.toml": same})
    with pytest.raises(ConfigError, match=r"b\.toml: the key /services/x is also used by .*a\.toml"):
        load_services(str(tmp_path), "web1")


def test_rise_and_fall() -> None:
    health = HealthState(rise=2, fall=3)
    results = "+-++-+--+---++"  # two in a row up, three in a row down
    seen = "".join("+" if health.observe(result == "+") else "-" for result in results)
    assert seen == "---++++++++--+"


@given(st.integers(1, 5), st.integers(1, 5), st.lists(st.booleans(), max_size=60))
def test_only_consecutive_results_change_the_state(rise: int, fall: int, results: list[bool]) -> None:
    health = HealthState(rise, fall)
    states = [False]
    for result in results:
        states.append(health.observe(result))
    for at in range(1, len(states)):
        if states[at] != states[at - 1]:
            need = rise if states[at] else fall
            assert results[at - need : at] == [states[at]] * need
    if results:
        tail = results[-max(rise, fall) :]
        if len(set(tail)) == 1 and len(tail) == max(rise, fall):
            assert states[-1] == results[-1]


def test_a_healthy_service_stays_healthy_after_a_reload() -> None:
    health = HealthState(rise=2, fall=2, well=True)
    assert [health.observe(passed) for passed in (False, True, False, False)] == [True, True, True, False]


def test_checks() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert problem(ServiceCheck(tcp=address)) is None
    assert problem(ServiceCheck(tcp=address)) == f"{address}: Connection refused"
    assert problem(ServiceCheck(cmd=("/bin/true",))) is None
    assert "exit status 1" in str(problem(ServiceCheck(cmd=("/bin/false",))))
    assert "ran longer than 0.1 s" in str(problem(ServiceCheck(cmd="sleep 5", timeout_s=expiring(0.1))))
    assert problem(ServiceCheck()) is None


def test_http_check() -> None:
    class Answer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *arguments: object) -> None:
            return

    with HTTPServer(("127.0.0.1", 0), Answer) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        url = f"http://127.0.0.1:{server.server_address[1]}/healthz"
        assert problem(ServiceCheck(http=url, expect=204)) is None
        assert problem(ServiceCheck(http=url)) == f"{url}: answers 204, expected 200"
        server.shutdown()
        thread.join(WAIT_S)
    assert problem(ServiceCheck(http=url)) == f"{url}: no answer: ConnectionError"


def test_a_service_for_another_framework(tmp_path):
    text = """
        [service]
        address = "%H:8080"
        key = "dns/web/%H"
        value = '{"host": {{ host|tojson }}, "port": {{ port }}}'
        [check]
        http = "http://%H:8080/a%20b"
    """
    write_tree(tmp_path, {"services.d/web.toml": text})
    (web,) = load_services(str(tmp_path), "web1")
    assert (web.key, web.value) == ("dns/web/web1", '{"host": "web1", "port": 8080}')
    assert web.check.http == "http://web1:8080/a%20b"
