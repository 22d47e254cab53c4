"""One ``init`` for an application's settings, its sealed DSN and its registration, with a real store."""

from __future__ import annotations

import shlex
import stat
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from etcd_agent.config import agent_file
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, ops
from tests import markdown
from tests.servers import Server, start_server
from tests.unit.agent.command import run
from tests.unit.agent.test_init import files_in

PAGE = markdown.read("docs/how-to/application.md")
DSN = "postgresql://shop:{}@127.0.0.1:1/shop"
DATABASE = "/shop/databases/main"


class Host:
    """An agent's folder, and the folder of the application's files."""

    def __init__(self, folder: Path, store: Server) -> None:
        self.folder, self.store = folder, store
        self.settings, self.login = folder / "shop/settings.yaml", folder / "shop/database.env"
        self.resource_file = folder / "agent/conf.d/files.toml"
        self.settings.parent.mkdir()

    def agent(self, *words: str) -> tuple[int, str]:
        status, *said = run("--config", f"{self.folder}/agent/agent.toml", *words)
        return status, "".join(said)

    def init(self, *options: str) -> tuple[int, str]:
        files = ("--target", str(self.settings), "--database-target", str(self.login))
        common = ("--store", self.store.url, "--plugin", "files", "--prefix", "/shop")
        return self.agent("init", *common, *files, *options)

    def config(self) -> AgentConfig:
        return agent_file.load(f"{self.folder}/agent/agent.toml")

    def count_reloads(self) -> None:
        """Let each reload note the files that it finds. There is no database to log in to."""
        command = f"cat {self.settings} {self.login} >>{self.folder}/loaded; echo --- >>{self.folder}/loaded"
        settings = {"reload.cmd": command, "probe.enabled": False}
        self.resource_file.write_text(with_settings(self.resource_file.read_text(), settings, ""))
        path = self.folder / "agent/agent.toml"
        path.write_text(with_settings(path.read_text(), {"runtime_dir": f"{self.folder}/run"}, ""))

    def loaded(self) -> list[str]:
        return (self.folder / "loaded").read_text().split("---\n")[:-1]


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = start_server("etcd-py", tmp_path_factory.mktemp("store"))
    try:
        yield server
    finally:
        server.stop()


@pytest.fixture
def client(store: Server) -> Iterator[Client]:
    with Client(store.url) as made:
        made.delete_prefix("/")
        made.put("/shop/rate", "20")
        made.put(DATABASE, DSN.format("first-password"))
        yield made


@pytest.fixture
def host(tmp_path: Path, store: Server, client: Client, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr("etcd_agent.systemd.units.show", lambda *_: {"User": ""})
    monkeypatch.setattr("etcd_agent.cli.init.http_problem", lambda *_: None)
    return Host(tmp_path, store)


def test_a_change_of_both_files_is_one_reload(host: Host, client: Client) -> None:
    assert host.init("--no-plan")[0] == 0
    host.count_reloads()
    assert host.agent("once")[0] == 0
    client.txn(success=[ops.put("/shop/rate", "50"), ops.put(DATABASE, DSN.format("second-password"))])
    assert host.agent("once")[0] == 0
    _, second = host.loaded()
    assert "rate: 50" in second and "second-password" in second
    assert yaml.safe_load(host.settings.read_text()) == {"rate": 50}
    assert not host.login.stat().st_mode & stat.S_IROTH and host.settings.stat().st_mode & stat.S_IROTH


def test_the_command_of_the_guide(host: Host) -> None:
    (command,) = (each.text for each in markdown.blocks(markdown.section(PAGE, "3. Set up each host")))
    command = command[command.index("$ etcd-py-agent init") :].replace("\\\n", " ").partition("\n")[0]
    words = shlex.split(command.replace("/etc/shop", f"{host.folder}/shop").replace("--start", "--no-plan"))
    status, said = host.agent(*words[2:])
    assert status == 0 and "warning" not in said, said
    config = host.config()
    (resource,), (service,) = config.resources, config.services
    assert [each.src for each in resource.templates] == ["files:yaml.j2", "database:env.j2"]
    assert (resource.reload.unit, resource.reload.action) == ("shop.service", "restart")
    assert (service.key, service.unit) == (f"/services/shop/{config.host_id}", "shop.service")
    assert (service.address, service.check.http) == (f"{config.host_id}:8080", resource.health.http)
    written = files_in(host.folder)
    assert "CAP_SETUID" in written["agent/etcd-py-agent.service.d/shop.conf"]
    assert host.agent(*words[2:])[0] == 0 and files_in(host.folder) == written


def test_a_new_dsn_is_probed_as_in_a_resource_of_its_own(host: Host) -> None:
    assert host.init("--no-plan")[0] == 0
    host.count_reloads()
    host.resource_file.write_text(with_settings(host.resource_file.read_text(), {"probe.enabled": True}, ""))
    assert "the probe fails: database: " in host.agent("once")[1]


def test_a_setting_does_not_wait_for_a_wrong_dsn(host: Host, client: Client) -> None:
    assert host.init("--no-plan")[0] == 0
    host.count_reloads()
    probe = {
        "probe.enabled": True,
        "probe.cmd": f"! grep -rq wrong-password {host.config().state_dir}/resources/*/stage",
    }
    host.resource_file.write_text(with_settings(host.resource_file.read_text(), probe, ""))
    assert host.agent("once")[0] == 0
    client.put(DATABASE, DSN.format("wrong-password"))
    assert host.agent("once")[0] != 0
    client.put("/shop/rate", "50")
    host.agent("once")
    assert "rate: 50" in host.loaded()[-1] and "first-password" in host.loaded()[-1]


def test_the_plan_shows_both_files_and_no_password(host: Host, client: Client) -> None:
    said = host.init()[1]
    assert str(host.settings) in said and str(host.login) in said and "first-password" not in said
    client.delete_prefix("/")
    status, said = host.init("--force", "--database", "orders", "--variable", "DB_USER=user")
    assert status == 0 and "/shop/port=8080" in said and "/shop/databases/orders=" in said
    plugins = tomllib.loads(host.resource_file.read_text())["plugins"]
    assert (plugins["database"]["name"], plugins["database"]["variables"]) == ("orders", ["DB_USER=user"])


def test_existing_files_keep_their_other_lines_or_name_their_losses(host: Host) -> None:
    host.settings.write_text("rate: 20\ncurrency: EUR\n")
    host.login.write_text("LANGUAGE=de\nDATABASE_URL=old\n")
    said = host.init()[1]
    assert "no key gives this part of it: currency" in said and "LANGUAGE" not in said
    host.count_reloads()
    assert host.agent("once")[0] == 0 and "LANGUAGE=de" in host.login.read_text()


def test_a_file_for_the_database_that_would_lose_settings_is_refused(host: Host) -> None:
    host.login = host.login.with_name("application.yaml")
    host.login.write_text("language: de\n")
    status, said = host.init()
    assert status == 1 and "language" in said and not host.resource_file.exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--plugin nginx", "--database-target only with --plugin files"),
        ("--database-target {settings}", "expected another file"),
        ("--register %H:8080", "expected one --reload"),
        ("--register %H:8080 --reload a --reload b", "expected one --reload"),
        ("--register 8080 --reload shop", "--register"),
        ("--reload /usr/local/bin/reload", "set cmd in [reload]"),
    ],
)
def test_wrong_options_write_nothing(host: Host, options: str, message: str) -> None:
    status, said = host.init(*options.format(settings=host.settings).split())
    assert status == 2 and message in said and not files_in(host.folder)


def test_each_instance_of_a_template_has_its_own_key(host: Host) -> None:
    assert host.init("--no-plan", "--reload", "shop@8001", "--register", "127.0.0.1:8001")[0] == 0
    (service,) = host.config().services
    assert (service.name, service.unit, service.check.tcp) == ("shop", "shop@8001.service", "127.0.0.1:8001")
    assert service.key.endswith("-8001")


@pytest.mark.parametrize("is_permitted", [True, False])
def test_a_host_that_may_not_register_is_told(
    host: Host, client: Client, monkeypatch: pytest.MonkeyPatch, is_permitted: bool
) -> None:
    client.delete_prefix("/")
    if not is_permitted:
        monkeypatch.setattr("etcd_agent.adopt.group_access.may_register", lambda *_: False)
    status, said = host.init("--reload", "shop", "--register", "127.0.0.1:8080")
    assert (status, "may not write /services/shop/" in said) == ((0, False) if is_permitted else (4, True))


def test_a_second_resource_for_the_unit_gets_advice(host: Host) -> None:
    for plugin, target in (("files", host.settings), ("database", host.login)):
        options = ("--plugin", plugin, "--target", str(target), "--reload", "shop")
        status, said = host.agent("init", "--no-plan", *options)
        assert status == 0 and ("--database-target" in said) == (plugin == "database")
