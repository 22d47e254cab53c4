"""A reload script may restart its service, so a failing health check gets time. The agent says so."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_agent.apply.service import health
from etcd_agent.apply.service.memory import Memory
from etcd_agent.model.results import ROLLED_BACK
from etcd_agent.model.settings import Health, Resource, UpstreamCheck
from tests.unit.agent.support import Host, load_config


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
        return "no answer" if host.text == "new" else None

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
