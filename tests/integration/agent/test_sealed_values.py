"""A host opens sealed values for its files and its plugins, and shows them nowhere else."""

from __future__ import annotations

import json
import logging
import os
import re
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_agent.apply.applier import snapshot_with
from etcd_agent.apply.files.plan import content_hash
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.model.results import NO_KEYS
from etcd_client import Client, ops
from etcd_client.sealing import PrivateKey
from tests.integration.fleet_support import run_agent
from tests.live import LiveServer
from tests.unit.agent.support import load_config, write_tree
from tests.waiting import WAIT_S

OURS, OTHER = PrivateKey(), PrivateKey()
OLD, NEW = "hunter-one", "opensesame"
RESOURCE = """
[resource]
prefix = "/app"
keys = ["/"]
[[template]]
contents = "port {{ getv('/port') }} {{ ls('/') | length > 0 }}\\n"
dest = "FOLDER/public.conf"
[[template]]
contents = "password {{ getv('/password', 'none') }} {{ getv('/login', 'app') }}\\n"
dest = "FOLDER/login.conf"
[check]
cmd = "! grep REFUSED {{src}}"
[reload]
cmd = "echo >>FOLDER/reloads; ! grep FAILS FOLDER/login.conf"
"""
WITH_OWNER = RESOURCE.replace("[[template]]", f"[[template]]\nowner = {os.geteuid()}")
PLUGIN = """
from etcd_agent import Problem, hookimpl

@hookimpl
def agent_validate(snapshot):
    value = snapshot.entries["/app/password"].value.decode()
    return Problem(f"too weak: {value}") if "weak" in value else None
"""


class Host:
    def __init__(self, folder: Path, client: Client) -> None:
        self.folder, self.client = folder, client
        self.login, self.public = folder / "login.conf", folder / "public.conf"
        self.configure(WITH_OWNER)
        self.said = ""

    def configure(self, resource: str) -> None:
        head = f'nodes = ["{self.client.endpoints[0]}"]\nlog_level = "debug"\n'
        load_config(self.folder, {"app": resource.replace("FOLDER", str(self.folder))}, {}, head)

    def run(self, *arguments: object, status: int = 0) -> str:
        done = run_agent("--config", self.folder / "agent.toml", *arguments)
        assert done.returncode == status, done
        self.said += done.stdout + done.stderr
        return done.stdout + done.stderr

    def add(self, private: PrivateKey) -> str:
        (path := self.folder / "given").write_text(private.file_text())
        return self.run("secret", "add", path)

    def seal(self, secret: str, private: PrivateKey = OURS) -> None:
        self.client.put("/app/password", private.public.seal("/app/password", secret))

    @property
    def reloads(self) -> int:
        return len((self.folder / "reloads").read_text())


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with LiveServer(tmp_path_factory.mktemp("store")) as server, Client(server.url) as client:
        yield client


@pytest.fixture
def host(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    """A host that has applied the sealed value OLD. No command of the test may print a secret."""
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    monkeypatch.setattr(logging.getLogger(), "level", logging.WARNING)
    client.delete_prefix("/")
    client.put("/app/port", "80")
    host = Host(tmp_path, client)
    host.add(OURS)
    host.seal(OLD)
    host.run("once")
    yield host
    assert OLD not in host.said and NEW not in host.said
    assert not any(secret in (tmp_path / "state/audit.jsonl").read_text() for secret in (OLD, NEW))


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_only_the_file_with_the_secret_is_private_and_sealing_again_reloads_nothing(host: Host) -> None:
    assert host.login.read_text() == f"password {OLD} app\n"
    assert (mode(host.login), mode(host.public)) == (0o600, 0o644)
    assert mode(host.folder / "agent.keys" / f"{OURS.public.id}.key") == 0o600
    host.add(OTHER)
    for private in (OURS, OTHER):
        host.seal(OLD, private)
        host.run("once")
    assert host.reloads == 1


def test_a_public_file_becomes_private_when_its_value_is_sealed(host: Host) -> None:
    config = load(str(host.folder / "agent.toml"))
    (resource,), applier = config.resources, applier_of(config)
    for value, is_sensitive in ((b"80", False), (OURS.public.seal("/app/port", "80"), True)):
        assert (
            applier.render(resource, snapshot_with(NO_KEYS, {"/app/port": value}))[0].sensitive
            is is_sensitive
        )
    applier.stop()
    host.configure(RESOURCE)
    host.client.put("/app/port", value)
    assert "set group in its template" in host.run("once", status=3) and mode(host.public) == 0o644
    host.configure(WITH_OWNER)
    host.run("once")
    assert mode(host.public) == 0o600


def test_a_mode_for_all_users_is_refused(host: Host) -> None:
    host.configure(RESOURCE.replace('login.conf"\n[check]', 'login.conf"\nmode = "0644"\n[check]'))
    assert 'lets all users read it: set mode = "0640"' in host.run("once", status=3)
    assert mode(host.login) == 0o600


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (
            OTHER.public.seal("/app/password", NEW),
            f"{OTHER.public.id}: this host lacks it; run `etcd-py-agent",
        ),
        (OURS.public.seal("/app/password", NEW)[:-20], "truncated or damaged: seal the secret again"),
        (OURS.public.seal("/staging/password", NEW), "was sealed for /staging/password"),
        (b"pg://u:%b@h" % OURS.public.seal("/app/password", NEW), "seal the whole value"),
    ],
    ids=["key pair", "damaged", "name", "within"],
)
def test_a_value_that_does_not_open_leaves_the_files(host: Host, value: bytes, said: str) -> None:
    host.client.put("/app/password", value)
    for command in ("once", "plan"):
        text = host.run(command, status=3)
        assert "sealed value: /app/password " in text and said in text
    assert OLD in host.login.read_text() and host.reloads == 1


def test_no_command_or_failure_shows_a_secret(host: Host) -> None:
    host.seal(NEW)
    assert "sensitive, content not shown" in host.run("plan", status=6)
    host.run("plan", "--json", "--show-secrets", status=6)
    assert "port 80" in host.run("render", "app")
    assert "login.conf" in host.run("explain", "/app/password")
    assert NEW in run_agent("--config", host.folder / "agent.toml", "render", "app", "--show-secrets").stdout
    for login, status in (("REFUSED", 3), ("FAILS", 5)):
        host.client.put("/app/login", login)
        host.run("once", status=status)
    host.run("history", "app")


def test_the_old_secret_stays_hidden_after_its_key_is_gone(host: Host) -> None:
    host.client.delete("/app/password")
    assert "login.conf: replace (sensitive" in host.run("plan", status=6)
    host.run("once")
    host.login.chmod(0o644)
    host.run("rollback", "app")
    assert OLD in host.login.read_text() and mode(host.login) == 0o600


def test_the_hash_of_the_files_cannot_confirm_a_guess(host: Host) -> None:
    config = load(str(host.folder / "agent.toml"))
    applier = applier_of(config)
    content = applier.manifest(config.resources[0]).current
    applier.stop()
    assert content.hash != content_hash(content.files)


def test_plugins_and_schemas_get_the_secret(host: Host) -> None:
    write_tree(host.folder, {"plugins.d/strength.py": PLUGIN})
    host.seal(f"weak {NEW}")
    assert "too weak: ***" in host.run("once", status=3)
    text = (path := host.folder / "agent.toml").read_text()
    path.write_text(f'{text}\n[schema]\nprefix = "/_schemas"\n')
    host.client.put("/_schemas/app/password", json.dumps({"maxLength": len(NEW)}))
    host.seal(NEW + "!")
    assert "expected maxLength" in host.run("once", status=3)
    host.seal(NEW)
    host.run("once")


def test_exec_gets_the_secret_or_does_not_start(host: Host) -> None:
    def child() -> subprocess.CompletedProcess[str]:
        agent = [sys.executable, "-m", "etcd_agent.cli.main", "--config", host.folder / "agent.toml"]
        command = [*agent, "exec", "--prefix", "/app", "--", "printenv", "PASSWORD"]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S)

    assert child().stdout == f"{OLD}\n"
    host.seal(NEW, OTHER)
    done = child()
    assert done.returncode and not done.stdout and "this host lacks it" in done.stderr


def test_keys_are_added_listed_and_removed(host: Host) -> None:
    assert "already" in host.add(OURS)
    (host.folder / "given").write_text(str(OURS.public))
    assert "has no private key" in host.run("secret", "add", host.folder / "given", status=1)
    write_tree(
        host.folder, {"agent.keys/two.key": OURS.file_text() + OTHER.file_text(), "agent.keys/a.key": "?"}
    )
    assert "a.key is damaged" in host.run("secret", "list")
    host.run("secret", "remove", OURS.public.id)
    listed = host.run("secret", "list")
    assert OTHER.public.id in listed and OURS.public.id not in listed
    host.run("secret", "remove", OURS.public.id, status=1)


def test_a_key_file_with_several_pairs_loses_no_other_pair(host: Host) -> None:
    (host.folder / "agent.keys" / f"{OURS.public.id}.key").write_text(OURS.file_text() + OTHER.file_text())
    host.add(OURS)
    assert OTHER.public.id in host.run("secret", "list")
    host.run("secret", "remove", OTHER.public.id)
    listed = host.run("secret", "list")
    assert OURS.public.id in listed and OTHER.public.id not in listed


def test_a_schema_cannot_spell_out_a_secret(host: Host) -> None:
    text = (path := host.folder / "agent.toml").read_text()
    path.write_text(f'{text}\n[schema]\nprefix = "/_schemas"\n')
    draft_3 = "http://json-schema.org/draft-03/schema#"
    for schema in (
        {"pattern": f"^{OLD[0]}"},
        {"pattern": "^x"},
        {"not": {"const": "x"}},
        {"$schema": draft_3, "type": [{"pattern": f"^{OLD[0]}"}]},
    ):
        host.client.put("/_schemas/app/password", json.dumps(schema))
        assert "could spell out the secret" in host.run("once", status=3)
    host.client.put("/_schemas/app/password", json.dumps({"title": "a", "type": "string", "minLength": 8}))
    host.run("once")


TARGETS = """
[resource]
prefix = "/app"
keys = ["/targets", "/services"]
[[template]]
src = "prometheus:file_sd.json.j2"
dest = "FOLDER/targets.json"
mode = "0644"
[plugins.prometheus]
services = "/services"
"""


def test_a_registration_with_sealed_text_stops_no_other(host: Host) -> None:
    def registration(number: int, token: bytes = b"") -> str:
        return json.dumps({"Op": 0, "Addr": f"10.0.0.{number}:80", "Metadata": {"token": token.decode()}})

    host.configure(TARGETS)
    lease = host.client.lease(600).lease_id
    line = OTHER.public.seal("/app/token", NEW)
    host.client.put("/app/services/web/a", registration(1))
    host.client.put("/app/services/web/b", registration(2, line))
    host.client.put("/app/services/web/c", OURS.public.seal("/app/services/web/c", registration(3)))
    host.client.put("/app/targets/web/d", registration(4, line), lease=lease)
    said = host.run("once")
    for key in ("services/web/b", "services/web/c", "targets/web/d"):
        assert f"key /app/{key} is left out" in said
    assert re.findall(r"10\.0\.0\.\d", (host.folder / "targets.json").read_text()) == ["10.0.0.1"]


def test_a_secret_with_a_lease_is_not_left_out(host: Host) -> None:
    lease = host.client.lease(600).lease_id
    for private, status in ((OTHER, 3), (OURS, 0)):
        host.client.put("/app/password", private.public.seal("/app/password", NEW), lease=lease)
        host.run("once", status=status)
    assert NEW in host.login.read_text()


ADAPTER = """
from etcd_agent import Adapted, hookimpl

@hookimpl
def agent_adapt(files, snapshot):
    return Adapted({dest: text + snapshot.entries["KEY"].value for dest, text in files.items()})
"""


@pytest.mark.parametrize(("key", "wanted"), [("/app/password", 0o600), ("/app/port", 0o644)])
def test_a_file_is_private_if_a_plugin_adds_a_secret(host: Host, key: str, wanted: int) -> None:
    host.configure(WITH_OWNER)
    write_tree(host.folder, {"plugins.d/adapter.py": ADAPTER.replace("KEY", key)})
    host.run("plan", status=6)
    for _ in range(2):
        host.run("once")
        assert mode(host.public) == wanted


def test_a_stopped_secret_stays_stopped_when_it_is_sealed_again(host: Host) -> None:
    host.add(OTHER)
    host.seal("FAILS")
    host.run("once", status=5)
    for login, private in (("ann", OURS), ("app", OTHER)):
        reloads = host.reloads
        host.seal("FAILS", private)
        host.client.put("/app/login", login)
        run_agent("--config", host.folder / "agent.toml", "once")
        assert (host.reloads, host.login.read_text()) == (reloads + 1, f"password {OLD} {login}\n")
    host.seal(NEW)
    host.run("once")
    assert host.login.read_text() == f"password {NEW} app\n"


def test_a_transaction_with_a_stopped_secret_stays_out_as_a_whole(host: Host) -> None:
    before = host.login.read_text()
    host.seal("FAILS")
    host.run("once", status=5)
    key, reloads = "/app/password", host.reloads
    host.client.txn(success=[ops.put(key, OURS.public.seal(key, "FAILS")), ops.put("/app/login", "ann")])
    for _ in range(2):
        run_agent("--config", host.folder / "agent.toml", "once")
        assert (host.reloads, host.login.read_text()) == (reloads, before)
    host.seal(NEW)
    host.run("once")
    assert host.login.read_text() == f"password {NEW} ann\n"


@pytest.mark.parametrize("secret", ["FAILS", NEW])
def test_a_stopped_secret_is_compared_when_its_key_pair_arrives(host: Host, secret: str) -> None:
    host.seal("FAILS")
    host.run("once", status=5)
    host.seal(secret, OTHER)
    run_agent("--config", host.folder / "agent.toml", "once")
    reloads = host.reloads
    host.add(OTHER)
    run_agent("--config", host.folder / "agent.toml", "once")
    assert (host.reloads > reloads) == (NEW in host.login.read_text()) == (secret == NEW)
