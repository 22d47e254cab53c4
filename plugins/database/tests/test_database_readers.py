"""Readers move between Patroni's leader and its replicas in turn, as long as their old server answers."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_agent import Probe, ProbeResult, Snapshot
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.model.gate import ApplyKind, ApplyStep
from etcd_agent.model.results import APPLIED, WAITING, Entry
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.codes import WaitNotice, WaitReason
from tests.plugin_support import plugin_module
from tests.unit.agent.support import write_tree

RESOURCE = """
[resource]
keys = ["/databases", "/main"]
[[template]]
src = "database:env.j2"
dest = "{folder}/env"
mode = "0600"
sensitive = true
[plugins.database]
[probe]
[reload]
cmd = "true"
action = "restart"
"""


def member(host: str, role: str) -> str:
    return json.dumps({"conn_url": f"postgres://{host}:5432/postgres", "state": "running", "role": role})


ALONE = {"leader": "pg1", "members/pg1": member("pg1", "primary")}
WITH_REPLICA = ALONE | {"members/pg2": member("pg2", "replica")}
FAILED_OVER = WITH_REPLICA | {"leader": "pg2"}


class Host:
    """Its group has no free slot. The servers in ``dead`` fail their probe."""

    def __init__(self, folder: Path, role: str, monkeypatch: pytest.MonkeyPatch) -> None:
        settings = f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n[rollout]\ngroup = "web"\n'
        write_tree(folder, {"agent.toml": settings, "conf.d/db.toml": RESOURCE.format(folder=folder)})
        self.file, self.config = folder / "env", load(str(folder / "agent.toml"))
        self.dead: set[str] = set()
        self._revision = 1
        self._database = json.dumps({"patroni": "/main", "role": role, "user": "u", "password": "pw"})
        busy = WaitNotice(WaitReason.SLOT, "another host restarts")
        gate: Any = SimpleNamespace(
            reconcile=self._reconcile, rendered=lambda *_: None, acquire=lambda *_: busy
        )
        self._applier = applier_of(self.config, gate)
        monkeypatch.setattr(plugin_module("database"), "_log_in", self._log_in)

    def _log_in(self, resource: Any, targets: Any, timeout_s: float) -> list[Probe]:
        return [
            Probe(each.name, ProbeResult.FAILS, cause="refused")
            if self.dead.issuperset(each.addresses)
            else Probe(each.name, ProbeResult.WORKS)
            for each in targets
        ]

    def _reconcile(self, resource: Any, snapshot: Snapshot, observe: Any, apply: Any, force: bool) -> Any:
        kind = ApplyKind.URGENT if observe().hash else ApplyKind.FIRST_FILES
        return apply(ApplyStep(resource, snapshot, kind, True, version=HostVersion.of(resource, snapshot)))

    def follow(self, cluster: dict[str, str]) -> Any:
        self._revision += 1
        entries = {
            f"/main/{key}": Entry(text.encode(), self._revision, True) for key, text in cluster.items()
        }
        entries["/databases/app"] = Entry(self._database.encode(), 1)
        return self._applier.run(self.config.resources[0], Snapshot(7, self._revision, entries)).kind


@pytest.mark.parametrize(
    ("role", "before", "after", "dead", "waits"),
    [
        pytest.param("replicas", ALONE, WITH_REPLICA, "", True, id="the first replica joins"),
        pytest.param("replicas", WITH_REPLICA, ALONE, "", True, id="the last replica leaves"),
        pytest.param("replicas", WITH_REPLICA, ALONE, "pg2:5432", False, id="the last replica dies"),
        pytest.param("leader", WITH_REPLICA, FAILED_OVER, "", False, id="a writer follows at once"),
    ],
)
def test_who_waits_for_a_slot(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    role: str,
    before: dict[str, str],
    after: dict[str, str],
    dead: str,
    waits: bool,
) -> None:
    host = Host(tmp_path, role, monkeypatch)
    assert host.follow(before) is APPLIED
    old = host.file.read_text()
    host.dead.add(dead)
    assert host.follow(after) is (WAITING if waits else APPLIED)
    assert (host.file.read_text() == old) is waits
