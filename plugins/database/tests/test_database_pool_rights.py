"""No change lets the user of one database into another entry of a pool."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_agent import RenderError
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import public_part
from tests.plugin_support import snapshot_of
from tests.unit.agent.support import write_tree

INI, USERS, HBA = "pgbouncer.ini", "userlist.txt", "pgbouncer.hba"
OPEN = "the user of /databases/main can use the entry reports"


def entry(user: str, host: str = "db1", **more: str) -> str:
    return json.dumps({"host": host, "user": user, "password": f"secret of {user}", **more})


MAIN, REPORTS = {"/databases/main": entry("writer")}, {"/databases/reports": entry("reader")}


class Host:
    def __init__(self, folder: Path, *templates: str) -> None:
        resource = '[resource]\nkeys = ["/"]\n[probe]\nenabled = false\n[plugins.database]\n'
        for name in templates:
            resource += f'[[template]]\nsrc = "database:{name}.j2"\ndest = "{folder}/{name}"\n'
            resource += 'mode = "0600"\nsensitive = true\n'
        write_tree(folder, {"agent.toml": f'state_dir = "{folder}/state"\n', "conf.d/db.toml": resource})
        self.folder, self.config = folder, load(str(folder / "agent.toml"))

    def apply(self, keys: dict[str, str], *, force: bool = False) -> str:
        """Return the warnings."""
        applier = applier_of(self.config)
        try:
            outcome = applier.run(self.config.resources[0], snapshot_of(keys), force=force)
        finally:
            applier.stop()
        return "\n".join(outcome.findings.warnings)

    def text(self, name: str) -> str:
        return (self.folder / name).read_text()


@pytest.mark.parametrize(
    ("templates", "more"),
    [
        ((INI,), {}),
        ((INI, USERS), {}),
        ((INI, USERS), {"/clients/writer": "own"}),
        ((INI, USERS), {"/clients/web": "own", "/pgbouncer/auth_type": "any"}),
        ((INI, USERS), {"/clients/web": "own", "/pgbouncer/auth_user": "lookup"}),
        ((INI, USERS, HBA), {"/pgbouncer/auth_type": "md5"}),
        ((INI, USERS, HBA), {"/pgbouncer/pool_mode": "session"}),
    ],
)
def test_a_second_user_is_refused(tmp_path: Path, templates: tuple[str, ...], more: dict[str, str]) -> None:
    host = Host(tmp_path, *templates)
    for _ in ("the first files", "a change"):
        with pytest.raises(RenderError) as refusal:
            host.apply(MAIN | REPORTS | more)
        assert OPEN in public_part(str(refusal.value)) and "auth_type = hba" in str(refusal.value)
        host.apply(MAIN | more)
    assert "reports" not in host.text(INI)


@pytest.mark.parametrize(
    ("templates", "keys"),
    [
        ((INI, USERS), {"/databases/reports": entry("writer", "db2")}),
        ((INI, USERS), {"/databases/reports": json.dumps({"host": "db2"})}),
        ((INI, USERS, HBA), REPORTS),
        ((INI, USERS, HBA), REPORTS | {"/pgbouncer/auth_type": "hba"}),
        ((INI, USERS), REPORTS | {"/pgbouncer/auth_type": "hba"}),
    ],
)
def test_entries_that_lend_no_rights_pass(
    tmp_path: Path, templates: tuple[str, ...], keys: dict[str, str]
) -> None:
    assert not Host(tmp_path, *templates).apply(MAIN | keys)


def test_clients_with_names_of_their_own_may_use_every_entry(tmp_path: Path) -> None:
    host, keys = Host(tmp_path, INI, USERS), MAIN | REPORTS | {"/clients/web": "own"}
    assert "each user below /clients can use every entry" in host.apply(keys)
    assert not host.apply(keys)
    with pytest.raises(RenderError, match=OPEN):
        host.apply(keys | {"/clients/writer": "own"})


def test_a_key_below_clients_keeps_a_user_out_of_the_other_entries(tmp_path: Path) -> None:
    host = Host(tmp_path, INI, USERS, HBA)
    host.apply(MAIN | REPORTS | {"/clients/reader": "own"})
    assert 'local "main" "reader" reject' in host.text(HBA)


def test_the_hba_lines_cannot_close_the_fallback(tmp_path: Path) -> None:
    with pytest.raises(RenderError, match="a key of its own"):
        Host(tmp_path, INI, USERS, HBA).apply(REPORTS | {"/databases/*": entry("writer")})


def test_hba_cannot_be_turned_off(tmp_path: Path) -> None:
    host = Host(tmp_path, INI, USERS, HBA)
    host.apply(MAIN | REPORTS | {"/pgbouncer/auth_type": "hba"})
    with pytest.raises(RenderError, match=OPEN):
        host.apply(MAIN | REPORTS | {"/pgbouncer/auth_type": "md5"})


def test_a_pool_that_is_open_already_follows_a_failover_by_hand(tmp_path: Path) -> None:
    host = Host(tmp_path, INI, USERS)
    host.apply(MAIN | REPORTS, force=True)
    assert OPEN in host.apply({"/databases/main": entry("writer", "db2")} | REPORTS)
    assert "host=db2" in host.text(INI)


@pytest.mark.parametrize(
    ("change", "opened"),
    [
        ({"/databases/archive": entry("reader")}, "/databases/archive can use the entry main"),
        ({"/databases/main": entry("owner")}, "/databases/main can use the entry reports"),
        ({"/databases/reports": entry("reader", database="payroll")}, OPEN),
    ],
)
def test_a_pool_that_is_open_already_lends_no_further_rights(
    tmp_path: Path, change: dict[str, str], opened: str
) -> None:
    host = Host(tmp_path, INI, USERS)
    host.apply(MAIN | REPORTS, force=True)
    before = host.text(INI)
    with pytest.raises(RenderError, match=opened):
        host.apply(MAIN | REPORTS | change)
    assert host.text(INI) == before
