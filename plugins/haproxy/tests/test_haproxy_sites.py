"""Configurations of the kinds that public projects have: from keys, through `haproxy -c`, with traffic."""

from __future__ import annotations

import base64
import gzip
import os
import shutil
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcd_agent import CheckError, RenderError
from tests.waiting import WAIT_S, wait_until
from tests.web_origin import connected, get, handshake, proxy_line
from tests.web_site import HAPROXY, Site, site_of
from tests.websockets import WebSocketClient

pytestmark = pytest.mark.skipif(not os.path.exists(HAPROXY), reason="haproxy is not installed")
HASH_OF_SECRET = "$5$salt$kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6"


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_of("haproxy", tmp_path_factory.mktemp("site")) as made:  # a short path, for sockets
        yield made


def two_backends(site: Site, mode: str = "http") -> dict[str, object]:
    return {f"/backends/{each.name}/": {"servers/one": each.address, "mode": mode} for each in site.origins}


def test_https_with_certificates_from_keys(site: Site) -> None:
    site.start({
        "/certificates/": {"web": site.pem("first"), "shop": site.pem("shop", "shop.example")},
        "/backends/app/servers/a": site.a.address,
        "/frontends/web/": {
            "bind": site.addresses[1], "bind_tls": site.address, "certificate": "web.pem shop.pem",
            "tls_min_version": "TLSv1.3", "redirect_to_https": True, "forwardfor": True, "backend": "app",
            "http2": True,
            "response_headers": {"Strict-Transport-Security": "max-age=600; preload", "X-Powered-By": ""},
        },
    })  # fmt: skip
    tls, h2, old = (site.issuer.context() for _ in range(3))
    answer = get(site.port, "/", {"X-Forwarded-For": "6.6.6.6"}, tls=tls, sni="shop.example")
    assert (answer["x-forwarded-for"], answer["x-forwarded-proto"]) == ("127.0.0.1", "https")
    assert answer.headers["Strict-Transport-Security"] == "max-age=600; preload"
    assert "X-Powered-By" not in answer.headers
    assert get(site.ports[1], "/a?b").headers["Location"] == f"https://localhost:{site.port}/a?b"
    h2.set_alpn_protocols(["h2"])
    assert handshake(site.port, h2)[0] == "h2"
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        handshake(site.port, old)
    file = site.folder / "certificates/web.pem"
    assert file.stat().st_mode & 0o777 == 0o600

    site.change({"/certificates/web": (second := site.pem("second"))})
    wait_until(lambda: "second" in handshake(site.port, tls)[1], "the old process has stopped listening")
    for wrong in (Path(site.issuer.ca).read_text(), None):  # without its private key; deleted
        with pytest.raises(CheckError):
            site.change({"/certificates/web": wrong})
        assert file.read_text() == second


def test_mutual_tls_on_both_sides_with_certificates_from_files(site: Site) -> None:
    origin = site.secure_origin("inner", ("inner.example",), clients=True)
    (site.folder / "certificates/own.pem").write_text(site.pem("own"))
    shutil.copy(site.issuer.ca, site.folder / "certificates")
    secure = {"tls": True, "ca": "ca.crt", "certificate": "own.pem", "sni": "inner.example", "inter": "1m"}
    site.start({
        "/backends/app/": {"default_server": secure, "servers/a": origin.address, "connect_timeout": "1m"},
        "/backends/other/": {
            "servers/a": {"address": origin.address, **secure, "sni": "other.example"}, "retries": 0,
        },
        "/backends/plain/": {
            "default_server": secure, "servers/a": {"address": site.a.address, "tls": False},
        },
        "/frontends/web/": {
            "bind_tls": site.address, "certificate": "own.pem", "client_ca": "ca.crt", "backend": "app",
            "tls_ciphers": "HIGH:!aNULL", "request_headers": {"X-Client": "%[ssl_c_s_dn(cn)]"},
            "routes/other": {"path": "/other", "backend": "other"},
            "routes/plain": {"path": "/plain", "backend": "plain"},
        },
    })  # fmt: skip
    ann = site.issuer.context(site.issuer.issue("ann"))
    assert get(site.port, tls=ann)["x-client"] == "ann"
    assert (get(site.port, "/other", tls=ann).status, get(site.port, "/plain", tls=ann)["name"]) == (503, "a")
    with pytest.raises(OSError):
        get(site.port, tls=site.issuer.context())
    with pytest.raises(RenderError, match="certificate: expected a file below"):
        site.change({"/frontends/web/certificate": "../ca/own.crt"})


def test_a_database_whose_primary_is_found_by_http_checks(site: Site) -> None:
    """As with Patroni: the sessions of a server that is no longer the primary are ended."""
    patroni = site.b
    site.start({
        "/backends/primary/": {
            "mode": "tcp", "check": "/health", "check_method": "OPTIONS", "check_host": "db.example",
            "check_status": 200, "check_text": '"name": "b"', "check_timeout": "30s", "server_timeout": "1h",
            "default_server": {"inter": "30s", "rise": 1, "fall": 4, "on_marked_down": "shutdown-sessions"},
            "servers/a": {"address": site.a.address, "check_port": patroni.server_port, "inter": "100ms"},
        },
        "/frontends/db/": {"mode": "tcp", "bind": site.address, "backend": "primary", "maxconn": 50},
    })  # fmt: skip
    wait_until(lambda: len(patroni.seen) > 2, "checks")
    assert (patroni.seen[0]["method"], patroni.seen[0]["host"]) == ("OPTIONS", "db.example")
    with ThreadPoolExecutor() as pool:
        wait_until(lambda: pool.submit(get, site.port).exception() is None, "the server is up")
        session = pool.submit(get, site.port, "/hold")
        assert site.a.holding.wait(WAIT_S)
        patroni.health = 503
        assert isinstance(session.exception(), ConnectionError)
        patroni.health = 200
        wait_until(lambda: pool.submit(get, site.port).exception() is None, "the server is up again")


def test_a_shop_with_cookies_whose_server_is_drained_without_a_reload(site: Site) -> None:
    server = {"address": site.a.address, "maxconn": 100, "slowstart": "1ms"}
    site.start({
        "/backends/app/": {
            "servers/a": server, "servers/b": site.b.address, "cookie": "SERVER", "queue_timeout": "30s",
            "retries": 2,
        },
        "/frontends/web/": {"bind": site.address, "backend": "app", "compress": "application/json"},
    })  # fmt: skip
    cookies = {each["name"]: each.headers["Set-Cookie"] for each in (get(site.port), get(site.port))}
    assert cookies == {name: f"SERVER={name}; path=/; HttpOnly" for name in "ab"}
    assert "without a reload" in site.change({"/backends/app/servers/a": {**server, "state": "drain"}}).detail
    assert {get(site.port)["name"] for _ in range(4)} == {"b"}
    assert {get(site.port, "/", {"Cookie": "SERVER=a"})["name"] for _ in range(4)} == {"a"}
    assert "without a reload" in site.change({"/backends/app/servers/a": {**server, "weight": 3}}).detail
    assert [get(site.port)["name"] for _ in range(40)].count("a") in range(28, 33)
    assert b'"path": "/z"' in gzip.decompress(get(site.port, "/z", {"Accept-Encoding": "gzip"}).body)


def test_sessions_in_stick_tables(site: Site) -> None:
    sticks = {
        "source": {"expire": "1h", "size": 1000},
        "login": {"cookie": "session"},
        "key": {"header": "Key"},
    }
    servers = {"servers/a": site.a.address, "servers/b": site.b.address}
    site.start({
        **{f"/backends/{name}/": {**servers, "stick": stick} for name, stick in sticks.items()},
        "/frontends/web/bind": site.address,
        "/frontends/web/routes/": {name: {"path": f"/{name}", "backend": name} for name in sticks},
    })  # fmt: skip

    def names(path: str, headers: dict[str, str], source: str = "127.0.0.1") -> set[str]:
        return {get(site.port, path, headers, source=source)["name"] for _ in range(4)}

    assert [names("/source", {}, source) for source in ("127.0.0.1", "127.0.0.2")] == [{"a"}, {"b"}]
    assert [names("/key", {"Key": key}) for key in "12"] == [{"a"}, {"b"}]
    assert names("/login", {}) == {"a", "b"}
    assert names("/login", {"Cookie": "session=of-b"}) == {"b"}


def test_services_routed_by_acls(site: Site) -> None:
    odd = """a' "b" # \\ $SECRET ${SECRET} %[env(SECRET)] 100%"""
    site.start({
        **two_backends(site),
        "/backends/b/replace_path": {"regex": "^/api(/.*)", "to": r"/v2\1"},
        "/backends/b/tunnel_timeout": "1h",
        "/backends/a/request_headers": {"X-Odd": odd},
        "/frontends/web/": {
            "bind": site.address, "backend": "a", "request_timeout": "30s",
            "acls/office": {"source": "127.0.0.2 10.0.0.0/8"}, "acls/writes": {"method": "POST PUT"},
            "rules/admin": {"path": "/admin", "if": "!office", "deny": 403},
            "rules/old": {"host": "old.example", "redirect": "https://new.example%[path]", "code": 301},
            "routes/api": {"path": "/api/", "backend": "b"},
            "routes/images": {"domain": "cdn.example", "path_end": ".png .jpg", "backend": "b"},
            "routes/orders": {"path_regex": r"^/orders/\d{2}$", "if": "writes", "backend": "b"},
            "routes/option": {"path_regex": "-f", "backend": "b"},
            "routes/ws": {"header": {"Upgrade": "WebSocket"}, "backend": "b"},
        },
    })  # fmt: skip
    assert get(site.port)["x-odd"] == odd
    assert get(site.port, "/api/users?a")["path"] == "/v2/users?a"
    assert [get(site.port, "/admin", source=each).status for each in ("127.0.0.1", "127.0.0.2")] == [403, 200]
    assert get(site.port, "/a", {"Host": "OLD.example:80"}).headers["Location"] == "https://new.example/a"
    assert [get(site.port, path, {"Host": "x.cdn.example"})["name"] for path in ("/a.png", "/a")] == [
        "b",
        "a",
    ]
    assert [get(site.port, "/orders/12", body=body)["name"] for body in (b"x", None)] == ["b", "a"]
    assert get(site.port, "/a-f")["name"] == "b"
    with WebSocketClient(site.port, "/") as client:
        client.tell({})
        assert client.hear() == "b"


def test_many_hosts_and_redirects_in_maps(site: Site) -> None:
    site.start({
        **two_backends(site),
        "/maps/hosts/shop.example": "b",
        "/maps/moved/1": {"match": "/old", "value": "https://example.com/new?a=b"},
        "/frontends/web/": {
            "bind": site.address, "backend": "a", "routes/hosts": {"map": "hosts"},
            "rules/moved": {"map": "moved", "by": "path", "code": 308},
        },
    })  # fmt: skip

    def name(host: str) -> str:
        return str(get(site.port, "/", {"Host": host})["name"])

    assert (name("Shop.example:80"), name("blog.example")) == ("b", "a")
    assert get(site.port, "/old").headers["Location"] == "https://example.com/new?a=b"
    site.change({"/maps/hosts/blog.example": "b"})
    wait_until(lambda: name("blog.example") == "b", "the old process has stopped listening")
    with pytest.raises(RenderError, match="/maps/hosts: expected the name of a backend, not '/c'"):
        site.change({"/maps/hosts/wiki.example": "/c"})
    with pytest.raises(CheckError, match=r"maps/moved\.map"):
        site.change({"/maps/moved/1": None})


def test_an_ingress_that_passes_tls_through_by_name(site: Site) -> None:
    git, wiki = (site.secure_origin(name, (f"{name}.example",)) for name in ("git", "wiki"))
    site.start({
        "/backends/git/": {"mode": "tcp", "servers/a": git.address, "balance": "leastconn"},
        "/backends/wiki/": {
            "mode": "tcp", "servers/a": wiki.address,
            "default_server": {"check_tls": True, "verify": False, "inter": "1m"},
        },
        "/frontends/tls/": {
            "mode": "tcp", "bind": site.address, "backend": "wiki",
            "routes/git": {"sni": "git.example", "backend": "git"},
            "rules/banned": {"source": "127.0.0.6", "deny": 403},
        },
    })  # fmt: skip
    tls = site.issuer.context()
    for name in ("git", "wiki"):
        assert get(site.port, tls=tls, sni=f"{name}.example")["name"] == name
    with pytest.raises(OSError):
        get(site.port, tls=tls, sni="git.example", source="127.0.0.6")


def test_a_relay_with_the_proxy_protocol_and_a_limit_of_connections(site: Site) -> None:
    site.start({
        **two_backends(site, "tcp"),
        "/backends/a/default_server": {"send_proxy": "v1"},
        "/backends/b/servers/one": {"address": site.b.address, "send_proxy": "v2"},
        "/frontends/mail/": {
            "mode": "tcp", "bind": site.address, "accept_proxy": True, "backend": "a", "log": True,
            "routes/b": {"source": "10.2.0.0/16", "backend": "b"},
            "rate_limit": {"requests": 2, "period": "1h"},
        },
    })  # fmt: skip
    for _ in range(2):
        assert get(site.port, first=proxy_line("10.1.0.1"))["proxied"] == "v1 10.1.0.1"
    with pytest.raises(ConnectionError):
        get(site.port, first=proxy_line("10.1.0.1"))
    assert get(site.port, first=proxy_line("10.2.0.1"))["proxied"] == "v2 10.2.0.1"
    wait_until(lambda: "mail b/one" in (site.folder / "log").read_text(), "the connection is logged")


def test_an_api_with_a_rate_limit_statistics_and_metrics(site: Site) -> None:
    site.start({
        "/backends/app/servers/a": site.a.address,
        "/frontends/api/": {
            "bind": site.address, "backend": "app", "rate_limit": {"requests": 3, "period": "1h"},
        },
        "/frontends/stats/": {
            "bind": site.addresses[1], "stats": "/stats", "metrics": "/metrics",
            "users": {"ann": HASH_OF_SECRET},
        },
    })  # fmt: skip
    assert [get(site.port).status for _ in range(4)] == [200, 200, 200, 429]
    assert get(site.port, source="127.0.0.2").status == 200
    ann, wrong = (
        {"Authorization": "Basic " + base64.b64encode(b"ann:" + each).decode()} for each in (b"secret", b"x")
    )
    assert b"\napp,a," in get(site.ports[1], "/stats;csv", ann).body
    assert b'haproxy_server_weight{proxy="app",server="a"} 1' in get(site.ports[1], "/metrics", ann).body
    assert {get(site.ports[1], path, wrong).status for path in ("/stats", "/metrics")} == {401}


def test_extra_lines_at_each_level(site: Site) -> None:
    settings = f"""extra_from_keys = true
[plugins.haproxy.extra]
"/global" = "setenv ZONE north"
"/backends/*" = ["http-request set-header X-Zone %[env(ZONE)]"]
"/backends/app/servers/*" = "send-proxy"
"/frontends/web/bind" = "accept-proxy"
"/" = ["listen own", "bind {site.addresses[1]}", "server x {site.b.address} weight 2 check disabled"]
"""
    keys = {
        "/backends/app/servers/a": site.a.address,
        "/frontends/web/": {"bind": site.address, "backend": "app"},
        "/extra/frontends/web": "http-request deny if { path /private }",
    }
    site.start(keys, settings)
    first = proxy_line("10.0.0.1")
    answer = get(site.port, first=first)
    assert (answer["x-zone"], answer["proxied"]) == ("north", "v1 10.0.0.1")
    assert get(site.port, "/private", first=first).status == 403
    connected(site.ports[1]).close()
    weighted = {"address": site.a.address, "weight": 9}
    assert "without a reload" in site.change({"/backends/app/servers/a": weighted}).detail
    with pytest.raises(CheckError, match=r"keys\.cfg:\d+\] : unknown keyword 'wrong'"):
        site.change({"/extra/backends/app": "wrong on"})
    assert "reloaded" in site.change({"/extra/backends/app": "retries 1"}).detail
