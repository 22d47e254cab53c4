"""`etcd-pyctl auth`, `user` and `role` with servers that have users."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from etcd_client import Client
from etcd_common.display.streams import ask_password
from tests.ctl import Done, run_ctl
from tests.servers import Server, available_servers, start_server

KINDS = available_servers()


class Ctl:
    """The program, as root as soon as `user` is set."""

    def __init__(self, server: Server, folder: Path) -> None:
        self.folder = folder
        self.user: str | None = None
        self.url = server.url

    def run(self, *arguments: str, stdin: str = "", terminal: bool = False) -> Done:
        user = ["--user", self.user] if self.user else []
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(self.folder)
            return run_ctl(self.url, *user, *arguments, stdin=stdin.encode(), terminal=terminal)

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        done = self.run(*arguments, stdin=stdin)
        assert (done.returncode, done.stderr) == (0, ""), done
        return done.stdout

    def refused(self, *arguments: str, status: int = 1) -> str:
        done = self.run(*arguments)
        assert (done.returncode, done.stderr.count("\n")) == (status, 1), done
        return done.stderr


@pytest.fixture(params=KINDS)
def ctl(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Ctl]:
    """A server with the user root, authentication switched on."""
    server = start_server(request.param, tmp_path)
    try:
        made = Ctl(server, tmp_path)
        assert "root user does not exist" in made.refused("auth", "enable")
        assert made("user", "add", "root:secret") == "User root created\n"
        assert made("auth", "enable") == "Authentication Enabled\n"
        made.user = "root:secret"
        yield made
    finally:
        server.stop()


def test_a_password_is_asked_for_twice() -> None:
    @click.command()
    def ask() -> None:
        click.echo(f"got {ask_password('app')}")

    done = CliRunner().invoke(ask, input="one\ntwo\none\none\n")
    assert done.exit_code == 0 and done.output.endswith("got one\n")
    assert "Password of app: " in done.output and "one" not in done.output.removesuffix("got one\n")


def test_users_and_roles_in_etcdctls_words(ctl: Ctl) -> None:
    assert ctl("user", "get", "root") == "User: root\nRoles: root\n"
    assert ctl("role", "add", "reader") == "Role reader created\n"
    assert ctl("role", "grant-permission", "reader", "read", "--prefix", "/app/") == "Role reader updated\n"
    assert ctl("role", "grant-permission", "reader", "readwrite", "/motd") == "Role reader updated\n"
    assert (
        ctl("role", "get", "reader")
        == "Role reader\nKV Read:\n\t[/app/, /app0) (prefix /app/)\n\t/motd\nKV Write:\n\t/motd\n"
    )
    assert "│  readwrite │        /motd │" in ctl("role", "get", "reader", "-w", "table")
    assert (
        ctl("role", "get", "root") == "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n"
    )
    assert ctl("user", "add", "app", "--interactive=false", stdin="one\n") == "User app created\n"
    assert ctl("user", "grant-role", "app", "reader") == "Role reader is granted to user app\n"
    assert ctl("user", "get", "app", "--detail").startswith("User: app\n\nRole reader\nKV Read:\n")
    assert json.loads(ctl("user", "list", "-w", "json"))["users"] == ["app", "root"]
    assert ctl("role", "list") == "reader\nroot\n"
    assert ctl("user", "passwd", "app", "--interactive=false", stdin="two\n") == "Password updated\n"
    root, ctl.user = ctl.user, "app:two"
    assert ctl("put", "/motd", "hello") == "OK\n"
    assert "permission denied" in ctl.refused("put", "/app/a", "1")
    ctl.user = root
    revoked = ctl("role", "revoke-permission", "reader", "--prefix", "/app/")
    assert revoked == "Permission of range [/app/, /app0) is revoked from role reader\n"
    assert ctl("user", "revoke-role", "app", "reader") == "Role reader is revoked from user app\n"
    assert ctl("user", "delete", "app") == "User app deleted\n"
    assert ctl("role", "delete", "reader") == "Role reader deleted\n"
    assert "role name not found" in ctl.refused("role", "get", "reader")
    assert ctl("user", "add", "--no-password", "cn") == "User cn created\n"
    assert ctl("auth", "disable") == "Authentication Disabled\n"


def test_a_token_replaces_name_and_password(ctl: Ctl) -> None:
    with Client(ctl.url) as client:
        found = client._session.call(
            "/v3/auth/authenticate", {"name": "root", "password": "secret"}, repeatable=True
        )
    ctl.user = None
    assert ctl("--auth-jwt-token", found["token"], "role", "list") == "root\n"
    assert "invalid auth token" in ctl.refused("--auth-jwt-token", "nonsense", "role", "list")


def test_what_a_user_can_do_and_why(ctl: Ctl) -> None:
    ctl("role", "add", "app")
    ctl("role", "add", "half")
    ctl("role", "grant-permission", "app", "readwrite", "--prefix", "/app/")
    ctl("role", "grant-permission", "half", "read", "/a", "/app/")
    ctl("user", "add", "app:x")
    assert ctl.run("auth", "can", "app", "read", "/app/db").stdout == "no: user app has no role\n"
    ctl("user", "grant-role", "app", "app")
    ctl("user", "grant-role", "app", "half")
    assert ctl("auth", "can", "app", "write", "/app/db") == "yes: role app grants readwrite prefix /app/\n"
    assert (
        ctl("auth", "can", "root", "write", "--prefix", "") == "yes: role root grants readwrite every key\n"
    )
    denied = ctl.run("auth", "can", "app", "write", "/a")
    assert (denied.returncode, denied.stdout) == (
        1,
        "no: none of the roles of user app grants write on /a: app, half\n",
    )
    assert ctl.run("auth", "can", "app", "read", "--prefix", "/a").stdout == (
        "no: nothing grants read on /app0; readwrite prefix /app/ ends before it\n"
    )
    assert "user name not found" in ctl.refused("auth", "can", "stranger", "read", "/a")


def test_users_and_roles_from_a_file(ctl: Ctl) -> None:
    file = ctl.folder / "access.toml"
    ctl("role", "add", "old")
    file.write_text(
        '[roles.app]\nreadwrite = [{ prefix = "/app/" }]\n'
        '[users.app]\nroles = ["app"]\npassword_file = "password"\n[users.cn]\nno_password = true\n'
    )
    added = "+ role app\n+ role app: readwrite prefix /app/\n+ user app\n+ user app: role app\n+ user cn\n"
    expected = f"{added}- role old\n"
    assert ctl("auth", "apply", "access.toml", "--dry-run") == expected
    assert "expected --yes or --dry-run" in ctl.refused("auth", "apply", "access.toml", status=128)
    assert "password_file password: cannot be read" in ctl.refused("auth", "apply", "access.toml", "--yes")
    assert ctl("role", "list") == "old\nroot\n", "nothing is changed before everything is known"
    (ctl.folder / "password").write_text("x\n")
    declined = ctl.run("auth", "apply", "access.toml", stdin="n\n", terminal=True)
    assert declined.returncode == 130 and "Make these 6 changes? [y/N]" in declined.stdout
    assert ctl("role", "list") == "old\nroot\n"
    assert ctl("auth", "apply", "access.toml", "--yes") == f"{expected}6 changes made\n"
    exported = ctl("auth", "export")
    file.write_text(exported)
    assert ctl("auth", "apply", "access.toml") == "users and roles are as in the file\n"
    ctl.user = "app:x"
    assert ctl("put", "/app/a", "1") == "OK\n"
    ctl.user = "root:secret"
    file.write_text("[roles.a]\nread = 1\n")
    assert "access.toml: roles.a.read: expected a list" in ctl.refused("auth", "apply", "access.toml")


def test_the_status(ctl: Ctl) -> None:
    done = ctl.run("auth", "status")
    if done.returncode:  # etcd 3.4 does not have it
        assert (done.returncode, done.stderr.count("\n")) == (1, 1) and "no such call" in done.stderr
        return
    assert done.stdout.startswith("Authentication Status: true\nAuthRevision: ")
    ctl("auth", "disable")
    ctl.user = None
    assert "enabled" not in json.loads(ctl("auth", "status", "-w", "json"))
    assert "authentication is off" in ctl.run("auth", "can", "root", "read", "/a").stderr
