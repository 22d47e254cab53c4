"""A Patroni cluster without a server affects only its own entries. Each pass is that of a new agent."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from etcd_agent import RenderError
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from tests.plugin_support import snapshot_of
from tests.unit.agent.support import write_tree

POOL = 'src = "database:pgbouncer.ini.j2"'
TEMPLATES = [
    POOL,
    'src = "database:pgpass.j2"',
    'src = "database:django.py.j2"',
    """contents = '{{ jdbc_url() }} {{ libpq_uri("archive") }}'""",
]


def member(address: str) -> str:
    return json.dumps({"conn_url": f"postgres://{address}/postgres", "state": "running", "role": "replica"})


class Host:
    """Follows the clusters "main" and "archive", whose members are at main-1, main-2 and so on."""

    def __init__(self, folder: Path, template: str) -> None:
        self.file = folder / "file"
        resource = f'[resource]\nkeys = ["/"]\n[[template]]\n{template}\ndest = "{self.file}"\n'
        resource += (
            'mode = "0600"\nsensitive = true\n[probe]\nenabled = false\n[plugins.database]\nname = "main"\n'
        )
        write_tree(folder, {"agent.toml": f'state_dir = "{folder}/state"\n', "conf.d/db.toml": resource})
        self.config = load(str(folder / "agent.toml"))
        self.keys: dict[str, str] = {}
        self.warnings = ""
        for name in ("main", "archive"):
            self.keys[f"/databases/{name}"] = json.dumps(
                {"patroni": f"/{name}", "user": "u", "password": "pw"}
            )
            self.keys[f"/{name}/leader"] = "1"
            self.keys |= {f"/{name}/members/{number}": member(f"{name}-{number}") for number in "12"}

    def apply(self, changes: dict[str, str | None]) -> str:
        self.keys = {key: value for key, value in (self.keys | changes).items() if value is not None}
        outcome = applier_of(self.config).run(self.config.resources[0], snapshot_of(self.keys))
        self.warnings = "\n".join(outcome.findings.warnings)
        return self.file.read_text()


@pytest.mark.parametrize("template", TEMPLATES)
@pytest.mark.parametrize(
    "damage",
    [
        {"/archive/leader": None},
        {"/archive/leader": None, "/archive/members/1": None, "/archive/members/2": None},
        {"/archive/leader": "\udcff"},
        {"/archive/members/2": "\udcff"},
        {"/archive/members/2": member("two words")},
    ],
)
def test_an_entry_keeps_its_last_address(
    tmp_path: Path, template: str, damage: dict[str, str | None]
) -> None:
    host = Host(tmp_path, template)
    host.apply({})
    before = host.apply({"/archive/leader": "2"})
    assert host.apply(damage) == before
    after = host.apply({"/main/leader": "2"})
    assert "main-2" in after and "archive-2" in after and "keeps its last address" in host.warnings
    with pytest.raises(RenderError):
        host.apply({"/main/leader": None})
    assert host.file.read_text() == after
    assert "main-2" in host.apply({"/archive/leader": "3", "/archive/members/3": member("archive-3")})
    assert "archive-3" in host.apply({"/main/leader": "1"}) and not host.warnings


def test_a_new_host_does_not_fall_through_to_another_cluster(tmp_path: Path) -> None:
    host = Host(tmp_path, POOL)
    for _ in range(2):
        text = host.apply({"/databases/*/patroni": "/main", "/archive/leader": None})
        assert "archive = host=127.0.0.1 port=1 " in text and "cannot connect" in host.warnings


def test_an_entry_that_no_file_uses_does_not_count(tmp_path: Path) -> None:
    host = Host(tmp_path, 'src = "database:env.j2"')
    with pytest.raises(RenderError, match="it has no leader"):
        host.apply({"/main/leader": None})
    assert not host.file.exists()


def test_without_state_a_pool_keeps_the_address_in_its_file(tmp_path: Path) -> None:
    host = Host(tmp_path, POOL)
    before = host.apply({})
    shutil.rmtree(tmp_path / "state")
    assert host.apply({"/archive/leader": None}) == before


def test_a_preview_is_not_remembered(tmp_path: Path) -> None:
    host = Host(tmp_path, POOL)
    before = host.apply({})
    applier_of(host.config).plan(host.config.resources[0], snapshot_of(host.keys | {"/archive/leader": "2"}))
    assert host.apply({"/archive/leader": None}) == before


def test_odd_replicas_are_left_out_of_a_pool(tmp_path: Path) -> None:
    host = Host(tmp_path, POOL)
    host.keys["/databases/reads"] = '{"patroni": "/main", "role": "replicas"}'
    for damaged in ("a:port", "two words"):
        assert "reads = host=main-1 " in host.apply({"/main/members/2": member(damaged)})
    replicas = {"3": "a:7", "4": "b:8", "5": "c:8"}
    text = host.apply({f"/main/members/{name}": member(address) for name, address in replicas.items()})
    assert "reads = host=b,c port=8 " in text and "one port" in host.warnings


@pytest.mark.parametrize(
    "name",
    [
        "dotnet.json",
        "env",
        "go.dsn",
        "jdbc.properties",
        "json",
        "libpq.env",
        "php",
        "rails.yml",
        "spring.yaml",
    ],
)
def test_replicas_on_different_ports_in_other_formats(tmp_path: Path, name: str) -> None:
    host = Host(tmp_path, f'src = "database:{name}.j2"')
    host.keys["/databases/main"] = '{"patroni": "/main", "role": "replicas", "user": "u"}'
    assert "main-2" in host.apply({"/main/members/3": member("main-3:7")})


def test_keys_of_patroni_may_vanish(tmp_path: Path) -> None:
    host = Host(tmp_path, POOL)
    members = [f"/archive/members/{number}" for number in range(3, 20)]
    host.apply(dict.fromkeys(members, "{}"))
    assert "main-2" in host.apply({**dict.fromkeys(members), "/main/leader": "2"})
