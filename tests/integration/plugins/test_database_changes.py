"""A change of a database waits only if its users would lose by it. The servers are real."""

from __future__ import annotations

import json
import re
import tempfile
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from etcd_agent.apply.preview import Preview
from etcd_agent.cli.samples import samples
from etcd_agent.cli.wiring import pgbouncer
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import ProbeError, RenderError
from etcd_agent.fleet.plans import document_of
from tests import postgres
from tests.limits import REQUEST_S, with_agent_limits
from tests.plugin_support import plugin_module, snapshot_of
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif(not postgres.available(), reason="PostgreSQL is not installed")
USERS = ("reader", "writer", "other_writer", "caller")
WAITS = "the change waits"
GROUP = f'group = "{postgres.account()}"' if postgres.account() else ""


@pytest.fixture(scope="module")
def servers():
    """A primary, and a standby with the same users and tables."""
    with tempfile.TemporaryDirectory(prefix="etcd-py-postgres-") as name, ExitStack() as stack:
        postgres.give(Path(name))
        primary = postgres.Cluster(Path(name), "primary")
        stack.callback(primary.stop)
        primary.start()
        primary.execute(
            *(f"CREATE ROLE {user} LOGIN PASSWORD 'right'" for user in USERS),
            f"CREATE TABLE orders (id int); GRANT SELECT ON orders TO {', '.join(USERS)}",
            "GRANT ALL ON orders TO writer, other_writer",
            "CREATE FUNCTION place() RETURNS void AS 'INSERT INTO orders VALUES (1)' LANGUAGE sql "
            "SECURITY DEFINER",
            "REVOKE ALL ON FUNCTION place FROM PUBLIC; GRANT ALL ON FUNCTION place TO caller",
        )
        primary.stop()
        standby = postgres.Cluster(Path(name), "standby", primary)
        stack.callback(standby.stop)
        standby.make_standby()
        for server in (primary, standby):
            server.start()
        yield {"primary": primary, "standby": standby}


class Host:
    """A host whose resource is as `init` writes it. Each pass is that of a newly started agent."""

    def __init__(self, folder, servers, *templates, settings=""):
        self.folder, self._servers = folder, servers
        resource = f'[resource]\nkeys = ["/databases", "/clients"]\n[probe]\ntimeout = "{REQUEST_S:g}s"\n'
        resource += f"compare = true\n[plugins.database]\n{settings}\n"
        for name in templates:
            resource += f'[[template]]\nsrc = "database:{name}.j2"\ndest = "{folder}/{name}"\n'
            resource += f'sensitive = true\nmode = "0640"\n{GROUP}\n'
        agent = with_agent_limits(f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n')
        write_tree(folder, {"agent.toml": agent, "conf.d/db.toml": resource})

    def url(self, user, server="primary", options="", password="right"):
        return f"postgresql://{user}:{password}@127.0.0.1:{self._servers[server].port}/postgres{options}"

    def answer(self, keys):
        """Return the diff that `--check` would get for these keys."""
        config = load(str(self.folder / "agent.toml"))
        applier, (resource,) = applier_of(config), config.resources
        try:
            plan = applier.plan(resource, snapshot_of(keys))
            return document_of(Preview(resource, plan=plan), has_secrets=True)["diff"]
        finally:
            applier.stop()

    def apply(self, main, **others):
        """Return the warnings, or why the change waits."""
        keys = {"/databases/main": main, **{f"/{key.replace('__', '/')}": others[key] for key in others}}
        config = load(str(self.folder / "agent.toml"))
        applier = applier_of(config)
        try:
            return " ".join(applier.run(config.resources[0], snapshot_of(keys)).findings.warnings)
        except ProbeError as error:
            return str(error)
        finally:
            applier.stop()


ANY = "?target_session_attrs=any"


@pytest.mark.parametrize(
    ("old", "new", "waits"),
    [
        (("reader", "primary"), ("reader", "standby"), False),
        (("reader", "standby", ANY), ("reader", "primary"), False),
        (("writer", "standby", ANY), ("writer", "standby"), False),
        (("writer", "standby"), ("reader", "standby"), False),
        (("writer", "primary"), ("writer", "standby"), True),
        (("writer", "primary"), ("reader", "standby"), True),
        (("writer", "primary", ANY), ("reader", "primary"), True),
        (("caller", "primary"), ("caller", "standby"), True),
    ],
    ids=str,
)
def test_only_a_user_who_could_write_needs_a_primary(servers, tmp_path, old, new, waits):
    host = Host(tmp_path, servers, "env")
    host.apply(host.url(*old))
    assert (WAITS in host.apply(host.url(*new))) == waits


def test_a_reader_moves_to_the_standby_when_the_primary_has_died(servers, tmp_path):
    host = Host(tmp_path, servers, "env")
    host.apply(host.url("reader"))
    servers["primary"].stop()
    try:
        assert WAITS not in host.apply(host.url("reader", "standby"))
    finally:
        servers["primary"].start()


@pytest.mark.parametrize(
    ("template", "old", "new", "said"),
    [
        ("env", "", "?schema=public&connection_limit=5&pool_max_conns=9&pool=5", ""),
        ("env", "", "?flavour=mint", "'flavour' is not known"),
        ("env", "?schema=public", "?schema=public&sslmod=require", WAITS),
        ("rails.yml", "", "?pool=5&encoding=utf8&prepared_statements=false", ""),
        ("django.py", "", "?conn_max_age=60&schema=public", ""),
        ("libpq.uri", "", "?connection_limit=5", WAITS),
        ("libpq.uri", "?schema=public", "?schema=public&connection_limit=5", "is not known to libpq"),
    ],
)
def test_the_options_of_other_drivers_are_no_typos(servers, tmp_path, template, old, new, said):
    host = Host(tmp_path, servers, template)
    host.apply(host.url("writer", options=old))
    found = host.apply(host.url("writer", options=new))
    assert said in found and bool(said) == bool(found) and (WAITS in found) == (said == WAITS), found


@pytest.mark.parametrize("template", ["env", "django.py"])
def test_the_files_keep_their_database_when_another_is_added(servers, tmp_path, template):
    host, file = Host(tmp_path / "host", servers, template), tmp_path / "host" / template
    reports = {"databases__reports": host.url("reader", "standby")}
    host.apply(host.url("writer"))
    assert "keep /databases/main" in host.apply(host.url("writer"), **reports)
    assert WAITS in host.apply(host.url("other_writer", password="wrong"), **reports)
    assert WAITS not in host.apply(host.url("other_writer"), **reports)
    assert "other_writer" in file.read_text()
    if template == "env":
        with pytest.raises(RenderError, match="which database"):
            Host(tmp_path / "new", servers, template).apply(host.url("writer"), **reports)


@pytest.mark.parametrize("settings", ["", "keep_other_users = true"])
def test_a_pool_keeps_the_former_user_until_the_database_refuses_it(servers, tmp_path, monkeypatch, settings):
    monkeypatch.setattr(plugin_module("database.former_users"), "_ASK_AGAIN_S", 0.0)
    host = Host(tmp_path, servers, "pgbouncer.ini", "userlist.txt", settings=settings)
    users, rotated = tmp_path / "userlist.txt", host.url("other_writer")
    host.apply(host.url("writer"))
    for _ in range(2):
        assert "former user" in host.apply(rotated) and '"writer" "right"' in users.read_text()
    servers["primary"].execute("ALTER ROLE writer NOLOGIN")
    try:
        assert not host.apply(rotated) and '"writer"' not in users.read_text()
    finally:
        servers["primary"].execute("ALTER ROLE writer LOGIN")
    assert "former user" in host.apply(host.url("writer"))
    assert "no longer admits" in host.answer({"/databases/main": host.url("writer"), "/clients/web": "own"})
    assert "no longer admits" in host.apply(host.url("writer"), clients__web="own")
    assert not host.apply(host.url("writer"), clients__web="own") and "writer" not in users.read_text()


def test_a_new_password_needs_a_key_for_the_pools_clients(servers, tmp_path):
    host = Host(tmp_path, servers, "pgbouncer.ini", "userlist.txt")
    host.apply(host.url("caller"))
    servers["primary"].execute("ALTER ROLE caller PASSWORD 'next one'")
    try:
        with pytest.raises(RenderError, match="would be locked out"):
            host.apply(host.url("caller", password="next%20one"))
        assert not host.apply(host.url("caller", password="next%20one"), clients__caller="right")
    finally:
        servers["primary"].execute("ALTER ROLE caller PASSWORD 'right'")


@pytest.mark.parametrize("templates", [(), ("pgbouncer.hba",)])
def test_a_further_user_of_a_pool_needs_hba_in_the_running_pgbouncer(servers, templates):
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as name, ExitStack() as stack:
        folder = Path(name)
        console = f"host=127.0.0.1 port={port} user=admin dbname=pgbouncer"
        settings = f'keep_other_users = true\npgbouncer = "{console}"\npassfile = "{folder}/passfile"'
        host = Host(folder, servers, "pgbouncer.ini", "userlist.txt", *templates, settings=settings)
        main = f"""[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =
auth_type = scram-sha-256\nauth_file = {folder}/userlist.txt\nadmin_users = admin
auth_hba_file = {folder}/pgbouncer.hba\n%include {folder}/pgbouncer.ini"""
        files = {"userlist.txt": '"admin" "own"\n', "passfile": "*:*:*:admin:own\n", "pgbouncer.ini": ""}
        files["pgbouncer.hba"] = "host all all 127.0.0.1/32 scram-sha-256\n"
        write_tree(folder, {**files, "main.ini": main})
        (folder / "passfile").chmod(0o600)
        postgres.give(folder)
        writer, reports = host.url("writer"), {"databases__reports": host.url("reader")}
        host.apply(writer)
        stack.callback(postgres.Pgbouncer(folder / "main.ini", folder / "log").stop)
        wait_until(lambda: "process up" in (folder / "log").read_text(), (folder / "log").read_text)
        assert not host.apply(writer, databases__same=writer)
        with pytest.raises(RenderError, match="auth_type = hba"):
            host.apply(writer, **reports)
        (folder / "main.ini").write_text(main.replace("scram-sha-256", "hba"))
        with psycopg.connect(console, password="own", autocommit=True) as admin:
            admin.execute("RELOAD")
        assert not host.apply(writer, **reports)
        psycopg.connect(f"postgresql://reader:right@127.0.0.1:{port}/reports").close()
        if templates:
            with pytest.raises(psycopg.OperationalError, match="login rejected"):
                psycopg.connect(f"postgresql://reader:right@127.0.0.1:{port}/main")


def test_a_connected_client_keeps_the_former_user_in_the_pool(servers, monkeypatch):
    monkeypatch.setattr(plugin_module("database.former_users"), "_ASK_AGAIN_S", 0.0)
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as name, ExitStack() as stack:
        folder = Path(name)
        console = f"host=127.0.0.1 port={port} user=admin dbname=pgbouncer"
        settings = f'keep_other_users = true\npgbouncer = "{console}"\npassfile = "{folder}/passfile"'
        host = Host(folder, servers, "pgbouncer.ini", "userlist.txt", settings=settings)
        main = f"""[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =
auth_type = scram-sha-256\nauth_file = {folder}/userlist.txt\nadmin_users = admin
%include {folder}/pgbouncer.ini"""
        files = {"userlist.txt": '"admin" "own"\n', "passfile": "*:*:*:admin:own\n", "pgbouncer.ini": ""}
        write_tree(folder, {**files, "main.ini": main})
        (folder / "passfile").chmod(0o600)
        postgres.give(folder)
        host.apply(host.url("writer"))
        stack.callback(postgres.Pgbouncer(folder / "main.ini", folder / "log").stop)
        wait_until(lambda: "process up" in (folder / "log").read_text(), (folder / "log").read_text)
        host.apply(rotated := host.url("other_writer"))
        client = stack.enter_context(psycopg.connect(f"postgresql://writer:right@127.0.0.1:{port}/main"))
        assert client.execute("SELECT current_user").fetchone() == ("other_writer",)
        stack.callback(servers["primary"].execute, "ALTER ROLE writer LOGIN")
        servers["primary"].execute("ALTER ROLE writer NOLOGIN")
        assert "former user" in host.apply(rotated)
        client.close()
        wait_until(lambda: not host.apply(rotated), "the former user leaves")
        login = f"postgresql://other_writer:right@127.0.0.1:{port}/main"
        with psycopg.connect(login):
            assert "give it a key below /clients" in host.apply(rotated, clients__web="own")
            psycopg.connect(login).close()
        wait_until(lambda: not host.apply(rotated, clients__web="own"), "the database's user leaves")
        assert "other_writer" not in (folder / "userlist.txt").read_text()
        host.apply(rotated, clients__web="own", clients__other_writer="revoked")
        with psycopg.connect(login.replace("right", "revoked")):
            host.apply(rotated, clients__web="own")
        assert "revoked" not in (folder / "userlist.txt").read_text()


@pytest.mark.parametrize("auth_type", ["md5", "scram-sha-256"])
def test_no_user_of_a_pool_gets_the_rights_of_another_database(servers, auth_type):
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="etcd-py-pgbouncer-") as name, ExitStack() as stack:
        folder = Path(name)
        main = f"""[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =
auth_type = {auth_type}\nauth_file = {folder}/userlist.txt\n"""
        write_tree(folder, {"pgbouncer.ini": main, "userlist.txt": '"ann" "hers"\n'})
        sample = samples()["pgbouncer"].adapted("/app", f"{folder}/databases.ini")
        wiring = pgbouncer.plan(sample, f"{folder}/passfile", "none.service")
        for path, state in wiring.files.items():
            Path(path).write_bytes(state.content)
        postgres.give(folder)
        (folder / "passfile").chmod(0o600)
        host = Host(folder, servers)
        resource = re.sub(r"(?m)^group .*", GROUP, wiring.sample.text)
        write_tree(folder, {"conf.d/db.toml": resource.replace('"/app"', '"/"')})
        reports = {"databases__reports": host.url("reader")}
        host.apply(host.url("writer"), **reports)
        stack.callback(postgres.Pgbouncer(folder / "pgbouncer.ini", folder / "log").stop)
        wait_until(lambda: "process up" in (folder / "log").read_text(), (folder / "log").read_text)

        def acts_as(login, entry):
            try:
                with psycopg.connect(f"postgresql://{login}@127.0.0.1:{port}/{entry}") as client:
                    return client.execute("SELECT current_user").fetchone()[0]
            except psycopg.OperationalError:
                return None

        assert [acts_as("reader:right", entry) for entry in ("reports", "main")] == ["reader", None]
        assert [acts_as(login, "main") for login in ("ann:hers", "ann:wrong")] == ["writer", None]
        host.apply(host.url("other_writer"), **reports)
        logins = ("writer:right", "other_writer:right", "reader:right")
        assert [acts_as(login, "main") for login in logins] == ["other_writer", "other_writer", None]


def test_a_reader_of_patronis_replicas_returns_to_the_leader(servers, tmp_path):
    host = Host(tmp_path, servers, "env")
    resource = tmp_path / "conf.d/db.toml"
    resource.write_text(resource.read_text().replace('"/clients"', '"/pg"'))
    cluster = {"pg__leader": "primary"}
    for name, role in (("primary", "primary"), ("standby", "replica")):
        member = {"conn_url": f"postgres://127.0.0.1:{servers[name].port}/", "state": "running", "role": role}
        cluster[f"pg__members__{name}"] = json.dumps(member)
    login = {"patroni": "/pg", "user": "reader", "password": "right", "database": "postgres"}
    for role, server in (("replicas", "standby"), ("leader", "primary")):
        assert not host.apply(json.dumps({**login, "role": role}), **cluster)
        assert str(servers[server].port) in (tmp_path / "env").read_text()
