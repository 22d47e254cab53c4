"""``adopt confd`` without systemd: a real store, and a real nginx whose site is a file of confd."""

import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent.adopt.confd import installed
from etcd_agent.config.agent_file import load
from etcd_client import Client
from tests.ctl import run_ctl
from tests.integration.agent.test_adopt_health import pytestmark as pytestmark
from tests.integration.agent.test_adopt_health import store_url as store_url
from tests.integration.agent.test_adopt_health import web as web
from tests.plugin_support import AgentProcess, ended
from tests.servers import start_server
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until

KEY = "/prod/shop/server"
WRITE_EVERY_S = 2


class Host:
    def __init__(self, web, url, settings="", prefix="/shop", name="first"):
        self.agent, self.url = AgentProcess(web.folder / name), url
        self.config = self.agent.folder / "etc/agent.toml"
        self.folder, self.site = web.folder, web.folder / "sites/shop"
        self.resource = self.config.parent / "conf.d/shop.toml"
        reload = f"echo >>{web.folder}/reloads; kill -HUP {web.process.pid}"
        key = "/server" if prefix == "/shop" else "/shop/server"
        files = {
            "confd.toml": f'nodes = ["{url}"]\nprefix = "/prod"\n{settings}',
            "conf.d/shop.toml": f'[template]\nsrc = "shop.tmpl"\ndest = "{self.site}"\nprefix = "{prefix}"\n'
            f'keys = ["{key}"]\nreload_cmd = "{reload}"\n',
            "templates/shop.tmpl": self.site.read_text().replace(web.backends[200], f'{{{{getv "{key}"}}}}'),
        }
        write_tree(web.folder / "confd", files)
        with Client(url) as client:
            client.put(KEY, web.backends[200])

    def command(self, *arguments):
        return run("--config", str(self.config), *arguments)

    def adopt(self, *options):
        return self.command("adopt", "confd", "--conf", f"{self.folder}/confd/confd.toml", "--yes", *options)

    @contextmanager
    def running(self):
        self.agent.start()
        try:
            wait_until(lambda: "APPLIED" in run_ctl(self.url, "fleet").stdout, self.agent.tail)
            yield
        finally:
            ended([self.agent.process])

    @property
    def files(self):
        return [
            path for path in self.config.parent.rglob("*") if path.is_file() and "state" not in path.parts
        ]


def test_a_wrong_server_is_stopped_and_a_right_server_arrives(web, store_url):
    host = Host(web, store_url)
    assert (host.adopt("--dry-run")[0], host.files) == (6, [])
    status, said, errors = host.adopt()
    assert status == 0 and "health check of upstream shop" in said, said + errors
    assert host.command("once")[0] == 0 and not (web.folder / "reloads").exists()
    assert "adopted already" in host.adopt()[1]

    web.client.put(KEY, web.backends[500])
    assert host.command("once")[0] != 0 and not (web.folder / "reloads").exists()
    assert "correct the keys first" in host.adopt("--undo")[2]
    text = host.resource.read_text() + "\n[probe]\ncompare = false\n[health]\nretries = 0\n"
    host.resource.write_text(text)
    assert (host.command("once")[0], web.status_of("shop")) == (5, 200)
    web.client.put(KEY, web.backends[201])
    assert (host.command("once")[0], web.status_of("shop")) == (0, 201)
    assert (host.adopt("--undo")[0], host.files) == (0, [])


def test_a_host_never_joins_a_group_that_would_take_its_files_back(web, store_url):
    first, second = Host(web, store_url), Host(web, store_url, name="second")
    assert first.adopt("--group", "web")[0] == 0
    with first.running():
        assert run_ctl(store_url, "rollout", "status", "web", "--wait").returncode == 0
    assert second.adopt("--group", "web", "--dry-run")[0] == 6

    web.client.put(KEY, web.backends[201])
    first.site.write_text(first.site.read_text().replace(web.backends[200], web.backends[201]))  # as confd
    web.process.send_signal(signal.SIGHUP)
    wait_until(lambda: web.status_of("shop") == 201)
    status, said, errors = second.adopt("--group", "web")
    assert (status, second.files) == (3, []) and "rollout status web" in errors, said + errors

    assert first.adopt("--undo")[0] == 0
    assert "shop" not in run_ctl(store_url, "fleet").stdout
    assert second.adopt("--group", "web")[0] == 0
    with second.running():
        assert run_ctl(store_url, "rollout", "status", "web", "--wait").returncode == 0
    assert not (web.folder / "reloads").exists()


def test_hosts_move_and_go_back_while_a_program_keeps_writing(web, store_url):
    first, stop = Host(web, store_url), threading.Event()
    (web.folder / "confd/templates/count").write_text('{{if exists "/n"}}{{getv "/n"}}{{end}}.')
    resource = web.folder / "confd/conf.d/shop.toml"

    def let_confd_write(name):
        resource.write_text(f'[template]\nsrc = "count"\ndest = "{web.folder}/{name}"\nkeys = ["/n"]\n')
        (web.folder / name).write_text(".")

    def write():
        for number in range(int(WAIT_S)):
            web.client.put("/prod/n", str(number))
            (web.folder / "second.txt").write_text(f"{number}.")  # as confd
            if stop.wait(WRITE_EVERY_S):
                return

    second = Host(web, store_url, name="second")
    let_confd_write("first.txt")
    assert first.adopt("--group", "busy")[0] == 0
    let_confd_write("second.txt")
    with first.running(), ThreadPoolExecutor() as pool:
        assert run_ctl(store_url, "group", "set", "busy", "--bake", "5s").returncode == 0
        pool.submit(write)
        try:
            wait_until(lambda: (web.folder / "first.txt").read_text() != ".", "the first write")
            status, said, errors = second.adopt("--group", "busy")
            assert status == 0, said + errors
            second.resource.write_text(second.resource.read_text().replace("second.txt", "behind.txt"))
            (web.folder / "behind.txt").write_text(".")
            status, said, errors = second.adopt("--undo")
            assert status == 0, said + errors
        finally:
            stop.set()


@pytest.mark.parametrize("owner", ['owner = "nobody"', 'Owner = "unknown"\ngroup = "unknown"'])
def test_an_owner_that_confd_ignores_is_left_out(web, store_url, owner):
    host = Host(web, store_url)
    with (web.folder / "confd/conf.d/shop.toml").open("a") as file:
        file.write(owner)
    before = host.site.stat().st_uid
    assert (host.adopt()[0], host.command("once")[0], host.site.stat().st_uid) == (0, 0, before)


def test_other_bytes_are_refused(web, store_url):
    host = Host(web, store_url)
    web.client.put(KEY, web.backends[201])
    status, said, _ = host.adopt()
    assert (status, host.files) == (3, []) and f"+upstream shop {{ server {web.backends[201]}" in said


def test_a_prefix_that_confd_ignores_is_left_out(web, store_url):
    host = Host(web, store_url, prefix="/ignored")
    assert host.adopt()[0] == 0 and "/ignored" not in host.resource.read_text()


def test_a_login_that_can_only_read_gets_the_commands_for_a_group(web, tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("secured")) as store:
        host = Host(web, store.url, 'username = "confd"\npassword = "s3cret"\n')
        for line in (
            "user add root:root",
            "user add confd:s3cret",
            "role add confd",
            "role grant-permission confd read --prefix /prod/",
            "user grant-role confd confd",
            "auth enable",
        ):
            assert run_ctl(store.url, *line.split()).returncode == 0
        assert "no reports, because the user cannot write" in host.adopt("--dry-run")[1]
        status, script, errors = host.adopt("--group", "web")
        assert (status, host.files) == (3, []) and "no canary" in errors

        program = Path(sys.executable).with_name("etcd-pyctl")
        etcdctl = f'etcdctl() {{ {program} --endpoints {store.url} --user root:root "$@"; }}\n'
        subprocess.run(["sh", "-ec", etcdctl + script], check=True, timeout=WAIT_S)
        status, said, errors = host.adopt("--group", "web")
        assert status == 0 and "s3cret" not in said + errors, errors
        assert [path.stat().st_mode & 0o777 for path in host.files if "s3cret" in path.read_text()] == [0o600]
        assert "3s after a reload" in run_ctl(store.url, "--user=root:root", "group", "show", "web").stdout


@pytest.mark.parametrize("command", ["adopt", "init"])
def test_a_host_without_confd_gets_the_same_group(web, store_url, command):
    web.client.put("/demo/app/colour", "blue")
    init = ("init", "--plugin", "files", "--prefix", "/app", "--target", f"{web.folder}/app.json")
    options = ("--group", "web", "--yes")
    status, said = web.adopt(*options) if command == "adopt" else web.command(*init, *options)
    assert status == 0 and "3s after a reload" in run_ctl(store_url, "group", "show", "web").stdout, said
    config = load(f"{web.folder}/etc/agent.toml")
    assert config.report.enabled and config.plan.is_answering


@pytest.mark.parametrize(
    ("code", "v2_value", "backend"),
    [("", "same", "etcd"), ("", None, "etcdv3"), ("", "other", "etcdv3"),
     ("/v2/keys etcdserverpb", "same", "etcd"), ("etcdserverpb", "same", "etcdv3")],
)  # fmt: skip
def test_the_agent_reads_the_api_of_this_confd(tmp_path, monkeypatch, code, v2_value, backend):
    store, config = start_server("etcd-py", tmp_path), tmp_path / "etc/agent.toml"
    files = {
        "confd.toml": f'backend = "etcd"\nnodes = ["{store.url}"]\n',
        "conf.d/app.toml": f'[template]\nsrc = "app"\ndest = "{tmp_path}/app.conf"\nkeys = ["/app"]\n',
        "templates/app": '{{getv "/app/db"}}',
        "program": code,
    }
    write_tree(tmp_path / "confd", files)
    (tmp_path / "app.conf").write_text("same")
    found = replace(installed.find(f"{tmp_path}/confd/confd.toml"), program=f"{tmp_path}/confd/program")
    monkeypatch.setattr(installed, "_of_unit", lambda: iter([found]))
    try:
        with Client(store.url) as client:
            client.put("/app/db", "same")
            if v2_value:
                client.pages().fetch("PUT", "/v2/keys/app/db", {"value": v2_value})
        status, said, errors = run("--config", str(config), "adopt", "confd", "--conf", found.file, "--yes")
    finally:
        store.stop()
    assert status == 0 and load(str(config)).backend.type == backend, said + errors
    assert ("the agent reads the v" in said) == (not code)
