"""No change takes the agent's login to pgbouncer's console away, and a lost login can be restored."""

from __future__ import annotations

import base64
import hashlib
import hmac
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from etcd_agent import RenderError
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import public_part
from tests import postgres
from tests.plugin_support import plugin_module, snapshot_of
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

PASSWORD = 'it:s "mine"'
MD5 = "md5" + hashlib.md5(f"{PASSWORD}admin".encode(), usedforsecurity=False).hexdigest()
Changes = Mapping[str, str | None]


def scram(password: str) -> str:
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4096)
    client, server = (hmac.digest(salted, each, "sha256") for each in (b"Client Key", b"Server Key"))
    parts = (base64.b64encode(each).decode() for each in (b"salt", hashlib.sha256(client).digest(), server))
    return "SCRAM-SHA-256$4096:{}${}:{}".format(*parts)


class Pool:
    """The manual's pool, with a real pgbouncer. In a value, TOP stands for the folder."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.host, self.user = folder, str(folder), "admin"
        (self.port,) = free_ports(1)
        self.process: postgres.Pgbouncer | None = None
        self.keys: dict[str, str | None] = {
            "listen_addr": "127.0.0.1", "listen_port": str(self.port), "auth_type": "scram-sha-256",
            "auth_file": "TOP/userlist.txt", "admin_users": "admin", "/clients/admin": PASSWORD,
            "/clients/web": "web", "/databases/app": '{"host": "127.0.0.1", "port": 1}',
        }  # fmt: skip
        self.log_in_as("admin", PASSWORD.replace(":", r"\:"))
        hba = "local all web md5\nlocal pgbouncer admin reject\n", "# all\nlocal all all scram-sha-256\n"
        write_tree(folder, {"closed": hba[0], "open": hba[1], "others": '"web" "web"\n'})

    def log_in_as(self, user: str, password: str) -> None:
        self.user = user
        (self.folder / "passfile").write_text(f"*:*:*:other:no\n*:{self.port}:pgbouncer:{user}:{password}\n")
        (self.folder / "passfile").chmod(0o600)

    def apply(self, changes: Changes) -> None:
        folder, self.conninfo = self.folder, f"host={self.host} port={self.port} user={self.user}"
        self.conninfo += " dbname=pgbouncer"
        resource = '[resource]\nkeys = ["/"]\n[probe]\nenabled = false\n[plugins.database]\n'
        resource += f'pgbouncer = "{self.conninfo}"\npassfile = "{folder}/passfile"\n'
        resource += f'psql = "{shutil.which("psql")}"\nextra."/pgbouncer" = "unix_socket_dir = {folder}"\n'
        for name in ("pgbouncer.ini", "userlist.txt"):
            resource += f'[[template]]\nsrc = "database:{name}.j2"\ndest = "{folder}/{name}"\n'
            resource += f'mode = "0640"\nsensitive = true\ngroup = "{folder.group()}"\n'
        write_tree(folder, {"agent.toml": f'state_dir = "{folder}/state"\n', "conf.d/db.toml": resource})
        keys = {
            key if key.startswith("/") else f"/pgbouncer/{key}": value.replace("TOP", str(folder))
            for key, value in {**self.keys, **changes}.items()
            if value is not None
        }
        config = load(str(folder / "agent.toml"))
        applier = applier_of(config)
        try:
            applier.run(config.resources[0], snapshot_of(keys))
        finally:
            applier.stop()
        self.keys |= changes

    def start(self, changes: Changes) -> None:
        self.apply(changes)
        log = self.folder / "log"
        self.process = postgres.Pgbouncer(self.folder / "pgbouncer.ini", log)
        wait_until(lambda: "process up" in log.read_text(), log.read_text)

    def files(self) -> list[str]:
        return [(self.folder / name).read_text() for name in ("pgbouncer.ini", "userlist.txt")]

    def is_in_force(self) -> bool:
        pool = plugin_module("database.pool")
        console = pool.Console(shutil.which("psql"), self.conninfo, f"{self.folder}/passfile")
        return pool.held(console, 10).marker in self.files()[0]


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
            if made.process is not None:
                made.process.stop()


@pytest.mark.parametrize(
    ("host", "changes", "reason"),
    [
        ("", {"admin_users": "admn"}, "admin_users"),
        ("", {"admin_users": None, "stats_users": "admin"}, "admin_users"),
        ("", {"/clients/admin": "new"}, "second user"),
        ("", {"/clients/admin": scram("new")}, "second user"),
        ("", {"/clients/admin": MD5}, "MD5"),
        ("", {"/clients/admin": None}, "list of users"),
        ("", {"auth_file": "TOP/others"}, "list of users"),
        ("", {"auth_file": None}, "list of users"),
        ("", {"auth_type": "hba", "auth_hba_file": "TOP/closed"}, "auth_hba_file"),
        ("", {"auth_type": "cert"}, "TLS"),
        ("", {"listen_port": None}, "listen_port"),
        ("127.0.0.1", {"listen_addr": "127.0.0.2"}, "listen_addr"),
    ],
)
def test_a_lockout_is_refused_before_it_is_written(
    pool: Pool, host: str, changes: Changes, reason: str
) -> None:
    pool.host = host or pool.host
    pool.start({})
    before = pool.files()
    with pytest.raises(RenderError) as refusal:
        pool.apply(changes)
    assert reason in public_part(str(refusal.value))
    assert pool.files() == before and pool.is_in_force()


def test_changes_that_keep_the_login_are_loaded(pool: Pool) -> None:
    pool.start({})
    steps: list[Changes] = [
        {"admin_users": "ann,admin , bob"},
        {"/clients/web": "next"},
        {"/clients/admin": scram(PASSWORD)},
        {"auth_type": "hba", "auth_hba_file": "TOP/open"},
        {"auth_type": "md5", "/clients/admin": MD5},
        {"auth_type": "trust", "/clients/admin": "unused"},
    ]
    for changes in steps:
        before = pool.files()
        pool.apply(changes)
        assert pool.files() != before and pool.is_in_force()


def test_the_login_is_rotated_with_a_second_user(pool: Pool) -> None:
    pool.start({})
    pool.apply({"/clients/admin2": "new", "admin_users": "admin, admin2"})
    pool.log_in_as("admin2", "new")
    pool.apply({"/clients/admin": None, "admin_users": "admin2"})
    assert pool.is_in_force() and '"admin"' not in pool.files()[1]


def test_a_change_is_no_success_while_the_console_rejects_the_login(
    pool: Pool, caplog: pytest.LogCaptureFixture
) -> None:
    pool.start({})
    before = pool.files()
    pool.host = "127.0.0.1"
    pool.log_in_as("admin", "wrong")
    pool.apply({"pool_mode": "transaction"})
    assert "rolled back" in caplog.text and "systemctl reload pgbouncer" in caplog.text
    assert pool.files() == before


def test_a_correction_is_loaded_although_the_console_rejects_the_login(pool: Pool) -> None:
    pool.start({"admin_users": "admn"})
    pool.apply({"admin_users": "admin"})
    assert pool.is_in_force()
    pool.log_in_as("admin", "new")
    pool.apply({"/clients/admin": "new"})
    assert pool.is_in_force()
