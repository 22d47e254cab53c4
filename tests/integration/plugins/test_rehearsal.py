"""Rehearsals with the real nginx and HAProxy: mistakes are refused, good changes pass, and nothing leaves."""

import asyncio
import contextlib
import os
import socket
import ssl
import subprocess

import pytest
from etcd_agent_plugins.haproxy import conditions
from etcd_agent_plugins.haproxy import sites as haproxy_sites
from etcd_agent_plugins.nginx import sites as nginx_sites
from etcd_agent_plugins.nginx.configuration import Configuration
from etcd_agent_plugins.nginx.invocation import Invocation

from etcd_agent import Staged, StagedFile
from etcd_agent.model.results import FileState
from etcd_agent.rehearsal import launch, real_files
from etcd_agent.rehearsal.comparison import rehearse
from etcd_agent.rehearsal.sites import Fitness, Listener, Program, Request
from etcd_agent.rehearsal.stand_ins import without_secrets
from etcd_agent.rehearsal.verdict import Change
from etcd_agent.rehearsal.visitor import Visitor
from etcd_common.expected_answers import parse
from tests.plugin_load import NGINX, TEMPORARY
from tests.rehearsals import require_rehearsals
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S

HAPROXY = "/usr/sbin/haproxy"
MAIN = """user root; pid TOP/pid; error_log TOP/log; events {}
http { access_log TOP/access.log; TEMPORARY limit_req_zone $binary_remote_addr zone=each:1m rate=1r/m;
  upstream app { server 10.0.0.5; server app.internal:8080; }
  server { listen 80 default_server; return 200; }
  include sites/*; }
""".replace("TEMPORARY", " ".join(f"{name}_temp_path TOP/temp;" for name in TEMPORARY))
SHOP = """server { listen 80; server_name shop.test www.shop.test; return 301 https://shop.test$request_uri; }
server { listen 443 ssl; server_name shop.test; ssl_certificate shop.pem; ssl_certificate_key shop.pem;
  location / { proxy_pass http://app; }
  location /static/ { alias TOP/www/; }
  location /admin/ { auth_basic staff; auth_basic_user_file /dev/null; proxy_pass http://unix:TOP/app; }
  location /staff/ { auth_request /login; fastcgi_pass 127.0.0.1:9000; }
  location = /login { internal; proxy_pass http://127.0.0.1:9091; }
  location /private/ { allow 127.0.0.1; deny all; proxy_pass https://10.0.0.6; } }
"""
BLOG = """server { listen 80; server_name blog.test; root TOP/www/blog;
  location ~ /\\.(?!well-known) { deny all; }
  location ~* \\.(sql|bak)$ { deny all; } }
server { listen 8080 proxy_protocol; server_name api.test; location /v1/ { proxy_pass https://10.0.0.7; } }
"""
BALANCER = """defaults
  mode http
  timeout client 5s
  timeout server 5s
  timeout connect 5s
userlist staff
frontend web
  bind :80
  use_backend api if { path_beg /api/ }
  http-request auth if { path_beg /admin/ } !{ http_auth(staff) }
  use_backend %[req.hdr(host),lower,map(TOP/routes.map)]
  default_backend other
backend shop
  option httpchk
  http-check expect string healthy
  server a 10.0.0.5:80 check inter 1ms fall 1
backend api
  server a 10.0.0.6:443 ssl verify none check
backend other
  http-request deny if { path_beg /debug }
  http-request deny if { path_end .env } || { path -m sub /.git } || { path_reg ^/v[12]/keys$ }
  server a 127.0.0.1:8000
frontend office
  bind :81
  default_backend closed
backend closed
  http-request deny unless { src 10.0.0.0/8 }
listen statistics
  bind :82
  stats uri /numbers
  stats auth ann:a
listen usual_statistics
  bind :83
  stats auth bob:b
  stats enable
"""


@pytest.fixture(scope="module")
def pems():
    require_rehearsals()

    def pem(name):
        words = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN={name}"
        command = ["openssl", *words.split(), "-addext", f"subjectAltName=DNS:{name}"]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=WAIT_S).stdout

    return {"shop.pem": pem("shop.test"), "renewed.pem": pem("shop.test"), "staging.pem": pem("staging.test")}


class Server:
    """The files of a server that is not running. TOP in a text stands for their folder."""

    def __init__(self, folder, program, files):
        if not os.path.exists(program):
            pytest.skip(f"{program} is not installed")
        self.folder, self.program, self.files = folder, program, files
        write_tree(folder, {name: text.replace("TOP", str(folder)) for name, text in files.items()})

    def sites(self, contents, removed):
        if self.program == NGINX:
            configuration = Configuration(f"{self.folder}/nginx.conf", contents, removed)
            return nginx_sites.describe(configuration, lambda: Invocation(NGINX))
        environment = conditions.Environment(HAPROXY, lambda: None)
        files = haproxy_sites.Files([f"{self.folder}/haproxy.cfg"], contents, removed, environment)
        return haproxy_sites.describe(files, can_start=True)

    def rehearse(self, name, old, new, expected=""):
        """Replace a part of a file. With None as the new text, delete the file."""
        assert old in self.files.get(name, "")
        path, text = f"{self.folder}/{name}", self.files.get(name, "").replace(old, new or "", 1)
        contents = {} if new is None else {path: text.replace("TOP", str(self.folder)).encode()}
        removed = [path] if new is None else []
        sides = {"old": self.sites({}, ()), "new": self.sites(contents, removed)}
        change = Change(**sides, removed=removed, expected=parse(expected.encode()))
        files = {path: None if new is None else FileState(contents[path], 0o644, 0, 0)}
        public = "".join([*self.files.values(), text]).encode()
        return rehearse(change, {}, files, WAIT_S, lambda request: request.url, public)


@pytest.fixture
def nginx(tmp_path, pems):
    files = {"nginx.conf": MAIN, "sites/shop": SHOP, "sites/blog": BLOG, "www/blog/index.html": "", **pems}
    return Server(tmp_path, NGINX, files)


@pytest.fixture
def haproxy(tmp_path):
    require_rehearsals()
    return Server(tmp_path, HAPROXY, {"haproxy.cfg": BALANCER, "routes.map": "shop.test shop\n"})


def declarations_in(report):
    at = next(at for at, line in enumerate(report.lines) if line.startswith("if the lines with !"))
    return "\n".join(report.lines[at + 1 :])


@pytest.mark.parametrize(
    ("name", "old", "new", "loss"),
    [
        ("sites/blog", "blog.test", "blgo.test", "http://blog.test/: 200 -> 200 by the default server"),
        ("sites/blog", "www/blog", "www/blgo", "http://blog.test/: 200 -> 404"),
        ("sites/blog", "8080", "8008", "http://api.test:8080/v1/: 200 from 10.0.0.7:443 -> no answer"),
        ("sites/blog", "root", "return 301 /; root", "301 in a loop"),
        ("sites/blog", "listen 80;", "listen 80 proxy_protocol;", "http://shop.test/: 301 to"),
        ("sites/shop", "443 ssl", "443", "https://shop.test/: 200 from upstream app -> no answer"),
        ("sites/shop", "proxy_pass http://app;", "return 500;", "200 from upstream app -> 500"),
        ("sites/shop", "proxy_pass http://app;", "return 302 http://www.shop.test/;", "302 in a loop"),
        (
            "sites/shop",
            "shop.pem; ssl_certificate_key shop",
            "staging.pem; ssl_certificate_key staging",
            "wrong",
        ),
        ("sites/shop", "auth_basic staff;", "", "https://shop.test/admin/: 401 -> 200 from unix:"),
        ("sites/shop", "auth_request /login;", "", "/staff/: 401 -> 200 from 127.0.0.1:9000"),
        ("sites/shop", "auth_basic staff;", "alias TOP/www/; } location /b/ {", "401 -> 403 for a directory"),
        ("sites/shop", "deny all;", "", "/private/: 403 -> 200 from 10.0.0.6:443"),
        ("sites/blog", "known) { deny all;", "known) {", "http://blog.test/.env: 403 -> 404"),
        ("sites/blog", "sql|", "", "http://blog.test/file.sql: 403 -> 404"),
        ("nginx.conf", "sites/*", "site/*", "by the default server"),
    ],
)
def test_a_loss_in_nginx_is_refused_until_it_is_declared(nginx, name, old, new, loss):
    report = nginx.rehearse(name, old, new)
    assert report.refusal and any(line.startswith("!") and loss in line for line in report.lines), report
    assert not nginx.rehearse(name, old, new, declarations_in(report)).refusal


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("sites/new", "", "server { listen 80; server_name new.test; return 404; }"),
        ("sites/blog", "", None),
        ("sites/blog", "deny all;", "return 404;"),
        ("sites/blog", "sql|", "log|sql|"),
        ("sites/blog", "root", "return 301 https://elsewhere.test/; root"),
        ("sites/blog", "root", "add_header Retry-After 60 always; return 503; root"),
        ("sites/shop", "http://app", "http://[2001:db8:5::1]:81"),
        ("sites/shop", "proxy_pass http://app", "resolver 10.0.0.53; set $to b.test; proxy_pass http://$to"),
        ("sites/shop", "location / {", "limit_req zone=each; location / {"),
        ("sites/shop", "location / {", "location /files/ { alias TOP/www/; } location / {"),
        ("sites/shop", "location /static/ { alias TOP/www/; }", ""),
        ("sites/shop", "auth_basic staff;", "auth_request /login;"),
        ("sites/shop", "shop.pem; ssl_certificate_key shop", "renewed.pem; ssl_certificate_key renewed"),
    ],
)
def test_a_good_change_of_nginx_needs_no_declaration(nginx, name, old, new):
    if "2001:" in (new or "") and not os.path.exists("/proc/net/if_inet6"):
        new = "http://10.0.0.9:81"
    report = nginx.rehearse(name, old, new)
    assert not report.refusal and "requests get another answer" in report.lines[0], report


@pytest.mark.parametrize("login", ["proxy_pass https://login", "fastcgi_pass login", "grpc_pass login"])
@pytest.mark.parametrize("page", ["proxy_pass http://app", "fastcgi_pass login"])
def test_no_protocol_of_a_backend_hides_a_dropped_auth_request(tmp_path, login, page):
    require_rehearsals()
    site = f"""upstream login {{ server 10.0.0.8:1; server 10.0.0.9:1; }}
    server {{ listen 80; server_name a.test; location = /login {{ internal; {login}; }}
      location /a/ {{ auth_request /login; {page}; }} location /b/ {{ {page}; }} }}"""
    nginx = Server(tmp_path, NGINX, {"nginx.conf": MAIN, "sites/a": site})
    report = nginx.rehearse("sites/a", "auth_request /login;", "")
    assert report.refusal.startswith("http://a.test/a/: 401 -> 200") and report.lines[0].startswith("1 of")


@pytest.mark.parametrize("login", ["auth_basic a; auth_basic_user_file TOP/users", "auth_request /login"])
def test_a_page_that_breaks_behind_a_login_is_a_loss(tmp_path, login):
    require_rehearsals()
    site = f"""server {{ listen 80; server_name a.test; root TOP/www; {login};
      location = /login {{ internal; auth_request off; proxy_pass http://app; }} }}"""
    files = {"nginx.conf": MAIN, "sites/a": site, "www/index.html": "", "users": "ann:{PLAIN}a"}
    nginx, change = Server(tmp_path, NGINX, files), ("sites/a", "/www", "/ww")
    report = nginx.rehearse(*change, "http://a.test/ 401")
    assert report.refusal.startswith("http://a.test/: 401 (200 after a login) -> 401 (404 after a login)")
    assert not nginx.rehearse(*change, declarations_in(report)).refusal
    assert (tmp_path / "users").read_text() == files["users"]


STATIC = r"location ~* \.(css|jpe?g|html)$ { expires 7d; }"
CLOSED = "location /in/ { allow 192.168.0.0/16; deny all; }"
PHP = r"location ~ \.php$ { fastcgi_pass app; }"


@pytest.mark.parametrize(
    ("old", "new", "is_lost"),
    [
        (CLOSED, CLOSED + STATIC, True),
        (CLOSED, CLOSED + PHP, True),
        (CLOSED + STATIC.replace("|html", ""), CLOSED + STATIC, True),
        (CLOSED.replace("/in/", "^~ /in/") + STATIC, CLOSED + STATIC, True),
        (CLOSED, CLOSED + r"location ~ \.jpe?g$ { }", True),
        (CLOSED, CLOSED + r"location ~ ^/in/.*\.css$ { }", True),
        (CLOSED, CLOSED + r"location ~ \.php$ { try_files $uri =404; fastcgi_pass 10.0.0.9:9000; }", True),
        (CLOSED, CLOSED + r"location ~ \.php$ { if (!-f $uri) { return 404; } fastcgi_pass app; }", True),
        ("location /in { return 403; }", "location /in { return 403; }" + STATIC, True),
        (
            "location /in/ { allow 127.0.0.1; deny all; }",
            "location /in/ { allow 127.0.0.1; deny all; }" + STATIC,
            True,
        ),
        ("location ~ ^/(in|out)/ { deny all; }", STATIC + "location ~ ^/(in|out)/ { deny all; }", True),
        ("location / { auth_basic a; }", "location / { auth_basic a; }" + STATIC, True),
        ("auth_basic a;", "auth_basic a;" + STATIC.replace("expires 7d", "auth_basic off"), True),
        ("auth_basic a;", "auth_basic a;" + STATIC, False),
        (CLOSED, CLOSED.replace("/in/", "^~ /in/") + STATIC, False),
        (CLOSED, CLOSED + r"location ~ \.sql$ { return 404; }", False),
        (STATIC, CLOSED + STATIC, False),
        (CLOSED + STATIC, CLOSED + STATIC.replace("7d", "9d"), False),
        (CLOSED + PHP, CLOSED.replace("/in/", "^~ /in/") + PHP, False),
    ],
)
def test_a_regular_expression_must_take_no_request_from_a_location_that_refuses_it(
    tmp_path, old, new, is_lost
):
    require_rehearsals()
    site = f"server {{ listen 80; server_name a.test; root TOP/www; auth_basic_user_file /dev/null; {old} }}"
    nginx = Server(tmp_path, NGINX, {"nginx.conf": MAIN, "sites/a": site, "www/index.html": ""})
    report = nginx.rehearse("sites/a", old, new)
    assert bool(report.refusal) is is_lost, report
    assert not is_lost or not nginx.rehearse("sites/a", old, new, declarations_in(report)).refusal


def is_refused_until_declared(server, *change):
    report = server.rehearse(*change)
    assert "requests get another answer" in report.lines[0], report
    assert not report.refusal or not server.rehearse(*change, declarations_in(report)).refusal
    return bool(report.refusal)


def nginx_with(folder, site):
    """Return an nginx whose default server hangs up, and whose site has files but no index below /."""
    require_rehearsals()
    files = dict.fromkeys(["www/index.html", "www/about.html", "www/assets/a.js", "media/a.png"], "")
    main = MAIN.replace("return 200", "return 444")
    site = f"server {{ listen 80; server_name a.test; {site} }}"
    return Server(folder, NGINX, {"nginx.conf": main, "sites/a": site, **files})


@pytest.mark.parametrize(
    ("old", "new", "is_lost"),
    [
        ("a.test", "b.test", True),
        ("listen 80", "listen 81", True),
        ("allow", "return 500; allow", True),
        ("allow", "return 301 /; allow", True),
        ("allow", "return 444; allow", False),
        ("allow", "return 404; allow", False),
    ],
)
def test_a_site_that_refuses_strangers_must_not_break(tmp_path, old, new, is_lost):
    nginx = nginx_with(tmp_path, "allow 10.0.0.0/8; deny all;")
    assert is_refused_until_declared(nginx, "sites/a", old, new) is is_lost


FILES = """root TOP/www; location /media/ { alias TOP/media/; }
  location /assets/ { try_files $uri =404; } location ~ \\.js$ { expires 7d; }"""
PROXY = "location / { proxy_pass http://app; }"


@pytest.mark.parametrize(
    ("site", "old", "new", "is_lost"),
    [
        (FILES, "TOP/media/", "TOP/meida/", True),
        (FILES, "TOP/media/", "TOP/media", True),
        (FILES, "location /media/", "location /meida/", True),
        (FILES, "try_files", "root TOP/www/assets; try_files", True),
        (FILES, "expires", "root TOP/ww; expires", True),
        ("root TOP/media;", "media", "meida", True),
        ("location / { root TOP/www; }", "location", STATIC + "location", True),
        (PROXY, "location", STATIC + "location", True),
        (FILES + "auth_basic a; auth_basic_user_file TOP/www/about.html;", "TOP/media/", "TOP/meida/", True),
        (FILES, "TOP/media/", "TOP/www/assets/", True),
        (FILES, "alias TOP/media/", "root TOP", False),
        (FILES, "alias TOP/media/", "set $top TOP; root $top", False),
        (FILES, "alias TOP/media/", "rewrite ^/media/(.*) /assets/$1", False),
        (FILES, "alias TOP/media/", "root TOP/ww; proxy_pass http://app", False),
        (FILES, "location /assets/ { try_files $uri =404; }", "", False),
        (PROXY, "location", f"root TOP/www; {STATIC} location", False),
        (PROXY, "location", "location /.well-known/ { root TOP/later; } location", False),
    ],
)
def test_a_directory_without_an_index_must_keep_serving_files(tmp_path, site, old, new, is_lost):
    nginx = nginx_with(tmp_path, site)
    before = sorted(tmp_path.rglob("*"))
    assert is_refused_until_declared(nginx, "sites/a", old, new) is is_lost
    assert sorted(tmp_path.rglob("*")) == before


MOVING = """root TOP/www; location ~ /\\. { deny all; } location /static/ { alias TOP/old/; }
  location /app/ { alias TOP/one/; try_files $uri @app; } location @app { proxy_pass http://app; }"""


@pytest.mark.parametrize(
    ("old", "new", "is_lost"),
    [
        ("TOP/old/", "TOP/", True),
        ("TOP/old/", "TOP/one/", True),
        ("TOP/one/", "TOP/media/", True),
        ("TOP/old/", "TOP/copy/", False),
        ("TOP/one/", "TOP/copy/", False),
    ],
)
def test_another_directory_is_listed_and_must_have_the_files_that_were_served(tmp_path, old, new, is_lost):
    nginx = nginx_with(tmp_path, MOVING)
    names = [f"{top}/css/{number}.css" for top in ("old", "one", "copy") for number in range(9)]
    names += ["old/css/unguessable ü.css", "copy/css/unguessable ü.css", *(f"old/.git/{it}" for it in "abcd")]
    write_tree(tmp_path, dict.fromkeys(names, ""))
    report = nginx.rehearse("sites/a", old, new)
    assert report.lines[0].startswith("1 of") and "unguessable" not in str(report), report
    assert ("lacks a file" if is_lost else "another directory") in report.lines[1], report
    assert is_refused_until_declared(nginx, "sites/a", old, new) is is_lost


def test_a_directory_that_the_agents_sandbox_hides_is_compared_too(tmp_path, monkeypatch):
    nginx = nginx_with(tmp_path, FILES)
    write_tree(tmp_path, {"copy/a.png": ""})
    monkeypatch.setattr(real_files.surroundings, "is_hidden", lambda path: True)
    assert nginx.rehearse("sites/a", "TOP/media/", "TOP/www/").refusal
    assert not nginx.rehearse("sites/a", "TOP/media/", "TOP/copy/").refusal


BLOG_OF_PHP = f"root TOP/php; index index.php; location / {{ try_files $uri $uri/ /index.php; }} {PHP}"
WITH_PATH_INFO = r"location ~ [^/]\.php(/|$) { try_files $uri =404; fastcgi_pass app; }"
APPLICATION = "root TOP/www; location / { uwsgi_pass app; }"


@pytest.mark.parametrize(
    ("site", "old", "new", "is_lost"),
    [
        (BLOG_OF_PHP, "php$", "phps$", True),
        (BLOG_OF_PHP, PHP, "", True),
        (BLOG_OF_PHP, "fastcgi_pass app;", "etag off;", True),
        (BLOG_OF_PHP, PHP, PHP + "location ^~ /admin/ { }", True),
        (BLOG_OF_PHP, r"\.php$", r"^/index\.php$", True),
        (BLOG_OF_PHP.replace("root TOP", "set $top TOP; root $top"), PHP, "", True),
        (BLOG_OF_PHP + "auth_basic a; auth_basic_user_file TOP/www/about.html;", PHP, "", True),
        (f"root TOP/php/admin; {WITH_PATH_INFO}", WITH_PATH_INFO, "", True),
        (APPLICATION, "uwsgi_pass app;", "", True),
        (APPLICATION.replace("uwsgi", "scgi"), "scgi_pass app;", "", True),
        (BLOG_OF_PHP, "fastcgi_pass app", "fastcgi_pass 10.0.0.9:9000", False),
        (BLOG_OF_PHP, "fastcgi_pass app", "proxy_pass http://app", False),
        (BLOG_OF_PHP, PHP, WITH_PATH_INFO, False),
        (BLOG_OF_PHP, PHP, PHP + "location ^~ /uploads/ { }", False),
        (BLOG_OF_PHP, PHP, PHP + STATIC, False),
        (BLOG_OF_PHP, "root TOP/php;", "root TOP/www; rewrite ^ /about.html break;", False),
        (APPLICATION, "location", "location /assets/ { } location = /about.html { } location", False),
        (APPLICATION, "location", f"{STATIC} location", False),
        (f"root TOP/www; {PROXY}", "proxy_pass http://app;", "", False),
    ],
)
def test_a_script_must_not_be_served_as_a_file(tmp_path, site, old, new, is_lost):
    nginx = nginx_with(tmp_path, site)
    names = ("index.php", "admin/unguessable.php", "uploads/a.png")
    write_tree(tmp_path, {f"php/{name}": "" for name in names})
    report = nginx.rehearse("sites/a", old, new, "http://a.test/index.php* 200")
    assert bool(report.refusal) is is_lost and "unguessable" not in str(report), report
    assert not is_lost or " source" in declarations_in(report)
    assert not is_lost or not nginx.rehearse("sites/a", old, new, declarations_in(report)).refusal


HIDING = r"""root TOP/site; location ^~ /.git { return 404; } location ~ \.inc$ { return 444; }
location /paid/ { internal; } location /gone/ { return 410; }"""


@pytest.mark.parametrize(
    ("old", "new", "is_lost"),
    [
        ("/.git", "/.gti", True),
        ("inc$", "ini$", True),
        ("internal;", "", True),
        ("location /paid/", "location ^~ /lib/ { } location /paid/", True),
        ("return 404", "deny all", False),
        ("location /gone/ { return 410; }", "", False),
        ("location /paid/", "location /new/ { } location /paid/", False),
    ],
)
def test_a_hidden_file_must_stay_hidden(tmp_path, old, new, is_lost):
    nginx = nginx_with(tmp_path, HIDING)
    names = ("index.html", ".git/config", "lib/unguessable.inc", "paid/a.pdf", "new/a.txt")
    write_tree(tmp_path, {f"site/{name}": "" for name in names})
    report = nginx.rehearse("sites/a", old, new)
    assert bool(report.refusal) is is_lost and "unguessable" not in str(report), report
    assert not is_lost or not nginx.rehearse("sites/a", old, new, declarations_in(report)).refusal


def test_the_declaration_for_one_hidden_directory_opens_no_other(tmp_path):
    nginx = nginx_with(tmp_path, HIDING)
    write_tree(tmp_path, dict.fromkeys(("site/.git/config", "site/a.inc", "site/paid/a.pdf"), ""))
    declared = declarations_in(nginx.rehearse("sites/a", "internal;", ""))
    assert nginx.rehearse("sites/a", "/.git", "/.gti", declared).refusal
    assert nginx.rehearse("sites/a", "inc$", "ini$", declared).refusal


def test_a_login_is_asked_however_many_paths_the_site_has(tmp_path):
    others = "".join(f"location = /{number} {{ return 200; }}" for number in range(60))
    login = "auth_basic a; auth_basic_user_file TOP/www/about.html;"
    nginx = nginx_with(tmp_path, f"root TOP/www; {others} location = /about.html {{ {login} }}")
    assert "/about.html: 401 -> 200" in nginx.rehearse("sites/a", login, "").refusal


SCRIPT = "fastcgi_param SCRIPT_FILENAME $document_root$fastcgi_script_name;"


@pytest.mark.parametrize(
    ("old", "new", "is_lost"),
    [
        (SCRIPT, "", True),
        ("fastcgi_pass", "fastcgi_param HTTPS on; fastcgi_pass", True),  # nginx then inherits no parameter
        ("fastcgi_pass", f"fastcgi_param HTTPS on; {SCRIPT} fastcgi_pass", False),
        ("fastcgi_pass app", "proxy_pass http://app", False),
    ],
)
def test_php_must_still_be_told_its_script(tmp_path, old, new, is_lost):
    nginx = nginx_with(tmp_path, SCRIPT + BLOG_OF_PHP)
    write_tree(tmp_path, {"php/index.php": ""})
    report = nginx.rehearse("sites/a", old, new, "http://a.test/ 200")
    assert bool(report.refusal) is is_lost is ("without SCRIPT_FILENAME" in report.refusal), report
    assert not is_lost or not nginx.rehearse("sites/a", old, new, declarations_in(report)).refusal


def test_a_declared_sample_file_does_not_refuse_later_commits(nginx):
    line = "http://blog.test/etcd-py-any-file 200 source"
    assert not nginx.rehearse("sites/blog", "sql|", "log|sql|", line).refusal


@pytest.mark.parametrize(
    ("site", "old", "new"),
    [
        (r"location ~* /(?:uploads|files)/.*\.php$ { deny all; }", "uploads", "upload"),
        (r"location ~* \.(?:bak|in[ci])$ { deny all; }", "[ci]", "c"),
        ("rewrite ^/about-us$ /about.html permanent;", "about.html", "abuot.html"),
        ("location ~ ^/v[12]/users/[0-9]+$ { proxy_pass http://app; }", "[12]", "2"),
        ("server_name *.b.test; } server { listen 80; server_name www.b.test;", "*.b", "b"),
        ("server_name .b.test;", " .b", " b"),
    ],
)
def test_what_only_a_pattern_names_is_asked(tmp_path, site, old, new):
    assert is_refused_until_declared(nginx_with(tmp_path, f"root TOP/www; {site}"), "sites/a", old, new)


def test_a_certificate_that_the_host_trusts_is_lost_to_one_that_it_does_not(nginx, pems):
    trusted = ssl.get_default_verify_paths().cafile
    certificate = pems["shop.pem"][pems["shop.pem"].index("-----BEGIN CERT") :]
    store = {os.path.realpath(trusted): FileState(certificate.encode(), 0o644, 0, 0)}
    renewal = {f"{nginx.folder}/shop.pem": FileState(pems["renewed.pem"].encode(), 0o600, 0, 0)}
    change = Change(old=nginx.sites({}, ()), new=nginx.sites({}, ()))
    report = rehearse(change, store, store | renewal, WAIT_S, lambda request: request.url, b"")
    assert "with an untrusted certificate" in report.refusal
    assert not rehearse(change, store | renewal, store, WAIT_S, lambda request: request.url, b"").refusal


def test_each_of_many_simultaneous_answers_has_its_certificate_judged(tmp_path, pems):
    write_tree(tmp_path, pems)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "staging.pem")

    async def visit_all():
        all_have_asked = asyncio.Barrier(3)

        async def serve(reader, writer):
            with contextlib.closing(writer):
                await reader.readuntil(b"\r\n\r\n")
                await all_have_asked.wait()
                server.close()
                writer.write(b"HTTP/1.1 200 OK\r\n\r\n")

        server = await asyncio.start_server(serve, "127.0.0.1", ssl=context)
        with contextlib.closing(server):
            request = Request(Listener(*server.sockets[0].getsockname(), is_tls=True), "shop.test")
            visitor = Visitor(socket.socket, {}, (), WAIT_S)
            return await asyncio.gather(*map(visitor.visit, [request] * 3))

    found = {(each.status, each.certificate) for each in asyncio.run(visit_all())}
    assert found == {(200, Fitness.WRONG)}


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_session_is_resumed_and_another_certificate_is_judged_anew(tmp_path, pems, version):
    write_tree(tmp_path, pems)
    contexts, resumed = {name: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for name in pems}, []
    for name, context in contexts.items():
        context.load_cert_chain(tmp_path / name)
        context.maximum_version = version

    async def serve(reader, writer):
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            resumed.append(writer.get_extra_info("ssl_object").session_reused)
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")

    async def visit_all():
        visitor, found = Visitor(socket.socket, {}, (), WAIT_S), []
        request = Request(Listener("127.0.0.1", *free_ports(1), is_tls=True), "shop.test")
        for name in ("shop.pem", "shop.pem", "renewed.pem", "staging.pem"):
            server = await asyncio.start_server(serve, *request.listener[:2], ssl=contexts[name])
            with contextlib.closing(server):
                found.append((await visitor.visit(request)).certificate)
        return found

    assert asyncio.run(visit_all()) == [*[Fitness.UNTRUSTED] * 3, Fitness.WRONG]
    assert resumed == [False, True, False, False]


def test_a_report_quotes_only_what_the_public_files_have(nginx):
    write_tree(nginx.folder, {"secret": "set $secret hunter2;"})
    for line, shown in (
        ("return 302 https://$secret.test/$secret", "302 (to https://.../...)"),
        ("return 302 https://a.test$uri?$secret", "302 (to https://a.test/)"),
        ("proxy_pass http://app/$secret", "200 from upstream app (as /...)"),
    ):
        report = nginx.rehearse("sites/shop", "proxy_pass http://app", f"include TOP/secret; {line}")
        assert f"-> {shown}" in str(report) and "hunter2" not in str(report), report


def test_a_declared_url_is_asked_and_must_give_its_answer(nginx):
    change = ("sites/blog", "root", "location = /feed { return 204; } root")
    assert not nginx.rehearse(*change, "http://blog.test/index.html 200\nhttp://shop.test/ 301").refusal
    report = nginx.rehearse(*change, "# The archive\nhttp://blog.test/2020/ 200")
    assert report.refusal == "http://blog.test/2020/: 404, but .expected:2 expects 200"


def test_a_declared_status_hides_no_other_site(nginx):
    assert nginx.rehearse("sites/blog", "blog.test", "blgo.test", "http://blog.test/ 200").refusal


def test_what_cannot_be_asked_is_named(nginx):
    report = nginx.rehearse("sites/new", "", "server { listen 80; server_name ~^[0-9]+$; }")
    assert f"could not be asked: the site in {nginx.folder}/sites/new:1" in report.lines


def test_the_paths_beyond_the_limit_are_counted(nginx):
    locations = "".join(f"location /{number} {{ return 204; }}" for number in range(50))
    report = nginx.rehearse("sites/new", "", f"server {{ listen 80; server_name a.test; {locations} }}")
    assert f"could not be asked: 3 paths of the site in {nginx.folder}/sites/new:1" in report.lines


def test_files_that_do_not_start_are_no_rehearsal(nginx):
    with pytest.raises(launch.NoRehearsalError, match="the new files do not start"):
        nginx.rehearse("sites/blog", "root", "rot")


def test_nothing_reaches_a_backend_or_a_file_of_the_host(nginx):
    (port,), log = free_ports(1), nginx.folder / "access.log"
    with log.open("wb") as file:
        file.truncate(1 << 30)  # A copy would not fit.
    with (
        socket.create_server(("127.0.0.1", port)) as by_port,
        socket.create_server(f"{nginx.folder}/app", family=socket.AF_UNIX) as by_path,
    ):
        before = sorted(nginx.folder.rglob("*"))
        new = f"proxy_pass http://127.0.0.1:{port}; }} location /a/ {{ proxy_pass http://unix:TOP/app;"
        report = nginx.rehearse("sites/shop", "proxy_pass http://app;", new)
        assert f"-> 200 from 127.0.0.1:{port}" in str(report) and "-> 200 from unix:" in str(report)
        for backend in (by_port, by_path):
            backend.setblocking(False)
            with pytest.raises(BlockingIOError):
                backend.accept()
    assert (sorted(nginx.folder.rglob("*")), log.stat().st_size) == (before, 1 << 30)
    assert (nginx.folder / "sites/shop").read_text().count("proxy_pass http://app;") == 1


def test_the_server_has_the_new_files_and_neither_privileges_nor_the_agents_files(tmp_path):
    require_rehearsals()
    write_tree(tmp_path, {"state/a": "secret", "password": "secret", "file": "old", "staged": "new\n"})
    launch.hide([f"{tmp_path}/state", f"{tmp_path}/password"])
    script = f"cd {tmp_path}; cat file state/a password; grep CapEff /proc/self/status; echo $$; rm staged"
    program = Program(command=[], check_command=["sh", "-c", script])
    staged = Staged("", (StagedFile(f"{tmp_path}/file", f"{tmp_path}/staged", True),))
    output = launch.check(program, staged, WAIT_S).output
    assert output.startswith("new\n") and "secret" not in output and output.endswith("\n2\n")
    assert not int(output.split()[-2], 16) & ~0x404EB and (tmp_path / "staged").exists()


def test_stand_ins_keep_the_names_of_certificates(nginx, pems):
    contents = {name: text.encode() for name, text in {**pems, "users": "ann:secret"}.items()}
    replaced = without_secrets(contents, contents)
    assert replaced["users"] == b"" and pems["shop.pem"].split()[3].encode() not in replaced["shop.pem"]
    write_tree(nginx.folder, {name: content.decode() for name, content in replaced.items()})
    for name, is_refused in (("renewed", False), ("staging", True)):
        old, new = (f"{each}.pem; ssl_certificate_key {each}" for each in ("shop", name))
        assert ("wrong certificate" in nginx.rehearse("sites/shop", old, new).refusal) is is_refused


@pytest.mark.parametrize(
    ("name", "old", "new", "loss"),
    [
        (
            "routes.map",
            "shop.test",
            "shpo.test",
            "200 from backend shop -> 200 from backend other by the default",
        ),
        ("haproxy.cfg", "bind :80", "bind :80 accept-proxy", "-> no answer"),
        ("haproxy.cfg", "path_beg /admin/", "path_beg /admni/", "/admin/: 401 -> 200"),
        ("haproxy.cfg", "backend api\n", "backend api\n  http-request deny\n", "200 from backend api -> 403"),
        ("haproxy.cfg", "/debug", "/debgu", "/debug: 403 -> 200"),
        ("haproxy.cfg", ".env", ".evn", "/file.env: 403 -> 200"),
        ("haproxy.cfg", ".git", ".gti", "/.git: 403 -> 200"),
        ("haproxy.cfg", "[12]", "1", "/v2/keys: 403 -> 200"),
        ("haproxy.cfg", "stats auth ann:a", "", "/numbers: 401 -> 200"),
        ("haproxy.cfg", "stats auth bob:b", "", "/haproxy?stats: 401 -> 200"),
        ("haproxy.cfg", "default_backend closed", "", ":81/: 403 -> 503"),
        ("haproxy.cfg", "bind :81", "bind :81 accept-proxy", ":81/: 403 -> no answer"),
        ("routes.map", "shop.test shop", "shop.test shop\nblog.test api", ""),
        ("haproxy.cfg", "10.0.0.5:80", "10.0.0.8:81", ""),
    ],
)
def test_haproxy_is_rehearsed_with_its_maps_and_without_its_checks(haproxy, name, old, new, loss):
    report = haproxy.rehearse(name, old, new)
    assert bool(report.refusal) == bool(loss) and loss in str(report), report
    assert not any("could not be asked" in line for line in report.lines)
