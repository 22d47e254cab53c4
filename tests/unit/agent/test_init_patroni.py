"""``init --patroni``, and what ``init`` changes in the files of pgbouncer and HAProxy."""

import re
import tomllib
from contextlib import nullcontext

import pytest

from etcd_agent.cli.samples import samples
from etcd_agent.cli.wiring import haproxy
from etcd_agent.errors import ConfigError
from tests.unit.agent.command import run
from tests.unit.agent.live import MemoryStore
from tests.unit.agent.support import write_tree

MAIN = "[databases]\n[pgbouncer]\nlisten_addr = *\nadmin_users = ann\n"
CLUSTER = {"/service/main/leader": "a", "/service/main/members/a": '{"conn_url": "postgres://127.0.0.1:1/x"}'}
PATRONI = ("--patroni", "/service/main")


@pytest.fixture
def store(monkeypatch):
    store = MemoryStore()
    monkeypatch.setattr("etcd_agent.cli.init.store_of", lambda config: nullcontext(store))
    monkeypatch.setattr("etcd_agent.operations.previews.declared_secrets", lambda store: None)
    return store


@pytest.fixture
def init(tmp_path, monkeypatch, store):
    monkeypatch.setattr("shutil.which", lambda name, path=None: "/bin/false")
    write_tree(tmp_path, {"pgbouncer.ini": MAIN, "userlist.txt": '"ann" "hers"'})

    def init(*options, plugin="pgbouncer", target="databases.ini"):
        options += ("--plugin", plugin, "--target", f"{tmp_path}/{target}")
        return run("--config", f"{tmp_path}/agent.toml", "init", *options)

    return init


def files_in(folder):
    return {path: (path.read_bytes(), path.stat().st_mode) for path in folder.rglob("*") if path.is_file()}


def test_a_pool_keeps_its_settings_and_users(tmp_path, init, store):
    store.put(CLUSTER)
    status, output, error = init(*PATRONI)
    assert (status, error) == (0, "")
    assert '/service/databases/app={"patroni": "/main"' in output and "restart pgbouncer.service" in output
    main = (tmp_path / "pgbouncer.ini").read_text()
    assert main.startswith(MAIN) and main.endswith(f"%include {tmp_path}/databases.ini\n")
    assert "admin_users = ann, etcd_py_agent\n" in main
    assert f"auth_type = hba\nauth_hba_file = {tmp_path}/etcd-py-agent.hba\n" in main
    assert "host all all 0.0.0.0/0 md5\n" in (tmp_path / "etcd-py-agent.hba").read_text()
    password = (tmp_path / "pgbouncer.pgpass").read_text().strip().rpartition(":")[2]
    assert (tmp_path / "userlist.txt").read_text() == f'"ann" "hers"\n"etcd_py_agent" "{password}"\n'
    assert not (tmp_path / "userlist.txt").stat().st_mode & 0o007
    written = files_in(tmp_path)
    assert init(*PATRONI)[0] == 0
    assert written.items() <= files_in(tmp_path).items()


@pytest.mark.parametrize("rest", ["", "[users]\nann = pool_mode=session\n", "%include FOLDER/more.ini\n"])
def test_a_pool_gets_no_second_section_which_would_reset_its_settings(tmp_path, init, store, rest):
    store.put(CLUSTER)
    rest = rest.replace("FOLDER", str(tmp_path))
    write_tree(tmp_path, {"pgbouncer.ini": MAIN + rest, "more.ini": "[users]\nann = pool_mode=session\n"})
    assert init(*PATRONI)[0] == 0
    main = (tmp_path / "pgbouncer.ini").read_text()
    assert main.count("[pgbouncer]") == 1 and rest in main
    assert "admin_users = ann, etcd_py_agent\n" in re.split(r"\[users]|%include", main)[0]


def test_a_pool_whose_settings_end_in_an_included_file_is_left_alone(tmp_path, init, store):
    store.put(CLUSTER)
    write_tree(tmp_path, {"pgbouncer.ini": f"%include {tmp_path}/all.ini\n", "all.ini": f"{MAIN}[users]\n"})
    before = files_in(tmp_path)
    status, _, error = init(*PATRONI)
    assert status and "admin_users = ann, etcd_py_agent" in error and files_in(tmp_path) == before


@pytest.mark.parametrize(
    ("keys", "line", "target", "reason"),
    [
        ({}, "", "databases.ini", "no member in /service/main"),
        (
            CLUSTER | {"/service/databases/a": '{"host": "127.0.0.1", "port": 1}'},
            "",
            "a.ini",
            "no key follows",
        ),
        (CLUSTER, "auth_type = hba", "databases.ini", "auth_type hba"),
        (CLUSTER, "listen_addr =", "databases.ini", "cannot reach pgbouncer"),
        (CLUSTER, "%include more.ini", "databases.ini", "cannot be followed"),
        (CLUSTER, "", "pgbouncer.ini", "expected a new file"),
        (CLUSTER, "", "elsewhere/databases.ini", "install pgbouncer"),
    ],
)
def test_a_refusal_changes_nothing(tmp_path, init, store, keys, line, target, reason):
    store.put(keys)
    (tmp_path / "pgbouncer.ini").write_text(MAIN + line)
    before = files_in(tmp_path)
    status, _, error = init(*PATRONI, target=target)
    assert status == 1 and reason in error
    assert files_in(tmp_path) == before


def test_a_dsn_follows_one_of_several_databases(tmp_path, init, store):
    store.put(CLUSTER)
    status, output, _ = init(*PATRONI, "--database", "shop", plugin="database", target="a.env")
    assert status == 0 and "/service/databases/shop=" in output
    resource = tomllib.loads((tmp_path / "conf.d/database.toml").read_text())
    assert resource["plugins"]["database"]["name"] == "shop"
    assert resource["resource"]["keys"] == ["/databases", "/main/leader", "/main/members", "/main/sync"]


def test_options_that_do_not_fit(init):
    assert "is not below /app" in init(*PATRONI, "--prefix", "/app")[2]
    assert "/NAMESPACE/SCOPE" in init("--patroni", "/main")[2]
    assert "only with --plugin" in init(*PATRONI, plugin="files")[2]


def test_haproxy_gets_the_folder_and_an_admin_socket(tmp_path, monkeypatch):
    main, variables = f"{tmp_path}/haproxy.cfg", f"{tmp_path}/default"
    write_tree(tmp_path, {"haproxy.cfg": "global\n daemon\nfrontend web\n", "default": "#CONFIG=x\n"})
    unit = {"ExecStart": "haproxy -f $CONFIG", "Environment": f"CONFIG={main}", "MainPID": "7"}
    monkeypatch.setattr(haproxy, "_MAIN", main)
    monkeypatch.setattr(haproxy, "_VARIABLES", [variables])
    monkeypatch.setattr(haproxy.units, "show", lambda *_: unit)
    monkeypatch.setattr(haproxy.procfs, "title", lambda pid: unit["ExecStart"])

    wiring = haproxy.plan(samples()["haproxy"], starts=True)
    assert wiring.files[main].content.startswith(b"global\n    stats socket ")
    assert wiring.files[variables].content.endswith(b' -f /etc/haproxy/conf.d"\n')
    assert "ends its connections" in wiring.harms[0]

    unit["ExecStart"] += f" -f {haproxy.FOLDER}"
    wiring = haproxy.plan(samples()["haproxy"], starts=True)
    assert list(wiring.files) == [main] and not wiring.harms

    unit["ExecStart"] = "haproxy -f /srv/own.cfg"
    with pytest.raises(ConfigError, match="add `-f"):
        haproxy.plan(samples()["haproxy"], starts=True)
