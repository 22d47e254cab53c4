"""The settings of a pool are tested before they are written, and the manual's pool works as printed."""

from __future__ import annotations

import re
import shlex
import shutil
import tempfile
from pathlib import Path

import pytest

from etcd_agent import RenderError, Target
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import public_part
from etcd_agent.model.settings import Template
from tests import postgres
from tests.plugin_support import Readme, plugin_module, rendered, resource_of, snapshot_of
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

MAIN = {"/databases/main": '{"host": "127.0.0.1", "user": "app", "password": "secret"}'}


def keys_of(settings: str) -> dict[str, str]:
    pairs = (word.partition("=") for word in settings.split())
    return MAIN | {f"/pgbouncer/{name}": value for name, _, value in pairs}


def apply(folder: Path, settings: str, *, force: bool = False) -> None:
    """Write a pool's files with these ``NAME=VALUE``. TOP stands for the folder."""
    resource = '[resource]\nkeys = ["/"]\n[probe]\nenabled = false\n[plugins.database]\n'
    for name in ("pgbouncer.ini", "userlist.txt"):
        resource += f'[[template]]\nsrc = "database:{name}.j2"\ndest = "{folder}/{name}"\n'
        resource += 'mode = "0600"\nsensitive = true\n'
    write_tree(folder, {"agent.toml": f'state_dir = "{folder}/state"\n', "conf.d/db.toml": resource})
    config = load(str(folder / "agent.toml"))
    applier, keys = applier_of(config), keys_of(settings.replace("TOP", str(folder)))
    try:
        applier.run(config.resources[0], snapshot_of(keys), force=force)
    finally:
        applier.stop()


@pytest.mark.parametrize(
    "settings",
    [
        "auth_file=TOP/typo",
        "auth_file=TOP",
        "auth_hba_file=TOP/typo auth_type=hba",
        "auth_ident_file=TOP/typo auth_type=hba",
        "client_tls_key_file=TOP/typo client_tls_sslmode=require",
        "server_tls_ca_file=TOP/typo",
    ],
)
def test_a_missing_file_is_refused_before_it_is_written(tmp_path: Path, settings: str) -> None:
    apply(tmp_path, "auth_file=TOP/userlist.txt")
    before = (tmp_path / "pgbouncer.ini").read_text()
    with pytest.raises(RenderError) as refusal:
        apply(tmp_path, settings)
    assert f"{settings.partition('=')[0]} names no file" in public_part(str(refusal.value))
    assert (tmp_path / "pgbouncer.ini").read_text() == before


@pytest.mark.parametrize(
    "settings",
    [
        "auth_file=TOP/agent.toml",
        "auth_file=relative.txt",
        "auth_hba_file=TOP/later auth_type=md5",
        "client_tls_key_file=TOP/later",
        "server_tls_ca_file=TOP/later server_tls_sslmode=disable",
    ],
)
def test_a_file_that_exists_or_is_not_read_passes(tmp_path: Path, settings: str) -> None:
    apply(tmp_path, settings)
    assert settings.partition("=")[0] in (tmp_path / "pgbouncer.ini").read_text()


def test_a_file_that_was_missing_before_stops_no_other_change(tmp_path: Path) -> None:
    apply(tmp_path, "auth_file=TOP/typo", force=True)
    apply(tmp_path, "auth_file=TOP/typo pool_mode=session")
    assert "pool_mode" in (tmp_path / "pgbouncer.ini").read_text()


def targets_of(keys: dict[str, str], *others: str) -> list[Target]:
    templates = tuple(Template(f"database:{name}.j2", f"/{name}") for name in ("pgbouncer.ini", *others))
    resource = resource_of("database", templates=templates)
    files = {"/pgbouncer.ini": rendered("database", resource, keys, "pgbouncer.ini.j2").encode()}
    found: list[Target] = plugin_module("database").agent_targets(resource, files, snapshot_of(keys))
    return found


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("pool_mode=session", {"tls": "prefer"}),
        ("server_tls_sslmode=verify-full", {"tls": "verify-full"}),
        ("server_tls_sslmode=verify-ca server_tls_ca_file=/ca", {"tls": "verify-ca", "ca": "/ca"}),
        ("server_tls_sslmode=require server_tls_ca_file=/ca", {"tls": "require"}),
        ("server_tls_sslmode=disable", {"tls": "disable"}),
        (
            "server_tls_cert_file=/c server_tls_key_file=/k",
            {"tls": "prefer", "certificate": "/c", "key": "/k"},
        ),
    ],
)
def test_the_probe_has_the_tls_of_the_pool(settings: str, expected: dict[str, str]) -> None:
    (target,) = targets_of(keys_of(settings), "userlist.txt")
    assert {it: target.settings[it] for it in target.settings.keys() - {"engine", "reader"}} == expected
    assert target.login and target.name == "database main"


def test_a_file_of_an_application_beside_the_pool_keeps_its_own_probe() -> None:
    targets = targets_of(keys_of("server_tls_sslmode=require"), "env")
    assert [each.settings["tls"] for each in targets] == ["prefer", "require"]
    assert len({each.name for each in targets}) == 2


@pytest.mark.skipif(not postgres.available(), reason="PostgreSQL, psql or pgbouncer is not installed")
def test_the_console_of_the_manuals_pool_answers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme, pool, (port,) = Readme("database"), plugin_module("database").pool, free_ports(1)
    monkeypatch.setattr("etcd_agent.render.renderer.owner_ids", lambda template: (None, None))
    files = readme.render(tmp_path, monkeypatch)
    example = readme.text.partition("A pool whose clients keep")[2]
    conninfo, passfile = (re.findall(rf'(?m)^{it} *= "(.*)"', example)[0] for it in ("pgbouncer", "passfile"))
    (password,) = shlex.split(re.findall(rf"echo (.*) > {passfile}", example)[0])
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as folder:

        def moved(text: str) -> str:
            return re.sub("/etc/pgbouncer|/run/postgresql", folder, text).replace("6432", str(port))

        ini = moved(files["/etc/pgbouncer/pgbouncer.ini"])
        ini = ini.replace("[pgbouncer]", f"[pgbouncer]\nlisten_port = {port}")
        write_tree(Path(folder), {"ini": ini, "userlist.txt": files["/etc/pgbouncer/userlist.txt"]})
        postgres.give(Path(folder))
        (tmp_path / "passfile").write_text(moved(password))
        (tmp_path / "passfile").chmod(0o600)
        console = pool.Console(shutil.which("psql"), moved(conninfo), str(tmp_path / "passfile"))
        process = postgres.Pgbouncer(Path(folder, "ini"), tmp_path / "log")
        try:
            wait_until(lambda: pool.held(console, 10), (tmp_path / "log").read_text)
        finally:
            process.stop()
