"""Everyday commits to the whole files of a real nginx and HAProxy, through the pipeline and under traffic.

Each server has a store, an agent in a group, and a sealed private key. All run in a network of their own.
"""

import http.client
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest

from etcd_agent.rehearsal import kernel, network
from tests.ctl import run_ctl
from tests.integration.agent.test_whole_files import HAPROXY, PREFIX, Host
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import ended
from tests.rehearsals import require_rehearsals
from tests.servers import start_server
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until

MAIN = "user root; daemon off; pid TOP/pid; error_log TOP/log; events {}\nhttp { access_log off;\n"
MAIN += "".join(f"{name}_temp_path TOP/temp;\n" for name in TEMPORARY)
BACKENDS = """server { listen 127.0.0.11:9000; listen 127.0.0.12:9000; listen 127.0.0.13:9000;
  location / { return 200; } location /v3/ { return 404; } }
server { listen 127.0.0.14:9000; return 500; } }
"""
OF_NGINX = {
    "nginx.conf": MAIN
    + """upstream app { server 127.0.0.11:9000; }
server { listen 80 default_server; return 404; }
include sites/*.conf; }
""",
    "sites/shop.conf": """server { listen 80; server_name shop.test;
  return 301 https://shop.test$request_uri; }
server { listen 443 ssl; server_name shop.test; ssl_certificate shop.crt; ssl_certificate_key tls.key;
  location / { proxy_pass http://app; }
  location /api/ { proxy_pass http://127.0.0.12:9000/v1/; }
  location /admin/ { auth_basic staff; auth_basic_user_file .htpasswd; root TOP/www/staff; }
  location /orders/ { auth_request /login; proxy_pass http://app; }
  location = /login { internal; proxy_pass http://127.0.0.13:9000; }
  location /metrics { allow 10.0.0.0/8; deny all; proxy_pass http://app; } }
""",
    "sites/blog.conf": """server { listen 80; server_name blog.test www.blog.test; root TOP/www/blog;
  location /docs/ { alias TOP/www/docs/; }
  location = /forum { return 301 https://forum.example/; }
  location ~ /\\.git { deny all; } }
""",
    "sites/old.conf": "server { listen 80; server_name old.test; return 301 http://blog.test/; }\n",
    ".htpasswd": "ann:{PLAIN}a\nbob:{PLAIN}b\n",
}
OF_HAPROXY = {
    "haproxy.cfg": """global
  stats socket TOP/socket level admin
defaults
  mode http
  timeout client 5s
  timeout server 5s
  timeout connect 5s
userlist staff
  user ann insecure-password a
frontend web
  bind :8080
  bind :8443 ssl crt TOP/files/shop.crt
  http-request deny if { path_beg /metrics }
  http-request auth if { path_beg /admin/ } !{ http_auth(staff) }
  use_backend api if { path_beg /api/ }
  use_backend %[req.hdr(host),field(1,:),lower,map(TOP/files/hosts.map)]
  default_backend unknown
backend shop
  server a 127.0.0.11:9000 check
backend api
  server a 127.0.0.12:9000 check
backend unknown
  http-request return status 404
""",
    "hosts.map": "shop.test shop\nblog.test api\n",
}
SYSTEMCTL = """#!/bin/sh
case " $* " in
*" show "*) printf '%s\\n' LoadState=loaded ActiveState=active SubState=running "MainPID=$(cat TOP/pid)" ;;
*"restart "*)
  kill "$(cat TOP/pid)"
  for _ in $(seq 100); do [ -e TOP/pid ] && sleep 0.1; done
  sleep 0.2; NGINX >/dev/null 2>&1 ;;
esac
"""
PAGES = (
    "blog/index.html",
    "blog2/index.html",
    "docs/index.html",
    "staff/admin/index.html",
    "staff/index.html",
)
SHOP, BLOG, OLD, NEW = (f"sites/{name}.conf" for name in ("shop", "blog", "old", "new"))
CFG, MAP, EXPECTED = "haproxy.cfg", "hosts.map", ".expected"

# A row has what the pull request must say, and edits: a file, a part of it, and its new text or None.
MISTAKES = {
    "misspelt-directive": ("blog.conf:1: unknown directive", (BLOG, "root", "rot")),
    "missing-certificate": ("no such file", (SHOP, "shop.crt", "shpo.crt")),
    "certificate-of-another-name": ("wrong certificate", (SHOP, "shop.crt", "staging.crt")),
    "misspelt-server-name": ("http://blog.test/: 200 -> 404", (BLOG, " blog.test", " blgo.test")),
    "dropped-second-name": ("http://www.blog.test/: 200 -> 404", (BLOG, " www.blog.test", "")),
    "copied-site": ("would ignore the second site", (NEW, "", OF_NGINX[OLD])),
    "misspelt-include": ("by the default server", ("nginx.conf", "sites/*", "site/*")),
    "misspelt-suffix": ("by the default server", (OLD, "", None), ("sites/old.cnf", "", OF_NGINX[OLD])),
    "renamed-to-a-backup": (
        "old.conf.bak, which is not read",
        (OLD, "", None),
        (f"{OLD}.bak", "", OF_NGINX[OLD]),
    ),
    "misspelt-root": ("http://blog.test/: 200 -> 404", (BLOG, "www/blog", "www/blgo")),
    "root-for-alias": ("/docs/: 200 -> 404", (BLOG, "alias", "root")),
    "misspelt-root-behind-a-login": ("404 after a login", (SHOP, "www/staff", "www/staf")),
    "misspelt-port": ("https://shop.test/: 200 from upstream app -> no", (SHOP, "443", "433")),
    "dropped-ssl": ("https://shop.test/: 200 from upstream app -> no", (SHOP, "443 ssl", "443")),
    "proxy-protocol-for-all": ("-> no answer", (NEW, "", "server { listen 80 proxy_protocol; }")),
    "dead-server": ("connection refused", ("nginx.conf", ":9000", ":9001")),
    "dead-address": ("connection refused", (SHOP, "12:9000", "12:900")),
    "dead-address-in-a-new-location": (
        "connection refused",
        (SHOP, "location /api/", "location /users { proxy_pass http://127.0.0.12:900; } location /api/"),
    ),
    "two-sites-in-a-loop": ("in a loop", (BLOG, "root", "return 301 http://old.test/; root")),
    "redirect-to-a-missing-page": ("then 404", (OLD, "blog.test/", "blog.test/nwes/")),
    "dropped-login": ("/admin/: 401 -> 200", (SHOP, "auth_basic staff;", "")),
    "dropped-auth-request": ("/orders/: 401 -> 200", (SHOP, "auth_request /login;", "")),
    "dropped-denial": ("/metrics: 403 -> 200", (SHOP, "deny all;", "")),
    "expression-before-a-login": (
        "/admin/file.css: 401 -> 404",
        (SHOP, "location /api/", "location ~* \\.(css|js)$ { expires 7d; } location /api/"),
    ),
    "deleted-password-file": ("the password file ... would be missing", (".htpasswd", "", None)),
    "password-without-a-hash": (".htpasswd:2: the line has no hash", (".htpasswd", "{PLAIN}b", "b")),
    "wrong-declaration": (".expected:1 expects 200", (EXPECTED, "", "http://blog.test/shop/ 200")),
    "haproxy-misspelt-keyword": ("unknown keyword", (CFG, "default_backend", "default_backnd")),
    "haproxy-misspelt-host": ("shop.test:8080/: 200 from backend shop -> 404", (MAP, "shop.", "shpo.")),
    "haproxy-misspelt-backend": ("shop.test:8080/: 200 from backend shop -> 404", (MAP, " shop", " shpo")),
    "haproxy-dead-server": ("connection refused", (CFG, "11:9000", "11:9001")),
    "haproxy-misspelt-port": ("would no longer listen there", (CFG, ":8080", ":8008")),
    "haproxy-misspelt-login": ("/admin/: 401 -> 200", (CFG, "/admin/", "/admni/")),
    "haproxy-negated-denial": ("-> 403", (CFG, "deny if {", "deny if !{")),
    "haproxy-certificate-of-another-name": ("wrong certificate", (CFG, "shop.crt", "staging.crt")),
}
# No rule can tell these from good commits, so the pull request only shows them.
DOUBTFUL = {
    "misspelt-redirect": ("-> 301 (to https://froum.example/)", (BLOG, "forum.example", "froum.example")),
    "root-of-another-site": ("http://blog.test/: 200 -> 200 (another file)", (BLOG, "www/blog", "www/staff")),
    "wrong-path-of-a-backend": ("-> 200 from 127.0.0.12:9000 (as /v3/)", (SHOP, "/v1/", "/v3/")),
}
# A row has a URL and its status after the commit. Only a deliberate loss edits `.expected`.
GOOD = {
    "new-site": ("http://new.test/ 200", (NEW, "", "server { server_name new.test; root TOP/www/docs; }")),
    "further-name": ("http://news.test/ 200", (BLOG, " blog.test", " blog.test news.test")),
    "deleted-site": ("http://old.test/ 404", (OLD, "", None)),
    "renamed-file": ("http://old.test/ 301", (OLD, "", None), (NEW, "", OF_NGINX[OLD])),
    "new-location": ("http://blog.test/up 204", (BLOG, "root", "location = /up { return 204; } root")),
    "new-backend-without-a-front-page": (
        "https://shop.test/v3/ 404",
        (SHOP, "location /api/", "location /v3/ { proxy_pass http://127.0.0.13:9000; } location /api/"),
    ),
    "new-root": ("http://blog.test/ 200", (BLOG, "www/blog", "www/blog2")),
    "header": ("http://blog.test/ 200", (BLOG, "root", "add_header X-Frame-Options DENY; root")),
    "compression": ("http://blog.test/ 200", ("nginx.conf", "include", "gzip on; include")),
    "temporary-redirect": ("http://blog.test/ 302", (BLOG, "root", "return 302 https://a.example/; root")),
    "moved-page": ("http://blog.test/docs/ 301", (BLOG, "alias TOP/www/docs/", "return 301 /")),
    "maintenance": (
        "http://blog.test/ 503",
        (BLOG, "root", "add_header Retry-After 9 always; return 503; root"),
    ),
    "further-server": ("https://shop.test/ 200", ("nginx.conf", "9000;", "9000; server 127.0.0.12:9000;")),
    "other-backend": ("https://shop.test/api/ 200", (SHOP, "0.12:", "0.13:")),
    "other-path-of-a-backend": ("https://shop.test/api/ 200", (SHOP, "/v1/", "/v2/")),
    "renewed-certificate": ("https://shop.test/ 200", (SHOP, "shop.crt", "renewed.crt")),
    "removed-user": ("https://shop.test/admin/ 401", (".htpasswd", "bob:{PLAIN}b\n", "")),
    "further-allowed-network": ("https://shop.test/metrics 403", (SHOP, "deny", "allow 172.16.0.0/12; deny")),
    "new-denial": ("http://blog.test/a.sql 403", (BLOG, "root", "location ~ \\.sql$ { deny all; } root")),
    "rate-limit": (
        "http://blog.test/docs/ 200",
        ("nginx.conf", "include", "limit_req_zone $binary_remote_addr zone=each:1m rate=50r/s; include"),
        (BLOG, "alias", "limit_req zone=each burst=20; alias"),
    ),
    "declared-page": ("http://blog.test/ 200", (EXPECTED, "", "http://blog.test/index.html 200")),
    "closed-page": (
        "http://blog.test/docs/ 410",
        (BLOG, "alias TOP/www/docs/", "return 410"),
        (EXPECTED, "", "http://blog.test/docs/ 410"),
    ),
    "new-login": (
        "http://blog.test/docs/ 401",
        (BLOG, "alias", "auth_basic a; auth_basic_user_file .htpasswd; alias"),
        (EXPECTED, "", "http://blog.test/docs/ 401"),
    ),
    "haproxy-new-host": ("http://new.test:8080/ 200", (MAP, "blog.", "new.test shop\nblog.")),
    "haproxy-moved-host": ("http://blog.test:8080/ 200", (MAP, " api", " shop")),
    "haproxy-further-server": (
        "http://shop.test:8080/ 200",
        (CFG, "backend shop\n", "backend shop\n  server b 127.0.0.13:9000 check\n"),
    ),
    "haproxy-timeout": ("http://shop.test:8080/ 200", (CFG, "server 5s", "server 30s")),
    "haproxy-redirect": (
        "http://shop.test:8080/sale 302",
        (CFG, "  use_backend", "  http-request redirect location / if { path /sale }\n  use_backend"),
    ),
    "haproxy-new-port": ("http://shop.test:8081/ 200", (CFG, "  bind", "  bind :8081\n  bind")),
    "haproxy-renewed-certificate": ("https://shop.test:8443/ 200", (CFG, "shop.crt", "renewed.crt")),
    "haproxy-new-denial": (
        "http://shop.test:8080/debug 403",
        (CFG, "path_beg /metrics", "path_beg /metrics /debug"),
    ),
}


def status_of(url):
    scheme, host, port, path = re.fullmatch(r"(\w+)://([\w.]+):?(\d*)(/.*)", url).groups()
    if scheme == "https":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection("127.0.0.1", port or 443, timeout=WAIT_S, context=context)
    else:
        connection = http.client.HTTPConnection("127.0.0.1", port or 80, timeout=WAIT_S)
    try:
        connection.request("GET", path, headers={"Host": host})
        return connection.getresponse().status
    except OSError:
        return None
    finally:
        connection.close()


class Edge(Host):
    """A host in a group. ``busy`` is a URL that has visitors during each job."""

    def __init__(self, folder, url, files, busy):
        super().__init__(folder, url)
        self.busy = busy
        write_tree(folder / "www", {name: "a" * at for at, name in enumerate(PAGES, start=1)})
        write_tree(self.files, {name: text.replace("TOP", str(folder)) for name, text in files.items()})
        self._openssl("genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out tls.key")
        for name, site in (("shop", "shop"), ("renewed", "shop"), ("staging", "staging")):
            names = f"-subj /CN={site}.test -addext subjectAltName=DNS:{site}.test"
            self._openssl(f"req -x509 -key tls.key {names} -out {name}.crt")
            if CFG in files:
                shutil.copy(self.files / "tls.key", self.files / f"{name}.crt.key")

    def _openssl(self, words):
        subprocess.run(["openssl", *words.split()], cwd=self.files, check=True, timeout=WAIT_S)

    def start(self, command, *options):
        self.processes.append(subprocess.Popen(command))
        wait_until(lambda: status_of(self.busy) == 200, "the server answers")
        pair = run_ctl(self.url, "secret", "keygen", PREFIX).stdout
        write_tree(self.folder, {"etc/agent.keys/edge.key": pair})
        policy = "group set web --canary 1 --bake 0s --reload-bake 0s --on-failure undo"
        assert run_ctl(self.url, *policy.split()).returncode == 0
        with (self.folder / "etc/agent.toml").open("a") as file:
            file.write('[rollout]\ngroup = "web"\n[plan]\nenabled = true\n[report]\nenabled = true\n')
        status, said = self.adopt(*options)
        assert status == 0, said
        self.agent.start()
        self.agent.wait_status("edge", state="APPLIED")
        assert run_ctl(self.url, "export", "--files", PREFIX, str(self.git)).returncode == 0
        self.git_says("init")
        self.commit()
        self.merges()

    def git_says(self, *words):
        command = ["git", "-c", "user.name=Ann", "-c", "user.email=ann@example.com", *words]
        subprocess.run(command, cwd=self.git, check=True, capture_output=True, timeout=WAIT_S)

    def commit(self, *edits):
        for name, old, new in edits:
            path = self.git / name
            text = path.read_text().replace(str(self.folder), "TOP") if path.exists() else ""
            assert old in text
            if new is None:
                path.unlink()
            else:
                path.write_text(text.replace(old, new, 1).replace("TOP", str(self.folder)))
        self.git_says("add", "--all")
        self.git_says("commit", "--message", "A change")

    @contextmanager
    def reverting(self, *edits):
        """Commit the edits, and revert all new commits at the end. No request may fail meanwhile."""
        statuses, is_over = set(), threading.Event()

        def visit():
            while not statuses or not is_over.is_set():
                statuses.add(status_of(self.busy))
                time.sleep(0.05)

        self.git_says("tag", "--force", "before")
        self.commit(*edits)
        visitors = threading.Thread(target=visit)
        visitors.start()
        try:
            yield
        finally:
            try:
                self.git_says("revert", "--no-edit", "before..HEAD")
                self.merges()
            finally:
                is_over.set()
                visitors.join(WAIT_S)
        assert statuses == {200}

    def merge_job(self, *options):
        return self.apply(*options, "--wait", "--timeout", f"{WAIT_S}s", "--yes")

    def merges(self):
        done = self.merge_job("--check")
        assert done.returncode == 0, (done, self.agent.tail())


@pytest.fixture(scope="module")
def backends(tmp_path_factory):
    """Move this thread into a network of its own, and start the backends there."""
    require_rehearsals()
    if not (os.path.exists(NGINX) and os.path.exists(HAPROXY)):
        pytest.skip("nginx or HAProxy is not installed")
    folder = tmp_path_factory.mktemp("backends")
    write_tree(folder, {"nginx.conf": (MAIN + BACKENDS).replace("TOP", str(folder))})
    with open("/proc/thread-self/ns/net") as earlier, ExitStack() as stack:
        stack.callback(kernel.call, "setns", earlier.fileno(), kernel.NEW_NETWORK)
        os.close(network._new_namespace())
        stack.callback(ended, [subprocess.Popen([NGINX, "-c", folder / "nginx.conf"])])
        yield


@contextmanager
def new_edge(folder, files, busy):
    with start_server("etcd-py", folder) as store:
        edge = Edge(folder / "host", store.url, files, busy)
        try:
            yield edge
        finally:
            edge.agent.close()
            ended(edge.processes)


@pytest.fixture(scope="module")
def nginx(backends, tmp_path_factory):
    with new_edge(tmp_path_factory.mktemp("nginx"), OF_NGINX, "https://shop.test/") as edge:
        conf = f"{edge.files}/nginx.conf"
        edge.start([NGINX, "-c", conf], "--conf", conf)
        yield edge


@pytest.fixture(scope="module")
def haproxy(backends, tmp_path_factory):
    with new_edge(tmp_path_factory.mktemp("haproxy"), OF_HAPROXY, "https://shop.test:8443/") as edge:
        edge.start([HAPROXY, "-W", "-db", "-f", f"{edge.files}/{CFG}", "-p", f"{edge.folder}/pid"])
        yield edge


@pytest.fixture
def edge(request, name):
    return request.getfixturevalue("haproxy" if name.startswith("haproxy") else "nginx")


@pytest.mark.parametrize("name", [*MISTAKES, *DOUBTFUL])
def test_the_pull_request_shows_a_mistake(edge, name):
    cause, *edits = (MISTAKES | DOUBTFUL)[name]
    with edge.reverting(*edits):
        done = edge.apply("--check", "--dry-run")
        assert done.returncode == (7 if name in MISTAKES else 0) and cause in done.stderr, done.stderr
        assert name in MISTAKES or re.search(r"\n# \S+: rehearsal: \d+ of \d+ requests", done.stderr)


@pytest.mark.parametrize("name", GOOD)
def test_a_good_commit_and_its_revert_arrive(edge, name):
    line, *edits = GOOD[name]
    url, status = line.split()
    files = [edge.files / each for each, _, _ in edits]

    def state():
        return status_of(url), [each.exists() and each.read_text() for each in files]

    before = state()
    with edge.reverting(*edits):
        edge.merges()
        wait_until(lambda: status_of(url) == int(status), line)
        assert state() != before or name == "declared-page"
    wait_until(lambda: state() == before, "the revert has arrived")


# From the fourth write in a row that changes no file, the host reports to its group only after a pause.
@pytest.mark.parametrize("status", [451, 452, 453, 454, 455])
def test_the_host_refuses_a_loss_that_nobody_has_checked_until_a_later_commit_declares_it(nginx, status):
    with nginx.reverting((BLOG, "alias TOP/www/docs/", f"return {status}")):
        done = nginx.merge_job()
        assert done.returncode == 8 and f"/docs/: 200 -> {status}" in done.stdout, done
        assert "\nnext: git revert " in done.stdout
        nginx.commit((EXPECTED, "", f"http://blog.test/docs/ {status}"))
        done = nginx.apply("--check", "--yes")
        assert done.returncode == 0, done
        wait_until(lambda: status_of("http://blog.test/docs/") == status, nginx.agent.tail)


@pytest.mark.parametrize(
    "edit",
    [
        (SHOP, "location /api/", "location /users { proxy_pass http://127.0.0.14:9000; } location /api/"),
        (SHOP, "0.12:", "0.14:"),
    ],
    ids=["new-location", "old-location"],
)
def test_an_address_that_answers_500_gets_no_request_of_a_visitor(nginx, edit):
    with nginx.reverting(edit):
        done = nginx.merge_job()
        assert done.returncode == 8 and "its probe: site shop.test /" in done.stdout, done.stdout
        assert "answers 500 to GET" in done.stdout


def test_a_narrower_listen_arrives_by_the_advised_restart(backends, tmp_path, monkeypatch):
    files = {"nginx.conf": MAIN.replace("daemon off;", "") + "server { listen 81; return 200; } }"}
    with new_edge(tmp_path, files, "http://127.0.0.1:81/") as edge, ExitStack() as stack:
        conf, pid = edge.files / "nginx.conf", edge.folder / "pid"
        script = SYSTEMCTL.replace("NGINX", f"{NGINX} -c {conf}").replace("TOP", str(edge.folder))
        write_tree(tmp_path, {"bin/systemctl": script})
        (tmp_path / "bin/systemctl").chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
        stack.callback(lambda: os.kill(int(pid.read_text()), signal.SIGTERM))
        edge.start([NGINX, "-c", conf], "--conf", str(conf))
        narrower = ("nginx.conf", "listen 81", "listen 127.0.0.1:81")
        with edge.reverting(narrower):
            said = edge.merge_job("--check").stdout
        assert "only a restart can load the change" in said, said
        settings = re.search(r"set (.*?) and (.*?) in (\[reload\])", said)
        with (edge.folder / "etc/conf.d/edge.toml").open("a") as file:
            file.write(settings.expand(r"\3\n\1\n\2\n"))
        edge.agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "configuration loaded again" in edge.agent.log, edge.agent.tail)
        edge.commit(narrower)
        edge.merges()
        assert "127.0.0.1:81" in conf.read_text() and status_of(edge.busy) == 200
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.2", 81), WAIT_S)


def test_the_nightly_job_reports_what_was_done_by_hand(nginx):
    def nightly():
        return nginx.apply("--dry-run", "--exit-code")

    def is_reported(text):
        assert nginx.command("apply", "edge")[0] == 0
        wait_until(lambda: text in nightly().stderr, text)
        return nightly().returncode == 11

    assert nightly().returncode == 0
    write_tree(nginx.files, {NEW: ""})
    assert is_reported(f"the service loads {nginx.files}/{NEW}")
    (nginx.files / NEW).unlink()
    write_tree(nginx.files, {OLD: "# by hand"})
    assert is_reported(f"{OLD} was edited")
    with nginx.reverting((OLD, "301", "302")):
        nginx.merges()
        wait_until(lambda: nightly().returncode == 0, "the next commit ends the report")


def test_the_nightly_job_has_the_hosts_look_at_their_files(nginx):
    def nightly():
        return nginx.apply("--check", "--dry-run", "--exit-code")

    original = (nginx.files / OLD).read_text()
    for name, text, said in ((NEW, "", f"loads {nginx.files}/{NEW}"), (OLD, "# by hand", f"{OLD} is edited")):
        write_tree(nginx.files, {name: text})
        done = nightly()
        (nginx.files / NEW).unlink(missing_ok=True)
        write_tree(nginx.files, {OLD: original})
        assert done.returncode == 11 and said in done.stderr, done
    write_tree(nginx.files, {NEW: ""})
    assert nginx.command("apply", "edge")[0] == 0
    wait_until(lambda: nginx.apply("--dry-run", "--exit-code").returncode == 11, "the report has the file")
    (nginx.files / NEW).unlink()
    assert nightly().returncode == 0


def test_an_edit_that_a_commit_would_overwrite_is_named_before_and_after(nginx):
    path = nginx.files / BLOG
    path.write_text(path.read_text().replace("root", "location = /index.html { deny all; } root", 1))
    with nginx.reverting((OLD, "server", "# A comment\nserver")):
        done = nginx.apply("--check", "--dry-run")
        assert done.returncode == 7 and ".expected" not in done.stderr, done
        assert re.search(rf"^\S+: edge: .*{path} was edited.*commit the edit, or drop it", done.stderr, re.M)
        done = nginx.apply("--check", "--dry-run", "--exit-code")
        assert done.returncode == 11 and f"{path} is edited" in done.stderr, done
        assert nginx.merge_job().returncode == 0
        saved = re.compile(f"{path} was edited.*`etcd-py-agent rollback edge --to")
        wait_until(lambda: saved.search(nginx.command("status")[1]), "the status names the saved copy")
        done = nginx.apply("--check", "--dry-run", "--exit-code")
        assert done.returncode == 11 and saved.search(done.stderr), done
    assert nginx.apply("--check", "--dry-run", "--exit-code").returncode == 0
