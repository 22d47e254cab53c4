"""Without a running agent, ``apply`` waits only briefly for other hosts, and names the command that waits."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.model.results import WAITING, PassOutcome
from etcd_fleet.protocol.codes import WaitReason
from tests.unit.agent.command import run
from tests.unit.agent.support import configure


@pytest.mark.parametrize("reason", [WaitReason.STAGE, WaitReason.SLOT, WaitReason.HALTED])
def test_apply_names_once_if_other_hosts_go_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reason: WaitReason
) -> None:
    configure(tmp_path)
    outcome = PassOutcome(WAITING, 1, wait_reason=reason)
    monkeypatch.setattr("etcd_agent.cli.change._apply", lambda *arguments, **named: outcome)
    status, _, error = run("--config", f"{tmp_path}/agent.toml", "apply", "app")
    assert (status, "once app" in error) == (6, reason is not WaitReason.HALTED)
