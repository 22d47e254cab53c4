"""A real nginx and HAProxy with ``probe.compare``: wrong servers cost no request, and right ones arrive."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from etcd_agent import Probe, ProbeResult
from etcd_agent.errors import HealthError, ProbeError
from etcd_client.registry import dump
from tests.limits import REQUEST_S
from tests.plugin_load import NGINX
from tests.plugin_support import plugin_module, resource_of, view_of
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until
from tests.web_origin import Origin, get
from tests.web_site import HAPROXY, Site, site_of

pytestmark = pytest.mark.skipif(
    not all(map(os.path.exists, (NGINX, HAPROXY))), reason="needs nginx and haproxy"
)
only_haproxy = pytest.mark.parametrize("site", ["haproxy"], indirect=True)


@pytest.fixture(params=["nginx", "haproxy"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The upstream ``shop`` has the server ``a``."""
    with site_of(request.param, tmp_path_factory.mktemp("site")) as made:
        keys: dict[str, Any] = {"/frontends/web/": {"bind": made.address, "backend": "shop"}}
        if made.plugin == "nginx":
            keys = {"/servers/web/": {"listen": made.address, "locations/all": {"upstream": "shop"}}}
        made.start(
            keys | servers(made, a=made.a.address), 'services = "/services"\n[probe]\ncompare = true\n'
        )
        yield made


def servers(site: Site, **values: Any) -> dict[str, Any]:
    return {f"/{'upstreams' if site.plugin == 'nginx' else 'backends'}/shop/servers/": values}


def origin(site: Site, status: int) -> str:
    site.origins.append(Origin(str(status)))
    site.origins[-1].status = status
    return site.origins[-1].address


def dead() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


def waits(site: Site, keys: dict[str, Any], reason: str) -> None:
    with pytest.raises(ProbeError, match=reason):
        site.change(keys)


def serves(site: Site, name: str) -> None:
    wait_until(lambda: (got := get(site.port)).status == 200 and got["name"] == name, f"{name} answers")


def test_each_wrong_server_waits_also_beside_a_working_one(site: Site) -> None:
    wrong = {origin(site, each): f"answers {each} to GET /, where .* 200" for each in (403, 404, 500, 503)}
    wrong[dead()] = "connection refused"
    wrong["typo.invalid:80"] = "the name does not resolve"
    wrong[site.secure_origin("tls", ("localhost",)).address] = "does not speak plain HTTP"
    for address, reason in wrong.items():
        for name in ("a", "further"):
            waits(site, servers(site, **{name: address}), f"shop: {address}: {reason}")
    assert {get(site.port)["name"] for _ in range(4)} == {"a"}


def test_a_server_that_hangs_waits(site: Site) -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        waits(site, servers(site, b=f"127.0.0.1:{mute.getsockname()[1]}"), "no answer to GET /")


def test_a_starting_server_arrives_when_it_is_ready(site: Site) -> None:
    site.b.status = 503
    waits(site, servers(site, a=site.b.address), "answers 503")
    site.b.status = 200
    assert not site.change(servers(site, a=site.b.address)).findings.warnings
    serves(site, "b")


@pytest.mark.parametrize(
    ("old", "new"), [(200, 302), (401, 403), (404, 404), (404, 401), (501, 501), (500, 404)]
)
def test_a_server_that_is_no_worse_arrives(site: Site, old: int, new: int) -> None:
    site.a.status, site.b.status = old, new
    warnings = site.change(servers(site, a=site.b.address)).findings.warnings
    wait_until(lambda: b'"name": "b"' in get(site.port).body, "b answers")
    assert bool(warnings) == (new >= 500)


def test_a_redirect_that_leads_nowhere_waits(site: Site) -> None:
    site.b.status = 500
    for redirects, reason in (
        ({"/": "/home"}, "redirects GET / to a page that answers 500"),
        ({"/": "a?b", "/a?b": "https://localhost/home"}, "to a page that answers 500"),
        ({"/": "https://localhost/"}, "redirects GET / in a loop"),
        ({"/": "/a", "/a": "/"}, "in a loop"),
        ({"/": "http://127.0.0.1:1/"}, "to a loopback address"),
        ({"/" + "en/" * count: "en/" for count in range(50)}, "in a loop"),
    ):
        site.b.redirects = redirects
        waits(site, servers(site, a=site.b.address), reason)


def test_a_redirect_that_may_lead_to_a_page_arrives(site: Site) -> None:
    for status, redirects in (
        (200, {"/": "/home"}),
        (500, {"/": "https://login.invalid/"}),
        (500, {"/": "http://[no-url"}),
        (200, {"/": "/login", "/login": "/"}),  # The cookie of /login may end the loop.
    ):
        address = origin(site, status)
        site.origins[-1].redirects = redirects
        assert not site.change(servers(site, a=address)).findings.warnings


def test_a_redirect_to_a_missing_page_waits_unless_another_route_may_have_the_page(site: Site) -> None:
    site.b.status, site.b.redirects = 404, {"/": "/other"}
    waits(site, servers(site, a=site.b.address), "to a page that answers 404")
    if site.plugin == "nginx":
        site.change({"/servers/web/locations/other": {"path": "/other", "return": 204}})
    else:
        route = {"path": "/other", "backend": "other"}
        site.change({"/backends/other/servers/a": site.a.address, "/frontends/web/routes/other": route})
    site.change(servers(site, a=site.b.address))


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_a_server_learns_that_its_site_has_no_tls(site: Site) -> None:
    site.change(servers(site, a=site.b.address))
    assert site.b.seen[0]["x-forwarded-proto"] == get(site.port)["x-forwarded-proto"] == "http"


def test_servers_that_redirect_the_agent_in_a_loop_are_still_a_reference(site: Site) -> None:
    site.a.redirects = site.b.redirects = {"/": "https://localhost/"}
    assert not site.change(servers(site, a=site.b.address)).findings.warnings
    waits(site, servers(site, a=origin(site, 404)), "answers 404")


def test_a_server_that_refuses_the_agents_request_excuses_no_missing_page(site: Site) -> None:
    site.a.status = site.b.status = 400
    waits(site, servers(site, a=origin(site, 404)), "answers 404")
    site.change(servers(site, a=site.b.address))
    assert site.b.seen[0].keys() >= {"x-forwarded-for", "x-real-ip", "x-forwarded-host"}


def test_a_backup_may_apologise_and_is_no_reference(site: Site) -> None:
    site.a.status = site.b.status = 404
    for status in (503, 200):
        site.change(servers(site, sorry={"address": origin(site, status), "backup": True}))
    waits(site, servers(site, a=dead()), "connection refused")
    site.change(servers(site, a=site.b.address))
    wait_until(lambda: b'"name": "b"' in get(site.port).body, "b answers")


def test_a_broken_server_holds_nothing_back_unless_it_would_be_the_last(site: Site) -> None:
    site.change(servers(site, b=site.b.address))
    site.b.status = 500
    waits(site, servers(site, a=None), f"{site.b.address}: answers 500")
    waits(site, servers(site, c=origin(site, 500)), "answers 500")
    site.change(servers(site, c=origin(site, 200)))
    site.change(servers(site, a=None))
    site.change(servers(site, b=None))
    serves(site, "200")


def test_registered_instances_are_not_held_back(site: Site) -> None:
    site.change({"/services/shop/x": dump(dead(), {}), **servers(site, a=site.b.address)})
    serves(site, "b")


def test_a_plan_through_the_store_only_connects(site: Site) -> None:
    site.b.status = 500
    preview = site.plan_through_store(servers(site, b=site.b.address))
    assert (preview.error, preview.waits, site.b.seen) == (None, "", [])
    assert "connection refused" in site.plan_through_store(servers(site, b=dead())).waits


MANY_MUTE_SERVERS = """
import resource, socket
from etcd_agent import Target
from etcd_agent_plugins.common import upstreams

resource.setrlimit(resource.RLIMIT_AS, (2**30, 2**30))
resource.setrlimit(resource.RLIMIT_NOFILE, (1400, 1400))
mute = [socket.create_server(("127.0.0.1", 0)) for _ in range(1000)]
addresses = tuple(f"127.0.0.1:{each.getsockname()[1]}" for each in mute)
new = Target("nginx", "app", addresses, requests={"page": "{}"})
print(*upstreams.probe([new], 0.5, {"app": Target("nginx", "app")}))
"""


def test_a_thousand_servers_are_probed_in_one_gib() -> None:
    said = subprocess.check_output([sys.executable, "-c", MANY_MUTE_SERVERS], text=True, timeout=WAIT_S)
    assert "more: no answer" in said


@only_haproxy
def test_the_scheme_changes_together_with_the_server(site: Site) -> None:
    tls = {"tls": True, "verify": False}
    waits(site, servers(site, a={"address": site.a.address, **tls}), "HTTPS|no answer")
    site.change(servers(site, a={"address": site.secure_origin("tls", ("localhost",)).address, **tls}))
    serves(site, "tls")


@only_haproxy
def test_a_check_that_would_take_the_servers_out_waits(site: Site) -> None:
    site.a.health = site.b.health = 404
    waits(site, {"/backends/shop/check": "/health"}, "answers 404 to GET /health")
    site.a.health = 200
    site.change({"/backends/shop/": {"check": "/health", "check_text": "name", "check_host": "shop.test"}})
    waits(site, servers(site, b=site.b.address), "answers 404 to GET /health")
    waits(site, {"/backends/shop/check_status": "204"}, "answers 200 to GET /health")
    waits(site, {"/backends/shop/check_text": "typo"}, "without the expected text")
    waits(site, {"/backends/shop/default_server": {"check_port": free_ports(1)[0]}}, "connection refused")
    assert get(site.port)["name"] == "a"


@only_haproxy
def test_a_frontend_keeps_a_working_backend(site: Site) -> None:
    site.change({"/backends/": {"new/servers/b": site.b.address, "other/servers/a": origin(site, 404)}})
    waits(site, {"/frontends/web/backend": "shp"}, "frontend web: backend shp has no server")
    waits(site, {"/frontends/web/backend": "other"}, "frontend web: .* answers 404")
    waits(site, {"/frontends/web/routes/api": {"path": "/api", "backend": "shp"}}, "has no server")
    site.change({"/frontends/web/routes/api": {"path": "/api", "backend": "other"}})
    waits(site, {"/frontends/web/backend": None}, "lose its default backend")
    site.change({"/frontends/web/backend": "new"})
    serves(site, "b")
    site.change({"/frontends/web/rules/closed": {"path": "/", "deny": 503}})
    wait_until(lambda: get(site.port).status == 503, "the denial holds")


@only_haproxy
def test_a_frontend_moves_in_two_steps(site: Site) -> None:
    key, (old, new, _) = "/frontends/web/bind", site.addresses
    waits(site, {key: new}, f"frontend web: {old}: it would no longer listen there")
    site.change({key: [old, new]})
    assert site.change({key: new}).findings.warnings == (f"frontend web: {old}: it no longer listens there",)
    assert get(site.ports[1])["name"] == "a"


@only_haproxy
def test_haproxys_own_check_rolls_back_what_the_probe_cannot_see(site: Site) -> None:
    with pytest.raises(AssertionError, match="haproxy's check fails on all servers: L4CON"):
        site.change({"/backends/shop/default_server": {"check_port": free_ports(1)[0]}})
    serves(site, "a")


@only_haproxy
def test_a_route_that_loses_its_answer_is_rolled_back(site: Site) -> None:
    site.change({"/backends/other/servers/a": origin(site, 500)})
    with pytest.raises(AssertionError, match=r"frontend web: .* answers 500"):
        site.change({"/frontends/web/routes/all": {"path": "/", "backend": "other"}})
    serves(site, "a")


@only_haproxy
def test_a_changed_route_is_asked_again_before_a_promotion(site: Site) -> None:
    site.change(servers(site, a=None, b=site.b.address))
    assert not site.check_health().error
    site.b.status = 500
    with pytest.raises(HealthError, match=r"backend shop: .* answers 500"):
        site.check_health()
    site.b.status = 200
    assert not site.check_health().error


@only_haproxy
def test_a_frontend_may_begin_to_redirect_to_https(site: Site) -> None:
    site.change({"/frontends/web/rules/tls": {"path": "/", "redirect": "https://localhost/"}})
    wait_until(lambda: get(site.port).status == 302, "the redirect holds")


COOKIE = ("Set-Cookie", "s=" + "x" * 6000)


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_a_server_whose_headers_nginx_rejects_waits(site: Site) -> None:
    backup = {"address": site.b.address, "backup": True}
    for header, cause in (
        (COOKIE, "exceed proxy_buffer_size"),
        (("X Bad", "name"), "is invalid"),
        (("X-Bad", "val\0ue"), "is invalid"),
    ):
        site.b.headers = [header]
        for server in (site.b.address, backup):
            waits(
                site,
                servers(site, b=server),
                f"{site.b.address}: nginx rejects its answer to GET / .*{cause}",
            )
    assert {get(site.port)["name"] for _ in range(4)} == {"a"}

    site.b.headers = [("Content-Security-Policy", "x" * 2000), ("X-Name", "é")]
    assert not site.change(servers(site, a=site.b.address)).findings.warnings
    serves(site, "b")


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_large_headers_arrive_with_a_buffer_for_them(site: Site) -> None:
    site.b.headers = [COOKIE]
    site.change({"/servers/web/": {"locations/all": {"upstream": "shop", "buffer_size": "8k"}}})
    assert not site.change(servers(site, a=site.b.address)).findings.warnings
    serves(site, "b")


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_headers_that_nginx_cannot_try_only_warn(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plugin_module("nginx.rejections"), "_configuration", lambda *_: "refused;")
    site.b.headers = [COOKIE]
    (warning,) = site.change(servers(site, b={"address": site.b.address, "backup": True})).findings.warnings
    assert "could not be tried whether nginx takes them" in warning


@only_haproxy
def test_a_server_that_is_left_to_haproxys_resolvers_is_not_taken_for_dead(site: Site) -> None:
    def probe(server: str, defaults: str = "") -> Probe:
        text = f"defaults\n{defaults}\nbackend shop\n    mode http\n    server b {server}\n"
        targets = plugin_module("haproxy.targets")
        found = targets.targets_in(view_of(resource_of("haproxy"), {}), [], {"/etc/own.cfg": text.encode()})
        return targets.probe(list(found), REQUEST_S)[0]

    named, closed = (each.replace("127.0.0.1", "localhost") for each in (site.b.address, dead()))
    works, fails, untried = ProbeResult
    assert probe(f"{named} resolvers dns init-addr last,none").result is works
    assert probe(f"{named} init-addr none", "    default-server resolvers dns").result is works
    assert probe(f"{site.b.address} init-addr last,none").result is works
    assert probe("shop.consul.invalid:80 resolvers dns init-addr last,libc,none").result is untried
    assert probe(f"{closed} resolvers dns init-addr last,none").result is fails
    assert probe(f"{named} init-addr last,none").result is fails


def test_a_plan_tells_whether_the_server_in_use_is_as_dead(site: Site) -> None:
    assert not site.plan_through_store(servers(site, a=dead())).is_no_worse
    site.change(servers(site, a=site.b.address))
    site.origins.remove(site.b)
    site.b.close()
    plan = site.plan_through_store(servers(site, a=dead()))
    assert plan.waits and plan.is_no_worse


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_a_route_of_a_working_site_waits_for_its_upstream(site: Site) -> None:
    def route(name: str, upstream: str, path: str = "/") -> dict[str, Any]:
        return {"/servers/web/": {f"locations/{name}": {"path": path, "upstream": upstream}}}

    waits(site, route("all", "shpo"), "upstream shpo: it has no server")
    waits(site, route("api", "api", "/api") | {"/upstreams/api/servers/a": dead()}, "upstream api")
    site.change({"/upstreams/next/servers/a": dead()})
    waits(site, route("all", "next"), "upstream next")
    serves(site, "a")
    site.change(route("all", "next") | {"/upstreams/next/servers/a": origin(site, 200)})
    serves(site, "200")


def test_a_new_site_waits_for_its_upstream(site: Site) -> None:
    folder, address = "upstreams" if site.plugin == "nginx" else "backends", dead()

    def blog(upstream: str) -> dict[str, Any]:
        if site.plugin == "haproxy":
            return {"/frontends/blog/": {"bind": address, "backend": upstream}}
        fields = {"listen": site.address, "server_name": "blog.test", "locations/all": {"upstream": upstream}}
        return {"/servers/zblog/": fields}

    waits(site, blog("shpo"), "shpo: it has no server")
    waits(site, blog("blog") | {f"/{folder}/blog/servers/a": dead()}, "blog: .*refused")
    site.change({f"/{folder}/next/servers/a": dead()})
    waits(site, blog("next"), "next: .*refused")
    assert site.change(blog("shop")).kind == "applied"


def test_a_site_does_not_switch_to_an_upstream_that_answers_worse(site: Site) -> None:
    def switch(status: int) -> dict[str, Any]:
        if site.plugin == "haproxy":
            return {"/backends/next/servers/a": origin(site, status), "/frontends/web/backend": "next"}
        route = {"upstream": "next"}
        return {"/upstreams/next/servers/a": origin(site, status), "/servers/web/locations/all": route}

    for status in (404, 500):
        waits(site, switch(status), f"answers {status} to GET /, where .* 200")
    serves(site, "a")
    site.change(switch(200))
    serves(site, "200")


@pytest.mark.parametrize("site", ["nginx"], indirect=True)
def test_a_new_route_may_answer_differently_but_with_no_error(site: Site) -> None:
    site.change({"/servers/web/locations/old": {"path": "/old", "return": 204}})
    route = {"path": "/api/", "upstream": "api", "upstream_path": "/"}
    keys = {"/upstreams/api/servers/a": origin(site, 404), "/servers/web/locations/api": route}
    waits(site, keys | {"/upstreams/api/servers/a": origin(site, 500)}, "upstream api: .* answers 500")
    assert site.change(keys).kind == "applied"
