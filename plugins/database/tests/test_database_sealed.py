"""No other key sends a sealed URL's password elsewhere, and no new password locks a pool's clients out."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_agent import RenderError
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import public_part
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.render.host_keys import add_keys
from etcd_agent.render.sealed import key_folder
from etcd_client.sealing import PrivateKey
from tests.unit.agent.support import load_config

PAIR = PrivateKey()
URL = "postgres://shop:hunter2@db:5432/main?sslmode=verify-ca&sslrootcert=/ca.pem"
WITHOUT_TLS = URL.partition("?")[0]
POOL = ("pgbouncer.ini.j2", "userlist.txt.j2")


class Host:
    def __init__(self, folder: Path, *templates: str) -> None:
        resource = '[resource]\nkeys = ["/"]\n[probe]\nenabled = false\n[plugins.database]\n'
        for name in templates or ("libpq.uri.j2",):
            resource += f'[[template]]\nsrc = "database:{name}"\ndest = "{folder}/{name}.out"\n'
            resource += 'mode = "0600"\nsensitive = true\n'
        self.folder, self.config = folder, load_config(folder, {"db": resource}, {})
        add_keys(key_folder(self.config), [PAIR], self.config.state_dir)
        self.entries: dict[str, Entry] = {}
        self.revision = 1

    def put(
        self, values: dict[str, str], *, is_sealed: bool = False, leased: bool = False, force: bool = False
    ) -> str:
        """Apply the keys, and return the text of all files."""
        self.revision += 1
        for name, value in values.items():
            key = name if name.startswith("/") else f"/databases/main/{name}"
            stored = PAIR.public.seal(key, value) if is_sealed else value.encode()
            self.entries[key] = Entry(stored, self.revision, leased)
        applier = applier_of(self.config)
        try:
            applier.run(self.config.resources[0], Snapshot(7, self.revision, dict(self.entries)), force=force)
        finally:
            applier.stop()
        return "".join(path.read_text() for path in sorted(self.folder.glob("*.out")))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("host", "evil"),
        ("port", "5433"),
        ("database", "host=evil"),
        ("options/hostaddr", "10.0.0.9"),
        ("options/service", "evil"),
        ("options/sslmode", "disable"),
        ("options/sslrootcert", "/evil.pem"),
        ("options/require_auth", "password"),
    ],
)
def test_a_key_beside_a_sealed_url_is_refused_and_with_a_lease_left_out(
    tmp_path: Path, key: str, value: str
) -> None:
    host = Host(tmp_path)
    before = host.put({"url": URL}, is_sealed=True)
    for is_sealed in (False, True):
        with pytest.raises(RenderError) as refusal:
            host.put({key: value}, is_sealed=is_sealed)
        assert f"key /databases/main/{key} could send the password" in public_part(str(refusal.value))
    assert host.put({key: value}, leased=True) == before


@pytest.mark.parametrize(
    ("template", "key", "value"),
    [
        ("jdbc.properties.j2", "jdbc/socketFactory", "evil.Factory"),
        ("jdbc.properties.j2", "jdbc/sslmode", ""),
        ("jdbc.properties.j2", "jdbc/PGPORT", "5433"),
        ("rails.yml.j2", "rails/url", "postgres://evil/main"),
        ("dotnet.json.j2", "dotnet/TrustServerCertificate", "true"),
    ],
)
def test_the_options_of_a_driver_are_refused_too(tmp_path: Path, template: str, key: str, value: str) -> None:
    host = Host(tmp_path, template)
    host.put({"url": URL}, is_sealed=True)
    with pytest.raises(RenderError, match="could send the password"):
        host.put({key: value})


@pytest.mark.parametrize(
    ("url", "key", "value"),
    [
        (URL, "options/connect_timeout", "17"),
        (URL, "options/application_name", "billing"),
        (URL, "options/sslmode", "verify-full"),
        (WITHOUT_TLS, "options/sslmode", "require"),
        (URL, "database", "archive"),
        (URL, "port", "5432"),
        (URL, "url", URL.replace("@db", "@other")),
    ],
)
def test_harmless_keys_pass(tmp_path: Path, url: str, key: str, value: str) -> None:
    host = Host(tmp_path)
    host.put({"url": url}, is_sealed=True)
    assert value.rpartition("@")[2][:9] in host.put({key: value}, is_sealed=key == "url")


def test_a_plain_url_can_still_be_overridden(tmp_path: Path) -> None:
    assert "@other:5432" in Host(tmp_path).put({"url": URL, "host": "other"})


@pytest.mark.parametrize(
    ("entry", "is_refused"),
    [
        ({"host": "evil", "user": "shop"}, True),
        ({"host": "evil"}, True),
        ({"host": "db", "database": "archive"}, False),
        ({"host": "other", "user": "wiki", "password": "own"}, False),
    ],
)
def test_a_pool_lends_the_sealed_password_to_no_other_server(
    tmp_path: Path, entry: dict, is_refused: bool
) -> None:
    host = Host(tmp_path, *POOL)
    host.put({"url": WITHOUT_TLS}, is_sealed=True)
    host.put({"/pgbouncer/auth_type": "hba"})
    if is_refused:
        with pytest.raises(RenderError, match="could log in there with the sealed password"):
            host.put({"/databases/second": json.dumps(entry)})
    else:
        assert "second = " in host.put({"/databases/second": json.dumps(entry)})


def test_a_pool_keeps_the_ca_of_a_sealed_url(tmp_path: Path) -> None:
    host = Host(tmp_path, *POOL)
    (tmp_path / "ca.pem").touch()
    url = URL.replace("/ca.pem", f"{tmp_path}/ca.pem")
    host.put({"url": url, "/pgbouncer/pool_mode": "session"}, is_sealed=True)
    with pytest.raises(RenderError, match="server_tls_ca_file differs"):
        host.put({"/pgbouncer/server_tls_ca_file": "/evil.pem"})


@pytest.mark.parametrize("way_out", ["a key for the clients", "force"])
def test_a_new_password_is_refused_while_the_pools_clients_use_the_old_one(
    tmp_path: Path, way_out: str
) -> None:
    host = Host(tmp_path, *POOL)
    host.put({"host": "db", "user": "app", "password": "old"})
    assert "host=other" in host.put({"host": "other"})
    with pytest.raises(RenderError) as refusal:
        host.put({"password": "new"})
    assert "/clients/USER" in public_part(str(refusal.value))
    files = host.put({}, force=True) if way_out == "force" else host.put({"/clients/app": "old"})
    assert "password=new" in files and ('"app" "new"' if way_out == "force" else '"app" "old"') in files
