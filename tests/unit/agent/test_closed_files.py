"""A file with a secret is closed to other users, and its service can still read it."""

import base64
import grp
import json
import os
import pwd
import stat
import subprocess

import pytest

from etcd_agent.errors import RenderError, public_part
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.render.host_keys import add_keys
from etcd_agent.render.sealed import key_folder
from etcd_client._tools.secrets import Secrets
from etcd_client.sealing import PrivateKey
from tests.unit.agent.support import Service, load_config, make_applier
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="gives files to other groups")

PAIR = PrivateKey()
APP = pwd.getpwnam("daemon")
RESOURCE = """
[resource]
prefix = "/app"
keys = ["/"]
[[template]]
contents = "{% for each in gets('/*') %}{{ each.key }}={{ each.value }}\\n{% endfor %}"
dest = "FOLDER/app.conf"
SETTINGS
[reload]
cmd = "RELOAD"
"""
SYSTEMCTL = """#!/bin/sh
[ "$1" != show ] || cat FOLDER/unit
"""
URL = "postgres://shop:hunter2@db/shop"
SECRETS = {
    "sealed": {"token": PAIR.public.seal("/app/token", "hunter2").decode()},
    "declared": {"licence": "hunter2"},
    "declared field": {"card": json.dumps({"pin": "4711"})},
    "URL": {"dsn": URL},
    "private key": {"pem": "-----BEGIN PRIVATE KEY-----\nMIIEvQ\n-----END PRIVATE KEY-----"},
}
each_secret = pytest.mark.parametrize("secret", SECRETS.values(), ids=list(SECRETS))


class Host:
    """A host whose file has no secret yet. ``unit`` has the properties of its service; None: it has none."""

    def __init__(self, folder, unit=None, settings="", resource=RESOURCE, first=None):
        self.folder, self.file, self.revision, self.entries = folder, folder / "app.conf", 1, {}
        self.resource_text, self.has_unit = resource, unit is not None
        (folder / "systemctl").write_text(SYSTEMCTL.replace("FOLDER", str(folder)))
        (folder / "systemctl").chmod(0o755)
        properties = {"LoadState": "loaded", "ActiveState": "inactive", **(unit or {})}
        (folder / "unit").write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
        self.configure(settings)
        self.outcome = self.put(**(first or {"port": "80"}))

    def configure(self, settings=""):
        reload = "FOLDER/systemctl try-restart shop" if self.has_unit else "true"
        text = self.resource_text.replace("SETTINGS", settings).replace("RELOAD", reload)
        config = load_config(self.folder, {"app": text.replace("FOLDER", str(self.folder))}, {})
        add_keys(key_folder(config), [PAIR], config.state_dir)
        self.applier, self.resource = make_applier(config, Service())[0], config.resources[0]
        self.applier.declare(Secrets({"/app/licence": (), "/app/card": ("pin",)}))

    def put(self, *, leased=False, force=False, **values):
        self.revision += 1
        for name, value in values.items():
            self.entries[f"/app/{name}"] = Entry(value.encode(), self.revision, leased)
        return self.applier.run(self.resource, Snapshot(7, self.revision, dict(self.entries)), force=force)

    @property
    def access(self):
        status = self.file.stat()
        return stat.S_IMODE(status.st_mode), status.st_gid


@each_secret
def test_the_file_gets_the_group_of_the_unit_and_keeps_it(tmp_path, secret):
    host = Host(tmp_path, {"User": APP.pw_name})
    assert host.access == (0o644, 0)
    assert host.put(**secret).kind == "applied" and host.access == (0o640, APP.pw_gid)
    assert host.put().kind == "unchanged"
    host.file.chmod(0o644)
    host.put()
    assert host.access == (0o640, APP.pw_gid)
    host.file.unlink()
    host.configure()
    host.put(port="81")
    assert host.access == (0o640, APP.pw_gid)
    host.put(port="82")
    for number in (None, 2):
        host.applier.roll_back(host.resource, number)
        assert host.access == (0o640, APP.pw_gid)


@each_secret
@pytest.mark.parametrize("settings", ["", "sensitive = true", 'sensitive = true\nmode = "0640"'])
def test_a_first_file_gets_the_group_of_the_unit(tmp_path, secret, settings):
    host = Host(tmp_path, {"User": APP.pw_name}, settings, first=secret)
    assert host.access == (0o640, APP.pw_gid) and not host.outcome.findings.warnings


@each_secret
@pytest.mark.parametrize(
    ("settings", "access"),
    [
        (f"group = {APP.pw_gid}", (0o640, APP.pw_gid)),
        ('mode = "0600"', (0o600, 0)),
        ("owner = 1", (0o600, 0)),
    ],
)
def test_without_a_unit_the_change_is_refused_until_a_setting_says_who_reads(
    tmp_path, secret, settings, access
):
    host = Host(tmp_path)
    with pytest.raises(RenderError, match="set group in its template") as refusal:
        host.put(**secret)
    assert "set group" in public_part(str(refusal.value))
    assert (host.file.read_text(), host.access) == ("/port=80\n", (0o644, 0))
    host.configure(settings)
    assert host.put().kind == "applied" and host.access == access


@each_secret
def test_a_first_file_is_refused_too_if_its_service_is_unknown(tmp_path, secret):
    with pytest.raises(RenderError, match="set group in its template"):
        Host(tmp_path, first=secret)
    assert not (tmp_path / "app.conf").exists()


@each_secret
def test_a_first_file_without_a_service_is_only_for_its_owner(tmp_path, secret):
    host = Host(tmp_path, resource=RESOURCE.partition("[reload]")[0], first=secret)
    assert host.access == (0o600, 0) and "only its owner" in host.outcome.findings.warnings[0]


@pytest.mark.parametrize(
    ("unit", "access"),
    [
        ({}, (0o600, 0)),
        ({"User": "nobody"}, (0o640, pwd.getpwnam("nobody").pw_gid)),
        ({"User": "nobody", "Group": grp.getgrgid(APP.pw_gid).gr_name}, (0o640, APP.pw_gid)),
        ({"User": APP.pw_name, "EnvironmentFiles": "DEST (ignore_errors=no)"}, (0o640, APP.pw_gid)),
        ({"User": "x", "DynamicUser": "yes", "EnvironmentFiles": "DEST (ignore_errors=no)"}, (0o600, 0)),
        ({"User": APP.pw_name, "DynamicUser": "yes"}, None),
        ({"User": "no-such-user"}, None),
        ({"LoadState": "not-found"}, None),
    ],
)
def test_what_a_unit_tells(tmp_path, unit, access):
    host = Host(tmp_path, {name: text.replace("DEST", f"{tmp_path}/app.conf") for name, text in unit.items()})
    if access is None:
        with pytest.raises(RenderError, match="the group of its service is not known"):
            host.put(dsn=URL)
    else:
        assert host.put(dsn=URL).kind == "applied" and host.access == access


def test_a_unit_of_root_whose_process_has_another_user(tmp_path):
    with subprocess.Popen(["sleep", str(WAIT_S)], user=APP.pw_uid, group=APP.pw_gid) as service:
        try:
            wait_until(lambda: os.stat(f"/proc/{service.pid}").st_uid == APP.pw_uid, "it has its user")
            host = Host(tmp_path, {"MainPID": service.pid})
            assert host.put(dsn=URL).kind == "applied" and host.access == (0o640, APP.pw_gid)
        finally:
            service.kill()


@pytest.mark.parametrize("mode", [0o600, 0o640])
def test_a_file_of_the_service_stays_readable_with_a_sealed_value(tmp_path, mode):
    host = Host(tmp_path, {"User": APP.pw_name})
    os.chown(host.file, APP.pw_uid, APP.pw_gid)
    host.file.chmod(mode)
    host.put(**SECRETS["sealed"])
    assert host.access == (0o640, APP.pw_gid) and host.put().kind == "unchanged"


@each_secret
def test_a_mode_for_all_users_is_refused(tmp_path, secret):
    host = Host(tmp_path, {"User": APP.pw_name}, 'mode = "0644"')
    with pytest.raises(RenderError, match="its mode 0644 lets all users read it"):
        host.put(**secret)


@pytest.mark.parametrize("settings", ["", 'mode = "0644"'])
@pytest.mark.parametrize(("secret", "is_open"), [("URL", True), ("sealed", False)])
def test_an_urgent_change_is_not_held(tmp_path, settings, secret, is_open):
    host = Host(tmp_path, settings=settings)
    outcome = host.put(leased=True, **SECRETS[secret])
    assert outcome.kind == "applied" and "would have a secret" in outcome.findings.warnings[0]
    assert bool(host.access[0] & stat.S_IROTH) is is_open


def test_a_secret_that_all_can_read_already_stops_only_its_successor(tmp_path):
    host = Host(tmp_path)
    host.put(dsn=URL, force=True)
    outcome = host.put(port="81")
    assert outcome.kind == "applied" and "all users can read a secret" in outcome.findings.warnings[0]
    with pytest.raises(RenderError, match="would have a secret"):
        host.put(dsn=URL.replace("hunter2", "hunter3"))


@pytest.mark.parametrize(
    "values",
    [
        {"token_ttl": "3600", "password_file": "/etc/password", "secret": "by name only"},
        {"url": "https://api.example:8443/users/a@example.org", "proxy": "http://$user:$password@proxy"},
        {"licence": "true", "card": json.dumps({"holder": "Ann"})},
        {"pem": "-----BEGIN CERTIFICATE-----\nMIIEvQ\n-----END CERTIFICATE-----"},
    ],
)
def test_other_values_close_no_file(tmp_path, values):
    host = Host(tmp_path)
    outcome = host.put(**values)
    assert (outcome.kind, outcome.findings.warnings, host.access) == ("applied", (), (0o644, 0))


@pytest.mark.parametrize(
    ("expression", "mode"),
    [
        ("base64Encode(secret)", 0o640),
        ("secret | replace(':', '\\\\\\\\:')", 0o640),
        ("secret | length", 0o644),
    ],
)
def test_a_declared_secret_is_found_in_other_spellings(tmp_path, expression, mode):
    template = f"{{% set secret = getv('/licence', '') %}}{{{{ {expression} }}}}."
    resource = RESOURCE.replace(RESOURCE.split('"')[5], template)
    host = Host(tmp_path, {"User": APP.pw_name}, resource=resource)
    host.put(licence="open:sesame")
    assert host.access[0] == mode
    assert ("base64" in expression) is (base64.b64encode(b"open:sesame").decode() in host.file.read_text())


def test_a_new_declaration_closes_the_file_with_its_next_change(tmp_path):
    host = Host(tmp_path, {"User": APP.pw_name}, first={"code": "opensesame"})
    host.applier.declare(Secrets({"/app/code": ()}))
    assert host.put().kind == "unchanged" and host.access == (0o644, 0)
    assert host.put(port="81").kind == "applied" and host.access == (0o640, APP.pw_gid)


def test_a_leased_write_asks_neither_the_store_nor_for_users(tmp_path, monkeypatch):
    host = Host(tmp_path, {}, first={"dsn": URL})
    host.put(port="80")
    monkeypatch.setattr("etcd_agent.apply.service_users.of_units", pytest.fail)
    monkeypatch.setattr(host.applier._planner.secret_files, "read_declared", pytest.fail)
    assert host.put(leased=True, leader="a").kind == "applied"


@pytest.mark.parametrize("has_unit", [True, False])
def test_an_upgrade_closes_no_file_before_its_next_change(tmp_path, monkeypatch, has_unit):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("etcd_agent.masking.file_secrets._certain", lambda _: frozenset())
        host = Host(tmp_path, {"User": APP.pw_name} if has_unit else None, first={"dsn": URL})
    record = tmp_path / "state/resources/app/service.json"
    record.write_text(json.dumps(json.loads(record.read_text()) | {"release": "0.0.1"}))
    for path in (tmp_path / "conf.d").iterdir():
        os.utime(path, (1, 1))
    host.applier = make_applier(load_config(tmp_path, {}, {}), Service())[0]
    outcome = host.put()
    assert (outcome.kind, host.access) == ("unchanged", (0o644, 0)) and outcome.findings.warnings
    assert host.put(port="81").kind == "applied"
    assert host.access == ((0o640, APP.pw_gid) if has_unit else (0o644, 0))
