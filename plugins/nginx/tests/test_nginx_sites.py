"""Configurations of the kinds that public projects have: from keys, through `nginx -t`, with real traffic."""

from __future__ import annotations

import gzip
import json
import os
import shutil
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcd_agent import CheckError, RenderError
from tests.plugin_load import NGINX
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until
from tests.web_origin import Origin, get, handshake, proxy_line
from tests.web_site import Site, site_of
from tests.websockets import WebSocketClient

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="nginx is not installed")
APP = {"upstream": "app"}


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_of("nginx", tmp_path_factory.mktemp("site")) as made:  # a short path, for sockets
        yield made


def test_https_with_a_certificate_from_keys(site: Site) -> None:
    site.start({
        "/certificates/web": site.pem("first"),
        "/upstreams/app/": {"servers/a": site.a.address, "keepalive": 8},
        "/servers/web/": {
            "listen": site.addresses[1], "listen_tls": site.address, "certificate": "web.pem", "http2": True,
            "redirect_to_https": True, "tls_protocols": "TLSv1.3", "locations/all": APP,
            "response_headers": {"Strict-Transport-Security": "max-age=63072000; includeSubDomains"},
        },
    })  # fmt: skip
    tls, h2, old = (site.issuer.context() for _ in range(3))
    answer = get(site.port, tls=tls)
    assert answer["x-forwarded-proto"] == "https"
    assert answer.headers["Strict-Transport-Security"] == "max-age=63072000; includeSubDomains"
    assert get(site.ports[1], "/a?b").headers["Location"] == f"https://localhost:{site.port}/a?b"
    h2.set_alpn_protocols(["h2"])
    assert handshake(site.port, h2)[0] == "h2"
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        handshake(site.port, old)
    file = site.folder / "certificates/web.pem"
    assert file.stat().st_mode & 0o777 == 0o600

    site.change({"/certificates/web": (second := site.pem("second"))})
    assert "second" in handshake(site.port, tls)[1]
    without_key = Path(site.issuer.ca).read_text()
    for wrong, error in ((without_key, CheckError), (None, CheckError), ("secret text", RenderError)):
        with pytest.raises(error) as refused:
            site.change({"/certificates/web": wrong})
        assert "secret text" not in str(refused.value) and file.read_text() == second


def test_mutual_tls_with_certificates_from_files(site: Site) -> None:
    origin = site.secure_origin("inner", ("inner.example",))
    for path in (*site.issuer.issue("web"), site.issuer.ca):
        shutil.copy(path, site.folder / "certificates")
    secure = {**APP, "scheme": "https", "upstream_ca": "ca.crt"}
    site.start({
        "/upstreams/app/servers/a": origin.address,
        "/servers/web/": {
            "listen_tls": site.address, "certificate": "web.crt", "client_ca": "ca.crt",
            "certificate_key": f"{site.folder}/certificates/web.key", "tls_ciphers": "HIGH:!aNULL",
            "request_headers": {"X-Client": "$ssl_client_s_dn"},
            "locations/all": {**secure, "upstream_name": "inner.example"},
            "locations/other": {**secure, "upstream_name": "other.example", "path": "/other"},
        },
    })  # fmt: skip
    ann = site.issuer.context(site.issuer.issue("ann"))
    assert get(site.port, tls=ann)["x-client"] == "CN=ann"
    assert get(site.port, "/other", tls=ann).status == 502
    assert get(site.port, tls=site.issuer.context()).status == 400
    for path in ("../ca/web.key", "/etc/shadow"):
        with pytest.raises(RenderError, match="certificate_key: expected a file below"):
            site.change({"/servers/web/certificate_key": path})
    with pytest.raises(RenderError, match="client_ca does not protect"):
        site.change({"/servers/web/listen": site.addresses[1]})


def test_a_chat_with_websockets_and_sticky_cookies(site: Site) -> None:
    site.start({
        "/upstreams/app/": {"servers/a": site.a.address, "servers/b": site.b.address, "sticky": "route"},
        "/servers/web/": {
            "listen": site.address, "response_headers": {"X-Frame-Options": "DENY"}, "locations/all": APP,
            "locations/ws": {
                **APP, "path": "/ws", "websocket": True, "read_timeout": "1h", "buffering": False,
            },
        },
    })  # fmt: skip
    clients: dict[str, str] = {}
    while len(clients) < 2:
        first = get(site.port)
        clients[first["name"]] = first.headers["Set-Cookie"].partition(";")[0]
        assert first.headers["X-Frame-Options"] == "DENY" and len(site.a.seen + site.b.seen) < 100
    for name, cookie in clients.items():
        again = [get(site.port, headers={"Cookie": cookie}) for _ in range(5)]
        assert {(each["name"], each.headers["Set-Cookie"]) for each in again} == {(name, None)}
        with WebSocketClient(site.port, "/ws", f"Cookie: {cookie}") as client:
            client.tell({})
            assert "101" in client.status and client.hear() == name
    assert get(site.port, "/ws")["upgrade"] is None


def test_an_api_gateway_with_limits_and_timeouts(site: Site) -> None:
    site.start({
        "/limits/": {"login": {"rate": "1r/m", "burst": 2, "nodelay": True}, "each": {"connections": 1}},
        "/upstreams/": {"app/servers/a": site.a.address, "slow/servers/b": site.b.address},
        "/servers/web/": {
            "listen": site.address, "max_body_size": "1k", "connect_timeout": "30s", "send_timeout": "30s",
            "client_timeout": "30s", "keepalive_timeout": "10s", "retry_on": "error timeout",
            "locations/api": {**APP, "path": "/api/", "upstream_path": "/v2/"},
            "locations/login": {**APP, "path": "/login", "exact": True, "limits": "login"},
            "locations/export": {**APP, "path": "/export/", "limits": ["each"]},
            "locations/upload": {**APP, "path": "/upload", "max_body_size": "0", "request_buffering": False},
            "locations/slow": {"upstream": "slow", "path": "/slow/", "read_timeout": "50ms"},
        },
    })  # fmt: skip
    assert get(site.port, "/api/users?id=1")["path"] == "/v2/users?id=1"
    assert [get(site.port, path, body=b"x" * 2000).status for path in ("/api/", "/upload")] == [413, 200]
    assert [get(site.port, "/login").status for _ in range(4)] == [200, 200, 200, 429]
    assert get(site.port, "/login", source="127.0.0.2").status == 200
    assert get(site.port, "/slow/hold").status == 504
    with ThreadPoolExecutor() as pool:
        held = pool.submit(get, site.port, "/export/hold")
        assert site.a.holding.wait(WAIT_S) and get(site.port, "/export/").status == 429
        site.a.release.set()
        assert held.result().status == 200


def test_a_single_page_application_with_gzip(site: Site) -> None:
    write_tree(site.folder, {"www/index.html": "page", "www/a.CSS": "b {}" * 99, "files/gone.html": "gone"})
    www = {"root": f"{site.folder}/www"}
    site.start({
        "/servers/web/": {
            "listen": site.address, "gzip": True, "gzip_types": "text/css", "gzip_level": 5,
            "gzip_min_length": 100, "error_pages": {"404": "/files/gone.html"},
            "response_headers": {"Content-Security-Policy": "default-src 'self'; img-src *", "X-A": "b"},
            "locations/all": {**www, "index": "index.html", "try_files": "$uri $uri/ /index.html"},
            "locations/assets": {
                **www, "regex": r"\.(css|js){1}$", "ignore_case": True, "expires": "7d",
                "response_headers": {"x-a": ""},
            },
            "locations/files": {
                "path": "/files/", "before_regex": True, "alias": f"{site.folder}/files/", "autoindex": True,
            },
        },
    })  # fmt: skip
    assert get(site.port, "/some/route").body == b"page"
    style = get(site.port, "/a.CSS", {"Accept-Encoding": "gzip"})
    assert gzip.decompress(style.body) == b"b {}" * 99 and style.headers["Cache-Control"] == "max-age=604800"
    assert style.headers["Content-Security-Policy"] == "default-src 'self'; img-src *"
    assert "X-A" not in style.headers
    assert b"gone.html" in get(site.port, "/files/").body
    missing = get(site.port, "/none.js")
    assert (missing.status, missing.body) == (404, b"gone")


def test_a_cache_before_shards_with_consistent_hashing(site: Site) -> None:
    site.start({
        "/caches/pages": {"valid": {"200 301": "1h"}, "max_size": "9m", "stale": True, "bypass": "$arg_new"},
        "/upstreams/app/": {"servers/a": site.a.address, "servers/b": site.b.address, "hash": "$uri"},
        "/servers/web/": {
            "listen": site.address, "cache": "pages", "buffer_size": "16k", "hide_headers": "X-Powered-By",
            "response_headers": {"X-Cache": "$upstream_cache_status"},
            "locations/all": APP, "locations/live": {**APP, "path": "/live/", "cache": "off"},
        },
    })  # fmt: skip
    assert get(site.port).headers["X-Cache"] == "MISS"
    wait_until(lambda: get(site.port).headers["X-Cache"] == "HIT", "the page is in the cache")
    assert get(site.port, "/?new=1").headers["X-Cache"] == "BYPASS"
    other = get(site.port, headers={"Host": "other.example"})
    assert other.headers["X-Cache"] == "MISS" and "X-Powered-By" not in other.headers

    def shards() -> list[str]:
        return [get(site.port, f"/live/{number}")["name"] for number in range(30)]

    before = shards()
    assert set(before) == {"a", "b"}
    site.origins.append(Origin("c"))
    site.change({"/upstreams/app/servers/c": site.origins[-1].address})
    assert all(new in (old, "c") for old, new in zip(before, shards(), strict=True)), "only c gets new paths"


def test_tenants_by_regular_expressions_maps_and_rewrites(site: Site) -> None:
    odd = """a"; deny all; #'\\ {}"""
    site.start({
        "/maps/plan/": {
            "source": "$tenant", "default": "free", "entries/acme": "gold", "entries/include": "/etc/shadow",
            "entries/tests": {"match": "~^test", "value": "for tests"},
        },
        "/upstreams/app/servers/a": site.a.address,
        "/servers/other/": {
            "listen": site.address, "default": True,
            "locations/all": {"return": 421, "text": "no $host here"},
        },
        "/servers/www/": {
            "listen": site.address, "server_name": "www.example.org",
            "locations/all": {"return": 308, "to": "$scheme://example.org$request_uri"},
        },
        "/servers/tenants/": {
            "listen": site.address, "server_name": r"~^(?<tenant>[a-z]{2,20})\.example\.com$",
            "request_headers": {"X-Plan": "$map_plan", "X-Odd": odd, "x-real-ip": ""},
            "rewrites": [{"regex": r"^/blog/(\d+)$", "to": "/posts/$1", "flag": "permanent"}],
            "locations/all": {
                **APP, "rewrites": [{"regex": "^/u/(.*)", "to": "/users?n=$1", "flag": "break"}],
            },
        },
    })  # fmt: skip
    plans = {"acme": "gold", "tester": "for tests", "new": "free", "include": "/etc/shadow"}
    for tenant, plan in plans.items():
        answer = get(site.port, "/u/ann", {"Host": f"{tenant}.example.com"})
        assert (answer["x-plan"], answer["path"], answer["x-odd"]) == (plan, "/users?n=ann", odd)
        assert answer["x-real-ip"] is None
    assert get(site.port, "/blog/7", {"Host": "acme.example.com"}).headers["Location"].endswith("/posts/7")
    assert get(site.port, "/a", {"Host": "www.example.org"}).headers["Location"] == "http://example.org/a"
    assert get(site.port, "/", {"Host": "x.example.com"}).body == b"no x.example.com here"


def test_an_intranet_behind_a_load_balancer_with_a_json_log(site: Site) -> None:
    site.start({
        "/logs/web/": {"format": '{"client": "$remote_addr", "agent": "$http_user_agent"}', "json": True},
        "/upstreams/app/servers/a": site.a.address,
        "/servers/web/": {
            "listen": site.address, "proxy_protocol": True, "real_ip_from": "127.0.0.0/8",
            "access_log": "web", "allow": "10.0.0.0/8 fd00::/8", "deny": "10.6.6.6",
            "locations/all": APP,
            "locations/health": {"path": "/health", "return": 204, "access_log": "off"},
        },
    })  # fmt: skip
    assert get(site.port, "/health", first=proxy_line("10.0.0.9")).status == 204
    assert (
        get(site.port, "/", {"User-Agent": 'a "b"'}, first=proxy_line("10.1.2.3"))["x-real-ip"] == "10.1.2.3"
    )
    assert [get(site.port, first=proxy_line(each)).status for each in ("10.6.6.6", "192.0.2.1")] == [403, 403]
    log = site.folder / "logs/web.log"
    wait_until(lambda: log.read_text().count("\n") == 3, log.read_text)
    assert json.loads(log.read_text().splitlines()[0]) == {"client": "10.1.2.3", "agent": 'a "b"'}


def test_streams_for_a_database_and_dns(site: Site) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as dns, socket.socket(type=socket.SOCK_DGRAM) as client:
        dns.bind(("127.0.0.1", 0))
        site.start({
            "/streams/db/": {
                "listen": site.address, "servers/a": site.a.address, "method": "least_conn",
                "servers/b": {"address": site.b.address, "backup": True}, "send_proxy": True,
                "connect_timeout": "30s", "timeout": "10m", "allow": "127.0.0.0/30", "connections": 1,
            },
            "/streams/dns/": {
                "listen": site.addresses[1], "udp": True, "responses": 1, "hash": "$remote_addr",
                "servers/a": f"127.0.0.1:{dns.getsockname()[1]}",
            },
        })  # fmt: skip
        dns.settimeout(WAIT_S)
        client.settimeout(WAIT_S)
        client.sendto(b"question", ("127.0.0.1", site.ports[1]))
        question, sender = dns.recvfrom(100)
        dns.sendto(question + b" answered", sender)
        assert client.recv(100) == b"question answered"
    answer = get(site.port, source="127.0.0.2")
    assert (answer["name"], answer["proxied"]) == ("a", "v1 127.0.0.2")
    with ThreadPoolExecutor() as pool:
        pool.submit(get, site.port, "/hold")
        assert site.a.holding.wait(WAIT_S)
        for refused in ("127.0.0.9", "127.0.0.1"):  # not allowed; its second connection
            with pytest.raises(ConnectionError):
                get(site.port, source=refused)
        site.a.release.set()


def test_streams_that_end_tls_or_pass_it_through_by_name(site: Site) -> None:
    git, wiki = (site.secure_origin(name, (f"{name}.example",)) for name in ("git", "wiki"))
    site.start({
        "/certificates/mqtt": site.pem("mqtt"),
        "/streams/": {
            "front-1/": {"listen": site.address, "servers/a": wiki.address, "sni": {"git.example": "git"}},
            "git/servers/a": git.address,
            "mqtt/": {
                "listen_tls": site.addresses[1], "certificate": "mqtt.pem", "servers/a": site.a.address,
            },
        },
    })  # fmt: skip
    tls = site.issuer.context()
    for name in ("git", "wiki"):
        assert get(site.port, tls=tls, sni=f"{name}.example")["name"] == name
    assert get(site.ports[1], tls=tls)["name"] == "a"


def test_extra_lines_at_each_level(site: Site) -> None:
    settings = """extra_from_keys = true
[plugins.nginx.extra]
"/" = "geo $office { default no; 127.0.0.2 yes; }"
"/upstreams/*" = "zone shared 64k;"
"/servers/*" = ["server_tokens off;"]
"/servers/web/locations/php" = ["fastcgi_param SCRIPT_FILENAME $uri;", "fastcgi_pass 127.0.0.1:1;"]
"/streams" = "tcp_nodelay on;"
"/streams/*" = "deny all;"
"""
    keys = {
        "/upstreams/app/servers/a": site.a.address,
        "/servers/web/": {
            "listen": site.address, "locations/all": APP,
            "locations/php": {"regex": r"\.php$", "root": "/srv"},
        },
        "/streams/db/": {"listen": site.addresses[1], "servers/a": site.a.address},
        "/extra/servers/web/locations/all": "if ($office = yes) {\n    return 418;\n}",
    }  # fmt: skip
    site.start(keys, settings)
    assert get(site.port).headers["Server"] == "nginx"
    assert (get(site.port, source="127.0.0.2").status, get(site.port, "/a.php").status) == (418, 502)
    with pytest.raises(ConnectionError):
        get(site.ports[1])
    files = "".join(path.read_text() for path in (site.folder / "conf.d").iterdir())
    assert "zone shared 64k;" in files and "tcp_nodelay on;" in files
    with pytest.raises(CheckError, match=r'unknown directive "wrong" in \S+/conf.d/http:\d+'):
        site.change({"/extra/servers/web": "wrong on;"})
    assert "wrong" not in (site.folder / "conf.d/http").read_text()
