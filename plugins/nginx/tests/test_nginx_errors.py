"""An error of the check names the step that failed."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent import Staged, commands
from tests.plugin_support import plugin_module, resource_of


def test_a_failure_to_run_nginx_is_no_failure_to_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(*_: object, **__: object) -> None:
        raise OSError(24, "Too many open files")

    (tmp_path / "nginx.conf").write_text("events {}\n")
    resource = resource_of("nginx", {"conf": f"{tmp_path}/nginx.conf"})
    monkeypatch.setattr(commands, "run", run)
    validate = plugin_module("nginx").agent_validate
    assert "nginx -t cannot be run: [Errno 24]" in str(validate(resource, Staged(f"{tmp_path}/stage", ())))
    assert "cannot be copied" in str(validate(resource, Staged(f"{tmp_path}/missing/stage", ())))
