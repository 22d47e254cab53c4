"""A reload script may restart its service, so a failing health check gets time. The agent says so."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.model.results import ROLLED_BACK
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
