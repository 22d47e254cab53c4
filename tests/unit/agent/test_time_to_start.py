"""A reload script may restart its service, so a failing health check gets time. The agent says so."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_agent.apply.service import health
from etcd_agent.apply.service.memory import Memory
from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.results import ROLLED_BACK
from etcd_agent.model.service import Activity, FailedCheck, ServiceState
from etcd_agent.model.settings import Health, Resource, UpstreamCheck
from tests.servers import free_ports
from tests.unit.agent.support import Host, load_config
from tests.waiting import WAIT_S


@pytest.mark.parametrize(
    ("command", "setting", "checks"),
    [("true script", "", 91), ("true script", "retries = 5", 6), ("true -s reload", "", 6)],
)
def test_the_wait_names_the_setting_that_ends_it(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    command: str,
    setting: str,
    checks: int,
) -> None:
    resource = f"""
[resource]
prefix = "/app"
keys = ["/value"]
[[template]]
contents = "{{{{ getv('/value') }}}}"
dest = "{tmp_path}/a.conf"
[reload]
cmd = "{command}"
[health]
http = "http://127.0.0.1:1/"
{setting}
"""
    host = Host(tmp_path, load_config(tmp_path, {"app": resource}, {}))
    (tmp_path / "a.conf").write_text("old")
    seen: list[str] = []

    def ask(*arguments: object) -> str | None:
        seen.append(host.text)
        return FailedCheck("no answer") if host.text == "new" else None

    monkeypatch.setattr("etcd_agent.hooks.builtin.http_problem", ask)
    assert (host.apply("new"), seen.count("new")) == (ROLLED_BACK, checks)
    assert caplog.text.count("set retries = 5 in [health]") == (checks > 6)


@pytest.mark.parametrize(
    ("check_s", "is_default", "checks"), [(0.0, True, 6), (5.0, True, 2), (5.0, False, 6)]
)
def test_an_upstream_that_hangs_is_not_retried_for_long(monkeypatch, check_s, is_default, checks):
    clock = [0.0]
    monkeypatch.setattr(health, "time", SimpleNamespace(monotonic=lambda: sum(clock)))
    settings = Health(upstreams=(UpstreamCheck("app", "http://127.0.0.1/"),), waits_for_start=is_default)
    asked = []

    def check():
        asked.append(clock.append(check_s))
        return {"app": "no answer"}

    resource = Resource("app", "app.toml", "", (), (), health=settings)
    health.HealthChecks(resource, None, Memory(), clock.append).repeat(check, retries=settings.retries)
    assert len(asked) == checks


@pytest.fixture(scope="module")
def answer():
    """Returns the real check's result for a status; 0 stands for a closed port."""

    class Page(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(int(self.path[1:]))
            self.end_headers()

        def log_message(self, *arguments):
            pass

    port, closed = free_ports(2)
    with HTTPServer(("127.0.0.1", port), Page) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield lambda status: http_problem(
            f"http://127.0.0.1:{port if status else closed}/{status}", 200, WAIT_S
        )
        server.shutdown()


@pytest.mark.parametrize(
    ("statuses", "has_reported_ready", "passes", "waited_s"),
    [
        ([0] * 2 + [500] * 99, False, False, 7),
        ([400] * 99, False, False, 5),
        ([0] * 99, True, False, 5),
        ([0] * 60 + [200], False, True, 60),
        ([404] * 60 + [200], False, True, 60),
        ([503] * 60 + [200], True, True, 60),
        ([500] * 3 + [503] * 57 + [200], False, True, 60),
        ([503] * 30 + [500] * 99, False, False, 35),
    ],
)
def test_only_a_service_that_is_still_starting_gets_its_time(
    answer, statuses, has_reported_ready, passes, waited_s
):
    pauses, results = [], {status: answer(status) for status in set(statuses)}
    resource = Resource("app", "app.toml", "", (), (), health=Health(waits_for_start=True))
    unit = ServiceState("app.service", Activity.RUNNING, has_reported_ready=has_reported_ready)

    def check():
        problem = results[statuses[len(pauses)]]
        return {"builtin": problem} if problem else {}

    checks = health.HealthChecks(resource, None, Memory(), pauses.append)
    failing = checks.repeat(check, retries=5, start_s=90.0, services=lambda: [unit])
    assert (not failing, sum(pauses)) == (passes, waited_s)
