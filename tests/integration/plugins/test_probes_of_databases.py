"""The probe of the plugin database logs in to real servers of PostgreSQL, MariaDB and Redis."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from redis import Redis

from etcd_agent import Probe, ProbeResult, Target
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ProbeError
from etcd_agent.model.settings import ProbeSettings, Template
from tests import mariadb
from tests.integration.plugins import test_database_logins as logins
from tests.integration.plugins.test_database_logins import PASSWORD, SERVERS, Site
from tests.limits import REQUEST_S, with_agent_limits
from tests.plugin_support import ended, plugin_module, resource_of, snapshot_of
from tests.servers import free_ports
from tests.tls import Issuer
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

maria, postgresql = logins.maria, logins.postgresql
WORKS, FAILS, CANNOT_BE_TRIED = ProbeResult
WRITES = [f"the user may {verb} no table in it" for verb in ("insert into", "update", "delete from")]
RESOURCE = replace(resource_of("database"), probe=ProbeSettings(timeout_s=REQUEST_S))


def probes(databases: Mapping[Any, Mapping[str, Any]], *, logs_in: bool = True) -> dict[Any, Probe]:
    """The probe of each database, from one run of the helper."""
    keys = {
        f"/databases/n{number:02}": json.dumps({"database": "app", **fields})
        for number, fields in enumerate(databases.values())
    }
    plugin = plugin_module("database")
    targets = plugin.agent_targets(RESOURCE, {}, snapshot_of(keys))
    targets = [target if logs_in else replace(target, login=None) for target in targets]
    found = dict(zip(databases, plugin.agent_probe(RESOURCE, targets), strict=True))
    assert not [probe for probe in found.values() if "secret" in str(probe) or PASSWORD in str(probe)]
    return found


@pytest.fixture(params=["maria", "postgresql"])
def site(request: pytest.FixtureRequest) -> Site:
    return request.getfixturevalue(request.param)


def test_each_mistake_has_its_cause(site: Site) -> None:
    cases = {
        "right": ({}, WORKS, ""),
        "password": ({"password": "wrong-secret"}, FAILS, "the user or the password is wrong"),
        "user": ({"user": "secret"}, FAILS, "the user or the password is wrong"),
        "database": ({"database": "secret"}, FAILS, "the database does not exist"),
        "port": ({"port": free_ports(1)[0]}, FAILS, "connection refused"),
        "host": ({"host": "typo.invalid"}, FAILS, "the name does not resolve"),
    }
    databases = {name: site.fields("good", {}, **case[0]) for name, case in cases.items()}
    found = probes(databases)
    assert {name: (each.result, each.cause) for name, each in found.items()} == {
        name: case[1:] for name, case in cases.items()
    }
    assert [name for name in found if found[name].is_rejected] == ["password", "user", "database"]
    results = [each.result for each in probes(databases, logs_in=False).values()]
    assert results == [CANNOT_BE_TRIED] * 4 + [FAILS] * 2


def test_each_tls_mode(site: Site) -> None:
    """The table is that of the applications' drivers."""
    modes = logins.MYSQL_MODES if site.engine == "mariadb" else logins.POSTGRESQL_MODES
    found = probes({(mode, name): site.fields(name, modes[mode][0]) for mode in modes for name in SERVERS})
    for mode, (_, results) in modes.items():
        for name, expected in zip(SERVERS, results, strict=True):
            if expected != logins.MAY_FAIL:
                assert (found[mode, name].result is WORKS) == (expected != logins.FAILED), (mode, name)


def test_no_login_is_sent_with_less_protection_than_the_keys_ask_for(site: Site) -> None:
    name = "ssl-crl" if site.engine == "mariadb" else "sslcrl"
    databases = {
        "option": site.fields("good", {name: "/etc/list.pem"}),
        "of a format": site.fields("no TLS", {}, jdbc={"useSSL": "true"}),
    }
    assert {probe.result for probe in probes(databases).values()} == {CANNOT_BE_TRIED}


def test_an_option_that_asks_for_no_protection_leaves_the_probe_on(site: Site) -> None:
    options = {"ssl-verify-server-cert": False} if site.engine == "mariadb" else {"gssencmode": "disable"}
    databases = {
        password: site.fields("good", options, password=password, jdbc={"useSSL": "false"})
        for password in (PASSWORD, "wrong-secret")
    }
    assert [probe.result for probe in probes(databases).values()] == [WORKS, FAILS]


def test_a_file_that_the_sandbox_hides_is_no_evidence(postgresql: Site, tmp_path: Path) -> None:
    """ProtectHome puts an empty folder of mode 0 in the place of /home."""
    (tmp_path / "home").mkdir(mode=0)
    hidden, missing = probes(
        {
            name: postgresql.fields("good", {"sslmode": "verify-ca", "sslrootcert": f"{tmp_path}/{name}/ca"})
            for name in ("home/app", "etc")
        }
    ).values()
    assert (hidden.result, hidden.doubts) == (CANNOT_BE_TRIED, ())
    assert missing.doubts == ("a file of its TLS settings does not exist",)


def test_a_server_without_tls_fails_although_the_ca_is_hidden(site: Site, tmp_path: Path) -> None:
    (tmp_path / "home").mkdir(mode=0)
    ca = f"{tmp_path}/home/app/ca"
    options = {"sslmode": "verify-ca", "sslrootcert": ca} if site.engine == "postgres" else {"ssl-ca": ca}
    good, plain = probes({name: site.fields(name, options) for name in ("good", "no TLS")}).values()
    assert good.result is CANNOT_BE_TRIED
    assert (plain.result, plain.cause) == (FAILS, "the server does not offer TLS")


def test_a_client_certificate(maria: Site) -> None:
    certificate, key = maria.issuer.issue("probe")
    options = {"ssl-mode": "REQUIRED", "ssl-cert": certificate, "ssl-key": key}
    databases = {bool(given): maria.fields("good", given, user="certified") for given in (options, {})}
    assert {has: probe.result for has, probe in probes(databases).items()} == {True: WORKS, False: FAILS}


def test_several_hosts(postgresql: Site) -> None:
    """The server without TLS takes only reads."""
    writer, reader, (down,) = postgresql.places["good"][1], postgresql.places["no TLS"][1], free_ports(1)
    options = {"target_session_attrs": "read-write"}
    found = probes(
        {
            ports: postgresql.fields("good", options, host="127.0.0.1,127.0.0.1", port="{},{}".format(*ports))
            for ports in ((reader, writer), (down, writer), (down, reader))
        }
    )
    assert [(probe.result, probe.address.count(":")) for probe in found.values()] == [
        (WORKS, 0),
        (WORKS, 1),
        (FAILS, 2),
    ]


def test_the_doubts_about_postgresql(postgresql: Site, tmp_path: Path) -> None:
    """The server without TLS takes only reads, and so does the table in the database postgres."""
    private = Path(shutil.copy(postgresql.issuer.ca, tmp_path))
    private.chmod(0o600)
    good = partial(postgresql.fields, "good")
    cases = [
        (good({"connect_timeout": 5, "options": "-c search_path=public"}), []),
        (postgresql.fields("no TLS", {}), ["takes no writes"]),
        (postgresql.fields("no TLS", {"target_session_attrs": "any"}), []),
        (good({"sslmode": "verify-full"}), ["not trusted"]),
        (good({"sslmode": "verify-ca", "sslrootcert": str(private)}), []),
        (good({"conect_timeout": 5}), ["does not know the option 'conect_timeout'"]),
        (good({"connect_timeout": "5s"}), ["refuses the value of an option"]),
        (good({"options": "-c search_path=pubilc"}), ["sees no table"]),
        (good({}, database="postgres"), WRITES),
        (good({}, database=logins.NAME), ["sees no table", *WRITES]),
        ({"url": f"postgresql://127.0.0.1:{postgresql.places['good'][1]}/app"}, ["name no user"]),
    ]
    databases = [*(fields for fields, _ in cases), good({"options": "-c serch_path=app"})]
    *found, refused = probes(dict(enumerate(databases))).values()
    for probe, (_, doubts) in zip(found, cases, strict=True):
        assert probe.result is not FAILS and len(probe.doubts) == len(doubts), probe.doubts
        assert all(map(str.__contains__, probe.doubts, doubts)), probe.doubts
    assert ("only root" in found[4].cause) == (os.geteuid() == 0)
    assert (refused.result, refused.cause) == (FAILS, "the server refuses what the option 'options' sets")


def test_the_doubts_about_mariadb(tmp_path: Path) -> None:
    if not mariadb.available():
        pytest.skip("MariaDB is not installed")
    server = mariadb.MariaDB(tmp_path / "data")
    server.start()
    try:
        server.execute("CREATE DATABASE app; GRANT ALL ON app.* TO app IDENTIFIED BY 'x'")
        fields = {
            "engine": "mariadb",
            "host": mariadb.ADDRESS,
            "port": server.port,
            "user": "app",
            "password": "x",
        }
        assert probes({1: fields})[1].doubts == ("the user sees no table in it", *WRITES[:2])
        server.execute("CREATE TABLE app.orders (id INT)")
        names = ("connect_timeout", "connectTimeout", "read_timeout", "conect_timeout")
        found = probes({name: fields | {"options": {name: 5}} for name in names})
        assert [name for name in names if found[name].doubts] == ["conect_timeout"]
        server.execute("SET GLOBAL read_only = 1")
        assert probes({1: fields})[1].doubts == ("the server takes no writes",)
    finally:
        server.stop()


def test_mariadb_sees_no_unfinished_handshake(tmp_path: Path) -> None:
    """It would block the host for those. A probe of an upstream of TCP may meet it too."""
    if not mariadb.available():
        pytest.skip("MariaDB is not installed")
    server = mariadb.MariaDB(tmp_path / "data")
    server.start()
    try:
        server.execute("CREATE USER app IDENTIFIED BY 'x'")
        address = f"{mariadb.ADDRESS}:{server.port}"
        fields = {"engine": "mariadb", "host": mariadb.ADDRESS, "port": server.port, "user": "app"}
        assert probes({1: fields}, logs_in=False)[1].result is CANNOT_BE_TRIED
        upstream = Target("nginx", "stream upstream db", (address,), {"protocol": "tcp"})
        assert plugin_module("common.upstreams").probe([upstream], REQUEST_S)[0].result is WORKS
        # The server denies access only after a whole handshake.
        count = "SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = '{}'"
        assert server._run(count.format("Access_denied_errors")).stdout.split()[-1] == "2"
    finally:
        server.stop()


@pytest.fixture
def redis(tmp_path: Path) -> Iterator[tuple[int, int, Issuer]]:
    """The plain port of a server, its port of TLS, and its CA."""
    if not shutil.which("redis-server"):
        pytest.skip("Redis is not installed")
    (plain, secure), issuer = free_ports(2), Issuer(tmp_path)
    certificate, key = issuer.issue("server", hosts=("127.0.0.1",))
    flags = f"--bind 127.0.0.1 --port {plain} --tls-port {secure} --tls-auth-clients no --requirepass right"
    flags += f" --tls-cert-file {certificate} --tls-key-file {key} --user reader on >other +get"
    process = subprocess.Popen(["redis-server", *flags.split()], cwd=tmp_path, stdout=subprocess.DEVNULL)

    def answers() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", plain)) == 0

    try:
        wait_until(answers, "Redis answers")
        yield plain, secure, issuer
    finally:
        ended([process])


def test_redis(redis: tuple[int, int, Issuer], tmp_path: Path) -> None:
    plain, secure, issuer = redis
    right = {"engine": "redis", "host": "127.0.0.1", "port": plain, "password": "right", "database": 1}
    other_ca = Issuer(tmp_path, "other").ca
    cases = [
        ({}, WORKS),
        ({"user": "reader", "password": "other", "database": 0}, WORKS),
        ({"password": "wrong-secret"}, FAILS),
        ({"password": ""}, FAILS),
        ({"password": "", "database": 0}, FAILS),
        ({"database": 99}, FAILS),
        ({"port": free_ports(1)[0]}, FAILS),
        ({"port": secure}, FAILS),
        ({"port": secure, "options": {"ssl": True, "ssl_ca_certs": issuer.ca}}, WORKS),
        ({"port": secure, "options": {"ssl": True, "ssl_ca_certs": other_ca}}, FAILS),
        ({"port": secure, "options": {"ssl": True}}, CANNOT_BE_TRIED),
    ]
    found = probes({number: right | fields for number, (fields, _) in enumerate(cases)})
    assert [probe.result for probe in found.values()] == [result for _, result in cases]
    assert probes({1: right}, logs_in=False)[1].result is CANNOT_BE_TRIED
    assert not found[0].doubts
    with Redis("127.0.0.1", plain, password="right", socket_timeout=REQUEST_S) as client:
        client.replicaof("127.0.0.1", free_ports(1)[0])
    assert probes({1: right})[1].doubts == ("the server takes no writes",)


@pytest.mark.parametrize("rights", ["+@all -@dangerous", "+@read +@write"])
def test_a_confined_user_finds_a_replica(redis: tuple[int, int, Issuer], rights: str) -> None:
    keys = {1: {"url": f"redis://app:x@127.0.0.1:{redis[0]}/0", "database": 0}}
    with Redis("127.0.0.1", redis[0], password="right", socket_timeout=REQUEST_S) as client:
        client.execute_command("ACL", "SETUSER", "app", "on", ">x", "~app:*", *rights.split())
        primary = probes(keys)[1]
        client.replicaof("127.0.0.1", free_ports(1)[0])
    assert (primary.result, primary.cause, primary.doubts) == (WORKS, "", ())
    assert probes(keys)[1].doubts == ("the server takes no writes",)


@pytest.mark.parametrize("rights", ["+@read", "+@write"])
def test_a_lacking_right_to_redis_is_a_minor_doubt(redis: tuple[int, int, Issuer], rights: str) -> None:
    with Redis("127.0.0.1", redis[0], password="right", socket_timeout=REQUEST_S) as client:
        client.execute_command("ACL", "SETUSER", "app", "on", ">x", "~*", rights)
    probe = probes({1: {"url": f"redis://app:x@127.0.0.1:{redis[0]}/0", "database": 0}})[1]
    assert probe.result is WORKS and len(probe.doubts) == 1 and probe.minor_doubts == probe.doubts


def targets_of(template: str, fields: Mapping[str, Any]) -> list[Target]:
    resource = replace(RESOURCE, templates=(Template(f"database:{template}", "/etc/app/db"),))
    keys = snapshot_of({"/databases/app": json.dumps(fields)})
    return plugin_module("database").agent_targets(resource, {}, keys)


@pytest.mark.parametrize("engine", ["redis", "mariadb", "postgres"])
def test_a_socket_that_the_units_user_cannot_open(engine: str) -> None:
    user = {"uid": os.geteuid() or 65534, "gid": 65534, "groups": [], "home": ""}
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as server:
        os.chmod(folder, 0o755)
        server.bind(path := f"{folder}/.s.PGSQL.5432")
        os.chmod(path, 0o500)
        fields = {"engine": engine, "host": folder if engine == "postgres" else path, "user": "app"}
        targets = [*targets_of("json.j2", fields), *targets_of("django.py.j2", fields)]
        found = plugin_module("database.probe").probe(targets, REQUEST_S, user)
    assert [probe.doubts for probe in found] == [("the unit's user may not open its socket",)] * 2


def test_the_library_decides_for_the_formats_that_it_reads(maria: Site) -> None:
    options = {"ssl-mode": "VERIFY_CA", "ssl-ca": maria.issuer.ca}
    fields = [{"database": "app", **maria.fields(name, options)} for name in SERVERS]
    targets = [target for each in fields for target in targets_of("my.cnf.j2", each)]
    found = plugin_module("database").agent_probe(RESOURCE, targets)
    assert {probe.cause for probe in found if probe.result is WORKS} == {""}


def test_servers_show_their_marks_without_a_login(maria: Site) -> None:
    found = probes({name: maria.fields(name, {}) for name in ("good", "no TLS")}, logs_in=False)
    version, certificate = found["good"].server_marks
    assert version and certificate and found["no TLS"].server_marks == (version, "")


def test_a_wrong_password_restarts_nothing(postgresql: Site, tmp_path: Path) -> None:
    resource = f"""[resource]\nkeys = ["/databases"]\n[probe]\ntimeout = "{REQUEST_S:g}s"\n[plugins.database]
[[template]]\nsrc = "database:json.j2"\ndest = "{tmp_path}/db.json"\nsensitive = true\nmode = "0600"
[reload]\ncmd = "echo restart >>{tmp_path}/restarts"\n"""
    settings = with_agent_limits(f'state_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\n')
    write_tree(tmp_path, {"agent.toml": settings, "conf.d/db.toml": resource})
    config = load(str(tmp_path / "agent.toml"))
    applier, loaded = applier_of(config), set(sys.modules)

    def apply(**fields: str) -> None:
        keys = {"/databases/app": json.dumps(postgresql.fields("good", {}, **fields))}
        applier.run(config.resources[0], snapshot_of(keys))

    try:
        apply()
        with pytest.raises(ProbeError, match=r"database: 127\.0\.0\.1:\d+: the user or the password"):
            apply(password="wrong-secret")
    finally:
        applier.stop()
    assert "wrong-secret" not in (tmp_path / "db.json").read_text()
    assert (tmp_path / "restarts").read_text() == "restart\n"
    assert "pg8000" not in set(sys.modules) - loaded


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("env.j2", "export DATABASE_URL={url} # main\n"),
        (
            "libpq.env.j2",
            "PGHOST=127.0.0.1\nPGPORT={port}\nPGUSER=app\nPGDATABASE=app\nPGPASSWORD={password}\n",
        ),
        ("spring.properties.j2", "spring.datasource.url = jdbc\\:{jdbc}\nspring.datasource.username=app\n"),
    ],
)
def test_a_working_file_is_kept_from_a_wrong_first_value(
    postgresql: Site, tmp_path: Path, template: str, text: str
) -> None:
    """Nor does it get the database of another key, which has no tables."""
    port, password = postgresql.places["good"][1], quote(PASSWORD, safe="")
    before = text.format(
        url=f"'postgres://app:{password}@127.0.0.1:{port}/app'",
        jdbc=f"postgresql://127.0.0.1:{port}/app?password={password}",
        port=port,
        password=shlex.quote(PASSWORD),
    )
    resource = f"""[resource]\nkeys = ["/databases"]\n[probe]\ntimeout = "{REQUEST_S:g}s"
[plugins.database]\nkeep_other_lines = true\nenv_reader = "shell"
[[template]]\nsrc = "database:{template}"\ndest = "{tmp_path}/file"\nsensitive = true\nmode = "0600"\n"""
    settings = with_agent_limits(f'state_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\n')
    write_tree(tmp_path, {"agent.toml": settings, "conf.d/db.toml": resource, "file": before})
    config = load(str(tmp_path / "agent.toml"))
    applier = applier_of(config)

    def apply(name: str, **fields: str) -> None:
        keys = {f"/databases/{name}": json.dumps(postgresql.fields("good", {}, **fields))}
        applier.run(config.resources[0], snapshot_of(keys))

    try:
        with pytest.raises(ProbeError, match="the user or the password is wrong"):
            apply("app", password="wrong-secret")
        assert (tmp_path / "file").read_text() == before
        apply("app")
        with pytest.raises(ProbeError, match="sees no table"):
            apply("test", database=logins.NAME)
    finally:
        applier.stop()
