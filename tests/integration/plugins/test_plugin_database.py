"""The agent, pgbouncer, two real PostgreSQL servers and a real store: traffic moves and passwords
change without a failed query, and an unusable configuration is rolled back. libpq and pgbouncer can
read the written files."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from psycopg import sql

from etcd_agent import Applied
from etcd_agent.config.agent_file import load
from etcd_agent.rollout.restarts import main_processes
from etcd_client import Client
from tests import postgres
from tests.limits import REQUEST_S
from tests.plugin_support import AgentProcess, plugin_module, rendered, resource_of
from tests.postgres import Cluster, Pgbouncer
from tests.servers import Server, free_ports, start_server, stores_of_plugins
from tests.waiting import WAIT_S, wait_until

QUERIES = 10_000
STORES = stores_of_plugins()
GROUP = f'group = "{postgres.account()}"' if postgres.account() else ""

pytestmark = [
    pytest.mark.skipif(not postgres.available(), reason="PostgreSQL, psql or pgbouncer is not installed"),
    pytest.mark.skipif(not STORES, reason="no store to run against"),
]


@pytest.fixture(scope="module")
def clusters() -> Iterator[tuple[Cluster, Cluster]]:
    """Two servers, each with the database app, the roles blue and green, and a table with the server's
    name."""
    folder = Path(tempfile.mkdtemp(prefix="etcd-py-postgres-"))
    postgres.give(folder)
    one = Cluster(folder, "one")
    two = Cluster(folder, "two", one)
    try:
        for name, cluster in (("one", one), ("two", two)):
            cluster.start()
            cluster.execute("CREATE DATABASE app")
            cluster.execute(
                f"CREATE TABLE who AS SELECT '{name}' AS name",
                *(f"CREATE ROLE {role} LOGIN PASSWORD '{role}''s' " for role in ("blue", "green")),
                "GRANT SELECT ON who TO blue, green",
                dbname="app",
            )
        yield one, two
    finally:
        one.stop()
        two.stop()
        shutil.rmtree(folder)


class World:
    """A store, pgbouncer with the agent's files, and the agent."""

    def __init__(self, folder: Path, store: Server, clusters: tuple[Cluster, Cluster]) -> None:
        self.folder = folder
        self.store = store
        self.clusters = dict(zip(("one", "two"), clusters, strict=True))
        self.client = Client(store.url)
        (self.port,) = free_ports(1)
        self.agent = AgentProcess(folder)
        self.run = Path(tempfile.mkdtemp(prefix="etcd-py-pgbouncer-"))
        postgres.give(self.run)
        self.ini = self.run / "pgbouncer.ini"
        self.pgbouncer: Pgbouncer | None = None
        self.write()

    def write(self, more: str = "") -> None:
        passfile = self.folder / "passfile"
        passfile.write_text(f"127.0.0.1:{self.port}:pgbouncer:admin:ad'min\n")
        passfile.chmod(0o600)
        self.agent.write(
            self.store.url,
            {
                "pool": f"""
[resource]
keys = ["/databases", "/pgbouncer", "/clients"]
[[template]]
src = "database:pgbouncer.ini.j2"
dest = "{self.ini}"
mode = "0640"
sensitive = true
{GROUP}
[[template]]
src = "database:userlist.txt.j2"
dest = "{self.run}/userlist.txt"
mode = "0640"
sensitive = true
{GROUP}
[plugins.database]
pgbouncer = "host=127.0.0.1 port={self.port} user=admin dbname=pgbouncer"
passfile = "{passfile}"
[health]
retries = 2
interval = "100ms"
{more}
"""
            },
        )

    def put(self, key: str, value: str) -> None:
        self.client.put(f"/demo{key}", value)

    def point(self, name: str, user: str = "blue", **more: object) -> None:
        """Set the server and role of the database app in one write."""
        fields = {
            "host": "127.0.0.1",
            "port": self.clusters[name].port,
            "user": user,
            "password": f"{user}'s",
        }
        self.put("/databases/app", json.dumps({**fields, **more}))

    def start(self) -> None:
        settings = {
            "listen_addr": "127.0.0.1", "listen_port": str(self.port), "unix_socket_dir": "",
            "auth_type": "scram-sha-256", "auth_file": f"{self.run}/userlist.txt", "admin_users": "admin",
            "pool_mode": "transaction", "default_pool_size": "4", "server_login_retry": "1",
        }  # fmt: skip
        for name, value in settings.items():
            self.put(f"/pgbouncer/{name}", value)
        self.put("/clients/web", 'w"eb')
        self.put("/clients/admin", "ad'min")
        self.point("one")
        first = self.agent.run("once")
        assert first.returncode == 0, first.stderr
        self.pgbouncer = Pgbouncer(self.ini, self.folder / "pgbouncer.log")
        self.wait_answer("one")
        self.agent.start()
        self.agent.wait_status("pool", state="APPLIED")

    def connect(
        self, user: str = "web", password: str = 'w"eb', dbname: str = "app"
    ) -> psycopg.Connection[tuple[str]]:
        return psycopg.connect(
            host="127.0.0.1", port=self.port, user=user, password=password, dbname=dbname, autocommit=True,
            connect_timeout=int(REQUEST_S), prepare_threshold=None,
        )  # fmt: skip

    def answer(self) -> str:
        """The server and the role that a client of pgbouncer reaches."""
        try:
            with self.connect() as connection:
                row = connection.execute("SELECT name || ' ' || current_user FROM who").fetchone()
        except psycopg.Error as error:
            return str(error)
        return row[0].removesuffix(" blue") if row else ""

    def wait_answer(self, wanted: str) -> None:
        wait_until(
            lambda: self.answer() == wanted,
            lambda: f"{wanted} answers, not {self.answer()}; agent:\n{self.agent.tail()}\n{self.log}",
        )

    @property
    def log(self) -> str:
        return (self.folder / "pgbouncer.log").read_text()

    def close(self) -> None:
        self.agent.close()
        if self.pgbouncer is not None:
            self.pgbouncer.stop()
        self.client.close()
        shutil.rmtree(self.run)


@pytest.fixture(params=STORES)
def world(
    request: pytest.FixtureRequest, tmp_path: Path, clusters: tuple[Cluster, Cluster]
) -> Iterator[World]:
    store = start_server(request.param, tmp_path)
    made = World(tmp_path, store, clusters)
    try:
        yield made
    finally:
        made.close()
        store.stop()


class Queries:
    """Clients that send queries without pause; each connection is used for 40 of them."""

    def __init__(self, world: World, threads: int = 3) -> None:
        self.answers: Counter[str] = Counter()
        self.errors: list[str] = []
        self._world = world
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run) for _ in range(threads)]

    @property
    def total(self) -> int:
        return sum(self.answers.values()) + len(self.errors)

    def _run(self) -> None:
        while not self._stop.is_set():
            try:
                with self._world.connect() as connection:
                    for _ in range(40):
                        row = connection.execute("SELECT name || ' ' || current_user FROM who").fetchone()
                        assert row is not None
                        self.answers[row[0]] += 1
            except psycopg.Error as error:
                self.errors.append(f"{type(error).__name__}: {error}")

    def __enter__(self) -> Queries:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(WAIT_S)


def test_no_query_of_ten_thousand_fails_while_traffic_moves_and_passwords_rotate(world: World) -> None:
    world.start()
    steps = [("two", "blue"), ("two", "green"), ("one", "green"), ("one", "blue")]
    changes = 0
    with Queries(world) as load:
        while load.total < QUERIES or changes < 2 * len(steps):
            server, role = steps[changes % len(steps)]
            world.point(server, role)
            world.wait_answer(server if role == "blue" else f"{server} {role}")
            changes += 1
    assert load.errors == []
    assert set(load.answers) == {f"{server} {role}" for server, role in steps}
    print(f"{load.total} queries, {changes} changes: {dict(load.answers)}")


def test_a_password_is_rotated(world: World) -> None:
    """After the role and the key have a new password, new connections to the server use it."""
    world.start()
    cluster = world.clusters["one"]
    cluster.execute("ALTER ROLE blue PASSWORD 'n\\e''w \"p'")
    try:
        world.point("one", password="n\\e'w \"p")
        wait_until(lambda: "n\\e''w \"p" in world.ini.read_text(), "the file has it")
        world.agent.wait_status("pool", state="APPLIED", reload_pending=False)
        with world.connect("admin", "ad'min", "pgbouncer") as console:
            console.execute("RECONNECT")
        cluster.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'blue'")
        world.wait_answer("one")
        assert "n\\e" not in world.agent.log, "a sensitive value is never logged"
    finally:
        cluster.execute("ALTER ROLE blue PASSWORD 'blue''s'")


def test_a_reload_on_the_console_gets_the_short_bake_time(world: World) -> None:
    world.start()
    config = load(str(world.folder / "etc/agent.toml"))
    plugins = SimpleNamespace(gather=lambda _, **named: [plugin_module("database").agent_observe(**named)])
    assert main_processes(plugins, config.resources[0]) == {"pgbouncer": 0}


def test_a_bad_value_changes_nothing(world: World) -> None:
    world.start()
    good = world.ini.read_text()
    world.put("/databases/app", json.dumps({"host": "two words", "user": "u"}))
    assert "/demo/databases/app: host: expected" in world.agent.wait_status("pool", state="FAILED")["error"]
    world.point("two", pgbouncer={"pool_sise": "5"})
    wait_until(lambda: "unknown setting 'pool_sise'" in world.agent.status("pool")["error"], "it is refused")
    assert world.ini.read_text() == good and world.answer() == "one"
    world.point("two", pgbouncer={"pool_size": "5"})
    world.wait_answer("two")


def test_a_bad_setting_of_the_pool_is_never_written(world: World) -> None:
    world.start()
    good = world.ini.read_text()
    for name, value, reason in (
        ("server_tls_sslmode", "verify-full", "TLS"),
        ("pool_mdoe", "session", "no such setting"),
    ):
        world.put(f"/pgbouncer/{name}", value)
        wait_until(lambda text=reason: text in str(world.agent.status("pool")), world.agent.tail)
        assert world.ini.read_text() == good and world.answer() == "one"
        world.client.delete(f"/demo/pgbouncer/{name}")
    world.put("/pgbouncer/server_tls_sslmode", "prefer")
    wait_until(lambda: "server_tls_sslmode = prefer" in world.ini.read_text(), world.agent.tail)
    world.wait_answer("one")


def test_a_reload_without_effect_is_rolled_back(world: World) -> None:
    """RELOAD succeeds, but pgbouncer ignores the rest of a file after an unknown value."""
    world.write('[reload]\ntimeout = "5s"\n')
    world.start()
    good = world.ini.read_text()
    world.put("/pgbouncer/pool_mode", "transactional")
    error = world.agent.wait_status("pool", state="ROLLED_BACK", reload_pending=False)["error"]
    assert "it has not read its files to their end" in error
    assert 'invalid value "transactional"' in world.log
    assert world.ini.read_text() == good and world.answer() == "one"
    world.put("/pgbouncer/pool_mode", "transaction")
    world.point("two")
    world.wait_answer("two")


def test_a_reload_command_without_effect_is_rolled_back(world: World) -> None:
    world.write('[reload]\ncmd = "true"\n')
    world.start()
    good = world.ini.read_text()
    world.point("two")
    error = world.agent.wait_status("pool", state="ROLLED_BACK")["error"]
    assert "pgbouncer has not loaded the new files" in error
    # Nothing speaks against the keys, so their second attempt may be under way.
    wait_until(lambda: world.ini.read_text() == good, "the old file")
    assert world.answer() == "one"


HARD = ["p@ss:w/ord?#&=%+", "it's", 'say "hi"', "back\\slash\\", "'\"'", "$HOME `id`", " lead and trail ",
        "# no", "; no", "ünï 漢字", "a:b\\:c", "=", "%41", "''", '""']  # fmt: skip


def test_psql_and_pgbouncer_read_the_files(clusters: tuple[Cluster, Cluster], tmp_path: Path) -> None:
    """Roles and databases with unusual names and passwords, with the password file and through the pool."""
    model, formats, pool = (plugin_module(f"database.{name}") for name in ("model", "formats", "pool"))
    (cluster, _), (port,) = clusters, free_ports(1)
    databases = []
    with cluster.connect() as connection:
        for number, text in enumerate(HARD):
            names = {"role": sql.Identifier(f"r{text}"), "database": sql.Identifier(f"d{text}")}
            statement = sql.SQL("CREATE ROLE {role} LOGIN PASSWORD {password}")
            connection.execute(statement.format(**names, password=sql.Literal(text)))
            if number < 6:
                connection.execute(sql.SQL("CREATE DATABASE {database}").format(**names))
            hosts = (("127.0.0.1", cluster.port),)
            name = f"d{text}" if number < 6 else "app"
            databases.append(model.Database(f"db{number}", "postgresql", hosts, f"r{text}", text, name))
    passfile = tmp_path / "pgpass"
    passfile.write_text(formats.pgpass(databases))
    passfile.chmod(0o600)
    for each in databases:
        # The URI has no password, because the password file provides it.
        bare = formats.libpq_uri(
            model.Database(each.name, each.engine, each.hosts, each.user, None, each.database)
        )
        shown = subprocess.run(
            ["psql", "-X", "-w", "-At", "-d", bare, "-c", "SELECT current_user, current_database()"],
            env={**os.environ, "PGPASSFILE": str(passfile)}, capture_output=True, text=True, timeout=WAIT_S,
        )  # fmt: skip
        assert shown.stdout == f"{each.user}|{each.database}\n", shown.stderr
    run = Path(tempfile.mkdtemp(prefix="etcd-py-pgbouncer-"))
    settings = {"listen_addr": "127.0.0.1", "listen_port": str(port), "unix_socket_dir": "",
                "auth_type": "scram-sha-256", "auth_file": f"{run}/users"}  # fmt: skip
    own = model.Pool(
        settings,
        clients={},
        users={},
        peers={},
        extra=dict.fromkeys(("databases", "users", "peers", "pgbouncer"), ()),
    )
    (run / "pgbouncer.ini").write_text(pool.ini(databases, own))
    (run / "users").write_text(pool.userlist(databases, own))
    for path in (run, run / "pgbouncer.ini", run / "users"):
        postgres.give(path)
    pgbouncer = Pgbouncer(run / "pgbouncer.ini", run / "log")
    try:
        for each in databases:
            wait_until(lambda each=each: _logs_in(port, each.name, each.user, each.password), each.user)
    finally:
        pgbouncer.stop()
        shutil.rmtree(run)


def _logs_in(port: int, dbname: str, user: str, password: str) -> bool:
    try:
        with psycopg.connect(
            host="127.0.0.1",
            port=port,
            user=user,
            password=password,
            dbname=dbname,
            connect_timeout=int(REQUEST_S),
        ) as connection:
            return connection.execute("SELECT current_user").fetchone() == (user,)
    except psycopg.OperationalError as error:
        assert "refused" in str(error), error
        return False


SERVER = {"host": "127.0.0.1", "port": "ONE"}
# Keys, in which ONE and TWO are the servers' ports; the database that blue asks for; who answers.
KINDS: dict[str, tuple[dict[str, Any], str, str]] = {
    "clients' own users": ({"databases/app": SERVER}, "app", "one blue"),
    "every database": ({"databases/*": SERVER, "pgbouncer/pool_mode": "transaction"}, "app", "one blue"),
    "one user for all": (
        {"databases/app": {**SERVER, "user": "green", "password": "green's"}},
        "app",
        "one green",
    ),
    "a name for reads": (
        {"databases/*": SERVER, "databases/reads": {**SERVER, "port": "TWO", "database": "app"}},
        "reads",
        "two blue",
    ),
    "passwords from the server": (
        {
            "databases/*": {**SERVER, "pgbouncer": {"auth_user": postgres.SUPERUSER}},
            "clients/blue": None,
            f"clients/{postgres.SUPERUSER}": postgres.PASSWORD,
        },
        "app",
        "one blue",
    ),
    "limits of a user": (
        {
            "databases/app": SERVER,
            "pgbouncer/users/blue": {"pool_mode": "statement", "max_user_connections": 2},
        },
        "app",
        "one blue",
    ),
    "sizes of a pool": (
        {
            "databases/app": {
                **SERVER,
                "pgbouncer": {"pool_size": 5, "reserve_pool": 1, "max_db_connections": 9},
            },
            "pgbouncer/max_client_conn": "500",
            "pgbouncer/ignore_startup_parameters": "extra_float_digits, geqo",
        },
        "app",
        "one blue",
    ),
    "a query at each connection": (
        {
            "databases/app": {
                **SERVER,
                "pgbouncer": {"connect_query": "SET timezone = 'UTC'", "datestyle": "ISO"},
            }
        },
        "app",
        "one blue",
    ),
    "several hosts": ({"databases/app": {**SERVER, "host": "127.0.0.1,127.0.0.1"}}, "app", "one blue"),
    "Patroni's replica": (
        {
            "databases/*": {"patroni": "/main", "role": "replicas"},
            "main/members/b": {
                "conn_url": "postgres://127.0.0.1:TWO/postgres",
                "state": "running",
                "role": "replica",
            },
        },
        "app",
        "two blue",
    ),
}


@pytest.fixture
def shared_folder() -> Iterator[Path]:
    """A folder that pgbouncer's account can read."""
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as name:
        postgres.give(Path(name))
        yield Path(name)


def own_settings(folder: Path, port: int) -> dict[str, str]:
    settings = {
        "listen_addr": "127.0.0.1", "listen_port": str(port), "unix_socket_dir": "", "admin_users": "blue",
        "auth_type": "scram-sha-256", "auth_file": f"{folder}/userlist.txt",
    }  # fmt: skip
    return {"/clients/blue": "blue's", **{f"/pgbouncer/{name}": value for name, value in settings.items()}}


def who(port: int, dbname: str) -> str:
    """The server and the role that blue reaches, or the error."""
    try:
        with psycopg.connect(
            host="127.0.0.1", port=port, user="blue", password="blue's", dbname=dbname, autocommit=True
        ) as connection:
            return "".join(connection.execute("SELECT name || ' ' || current_user FROM who").fetchone() or ())
    except psycopg.Error as error:
        return str(error)


@pytest.mark.parametrize("kind", KINDS)
def test_pgbouncer_serves(
    kind: str, clusters: tuple[Cluster, Cluster], shared_folder: Path, tmp_path: Path
) -> None:
    given, dbname, expected = KINDS[kind]
    (port,) = free_ports(1)
    keys = own_settings(shared_folder, port)
    for key, value in given.items():
        text = value if isinstance(value, str) else json.dumps(value)
        keys[f"/{key}"] = text.replace("ONE", str(clusters[0].port)).replace("TWO", str(clusters[1].port))
    keys = {key: value for key, value in keys.items() if value != "null"}
    for name in ("pgbouncer.ini", "userlist.txt"):
        (shared_folder / name).write_text(rendered("database", resource_of("database"), keys, f"{name}.j2"))
        postgres.give(shared_folder / name)
    pool = Pgbouncer(shared_folder / "pgbouncer.ini", tmp_path / "log")
    try:
        wait_until(lambda: who(port, dbname) == expected, lambda: (tmp_path / "log").read_text())
    finally:
        pool.stop()
    assert " ERROR " not in (tmp_path / "log").read_text()


@pytest.mark.parametrize("mode", ["prefer", "require"])
def test_an_included_file_is_healthy_only_with_the_tls_that_it_needs(
    mode: str, shared_folder: Path, tmp_path: Path
) -> None:
    (port,) = free_ports(1)
    (tmp_path / "passfile").write_text("*:*:*:blue:blue's\n")
    (tmp_path / "passfile").chmod(0o600)
    console = f"host=127.0.0.1 port={port} user=blue dbname=pgbouncer"
    resource = resource_of("database", {"pgbouncer": console, "passfile": str(tmp_path / "passfile")})
    keys = {**own_settings(shared_folder, port), "/pgbouncer/server_tls_sslmode": mode}
    included, url = shared_folder / "databases.ini", "postgres://127.0.0.1/app?sslmode=require"
    included.write_text(rendered("database", resource, {"/databases/app": url}, "pgbouncer.ini.j2"))
    main = rendered("database", resource, keys, "pgbouncer.ini.j2").partition("[databases]")[0]
    (shared_folder / "pgbouncer.ini").write_text(f"{main}%include {included}\n")
    (shared_folder / "userlist.txt").write_text(rendered("database", resource, keys, "userlist.txt.j2"))
    plugin = plugin_module("database")
    pool = Pgbouncer(shared_folder / "pgbouncer.ini", tmp_path / "log")
    try:
        wait_until(lambda: plugin.pool.held(plugin.settings_of(resource).console, 30), "pgbouncer answers")
        problem = plugin.agent_health(resource=resource, applied=Applied(1, (str(included),), ()))
    finally:
        pool.stop()
    assert problem is None if mode == "require" else "needs a stricter server_tls_sslmode" in str(problem)


@pytest.mark.parametrize("backend", ["etcdv3", "etcd"])
def test_pgbouncer_follows_patroni(
    backend: str, clusters: tuple[Cluster, Cluster], shared_folder: Path, tmp_path: Path
) -> None:
    """The leader's key disappears, and the other member takes it."""
    (port,) = free_ports(1)
    (tmp_path / "passfile").write_text("*:*:*:blue:blue's\n")
    (tmp_path / "passfile").chmod(0o600)
    resource = '[resource]\nkeys = ["/databases", "/pgbouncer", "/clients", "/main"]\n'
    for name in ("pgbouncer.ini", "userlist.txt"):
        resource += f'[[template]]\nsrc = "database:{name}.j2"\ndest = "{shared_folder}/{name}"\n'
        resource += f'mode = "0640"\nsensitive = true\n{GROUP}\n'
    resource += f'[plugins.database]\npassfile = "{tmp_path}/passfile"\n'
    resource += f'pgbouncer = "host=127.0.0.1 port={port} user=blue dbname=pgbouncer"\n'
    keys = {**own_settings(shared_folder, port), "/databases/*/patroni": "/main", "/main/leader": "one"}
    for name, cluster in zip(("one", "two"), clusters, strict=True):
        keys[f"/main/members/{name}"] = json.dumps(
            {"conn_url": f"postgres://127.0.0.1:{cluster.port}/postgres"}
        )
    with ExitStack() as stack:
        store = stack.enter_context(start_server(STORES[-1], tmp_path, flags=["--enable-v2"]))
        client = stack.enter_context(Client(store.url))

        def write(key: str, value: str | None) -> None:
            if backend == "etcd":
                client.keys_v2().request("DELETE" if value is None else "PUT", f"/demo{key}", value=value)
            elif value is None:
                client.delete(f"/demo{key}")
            else:
                client.put(f"/demo{key}", value)

        for key, value in keys.items():
            write(key, value)
        agent = AgentProcess(tmp_path)
        stack.callback(agent.close)
        agent.write(store.url, {"pool": resource})
        config = tmp_path / "etc/agent.toml"
        config.write_text(config.read_text().replace("[backend]", f'[backend]\ntype = "{backend}"'))
        agent.start()
        agent.wait_status("pool", state="NOT_RUNNING")
        stack.callback(Pgbouncer(shared_folder / "pgbouncer.ini", tmp_path / "log").stop)
        wait_until(lambda: who(port, "app") == "one blue", agent.tail)
        write("/main/leader", None)
        agent.wait_status("pool", state="FAILED")
        assert who(port, "app") == "one blue"
        write("/main/leader", "two")
        wait_until(lambda: who(port, "app") == "two blue", agent.tail)
        agent.wait_status("pool", state="APPLIED")


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_failover_does_not_wait_for_the_old_primary(world: World, is_silent: bool) -> None:
    """pgbouncer's pause after a failed login and the plugin's wait for logins are longer than the test."""
    resource = world.folder / "etc/conf.d/pool.toml"
    text = resource.read_text().replace('"/clients"', '"/clients", "/main"')
    resource.write_text(text.replace("[health]", 'settle = "1h"\n[reload]\ntimeout = "1h"\n[health]'))
    world.start()
    with socket.socket() as old:
        old.bind(("127.0.0.1", 0))
        if is_silent:
            old.listen()
        for name, port in (("old", old.getsockname()[1]), ("new", world.clusters["two"].port)):
            world.put(f"/main/members/{name}", json.dumps({"conn_url": f"postgres://127.0.0.1:{port}"}))
        world.put("/main/leader", "old")
        world.put("/pgbouncer/server_login_retry", "3600")
        world.put("/databases/app", json.dumps({"patroni": "/main", "user": "blue", "password": "blue's"}))

        def shown(table: str) -> str:
            with world.connect("admin", "ad'min", "pgbouncer") as console:
                return str(console.execute(f"SHOW {table}").fetchall())

        world.agent.run("apply", "--force", "pool")  # The primary is dead from the start.
        wait_until(lambda: str(old.getsockname()[1]) in shown("DATABASES"), world.agent.tail)
        threading.Thread(target=world.answer, daemon=True).start()
        wait_until(lambda: "'new'" in shown("SERVERS") or "connect failed" in world.log, lambda: world.log)
        world.agent.wait_status("pool", state="APPLIED")
        world.put("/main/leader", "new")
        world.wait_answer("two")
        world.put("/pgbouncer/server_login_retry", "2")
        wait_until(lambda: "server_login_retry = 2" in world.ini.read_text(), world.agent.tail)
        world.agent.wait_status("pool", state="APPLIED")
        wait_until(lambda: "('server_login_retry', '2'" in shown("CONFIG"), "the setting is restored")
