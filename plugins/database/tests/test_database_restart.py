"""A real pgbouncer: what it keeps through RELOAD is found, and the setting `restart` changes it."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import Applied, commands
from tests import postgres
from tests.plugin_support import plugin_module, rendered, resource_of
from tests.servers import free_ports
from tests.waiting import wait_until

SERVER = {"host": "127.0.0.1", "port": 1}
OWNER = {**SERVER, "user": "owner", "password": "it's"}


class Pool:
    """pgbouncer with the plugin's file. No client connects to a database."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (port,) = free_ports(1)
        self.own = {
            "listen_addr": "127.0.0.1", "listen_port": str(port), "unix_socket_dir": "", "auth_type": "trust",
            "auth_file": f"{folder}/users", "admin_users": "admin", "unix_socket_mode": "0770",
        }  # fmt: skip
        self.settings = {"pgbouncer": f"host=127.0.0.1 port={port} user=admin dbname=pgbouncer"}
        self.applied = Applied(1, (f"{folder}/ini",), ())
        self.process: postgres.Pgbouncer | None = None
        (folder / "users").write_text('"admin" ""\n')

    def write(self, keys: Mapping[str, Any]) -> None:
        values = {f"/pgbouncer/{name}": value for name, value in self.own.items()}
        values |= {key: json.dumps(value) for key, value in keys.items()}
        (self.folder / "ini").write_text(
            rendered("database", resource_of("database"), values, "pgbouncer.ini.j2")
        )

    def start(self) -> None:
        self.stop()
        self.process = postgres.Pgbouncer(self.folder / "ini", self.folder / "log")
        wait_until(lambda: "process up" in (self.folder / "log").read_text(), (self.folder / "log").read_text)

    def stop(self) -> None:
        if self.process is not None:
            self.process.stop()

    def hook(self, name: str, **more: Any) -> Any:
        resource = resource_of("database", {**self.settings, "psql": shutil.which("psql"), **more})
        return getattr(plugin_module("database"), name)(resource=resource, applied=self.applied)


@pytest.fixture
def pool() -> Iterator[Pool]:
    if not postgres.available():
        pytest.skip("psql or pgbouncer is not installed")
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as name:
        postgres.give(Path(name))
        made = Pool(Path(name))
        try:
            yield made
        finally:
            made.stop()


@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [
        ({"/databases/app": OWNER}, {"/databases/app": SERVER}, "the user of database app"),
        ({"/pgbouncer/users/ann": {"pool_mode": "statement"}}, {}, "the pool_mode of user ann"),
        ({}, {"/pgbouncer/listen_backlog": 64}, "the setting listen_backlog"),
        ({"/pgbouncer/pkt_buf": 8192}, {}, "the setting pkt_buf"),
    ],
)
def test_what_a_reload_keeps_is_unhealthy_until_a_restart(
    pool: Pool, before: dict[str, Any], after: dict[str, Any], kept: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool.write({"/databases/other": SERVER, **before})
    pool.start()
    assert pool.hook("agent_health") is None
    pool.write({"/databases/other": SERVER, **after})
    pool.hook("agent_reload")
    assert f"differs from its file in {kept}, which only a restart" in str(pool.hook("agent_health"))
    real = commands.run

    def run(command: Any, **options: Any) -> commands.Result:
        if command != ("restart",):
            return real(command, **options)
        pool.start()  # as a child of the test, which must end it
        return commands.Result(0, "")

    monkeypatch.setattr(commands, "run", run)
    assert pool.hook("agent_reload", restart=["restart"]).startswith("pgbouncer restarted")
    assert pool.hook("agent_health") is None


def test_what_a_reload_changes_needs_no_restart_also_with_many_databases(pool: Pool) -> None:
    many = {f"/databases/tenant_{number:020}": SERVER for number in range(300)}
    pool.write(
        {
            **many,
            "/databases/app": {**SERVER, "pgbouncer": {"pool_mode": "statement"}},
            "/databases/old": OWNER,
        }
    )
    pool.start()
    pool.write({**many, "/databases/app": {**OWNER, "pgbouncer": {"pool_size": 3}}, "/databases/*": SERVER})
    assert pool.hook("agent_reload", restart=["/bin/false"]) == "pgbouncer reloaded"
    assert pool.hook("agent_health") is None


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.dictionaries(st.sampled_from(["host", "user", "password"]), st.text("ab '=\\#;[%\u2028")))
def test_a_line_is_read_as_it_was_written(fields: dict[str, str]) -> None:
    differences = plugin_module("database.differences")
    text = f"[databases]\napp = {plugin_module('database.pool')._pairs(fields)}\n"
    assert differences.fields(differences.sections(text)["databases"]["app"]) == fields
