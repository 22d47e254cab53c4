"""``init`` with a target that exists, or that another user must read."""

from __future__ import annotations

import grp
import os
import pwd
import tomllib
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from etcd_agent.adopt import existing_file, readers
from etcd_agent.apply.applier import snapshot_with
from etcd_agent.cli import terminal
from etcd_agent.config import agent_file
from etcd_agent.daemon.passes import applier_of
from etcd_agent.model.results import NO_KEYS, FileState
from etcd_client._tools.secrets import Secrets
from tests.servers import free_ports
from tests.unit.agent.command import run
from tests.unit.agent.live import MemoryStore
from tests.unit.agent.test_init import files_in

DSN = "postgresql://shop:{}@127.0.0.1:1/shop"
OTHER = pwd.getpwnam("daemon")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


class Host:
    """An agent's folder, a store in memory with one database, and a systemd with one unit."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.store = MemoryStore()
        self.store.put({"/app/databases/main": DSN.format("first")})
        self.unit = {"User": ""}
        monkeypatch.setattr("etcd_agent.cli.init.store_of", lambda _: nullcontext(self.store))
        monkeypatch.setattr("etcd_agent.operations.previews.declared_secrets", lambda _: Secrets({}))
        monkeypatch.setattr("etcd_agent.systemd.units.show", lambda *_: self.unit)

    def file(self, name: str, text: str, mode: int = 0o600) -> Path:
        (path := self.folder / name).write_text(text)
        path.chmod(mode)
        return path

    def init(self, plugin: str, target: Path, *options: str, answers: str = "") -> tuple[int, str]:
        command = ("--config", f"{self.folder}/etc/agent.toml", "init", "--plugin", plugin)
        status, *said = run(*command, "--target", str(target), *options, answers=answers)
        return status, "".join(said)

    def template(self) -> Any:
        return tomllib.loads((self.folder / "etc/conf.d/database.toml").read_text())["template"][0]

    def apply(self, password: str) -> None:
        """Apply a password, without a database to try it on."""
        path = self.folder / "etc/conf.d/database.toml"
        text = path.read_text()
        path.write_text(text.replace("\n[probe]\n", "\n").replace("\ncompare = true\n", "\n"))
        config = agent_file.load(f"{self.folder}/etc/agent.toml")
        path.write_text(text)
        keys = snapshot_with(NO_KEYS, {"/app/databases/main": DSN.format(password).encode()})
        applier_of(config).run(config.resources[0], keys)


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("name", "old"),
    [
        ("shop.env", "DATABASE_URL=old"),
        ("db.properties", "url=old"),
        ("application.properties", "spring.datasource.url = old"),
    ],
)
def test_the_other_lines_stay_and_a_copy_lasts(host: Host, name: str, old: str) -> None:
    target = host.file(name, before := f"SECRET_KEY=only\n{old}\n")
    status, said = host.init("database", target, "--no-plan")
    assert status == 0 and "warning" not in said, said
    host.apply("first")
    target.write_text(target.read_text() + "LATER=1\n")
    host.apply("second")
    text = target.read_text()
    assert text.startswith("SECRET_KEY=only\n") and text.endswith("\nLATER=1\n")
    assert "second" in text and "first" not in text and "old" not in text
    (copy,) = (path for path in (host.folder / "etc/originals").rglob("*") if path.is_file())
    assert (copy.read_text(), copy.stat().st_mode & 0o777) == (before, 0o600) and str(copy) in said
    files = files_in(host.folder / "etc")
    assert host.init("database", target, "--no-plan")[0] == 0 and files_in(host.folder / "etc") == files


def test_a_script_can_repeat_the_init_of_an_earlier_release(host: Host) -> None:
    target = host.folder / "shop.env"
    assert host.init("database", target, "--no-plan")[0] == 0
    path = host.folder / "etc/conf.d/database.toml"
    lines = (
        line
        for line in path.read_text().splitlines(keepends=True)
        if not line.startswith(("#", "[probe]", "compare"))
    )
    path.write_text(earlier := "".join(lines))
    host.file("shop.env", "DATABASE_URL=a\n")
    assert host.init("database", target, "--no-plan")[0] == 0 and path.read_text() == earlier
    assert host.init("database", target, "--no-plan", "--prefix", "/other")[0] == 1


def test_losses_are_named_and_only_a_person_is_asked(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    host.store.put({"/shop/port": "81"})
    target = host.file("a.yaml", "# note\nport: 80\ntoken: swordfish\n")
    options = ("--prefix", "/shop")
    with monkeypatch.context() as patch:
        patch.setattr(terminal, "is_interactive", lambda: True)
        for answers in ("n\n", ""):
            assert host.init("files", target, *options, answers=answers)[0] != 0
            assert os.listdir(host.folder) == ["a.yaml"]
        assert host.init("files", target, *options, answers="y\n")[0] == 0
        assert host.init("files", target, *options, "--yes")[0] == 0
    status, said = host.init("files", target, *options)
    assert status == 0 and "no key gives this part of it: token\n" in said
    assert "this part of it: port, token\n" in host.init("files", target, *options, "--no-plan")[1]


@pytest.mark.parametrize(
    ("old", "lost"),
    [
        ('{"kept": 1, "a": {"b": "c"}}', "a, b"),
        ("export A=1\n  'b' => 2,\n}\nkept = 3", "A, b"),
        ("db:5432:*:user:swordfish\nc3dvcmRmaXNo==\nc3dvcmQ=", "3 lines"),
        ("\n# note\nkept: 2\n", ""),
    ],
)
def test_no_value_is_among_the_losses(old: str, lost: str) -> None:
    assert existing_file.losses(old.encode(), b"kept: 1\n") == lost


@needs_root
@pytest.mark.parametrize(("is_owner", "mode"), [(True, 0o600), (True, 0o644), (False, 0o640)])
def test_the_file_stays_with_its_application(host: Host, is_owner: bool, mode: int) -> None:
    target = host.file("database.yml", "production:\n  host: a\n", mode)
    os.chown(target, uid := OTHER.pw_uid if is_owner else 0, OTHER.pw_gid)
    status, said = host.init("database", target, "--no-plan")
    assert status == 0 and ("no longer be readable by all" in said) == (mode == 0o644)
    for password in ("first", "second"):
        host.apply(password)
        now = target.stat()
        assert (now.st_uid, now.st_gid, now.st_mode & 0o777) == (uid, OTHER.pw_gid, mode & 0o770)
    assert "second" in target.read_text()


@needs_root
def test_a_file_that_anybody_could_have_made_gives_no_owner(host: Host) -> None:
    os.chown(target := host.file("a.env", "A=1\n"), OTHER.pw_uid, OTHER.pw_gid)
    host.folder.chmod(0o1777)
    assert host.init("database", target, "--no-plan")[0] == 0 and "owner" not in host.template()


@needs_root
@pytest.mark.parametrize(
    ("mode", "is_read_by_systemd", "gets_group"),
    [(None, False, True), (0o644, False, True), (0o600, False, False), (0o644, True, False)],
)
def test_the_user_of_the_unit_can_read_the_file(
    host: Host, mode: int | None, is_read_by_systemd: bool, gets_group: bool
) -> None:
    target = host.file("a.env", "A=1\n", mode) if mode else host.folder / "a.env"
    host.unit = {
        "User": OTHER.pw_name,
        "EnvironmentFiles": f"{target} (ignore_errors=no)" * is_read_by_systemd,
    }
    host.folder.chmod(0o700)
    status, said = host.init("database", target, "--no-plan", "--reload", "shop")
    assert status == 0 and ("may not enter" in said) != is_read_by_systemd
    assert host.template().get("group") == (grp.getgrgid(OTHER.pw_gid).gr_name if gets_group else None)


@pytest.mark.parametrize(("uid", "gid", "may_read"), [(7, 0, True), (0, 9, True), (0, 0, False)])
def test_a_mode_that_locks_the_user_out_is_named(uid: int, gid: int, may_read: bool) -> None:
    reader = readers.Reader("shop", "shop", 7, 8, frozenset((8, 9)), has_own_group=True)
    obstacle = readers.obstacle(reader, "/no-such-file", FileState(b"", 0o640, uid, gid))
    assert obstacle == ("" if may_read else "the file gets owner root:root and mode 0640")


@pytest.mark.parametrize("plugin", ["files", "nginx"])
def test_a_health_url_is_written_and_tried(host: Host, plugin: str) -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}/up"
    status, said = host.init(plugin, host.folder / "a.json", "--no-plan", "--health-url", url)
    assert status == 0 and f"{url}: no answer" in said
    assert agent_file.load(f"{host.folder}/etc/agent.toml").resources[0].health.http == url


@pytest.fixture
def strict_umask() -> Iterator[None]:
    before = os.umask(0o077)
    yield
    os.umask(before)


@pytest.mark.usefixtures("strict_umask")
def test_other_users_can_enter_a_new_folder_under_a_strict_umask(host: Host) -> None:
    assert host.init("files", host.folder / "a/b/c.json", "--no-plan")[0] == 0
    assert [(host.folder / name).stat().st_mode & 0o777 for name in ("a", "a/b")] == [0o755, 0o755]


def test_the_other_lines_outlast_the_setting_that_keeps_them(host: Host) -> None:
    target = host.file("shop.env", "SECRET_KEY=only\nDATABASE_URL=old\n")
    assert host.init("database", target, "--no-plan")[0] == 0
    host.apply("first")
    path = host.folder / "etc/conf.d/database.toml"
    path.write_text(path.read_text().replace("keep_other_lines = true", ""))
    host.apply("second")
    assert target.read_text().startswith("SECRET_KEY=only\n") and "second" in target.read_text()
    target.write_text(target.read_text().removeprefix("SECRET_KEY=only\n"))
    host.apply("third")
    assert "BEGIN" not in target.read_text() and "third" in target.read_text()
