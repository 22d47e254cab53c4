"""With nginx and HAProxy, even without ``compare``, no mistake takes the last working server from a site."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator

import pytest

from etcd_agent.errors import ProbeError
from etcd_client.registry import dump
from tests.plugin_load import NGINX
from tests.servers import free_ports
from tests.waiting import wait_until
from tests.web_origin import get
from tests.web_site import HAPROXY, Site, site_of

pytestmark = pytest.mark.skipif(
    not all(map(os.path.exists, (NGINX, HAPROXY))), reason="needs nginx and haproxy"
)


@pytest.fixture(params=["nginx", "haproxy"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The site /shop has the server ``a`` as a key, and /blog the registered instance ``b``."""
    with site_of(request.param, tmp_path_factory.mktemp("site")) as made:
        keys = {
            "/servers/web/listen": made.address,
            "/servers/web/locations/": {
                name: {"path": f"/{name}", "upstream": name} for name in ("shop", "blog")
            },
        }
        if made.plugin == "haproxy":
            keys = {
                "/frontends/web/": {"bind": made.address, "backend": "shop"},
                "/frontends/web/routes/blog": {"path": "/blog", "backend": "blog"},
            }
        keys |= {f"{servers(made)}/a": made.a.address, "/services/blog/b": dump(made.b.address, {})}
        made.start(keys, 'services = "/services"\n[probe]\ncompare = false\n')
        yield made


def servers(site: Site, name: str = "shop") -> str:
    return f"/{'upstreams' if site.plugin == 'nginx' else 'backends'}/{name}/servers"


def serves(site: Site, name: str, path: str = "/shop") -> None:
    wait_until(lambda: (got := get(site.port, path)).status == 200 and got["name"] == name, f"{name} answers")


def test_mistakes_wait(site: Site) -> None:
    key, dead = f"{servers(site)}/a", f"127.0.0.1:{free_ports(1)[0]}"
    off = {"down": True} if site.plugin == "nginx" else {"state": "maint"}
    mistakes = [
        ({key: dead}, f"shop: {dead}: connection refused"),
        ({key: None}, "shop: it has no server"),
        ({key: {"address": site.a.address, **off}}, "shop: it has no server"),
        ({key: "typo.invalid:80"}, "shop: typo.invalid:80: the name does not resolve"),
        ({"/services/blog/b": dump(dead, {})}, f"blog: {dead}: connection refused"),
    ]
    for keys, reason in mistakes:
        with pytest.raises(ProbeError, match=reason):
            site.change(keys)
        assert (get(site.port, "/shop")["name"], get(site.port, "/blog")["name"]) == ("a", "b")

    (warning,) = site.change({f"{servers(site)}/dead": dead}).findings.warnings
    assert warning.endswith(f"shop: {dead}: connection refused")
    with pytest.raises(ProbeError, match=dead):
        site.change({key: None})
    assert not site.change({key: site.b.address, f"{servers(site)}/dead": None}).findings.warnings
    serves(site, "b")


def test_registrations_may_end_and_servers_be_drained(site: Site) -> None:
    site.change({"/services/blog/b": None, f"{servers(site)}/a": site.b.address})
    serves(site, "b")
    wait_until(lambda: get(site.port, "/blog").status in (502, 503), "the blog has no server")
    site.change({"/services/blog/c": dump(site.a.address, {})})
    serves(site, "a", "/blog")
    site.change({"/services/blog/_drained/c": "{}", f"{servers(site)}/_drained/a": "{}"})
    for path in ("/blog", "/shop"):
        wait_until(lambda path=path: get(site.port, path).status in (502, 503), f"{path} is drained")


def test_a_name_that_vanishes_keeps_its_server(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo

    def without_localhost(name, *arguments, **options):
        if name in ("localhost", b"localhost"):
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return real(name, *arguments, **options)

    assert not site.change({f"{servers(site)}/a": f"localhost:{site.b.server_port}"}).findings.warnings
    monkeypatch.setattr(socket, "getaddrinfo", without_localhost)
    (warning,) = site.change({"/services/blog/b": dump(site.a.address, {})}).findings.warnings
    assert "its last addresses are used" in warning
    serves(site, "a", "/blog")
    serves(site, "b")


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_streams_of_tcp_are_probed_but_not_those_of_udp(site: Site) -> None:
    dead = f"127.0.0.1:{free_ports(1)[0]}"
    keys = {
        "/streams/raw/": {"listen": site.addresses[1], "servers/a": site.a.address},
        "/streams/dns/": {"listen": site.addresses[2], "udp": True, "servers/a": dead},
    }
    assert not site.change(keys).findings.warnings
    with pytest.raises(ProbeError, match=f"stream upstream raw: {dead}"):
        site.change({"/streams/raw/servers/a": dead})
