"""``etcd-py-agent adopt nginx`` with a real store and real nginx, whose sites are an administrator's own."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_agent.adopt import place
from etcd_agent.config import agent_file
from etcd_client import Client, PermissionDenied, Unavailable, changeset
from tests.ctl import run_ctl
from tests.plugin_load import NGINX, TEMPORARY, Backends, HttpLoad, ask
from tests.plugin_support import AgentProcess, ended
from tests.servers import free_ports, start_server
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until
from tests.web_site import LOAD_STREAM

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="nginx is not installed")
KEY = "/demo/nginx/upstreams/shop/servers/1"


class Host:
    """An nginx as Debian lays it out, with a site that was saved on Windows, and a proxy for TCP."""

    def __init__(self, folder: Path, store_url: str, address: str) -> None:
        self.etc = folder / "nginx"
        self.port, self.tcp_port = free_ports(2)
        temporary = " ".join(f"{name}_temp_path {folder}/temp;" for name in TEMPORARY)
        write_tree(
            self.etc,
            {
                "nginx.conf": f"{LOAD_STREAM}daemon off; pid {folder}/pid; error_log {folder}/log;\n"
                f"events {{}}\nhttp {{ access_log off; {temporary} include conf.d/*; include enabled/*; }}\n"
                f"stream {{ upstream shop {{ server {address} max_fails=3; }}\n"
                f"server {{ listen 127.0.0.1:{self.tcp_port}; proxy_pass shop; }} }}\n",
                "enabled/.keep": "",
                "available/shop": "",
            },
        )
        self.site = self.etc / "available/shop"
        self.site.write_bytes(
            b"# Caf\xe9\r\nupstream shop {\r\n\tserver %b fail_timeout=0; # main\r\n\tkeepalive 4;\r\n}\r\n"
            b"server { listen 127.0.0.1:%d; location / { proxy_pass http://shop; } }"
            % (address.encode(), self.port)
        )
        self.site.chmod(0o640)
        (self.etc / "enabled/shop").symlink_to("../available/shop")
        self.agent = AgentProcess(folder)
        self.agent.write(store_url, {})
        self.process = subprocess.Popen(
            [NGINX, "-p", ".", "-c", "nginx/nginx.conf"], cwd=folder, stdin=subprocess.DEVNULL
        )

    def command(self, *arguments: str, answers: str = "") -> tuple[int, str]:
        status, *output = run("--config", f"{self.agent.folder}/etc/agent.toml", *arguments, answers=answers)
        return status, "".join(output)

    def adopt(self, *options: str, answers: str = "") -> tuple[int, str]:
        return self.command("adopt", "nginx", "--conf", f"{self.etc}/nginx.conf", *options, answers=answers)

    def files(self) -> dict[Path, object]:
        """Everything of nginx, and the agent's settings."""
        paths = (*self.etc.rglob("*"), *(self.agent.folder / "etc").rglob("*.toml"))
        return {path: (path.lstat().st_mode, path.is_file() and path.read_bytes()) for path in paths}

    def wait_for(self, http: str, tcp: str = "one") -> None:
        def answer(port: int) -> str:
            try:
                return ask(port)
            except (OSError, ValueError) as error:
                return "502" if " 502 " in str(error) else "closed"

        wait_until(lambda: (answer(self.port), answer(self.tcp_port)) == (http, tcp), self.agent.tail)


@pytest.fixture(scope="module")
def backends(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backends]:
    started = Backends(tmp_path_factory.mktemp("backends"), ("one", "two"))
    yield started
    started.close()


@pytest.fixture(scope="module")
def store_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with start_server("etcd-py", tmp_path_factory.mktemp("store")) as store:
        yield store.url


@pytest.fixture
def client(store_url: str) -> Iterator[Client]:
    with Client(store_url) as connected:
        yield connected
        connected.delete_prefix("/")


@pytest.fixture
def new_host(
    tmp_path: Path, store_url: str, backends: Backends, client: Client
) -> Iterator[Callable[..., Host]]:
    with ExitStack() as stack:

        def start(name: str, backend: str = "one") -> Host:
            host = Host(tmp_path / name, store_url, backends.address(backend))
            stack.callback(ended, [host.process])
            stack.callback(host.agent.close)
            host.wait_for(backend, backend)
            return host

        yield start


def test_a_host_goes_to_keys_and_back_under_traffic(new_host, client: Client, backends: Backends) -> None:
    host = new_host("a")
    before, site = host.files(), host.site.read_bytes()
    host.agent.start()
    wait_until(lambda: host.command("status")[0] == 0, host.agent.tail)
    with HttpLoad(host.port, threads=1) as http, HttpLoad(host.tcp_port, threads=1) as tcp:
        status, said = host.adopt(answers="y\n")
        assert status == 0 and "adopt nginx --undo" in said, said
        assert "The running agent has loaded the resource: unchanged" in said
        line = f"server {backends.address('one')} fail_timeout=0;".encode()
        servers = host.etc / "etcd-py-agent/upstreams/shop.conf"
        assert host.site.read_bytes() == site.replace(line, f"include {servers};".encode())
        assert "fail_timeout=0;" in servers.read_text() and (host.etc / "enabled/shop").is_symlink()
        client.put(KEY, backends.address("two"))
        host.wait_for("two")
    assert (http.errors, tcp.errors) == ([], [])

    client.delete(KEY)
    client.put(KEY.replace("upstreams", "streams"), backends.address("two"))
    host.agent.wait_status("nginx", state="WAITING_PROBE")
    host.wait_for("two", "one")
    assert host.command("apply", "--force", "nginx")[0] == 0
    host.wait_for("502", "two")
    assert "upstream shop has no servers; its clients are refused" in host.command("status")[1]

    adopted = host.files()
    status, said = host.adopt()
    assert (status, host.files()) == (0, adopted) and "nothing to adopt" in said
    (host.etc / "enabled/blog").write_text("upstream blog { server 127.0.0.1:9; }")
    assert host.adopt("--yes")[0] == 0
    client.put("/demo/nginx/upstreams/blog/servers/1", "127.0.0.1:10")
    wait_until(lambda: "127.0.0.1:10 " in servers.with_name("blog.conf").read_text(), host.agent.tail)

    assert host.command("adopt", "nginx", "--undo", "--yes")[0] == 0
    (host.etc / "enabled/blog").unlink()
    wait_until(lambda: host.files() == adopted, "the second adoption is undone")
    host.site.write_bytes(host.site.read_bytes() + b"# mine")
    status, said = host.command("adopt", "nginx", "--undo", "--yes")
    assert status == 3 and f"{host.site} was edited after adopt" in said
    host.site.write_bytes(host.site.read_bytes().removesuffix(b"# mine"))
    status, said = host.command("adopt", "nginx", "--undo", "--yes")
    assert status == 0 and "have changed since" in said, said
    host.wait_for("one")
    assert host.files() == before


@pytest.mark.parametrize("user", ["agent", "missing"])
def test_adopt_says_when_the_agent_may_not_read_the_new_keys(tmp_path, backends, user) -> None:
    with start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"]) as store, ExitStack() as stack:
        for command in ("user add agent:a", "user add root:b", "user grant-role root root", "auth enable"):
            assert run_ctl(store.url, *command.split()).returncode == 0
        host = Host(tmp_path / "a", store.url, backends.address("one"))
        stack.callback(ended, [host.process])
        settings = host.agent.folder / "etc/agent.toml"
        (password := tmp_path / "password").write_text("a")
        password.chmod(0o600)
        settings.write_text(f'username = "{user}"\npassword_file = "{password}"\n{settings.read_text()}')
        host.wait_for("one", "one")
        status, said = host.adopt("--user", "root:b", "--yes")
        assert status == 0 and "may not read the keys yet" in said and " roles`" in said, said


def test_a_site_that_loses_its_include_stops_no_other(new_host, client: Client, backends: Backends) -> None:
    host = new_host("a")
    site = host.site.read_bytes()
    assert host.adopt("--yes")[0] == 0
    adopted = host.files()
    host.site.write_bytes(site)
    assert "upstream shop" in (plan := host.command("plan")[1]) and "does not follow its keys" in plan
    client.put(KEY.replace("upstreams", "streams"), backends.address("two"))
    status, said = host.command("once")
    assert status == 3 and f"({host.etc}/enabled/shop:2) does not follow its keys" in said
    host.wait_for("one", "two")

    client.put(
        KEY.replace("upstreams", "streams"), f'{{"address": "{backends.address("one")}", "max_fails": 3}}'
    )
    assert host.adopt("--yes")[0] == 0 and host.command("once")[0] == 0
    assert host.files() == adopted

    # With the include back, nginx still has the servers of the file without it.
    with_include = host.site.read_bytes()
    host.site.write_bytes(site)
    client.put(KEY, backends.address("two"))
    assert host.command("once")[0] == 3
    host.site.write_bytes(with_include)
    assert host.command("once")[0] == 0
    host.wait_for("two")

    (host.etc / "enabled/shop").unlink()
    client.put(KEY, backends.address("one"))
    status, said = host.command("once")
    assert status == 0 and "no site includes" in said


def test_adopt_does_not_end_a_rollback_by_hand(new_host, client: Client, backends: Backends) -> None:
    host = new_host("a")
    status, said = host.adopt("--yes")
    assert status == 0 and "no site includes" not in said, said
    assert host.command("once")[0] == 0
    client.put(KEY, backends.address("two"))
    assert host.command("once")[0] == 0 and host.command("rollback", "nginx")[0] == 0
    (host.etc / "enabled/blog").write_text("upstream blog { server 127.0.0.1:9; }")
    before = host.files()
    status, said = host.adopt("--yes")
    assert (status, host.files()) == (3, before) and "by hand, and adopt would apply" in said
    assert host.command("apply", "--force", "nginx")[0] == 0 and host.adopt("--dry-run")[0] == 6


def test_a_second_nginx_needs_a_resource_of_its_own(new_host, client: Client, backends: Backends) -> None:
    first, second = new_host("a"), new_host("b")
    assert first.adopt("--yes")[0] == 0
    before, conf = first.files() | second.files(), f"{second.etc}/nginx.conf"
    for options in (("--conf", conf), ("--set", f"conf={conf}"), ("--conf", conf, "--undo")):
        status, said = first.command("adopt", "nginx", "--yes", *options)
        assert status == 1 and f"{first.etc}/nginx.conf" in said and "--name" in said, said
        assert first.files() | second.files() == before
    assert first.command("adopt", "nginx", "--yes", "--conf", conf, "--name", "second")[0] == 0
    client.put(KEY, backends.address("two"))
    assert first.command("once")[0] == 0
    first.wait_for("two")
    second.wait_for("two")


def test_further_hosts_use_the_keys_unless_they_differ(new_host, client: Client) -> None:
    assert new_host("a").adopt("--yes")[0] == 0
    keys = client.get_prefix("/").kvs
    status, said = new_host("b").adopt("--yes")
    assert status == 0 and "the existing keys below /demo/nginx/upstreams/shop/servers/" in said
    other = new_host("c", "two")
    before = other.files()
    status, said = other.adopt("--yes")
    assert (status, other.files()) == (3, before) and "the existing keys differ" in said
    assert other.adopt("--yes", "--use-keys")[0] == 0
    other.wait_for("one")
    assert client.get_prefix("/").kvs == keys


def test_nothing_remains_of_a_refusal_or_a_failure(
    new_host, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = new_host("a")
    resource = host.agent.folder / "etc/conf.d/nginx.toml"
    resource.parent.mkdir(exist_ok=True)
    resource.write_text(
        '[resource]\nprefix = "/nginx"\nkeys = ["/"]\n[health]\nretries = 0\n[plugins.nginx]\n'
        f'[[template]]\nsrc = "nginx:http.conf.j2"\ndest = "{host.etc}/conf.d/keys.conf"\n'
    )
    (host.etc / "conf.d").mkdir()
    before = host.files()

    def fails(expected: int, text: str, *options: str, answers: str = "") -> None:
        status, said = host.adopt(*options, answers=answers)
        assert status == expected and text in said, said
        assert host.files() == before and not client.get_prefix("/").kvs
        host.wait_for("one")

    def lost(*_: object, **__: object) -> None:
        raise Unavailable("no leader")

    fails(6, f"+\tinclude {host.etc}/etcd-py-agent/upstreams/shop.conf; # main", "--dry-run")
    fails(1, "Nothing was changed", answers="n\n")
    fails(1, "pass --yes")
    fails(3, "nginx -t", "--yes", "--set", "binary=/bin/false")
    fails(5, "unhealthy", "--yes", "--health-url", f"http://127.0.0.1:{free_ports(1)[0]}/")
    with monkeypatch.context() as patch:
        patch.setattr(changeset, "write", lost)
        fails(4, "no leader; all files are as before", "--yes")
        patch.setattr(changeset, "check", Mock(side_effect=PermissionDenied("permission denied")))
        fails(1, "name a user who may write these keys with --user", "--yes")
    assert "nothing to undo" in host.command("adopt", "nginx", "--undo")[1]

    # The resource that `init` writes would define the same upstream from these keys.
    assert host.adopt("--yes")[0] == 0
    assert host.command("once")[0] == 0
    assert "upstream" not in (host.etc / "conf.d/keys.conf").read_text()


def test_the_same_command_completes_one_that_was_killed(
    new_host, client: Client, backends: Backends, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = new_host("a")
    before = host.files()
    with monkeypatch.context() as patch:
        patch.setattr(changeset, "write", lambda *_, **__: os._exit(9))
        if (child := os.fork()) == 0:
            try:
                host.adopt("--yes")
            finally:
                os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 9 and host.files() != before
    assert host.adopt("--yes")[0] == 0
    (key,) = client.get_prefix(KEY).kvs
    assert json.loads(key.value) == {"address": backends.address("one"), "fail_timeout": "0"}
    assert host.command("adopt", "nginx", "--undo", "--yes")[0] == 0
    assert host.files() == before


def test_a_host_without_settings_gets_them_and_a_drop_in(
    new_host, store_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = new_host("a")
    folder = host.agent.folder
    monkeypatch.setattr(agent_file, "DEFAULT_PATH", f"{folder}/new/agent.toml")
    monkeypatch.setattr(agent_file, "_state_dir", lambda _: f"{folder}/state")
    monkeypatch.setattr(place, "_UNITS", f"{folder}/units")
    options = ("--store", store_url, "--conf", f"{host.etc}/nginx.conf")
    assert run("adopt", "nginx", *options, "--dry-run")[0] == 6 and not (folder / "new").exists()
    status, said, _ = run("adopt", "nginx", *options, "--yes")
    assert status == 0 and "systemctl restart etcd-py-agent" in said
    drop_in = (folder / "units/etcd-py-agent.service.d/nginx-adopted.conf").read_text()
    assert f'ReadWritePaths="-{host.etc}"\n' in drop_in
    assert f'prefix = "{folder}"' in (folder / "new/conf.d/nginx.toml").read_text()
    assert run("plan")[0] == 0


def test_registered_instances_reach_an_adopted_address(new_host, client: Client, backends: Backends) -> None:
    host = new_host("a")
    address = backends.address("one")
    host.site.write_text(
        f"server {{ listen 127.0.0.1:{host.port}; location / {{ proxy_pass http://{address}; }} }}"
    )
    name = f"backend-{address.rpartition(':')[2]}"
    status, said = host.adopt("--yes")
    assert status == 0 and "adopt it with --addresses" in said, said
    status, said = host.adopt("--yes", "--services", "/services", "--group", "web")
    assert status == 0 and "/services/shop/" in said, said
    status, said = host.adopt("--yes", "--addresses")
    assert status == 0 and f"/services/{name}/" in said, said
    host.agent.start()
    wait_until(lambda: host.command("status")[0] == 0, host.agent.tail)
    client.delete(f"/demo/nginx/upstreams/{name}/servers/1")
    wait_until(lambda: host.command("rollout", "force")[0] == 0, host.agent.tail)
    host.wait_for("502")
    assert host.command("rollout", "halt")[0] == 0
    client.put(f"/services/{name}/a", json.dumps({"Op": 0, "Addr": backends.address("two")}))
    host.wait_for("two")


def test_adopt_and_put_name_the_other_readers_of_the_keys(
    new_host, client: Client, backends: Backends
) -> None:
    first, second = new_host("a"), new_host("b")
    assert first.adopt("--yes", "--group", "sales")[0] == 0
    first.agent.start()
    wait_until(
        lambda: len(client.get_prefix("/_agents/rollout/sales/base/nginx/%2F").kvs) == 2, first.agent.tail
    )
    first.agent.close()
    for host, keys in (("solo", ["/demo/nginx"]), ("mail", ["/demo/ng"]), ("odd", 7)):
        client.put(f"/_agents/status/{host}", "{}")
        client.put(f"/_agents/status/{host}/web", json.dumps({"keys": keys}))
    assert "also read by" not in second.adopt("--dry-run", "--group", "wiki", "--prefix", "/wiki")[1]
    assert "also read by group sales, host solo; if" in second.adopt("--yes", "--group", "wiki")[1]
    put = ("put", "--plan", "--yes", f"{KEY}={backends.address('two')}")
    assert "also read by group sales, host solo\n" in second.command(*put)[1]
    assert "also read by host solo\n" in first.command(*put)[1]


def test_set_takes_each_type_of_setting(new_host) -> None:
    host = new_host("a")
    for wrong in ("check=no", "check=1", "check=true\nother=1"):
        status, said = host.adopt("--print-keys", "--set", wrong)
        assert status == 1 and "plugins.nginx.check: expected" in said, said
    texts = ("require_running=true", 'server_sockets=["/run/a"]', 'extra={"/"=["gzip on;"]}', "logs=/logs")
    status, said = host.adopt("--yes", *(f"--set={text}" for text in texts))
    assert status == 0, said
    [resource] = agent_file.load(f"{host.agent.folder}/etc/agent.toml").resources
    values = [resource.plugins["nginx"][text.partition("=")[0]] for text in texts]
    assert values == [True, ["/run/a"], {"/": ["gzip on;"]}, "/logs"]


def test_more_upstreams_and_keys_than_a_transaction_takes(new_host, client: Client, monkeypatch) -> None:
    monkeypatch.setattr(changeset, "MAX_CHANGES", 201)
    host = new_host("a")
    block = "upstream u%d { server 127.0.0.1:8; server 127.0.0.1:9; }\n"
    (host.etc / "enabled/many").write_text("".join(block % number for number in range(130)))
    for status, said in (host.adopt("--yes"), host.command("once")):
        assert status == 0, said
    kvs = client.get_prefix("/demo/nginx/upstreams/u").kvs
    assert len(kvs) == 260
    assert len({(kv.key.rpartition(b"/")[0], kv.mod_revision) for kv in kvs}) == 130, "no half upstream"
