"""The health checks that ``adopt`` derives, with a real store and a real nginx that is also all backends."""

from __future__ import annotations

import json
import signal
import subprocess
import threading
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import requests

from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.service import Owed
from etcd_client import Client
from tests.limits import REQUEST_S
from tests.plugin_load import NGINX, TEMPORARY, HttpLoad
from tests.plugin_support import AgentProcess, ended
from tests.servers import free_ports, start_server
from tests.tls import Issuer
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif(not Path(NGINX).exists(), reason="nginx is not installed")
STATUSES = (200, 201, 302, 401, 404, 500)
SITES = {"shop": 200, "tls": 200, "login": 200, "down": 500}


class Web:
    """Sites by name behind a default server that always answers 200. ``down`` has a backend with 500."""

    def __init__(self, folder: Path, store_url: str, client: Client) -> None:
        self.folder, self.client = folder, client
        self.port, self.tls_port, *ports = free_ports(2 + len(STATUSES))
        self.backends = {status: f"127.0.0.1:{port}" for status, port in zip(STATUSES, ports, strict=True)}
        self.issuer = Issuer(folder)
        certificate, key = self.issuer.issue("server")
        listen = f"listen 127.0.0.1:{self.port};"
        heads = {
            "tls": f"listen 127.0.0.1:{self.tls_port} ssl; ssl_certificate {certificate}; "
            f"ssl_certificate_key {key};",
            "login": f"{listen} auth_basic a; auth_basic_user_file /dev/null;",
        }
        blocks = [f"{name}_temp_path {folder}/temp;" for name in TEMPORARY]
        blocks += (f"server {{ listen {at}; return {status} /a; }}" for status, at in self.backends.items())
        blocks.append(f"server {{ {listen} return 200 default; }} include sites/*;")
        sites = {
            f"sites/{name}": f"upstream {name} {{ server {self.backends[status]}; }}\n"
            f"server {{ {heads.get(name, listen)} server_name {name}.test {'web' * (name == 'shop')};\n"
            f"location / {{ proxy_pass http://{name}; }} }}"
            for name, status in SITES.items()
        }
        head = f"daemon off; pid {folder}/pid; error_log {folder}/log; events {{}}\n"
        write_tree(folder, {"nginx.conf": f"{head}http {{ access_log off; {' '.join(blocks)} }}", **sites})
        self.agent = AgentProcess(folder)
        self.agent.write(store_url, {})
        self.resource = folder / "etc/conf.d/nginx.toml"
        self.process = subprocess.Popen([NGINX, "-p", folder, "-c", f"{folder}/nginx.conf"])

    def command(self, *arguments: str) -> tuple[int, str]:
        status, *output = run("--config", f"{self.folder}/etc/agent.toml", *arguments)
        return status, "".join(output)

    def adopt(self, *options: str) -> tuple[int, str]:
        return self.command("adopt", "nginx", "--conf", f"{self.folder}/nginx.conf", *options)

    def health(self) -> Any:
        return tomllib.loads(self.resource.read_text()).get("health")

    def hurry(self, *, compares: bool = False) -> None:
        """Let the first failure of a check count. Without ``compares``, wrong servers reach it."""
        text, settings = self.resource.read_text(), f'retries = 0\ntimeout = "{REQUEST_S:g}s"\n'
        text = text if compares else f"{text}\n[probe]\ncompare = false\n"
        self.resource.write_text(
            text.replace("[health.upstreams]", f"[health]\n{settings}[health.upstreams]")
        )

    def put(self, site: str, status: int, server: int = 1) -> tuple[int, str]:
        """Give a site the backend with this status, and apply that."""
        self.client.put(f"/demo/nginx/upstreams/{site}/servers/{server}", self.backends[status])
        return self.command("once")

    def status_of(self, site: str) -> int | None:
        url, headers = f"http://127.0.0.1:{self.port}/", {"Host": f"{site}.test"}
        with requests.Session() as session:
            session.trust_env = False
            try:
                return session.get(url, headers=headers, timeout=WAIT_S, allow_redirects=False).status_code
            except requests.ConnectionError:
                return None


@pytest.fixture(scope="module")
def store_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with start_server("etcd-py", tmp_path_factory.mktemp("store")) as store:
        yield store.url


@pytest.fixture
def web(tmp_path: Path, store_url: str) -> Iterator[Web]:
    with Client(store_url) as client:
        client.delete_prefix("/")
        started = Web(tmp_path, store_url, client)
        try:
            wait_until(lambda: started.status_of("shop") == 200, "nginx serves")
            yield started
        finally:
            started.agent.close()
            ended([started.process])


def test_a_backend_that_answers_500_waits_with_nothing_configured(web: Web) -> None:
    status, said = web.adopt("--yes")
    assert status == 0 and f"upstream shop: http://127.0.0.1:{web.port}/ (Host: shop.test)\n" in said, said
    assert "(Host: down.test): answers 500" in said and "upstream login: no site" in said
    assert web.health()["upstreams"].keys() == {"shop", "tls"}
    web.agent.start()
    wait_until(lambda: web.command("status")[0] == 0, web.agent.tail)
    web.client.put("/demo/nginx/upstreams/shop/servers/1", web.backends[500])
    wait_until(lambda: "answers 500 to GET /" in web.command("status")[1], web.agent.tail)
    assert web.status_of("shop") == 200 and "rolled back" not in web.agent.log


def test_the_comparison_gets_past_a_login_and_can_be_forced(web: Web) -> None:
    assert web.adopt("--yes")[0] == 0 and web.command("once")[0] == 0
    assert "answers 404 to GET /" in web.put("login", 404)[1]
    assert web.put("login", 302)[0] == 0
    assert web.put("login", 401)[0] == 0  # It may need the user whom nginx has logged in.
    assert web.put("shop", 404)[0] != 0 and web.status_of("shop") == 200
    assert (web.command("apply", "--force", "nginx")[0], web.status_of("shop")) == (0, 404)
    assert (web.put("tls", 201)[0], web.status_of("shop")) == (0, 404)


def test_a_page_that_is_missing_only_through_the_site_is_rolled_back(web: Web) -> None:
    picky = f"127.0.0.1:{free_ports(1)[0]}"
    server = f"server {{ listen {picky}; if ($http_x_forwarded_proto) {{ return 200; }} return 404; }}"
    write_tree(web.folder, {"sites/picky": server})
    assert web.adopt("--yes")[0] == 0 and web.command("once")[0] == 0
    web.hurry(compares=True)
    web.backends[404] = picky
    status, said = web.put("shop", 404)
    assert (status, web.status_of("shop")) == (5, 200) and "404 in place of a page" in said, said


def test_a_server_that_needs_a_header_which_the_site_does_not_send_waits(web: Web) -> None:
    web.backends[301] = f"127.0.0.1:{free_ports(1)[0]}"
    rule = "if ($http_x_forwarded_proto = https) { return 200; } return 301 https://$host/;"
    write_tree(web.folder, {"sites/strict": f"server {{ listen {web.backends[301]}; {rule} }}"})
    assert web.adopt("--yes")[0] == 0 and web.command("once")[0] == 0
    assert "in a loop" in web.put("shop", 301)[1] and web.status_of("shop") == 200


def test_only_harmful_changes_fail(web: Web) -> None:
    assert web.adopt("--yes")[0] == 0
    web.hurry()
    assert web.command("once")[0] == 0
    for status in (302, 401, 404, 200):
        assert (web.put("shop", status)[0], web.status_of("shop")) == (0, status)
    assert [web.put(site, 201)[0] for site in ("login", "tls")] == [0, 0]
    status, said = web.put("tls", 500)
    assert status == 5 and "upstream tls: https://" in said
    assert web.put("tls", 200)[0] == 0

    with HttpLoad(web.port, threads=1):
        assert web.put("shop", 500, server=2)[0] == 5
    assert {web.status_of("shop") for _ in range(4)} == {200}
    assert web.put("shop", 201, server=2)[0] == 0

    web.client.delete_prefix("/demo/nginx/upstreams/shop/")
    assert (web.command("apply", "--force", "nginx")[0], web.status_of("shop")) == (0, 502)
    web.put("shop", 500)  # it may be starting, and no server at all is no better
    assert (web.status_of("shop"), web.put("shop", 200)[0]) == (500, 0)
    (web.folder / "sites/tls").unlink()
    assert web.put("tls", 201)[0] == 0


def test_a_forced_change_stays_until_the_next_one(web: Web) -> None:
    assert web.adopt("--yes")[0] == 0
    web.hurry()
    assert web.command("once")[0] == 0
    web.client.put("/demo/nginx/upstreams/shop/servers/1", f"127.0.0.1:{free_ports(1)[0]}")
    assert web.command("once")[0] != 0 and web.status_of("shop") == 200
    assert (web.command("apply", "--force", "nginx")[0], web.status_of("shop")) == (0, 502)
    assert (web.put("tls", 500)[0], web.put("tls", 201)[0], web.status_of("shop")) == (5, 0, 502)
    assert (web.put("shop", 201)[0], web.put("shop", 500)[0], web.status_of("shop")) == (0, 5, 201)


def test_a_site_that_is_down_neither_hides_nor_fails_the_change_of_another(web: Web) -> None:
    assert web.adopt("--yes")[0] == 0
    web.hurry()
    with web.resource.open("a") as file:
        file.write(f'[health.upstreams.down]\nhttp = "http://127.0.0.1:{web.port}/"\nhost = "down.test"\n')
    web.command("once")
    assert (web.put("shop", 500)[0], web.status_of("shop")) == (5, 200)
    assert (web.put("shop", 201)[0], web.status_of("shop")) == (0, 201)


MANY = 40


def adopt_many_sites(web: Web) -> Path:
    """Adopt further sites with two servers each, and return the log of the requests to their backend."""
    log, backend = web.folder / "requests", f"127.0.0.1:{free_ports(1)[0]}"
    blocks = [f"server {{ listen {backend}; access_log {log} host; return 200; }}"]
    for name in (f"app{number}" for number in range(MANY)):
        blocks.append(f"upstream {name} {{ server {backend}; server {backend}; }}")
        passing = f"location / {{ proxy_pass http://{name}; }}"
        blocks.append(f"server {{ listen 127.0.0.1:{web.port}; server_name {name}.test; {passing} }}")
    write_tree(web.folder, {"sites/many": "\n".join(["log_format host $host;", *blocks])})
    web.process.send_signal(signal.SIGHUP)
    wait_until(lambda: web.status_of("app0") == 200 and log.exists() and log.read_text(), "nginx reloads")
    assert web.adopt("--yes")[0] == 0 and len(web.health()["upstreams"]) == MANY + 2
    web.hurry()
    assert web.command("once")[0] == 0
    log.write_text("")
    return log


def test_among_many_upstreams_only_the_changed_and_a_sample_are_asked(web: Web) -> None:
    log = adopt_many_sites(web)
    assert (web.put("shop", 201)[0], web.status_of("shop")) == (0, 201)
    asked = log.read_text().split()
    assert len(asked) == len(set(asked)) and 5 <= len(asked) <= 8
    assert (web.put("shop", 500)[0], web.status_of("shop")) == (5, 201)

    # A file that is no list of servers may affect any upstream.
    write_tree(web.folder, {"sites/own": ""})
    with web.resource.open("a") as file:
        file.write(f'[[template]]\ncontents = "# own"\ndest = "{web.folder}/sites/own"\n')
    log.write_text("")
    assert web.put("shop", 200)[0] == 0
    assert len(set(log.read_text().split())) == MANY


def test_a_host_in_a_group_asks_only_a_sample_too(web: Web) -> None:
    log = adopt_many_sites(web)
    with (web.folder / "etc/agent.toml").open("a") as file:
        file.write('[rollout]\ngroup = "web"\nbake = "4s"\n')
    web.agent.start()

    def settle() -> int:
        return web.command("rollout", "status", "web", "--wait")[0]

    wait_until(lambda: settle() == 0, web.agent.tail)
    log.write_text("")
    web.client.put("/demo/nginx/upstreams/shop/servers/1", web.backends[201])
    assert (settle(), web.status_of("shop")) == (0, 201)
    assert 5 <= len(log.read_text().split()) <= 30

    web.client.put("/demo/nginx/upstreams/shop/servers/1", web.backends[500])
    assert settle() != 0
    wait_until(lambda: web.status_of("shop") == 201, web.agent.tail)


def test_an_upstream_that_was_not_asked_before_a_change_does_not_count_against_it(
    web: Web, monkeypatch: pytest.MonkeyPatch
) -> None:
    adopt_many_sites(web)
    with web.resource.open("a") as file:
        file.write(f'[health.upstreams.down]\nhttp = "http://127.0.0.1:{web.port}/"\nhost = "down.test"\n')
    monkeypatch.setattr("random.sample", lambda files, count: sorted(files)[:count])  # never "down"
    assert web.put("shop", 201)[0] == 0
    path = web.folder / "state/resources/nginx/service.json"
    record = json.loads(path.read_text())
    assert not record["baseline"]["failing_checks"]

    def owe_a_check(**baseline: list[str]) -> tuple[int, str]:
        """As after someone has restarted nginx during the health check."""
        owing = {**record, "owed": Owed.HEALTH_CHECK, "baseline": record["baseline"] | baseline}
        path.write_text(json.dumps(owing))
        return web.command("once")

    status, said = owe_a_check()
    assert status == 6 and "as it did before the change: unhealthy: upstream down" in said, said
    status, said = owe_a_check(checked_files=[])  # If all were asked, it has broken since.
    assert status == 6 and "unhealthy: upstream down" in said and "as it did before" not in said, said


def test_a_second_adopt_takes_new_options_and_adds_missing_checks(web: Web) -> None:
    assert web.adopt("--yes")[0] == 0 and web.command("once")[0] == 0
    before = web.resource.read_text()
    assert web.adopt()[0] == 0
    status, said = web.adopt("--yes", "--health-url", f"http://{web.backends[404]}/")
    assert (status, web.resource.read_text()) == (5, before) and "answers 404" in said

    url = f"http://{web.backends[200]}/"
    assert web.adopt("--dry-run", "--health-url", url)[0] == 6
    assert web.adopt("--yes", "--health-url", url)[0] == 0 and web.health()["http"] == url
    assert web.adopt("--yes", "--report")[0] == 0
    assert tomllib.loads((web.folder / "etc/agent.toml").read_text())["report"]["enabled"]
    assert web.put("down", 200)[0] == 0
    assert web.adopt("--yes")[0] == 0 and "down" in web.health()["upstreams"]

    # A resource of an earlier release, and a script without --yes.
    web.resource.write_text("\n\n".join(part for part in before.split("\n\n") if "[health" not in part))
    status, said = web.adopt()
    assert (status, web.health()) == (0, None) and "nothing to adopt" in said


def test_a_health_url_with_a_host(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"http://127.0.0.1:{web.port}/"
    assert web.adopt("--yes", "--health-url", url)[0] == 0
    web.resource.write_text(
        web.resource.read_text().replace("[health]\n", '[health]\nhost = "down.test"\nretries = 0\n')
    )
    status, said = web.put("shop", 201)
    assert status == 6 and "answers 500, expected 200" in said, said

    monkeypatch.setenv("SSL_CERT_FILE", str(web.issuer.ca))
    secure = f"https://127.0.0.1:{web.tls_port}/"
    assert http_problem(secure, 200, WAIT_S, "localhost") is None
    assert http_problem(secure, 200, WAIT_S, "other.test") == "no answer: SSLError"


@contextmanager
def instance(web: Web, key: str, status: int) -> Iterator[Any]:
    """Register a server that answers with its attribute ``status``."""

    class Page(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(server.status)
            self.end_headers()

        def log_message(self, *_: Any) -> None:
            return

    server: Any = ThreadingHTTPServer(("127.0.0.1", free_ports(1)[0]), Page)
    server.status = status
    threading.Thread(target=server.serve_forever, daemon=True).start()
    web.client.put(f"/services/{key}", f"127.0.0.1:{server.server_port}")
    try:
        yield server
    finally:
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize("has_fixed_server", [False, True])
def test_a_broken_instance_affects_only_itself(web: Web, has_fixed_server: bool) -> None:
    def await_answers(*statuses: int) -> None:
        expected = {*statuses, *[200] * has_fixed_server}
        wait_until(lambda: {web.status_of("shop") for _ in range(9)} == expected, web.agent.tail)

    def change_another_upstream(status: int) -> None:
        web.client.put("/demo/nginx/upstreams/tls/servers/1", web.backends[status])
        code, said = web.command("apply", "nginx")
        assert code == 0, said

    def await_warning(text: str) -> None:
        wait_until(lambda: text in str(web.agent.status("nginx")["warnings"]), web.agent.tail)

    with instance(web, "shop/a", 202) as first:
        assert web.adopt("--yes", "--services", "/services")[0] == 0
        if not has_fixed_server:
            web.client.delete_prefix("/demo/nginx/upstreams/shop/")
        web.agent.start()
        await_answers(202)
        web.agent.wait_status("nginx", state="APPLIED")
        with instance(web, "shop/b", 500) as second:
            await_warning("/services/shop/b is left out")
            await_answers(202)
            second.status = 203
            await_answers(202, 203)

            first.status = 500
            change_another_upstream(201)
            wait_until(
                lambda: web.command("apply", "nginx")[0] or "shop/a is" in web.agent.log, web.agent.tail
            )
            await_warning("/services/shop/a is left out")
            await_answers(203)

            web.client.delete("/services/shop/b")
            await_answers(200 if has_fixed_server else 500)  # The last server stays.
            change_another_upstream(302)
    web.client.delete("/services/shop/a")
    await_answers(200 if has_fixed_server else 502)
    change_another_upstream(200)
    assert "rolled back" not in web.agent.log
