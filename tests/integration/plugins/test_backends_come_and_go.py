"""A real nginx and HAProxy: a site without a working server fails alone, and the others follow their keys."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from etcd_client.registry import dump
from tests.plugin_load import NGINX
from tests.waiting import wait_until
from tests.web_origin import get
from tests.web_site import HAPROXY, Site, site_of

pytestmark = pytest.mark.skipif(
    not all(map(os.path.exists, (NGINX, HAPROXY))), reason="needs nginx and haproxy"
)


@pytest.fixture(params=["nginx", "haproxy"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with (
        site_of(request.param, tmp_path_factory.mktemp("site")) as made,
    ):
        yield made


def sites(site: Site) -> dict[str, Any]:
    """The sites /shop and /blog, and the blog's servers once more by TCP, on the second port."""
    if site.plugin == "nginx":
        return {
            "/servers/web/listen": site.address,
            "/servers/web/locations/": {
                name: {"path": f"/{name}", "upstream": name} for name in ("shop", "blog")
            },
            "/streams/blog/": {"listen": site.addresses[1], "hash": "$remote_addr"},
            "/streams/tls/": {"listen": site.addresses[2], "sni": {"a.invalid": "gone"}},
            "/upstreams/spare/servers/a": {"address": site.a.address, "backup": True},
        }
    return {
        "/maps/hosts/a.invalid": "gone",
        "/frontends/web/": {"bind": site.address, "backend": "shop", "routes/hosts": {"map": "hosts"}},
        "/frontends/web/routes/blog": {"path": "/blog", "backend": "blog"},
        "/frontends/raw/": {"bind": site.addresses[1], "mode": "tcp", "backend": "blog"},
    }


def test_a_site_without_a_working_server_fails_alone(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    real = socket.getaddrinfo
    names: dict[bytes, str] = {}

    def getaddrinfo(name: Any, *arguments: Any, **options: Any) -> Any:
        if name == b"blog.invalid" and name not in names:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return real(names.get(name, name), *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    def answer(port: int, path: str) -> str:
        try:
            got = get(port, path)
        except OSError:
            return "none"
        return "none" if got.status in (502, 503) else str(got["name"])

    def serve(shop: str, blog: str | None, *expected: str) -> str:
        values = {"shop/x": dump(shop, {}), f"blog/{site.b.address}": blog and dump(blog, {"weight": "3"})}
        warnings = site.change({"/services/": values}).findings.warnings
        asked = [(site.port, "/shop"), (site.port, "/blog"), (site.ports[1], "/")]
        wait_until(lambda: tuple(answer(*each) for each in asked) == expected, f"the answers are {expected}")
        return "; ".join(warnings)

    site.start(sites(site), 'services = "/services"\n')
    assert "blog" not in serve(site.a.address, site.b.address, "a", "b", "b")
    assert "blog has no servers" in serve(site.b.address, None, "b", "none", "none")
    assert get(site.port, "/blog").status == (502 if site.plugin == "nginx" else 503)
    named = f"blog.invalid:{site.b.server_port}"
    assert "blog.invalid does not resolve" in serve(site.a.address, named, "a", "none", "none")
    if site.plugin == "nginx":  # HAProxy would ask the real resolver itself
        names[b"blog.invalid"] = "127.0.0.1"
        assert "blog" not in serve(site.a.address, named, "a", "b", "b")
