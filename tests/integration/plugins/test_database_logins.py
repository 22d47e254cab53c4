"""Real drivers log in to MariaDB and PostgreSQL with the plugin's files, and the server says whether the
connection has TLS. Each TLS mode meets a good server, one with another name, one of another CA, and one
without TLS."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import RenderError
from tests import mariadb, postgres
from tests.database_clients import OF_MARIADB, OF_POSTGRESQL, Client
from tests.plugin_support import rendered, resource_of
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S

PASSWORD = "p@ss:'w\"${o}#/\\d"
NAME = "my db+1"
TLS, PLAIN, FAILED, REFUSED = "TLS", "plain", "failed", "refused"
SERVERS = ("good", "other name", "other CA", "no TLS")
MAY_FAIL = f"{TLS} or {FAILED}"  # a driver may be stricter than the mode
# What must happen with each of SERVERS.
DISABLED = (PLAIN, PLAIN, PLAIN, PLAIN)
PREFERRED = (TLS, TLS, TLS, PLAIN)
REQUIRED = (TLS, TLS, TLS, FAILED)
VERIFY_CA = (TLS, MAY_FAIL, FAILED, FAILED)
VERIFY_NAME = (TLS, FAILED, FAILED, FAILED)
NEVER = (REFUSED,) * 4


@dataclass(frozen=True)
class Site:
    """A server with TLS and one without. ``places``: host, port and CA for each of SERVERS."""

    engine: str
    places: Mapping[str, tuple[str, int, str]]
    issuer: Issuer
    tls_query: str

    def fields(self, server: str, options: Mapping[str, Any], **more: Any) -> dict[str, Any]:
        host, port, ca = self.places[server]
        options = {name: ca if value == "CA" else value for name, value in options.items()}
        login = {"engine": self.engine, "user": "app", "password": PASSWORD}
        return {**login, "host": host, "port": port, "options": options, **more}


def places(folder: Path, issuer: Issuer, other_name: str, ports: tuple[int, int]) -> dict[str, Any]:
    good = ("127.0.0.1", ports[0], issuer.ca)
    others = (other_name, *good[1:]), (*good[:2], Issuer(folder, "other").ca), (good[0], ports[1], good[2])
    return dict(zip(SERVERS, (good, *others), strict=True))


@pytest.fixture(scope="module")
def maria() -> Iterator[Site]:
    if not mariadb.available():
        pytest.skip("MariaDB is not installed")
    with tempfile.TemporaryDirectory(prefix="etcd-py-mariadb-") as name, ExitStack() as stack:
        folder = Path(name)
        issuer = Issuer(folder)
        certificate, key = issuer.issue("server", hosts=(mariadb.ADDRESS,))
        secure = mariadb.MariaDB(folder / "secure")
        plain = mariadb.MariaDB(folder / "plain", secure)
        tls = (f"--ssl-cert={certificate}", f"--ssl-key={key}", f"--ssl-ca={issuer.ca}")
        password = PASSWORD.replace("\\", "\\\\").replace("'", "''")
        for server, flags in ((secure, tls), (plain, ("--skip-ssl",))):
            stack.callback(server.stop)
            server.start(*flags)
            server.execute(
                f"CREATE DATABASE app; CREATE DATABASE `{NAME}`;"
                f"GRANT ALL ON *.* TO app IDENTIFIED BY '{password}';"
                f"GRANT ALL ON app.* TO certified IDENTIFIED BY '{password}' REQUIRE X509"
            )
        query = (
            "SELECT IF(VARIABLE_VALUE = '', 'plain', 'TLS') FROM information_schema.SESSION_STATUS "
            "WHERE VARIABLE_NAME = 'Ssl_cipher'"
        )
        ports = (secure.port, plain.port)
        yield Site("mariadb", places(folder, issuer, mariadb.OTHER_ADDRESS, ports), issuer, query)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Site]:
    if not postgres.available():
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory(prefix="etcd-py-postgres-") as name, ExitStack() as stack:
        folder = Path(name)
        postgres.give(folder)
        issuer = Issuer(folder)
        secure = postgres.Cluster(folder, "secure")
        plain = postgres.Cluster(folder, "plain", secure)
        for path in issuer.issue("server", hosts=("127.0.0.1",)):
            postgres.give(Path(shutil.copy(path, secure.data)))
        (secure.data / "postgresql.auto.conf").write_text("ssl = on\n")
        for cluster in (secure, plain):
            stack.callback(cluster.stop)
            cluster.start()
            password = PASSWORD.replace("'", "''")
            cluster.execute(f'CREATE DATABASE "{NAME}"')
            cluster.execute("CREATE DATABASE app", f"CREATE ROLE app LOGIN PASSWORD '{password}'")
            cluster.execute("CREATE TABLE orders ()", "GRANT ALL ON orders TO app", dbname="app")
        secure.execute("CREATE TABLE prices ()", "GRANT SELECT ON prices TO app")
        plain.execute("ALTER ROLE app SET default_transaction_read_only = on")
        query = (
            "SELECT CASE WHEN ssl THEN 'TLS' ELSE 'plain' END FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        )
        yield Site("postgres", places(folder, issuer, "localhost", (secure.port, plain.port)), issuer, query)


def logins(client: Client, query: str, databases: Mapping[Any, Mapping[str, Any]], folder: Path) -> dict:
    """For each database the driver's answer, or FAILED or REFUSED with the reason after a colon."""
    if not client.is_installed():
        pytest.skip("the driver is not installed")
    resource = resource_of("database", {"name": "app", "driver": client.driver, "env_reader": "shell"})
    found, paths = {}, {}
    for number, (name, fields) in enumerate(databases.items()):
        try:
            text = rendered("database", resource, {"/databases/app": json.dumps(fields)}, client.template)
        except RenderError as error:
            found[name] = f"{REFUSED}: {error}"
        else:
            paths[name] = folder / f"{number}.{client.template.removesuffix('.j2')}"
            paths[name].write_text(text)
    for name, line in zip(paths, client.answers(query, list(paths.values()), folder), strict=True):
        word, _, rest = line.partition(" ")
        found[name] = rest if word == "ok" else f"{FAILED}: {rest}"
    return found


def check_modes(site: Site, client: Client, modes: Mapping[str, tuple], folder: Path) -> None:
    """``modes``: the options of each, and its results."""
    databases = {(mode, server): site.fields(server, modes[mode][0]) for mode in modes for server in SERVERS}
    found = logins(client, site.tls_query, databases, folder)
    wrong = [
        f"{mode}, {server}: expected {expected}, not {found[mode, server]}"
        for mode, (_, results) in modes.items()
        for server, expected in zip(SERVERS, results, strict=True)
        if found[mode, server].partition(":")[0] not in expected.split(" or ")
    ]
    assert not wrong, "\n".join(wrong)


MYSQL_MODES = {
    "DISABLED": ({"ssl-mode": "DISABLED", "ssl-ca": "CA"}, DISABLED),
    "PREFERRED": ({"ssl-mode": "PREFERRED"}, PREFERRED),
    "REQUIRED": ({"ssl-mode": "REQUIRED"}, REQUIRED),
    "VERIFY_CA": ({"ssl-mode": "VERIFY_CA", "ssl-ca": "CA"}, VERIFY_CA),
    "VERIFY_IDENTITY": ({"ssl-mode": "VERIFY_IDENTITY", "ssl-ca": "CA"}, VERIFY_NAME),
    "only a CA": ({"ssl-ca": "CA"}, VERIFY_CA),
    "MariaDB's ssl": ({"ssl": True}, REQUIRED),
    "MariaDB's verification": ({"ssl-verify-server-cert": True, "ssl-ca": "CA"}, VERIFY_NAME),
    "no CA": ({"ssl-mode": "VERIFY_IDENTITY"}, (FAILED,) * 4),
}
# With MariaDB's library, PREFERRED is the library's default.
_ANY = (f"{TLS} or {PLAIN}",) * 3 + (PLAIN,)
MYSQL_LIMITS: dict[str, dict[str, tuple]] = {
    # No line of an option file makes the library fail without TLS, except one that verifies the server.
    "libmariadb": {
        **dict.fromkeys(("REQUIRED", "MariaDB's ssl"), PREFERRED),
        "only a CA": (TLS, TLS, FAILED, PLAIN),
    },
    "django": {"PREFERRED": _ANY},
    "mysqlclient": {"PREFERRED": _ANY},
    "pymysql": {"no CA": NEVER},
    "pdo": {"PREFERRED": DISABLED},
    # Whether mysql2 can verify depends on its version and library; if not, it must not log in.
    "rails": {
        "VERIFY_CA": (MAY_FAIL, *VERIFY_CA[1:]),
        **dict.fromkeys(("VERIFY_IDENTITY", "MariaDB's verification"), (MAY_FAIL, *VERIFY_NAME[1:])),
    },
}


def limited(modes: Mapping[str, tuple], limits: Mapping[str, tuple]) -> dict[str, tuple]:
    return {mode: (options, limits.get(mode, results)) for mode, (options, results) in modes.items()}


@pytest.mark.parametrize("name", OF_MARIADB)
def test_each_tls_mode_of_mysql(name: str, maria: Site, tmp_path: Path) -> None:
    check_modes(maria, OF_MARIADB[name], limited(MYSQL_MODES, MYSQL_LIMITS.get(name, {})), tmp_path)


@pytest.mark.parametrize("name", OF_MARIADB)
def test_the_other_options_of_mysql(name: str, maria: Site, tmp_path: Path) -> None:
    certificate, key = maria.issuer.issue(name)
    options = {
        "ssl-mode": "REQUIRED", "default-character-set": "utf8mb4", "connect-timeout": 60,
        "init-command": "SET @greeting = 'hello'",
    }  # fmt: skip
    with_certificate = {**options, "ssl-cert": certificate, "ssl-key": key}
    databases = {
        "options": maria.fields("good", options),
        "no TLS": maria.fields("no TLS", options),
        "certificate": maria.fields("good", with_certificate, user="certified"),
        "no certificate": maria.fields("good", options, user="certified"),
        "two hosts": maria.fields("good", {}, host="127.0.0.1,127.0.0.2"),
    }
    found = logins(OF_MARIADB[name], "SELECT @greeting, @@character_set_client", databases, tmp_path)
    assert found["options"] == found["certificate"] == "hello utf8mb4"
    assert found["no TLS"].startswith(FAILED) or name == "libmariadb"
    assert "Access denied" in found["no certificate"]
    assert found["two hosts"].startswith(REFUSED) and "knows one host, not 2" in found["two hosts"]


@pytest.mark.parametrize("reader", ["programs", None])
def test_each_program_of_mariadb_works_with_my_cnf(reader: str | None, maria: Site, tmp_path: Path) -> None:
    if not shutil.which("mariadb-dump"):
        pytest.skip("MariaDB's client programs are not installed")
    options = {"ssl-mode": "REQUIRED", "connect-timeout": 60, "compress": True, "pool": 5}
    options["tls-ciphersuites"] = "TLS_AES_256_GCM_SHA384"
    if reader:
        options |= {"init-command": "SET @a = 'set'", "local-infile": 1, "max-allowed-packet": "1G"}
        options["charset"] = "utf8mb4"
    resource = resource_of("database", {"my_cnf_reader": reader} if reader else {})
    keys = {"/databases/app": json.dumps(maria.fields("good", options))}
    (tmp_path / "my.cnf").write_text(rendered("database", resource, keys, "my.cnf.j2"))
    (tmp_path / "imported").write_text("1\n")

    def run(program: str, *arguments: str) -> str:
        command = [program, "--defaults-file=my.cnf", *arguments]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
        assert done.returncode == 0 and "ERROR" not in done.stderr, done.stderr
        return done.stdout.strip()

    variable = run("mariadb", "-Ne", "CREATE OR REPLACE TABLE imported (a INT); SELECT @a")
    assert variable == ("set" if reader else "NULL")
    run("mariadb-import", "--local", "app", "imported")
    for program in ("mariadb-dump", "mariadb-check", "mariadb-show"):
        assert "imported" in run(program, "app")
    run("mariadb-admin", "status")
    run("mariadb-slap", "--create-schema=app", "--query=SELECT 1")
    run("mariadb-binlog", "--version")


POSTGRESQL_MODES = {
    "disable": ({"sslmode": "disable"}, DISABLED),
    "prefer": ({"sslmode": "prefer"}, PREFERRED),
    "require": ({"sslmode": "require"}, REQUIRED),
    "require with a CA": ({"sslmode": "require", "sslrootcert": "CA"}, VERIFY_CA),
    "verify-ca": ({"sslmode": "verify-ca", "sslrootcert": "CA"}, VERIFY_CA),
    "verify-full": ({"sslmode": "verify-full", "sslrootcert": "CA"}, VERIFY_NAME),
    "no CA": ({"sslmode": "verify-full"}, (FAILED,) * 4),
    "MySQL's spelling": ({"ssl-mode": "REQUIRED"}, REQUIRED),
}
POSTGRESQL_LIMITS = {"asyncpg": dict.fromkeys(("require with a CA", "verify-ca", "verify-full"), NEVER)}


@pytest.mark.parametrize("name", OF_POSTGRESQL)
def test_each_tls_mode_of_postgresql(name: str, postgresql: Site, tmp_path: Path) -> None:
    modes = limited(POSTGRESQL_MODES, POSTGRESQL_LIMITS.get(name, {}))
    check_modes(postgresql, OF_POSTGRESQL[name], modes, tmp_path)


@pytest.mark.parametrize("name", OF_POSTGRESQL)
def test_two_hosts_of_postgresql(name: str, postgresql: Site, tmp_path: Path) -> None:
    """The server without TLS takes only reads."""
    secure, plain, (down,) = postgresql.places["good"][1], postgresql.places["no TLS"][1], free_ports(1)
    cases = {
        "in order": (plain, {}),
        "the first is down": (down, {}),
        "the first cannot write": (plain, {"target_session_attrs": "read-write"}),
    }
    databases = {
        case: postgresql.fields("good", options, host="127.0.0.1,127.0.0.1", port=f"{first},{secure}")
        for case, (first, options) in cases.items()
    }
    found = logins(OF_POSTGRESQL[name], postgresql.tls_query, databases, tmp_path)
    assert found == {"in order": PLAIN, "the first is down": TLS, "the first cannot write": TLS}


@pytest.mark.parametrize("name", ["pymysql", "mysqlclient", "psycopg", "asyncpg"])
def test_sqlalchemy_reaches_a_database_of_any_name(
    name: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    is_maria = name in OF_MARIADB
    site = request.getfixturevalue("maria" if is_maria else "postgresql")
    query = "SELECT database()" if is_maria else "SELECT current_database()"
    databases = {name: site.fields("good", {}, database=NAME)}
    assert logins((OF_MARIADB | OF_POSTGRESQL)[name], query, databases, tmp_path) == {name: NAME}
