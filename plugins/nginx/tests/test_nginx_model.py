"""Keys to nginx's model: accepted values, and attempts to inject directives."""

from __future__ import annotations

import json
import string
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import RenderError, View
from etcd_agent.model.omissions import Refusal, collected
from etcd_agent.model.results import Entry, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.render_cache import RenderCache
from etcd_agent.render.unread_keys import key_use
from tests.plugin_support import functions_of, rendered, renderer_of, resource_of, snapshot_of
from tests.unit.agent.support import nginx_module

BASE = {
    "/nginx/upstreams/app/servers/a": "10.0.0.1:8080",
    "/nginx/servers/web/listen": "80",
    "/nginx/servers/web/locations/root": '{"path": "/", "upstream": "app"}',
}


def resource(settings: Mapping[str, Any] | None = None) -> Resource:
    return Resource(
        "nginx",
        "nginx.toml",
        "/nginx",
        ("/upstreams", "/servers"),
        (Template("nginx:http.conf.j2", "/x"),),
        plugins={"nginx": settings or {}},
    )


def snapshot(values: Mapping[str, str]) -> Snapshot:
    return Snapshot(1, 1, {key: Entry(value.encode(), 1) for key, value in values.items()})


def build(values: Mapping[str, str]) -> Any:
    model = nginx_module("model")

    return model.build(View(resource(), snapshot(values)))


def render(values: Mapping[str, str], settings: Mapping[str, Any] | None = None) -> str:
    return rendered("nginx", resource(settings), values, "http.conf.j2")


def test_a_small_site() -> None:
    text = render(
        {
            **BASE,
            "/nginx/upstreams/app/servers/b": json.dumps(
                {
                    "address": "app2.example:8080",
                    "weight": 5,
                    "max_fails": 0,
                    "fail_timeout": "3s",
                    "backup": True,
                }
            ),
            "/nginx/upstreams/app/method": "least_conn",
            "/nginx/upstreams/app/keepalive": "16",
            "/nginx/servers/web/listen": '["80", "[::]:80"]',
            "/nginx/servers/web/server_name": "example.com *.example.com",
            "/nginx/servers/web/default": "true",
            "/nginx/servers/web/locations/old": json.dumps(
                {"path": "/old", "exact": True, "return": 301, "to": "/new"}
            ),
            "/nginx/servers/web/locations/static": '{"path": "/static/", "root": "/srv/www"}',
        },
        {"marker": "127.0.0.1:8099"},
    )
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    for wanted in (
        "upstream app {",
        "least_conn;",
        "server 10.0.0.1:8080 weight=1 max_fails=1 fail_timeout=10s;",
        "server app2.example:8080 weight=5 max_fails=0 fail_timeout=3s backup;",
        "keepalive 16;",
        "listen 80 default_server;",
        "listen [::]:80 default_server;",
        "server_name example.com *.example.com;",
        "location / {",
        "proxy_pass http://app;",
        "location = /old {",
        "return 301 /new;",
        "location /static/ {",
        "root /srv/www;",
        "listen 127.0.0.1:8099;",
    ):
        assert wanted in lines, wanted
    marker = lines[1].removeprefix("# etcd-py-agent marker ")
    assert f'return 200 "{marker}\\n";' in lines


def test_no_keys_render_to_a_comment() -> None:
    assert all(line.startswith("#") for line in render({}).splitlines())


def test_the_marker_depends_only_on_the_content() -> None:
    other = {**BASE, "/nginx/upstreams/app/servers/a": "10.0.0.2:8080"}
    assert build(BASE).marker == build(dict(reversed(BASE.items()))).marker != build(other).marker


@pytest.mark.parametrize(
    "keys",
    [
        {"/nginx/upstreams/spare/method": "ip_hash"},  # another file of nginx may name it
        {"/nginx/servers/web/locations/spare": '{"path": "/spare", "upstream": "spare"}'},
    ],
)
def test_an_upstream_without_servers_has_one_that_is_down(keys: dict[str, str]) -> None:
    assert "upstream spare {\n    server 127.0.0.1:1 down;\n}" in render({**BASE, **keys})


@pytest.mark.parametrize(
    ("address", "wanted"),
    [
        ("10.0.0.1:80", "10.0.0.1:80"),
        ("app.internal:65535", "app.internal:65535"),
        ("[2001:DB8::1]:80", "[2001:db8::1]:80"),
        (" 10.0.0.1:80\n", "10.0.0.1:80"),
    ],
)
def test_good_addresses(address: str, wanted: str) -> None:
    values = {**BASE, "/nginx/upstreams/app/servers/a": address}
    assert f"    server {wanted} weight=1 " in render(values)


def test_the_socket_of_a_server_must_be_below_the_configured_folder() -> None:
    values = {**BASE, "/nginx/upstreams/app/servers/a": "unix:/run/app/a"}
    allowed = resource({"server_sockets": "/run/app"})
    assert "    server unix:/run/app/a weight=1 " in rendered("nginx", allowed, values, "http.conf.j2")
    with pytest.raises(RenderError, match="the plugin's setting server_sockets names no directory"):
        build(values)


@pytest.mark.parametrize(
    "address",
    [
        "",
        "10.0.0.1",
        "10.0.0.1:",
        "10.0.0.1:0",
        "10.0.0.1:65536",
        "10.0.0.256:80",
        "10.0.0.1:80; } server { listen 81",
        "10.0.0.1:80 backup",
        "a b:80",
        "$host:80",
        "-x:80",
        "a..b:80",
        "host:80\nserver x:1",
        "[::1:80",
        "[::g]:80",
        "unix:relative",
        "unix:/a b",
        "unix:/a;b",
        "http://a:80",
        "\uff41:80",
        "a:\uff18\uff10",
        "#:80",
        "'a':80",
    ],
)
def test_bad_addresses(address: str) -> None:
    with pytest.raises(RenderError, match=r"key /nginx/upstreams/app/servers/a: address: expected"):
        build({**BASE, "/nginx/upstreams/app/servers/a": address})


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("upstreams/app/servers/a", '{"weight": 1}', "servers/a: the field 'address' is missing"),
        (
            "upstreams/app/servers/a",
            '{"address": "a:1", "wieght": 1}',
            "unknown field 'wieght'; did you mean 'weight'?",
        ),
        (
            "upstreams/app/servers/a",
            '{"address": "a:1", "weight": "5"}',
            "weight: expected an integer from 1",
        ),
        ("upstreams/app/servers/a", '{"address": "a:1", "weight": true}', "weight: expected an integer"),
        ("upstreams/app/servers/a", '{"address": "a:1", "backup": 1}', "backup: expected true or false"),
        (
            "upstreams/app/servers/a",
            '{"address": "a:1", "fail_timeout": "1s;"}',
            "fail_timeout: expected a time",
        ),
        ("upstreams/app/servers/a", "{", "expected a JSON object: line 1"),
        ("upstreams/app/servers/a/b", "x", "expected one value here and no keys below it"),
        ("upstreams/app/servrs/a", "x", "unknown key; known below /upstreams/app: servers, method"),
        ("upstreams/app", "x", "key /nginx/upstreams/app: unknown key"),
        ("upstreams/a b/servers/x", "a:1", "expected a name of letters"),
        ("upstreams/app/method", "fastest", "method: expected one of round_robin, least_conn"),
        ("upstreams/app/keepalive", "-1", "keepalive: expected an integer"),
        ("servers/web/listen", "80 default_server", "listen: expected"),
        ("servers/web/listen", "localhost:80", "expected an IP address before the port"),
        ("servers/web/listen", "70000", "expected a port from 1 to 65535"),
        ("servers/web/listen", '["80"', "listen: not JSON"),
        ("servers/web/listen", "80 80", "a value is there twice"),
        ("servers/web/server_name", "a;b", "expected a host name"),
        ("servers/web/server_name", "^regex$", "expected a host name"),
        ("servers/web/default", "yes", "expected true or false, not 'yes'"),
        ("servers/bare/server_name", "x", "key /nginx/servers/bare/listen: is missing"),
        (
            "servers/web/locations/root",
            '{"path": "/"}',
            "expected exactly one of upstream, root, alias and return",
        ),
        ("servers/web/locations/root", '{"path": "/", "upstream": "app", "root": "/x"}', "exactly one of"),
        ("servers/web/locations/root", '{"upstream": "app"}', "upstream"),
        ("servers/web/locations/root", '{"path": "/ {", "upstream": "app"}', "path: expected a path"),
        ("servers/web/locations/root", '{"path": "/$x", "upstream": "app"}', "path: expected a path"),
        (
            "servers/web/locations/root",
            '{"path": "/", "return": 301, "to": "$evil"}',
            "to: expected a path or URL",
        ),
        (
            "servers/web/locations/root",
            '{"path": "/", "return": 600}',
            "return: expected an integer from 200",
        ),
        ("servers/web/locations/root", '{"path": "/", "root": "/x", "to": "/y"}', "to needs return"),
        ("servers/web/locations/two", '{"path": "/", "root": "/x"}', "two locations have the path /"),
        ("servers/web/locations/root", "[]", "expected a JSON object"),
        ("servers/web/locations/root", '{"regex": "a", "path": "/", "root": "/x"}', "expected regex, or"),
        ("servers/web/locations/root", '{"return": 200, "allow": "::1"}', "allow has no effect with return"),
        ("servers/web/locations/root", '{"upstream": "app", "upstream_name": "a"}', 'the scheme "https"'),
        ("servers/web/listen_tls", "443", "listen_tls needs certificate"),
        ("servers/web/http2", "true", "http2 needs listen_tls"),
        ("servers/web/certificate", "a.pem", "the plugin's setting certificates names no directory"),
        ("servers/web/access_log", "a", "the plugin's setting logs names no directory"),
        ("servers/web/limits", "none", "names /limits/none, which is not there"),
        ("servers/web/allow", "10.0.0.1/8", "expected an address or a network"),
        ("servers/web/rewrites", '[{"regex": "a"}]', "the field 'to' is missing"),
        ("servers/web/request_headers", '{"A": "b\\nc"}', "expected one line"),
    ],
)
def test_wrong_keys_name_the_key_and_what_was_expected(key: str, value: str, message: str) -> None:
    values = {**BASE, f"/nginx/{key}": value}
    if message == "upstream":  # a location without a path is the one for "/"
        assert "location / {" in render(values)
        return
    with pytest.raises(RenderError) as caught:
        build(values)
    assert message in str(caught.value) and "\n" not in str(caught.value)


KEYS = [
    "upstreams/app/servers/a",
    "upstreams/app/method",
    "upstreams/app/keepalive",
    "servers/web/listen",
    "servers/web/server_name",
    "servers/web/default",
    "servers/web/locations/root",
]
EVIL = st.text(alphabet=string.ascii_letters + string.digits + ":./-_[]{};#'\"$\\ \n\t*,é", max_size=40)
FIELDS = [
    "address",
    "weight",
    "fail_timeout",
    "path",
    "upstream",
    "root",
    "return",
    "to",
    "scheme",
    "read_timeout",
]
OBJECTS = st.dictionaries(st.sampled_from(FIELDS), EVIL | st.integers(-5, 700) | st.booleans(), max_size=5)


@settings(max_examples=600, deadline=None)
@given(key=st.sampled_from(KEYS), value=EVIL | OBJECTS.map(json.dumps))
def test_no_value_can_add_a_directive(key: str, value: str) -> None:
    """No accepted value changes the structure of the configuration."""
    try:
        text = render({**BASE, f"/nginx/{key}": value})
    except RenderError:
        return
    blocks = [each for each in nginx_module("grammar").statements(text + "end;") if each.is_block]
    assert list(nginx_module("grammar").statements(text + "end;"))[-1].parent is None
    upstreams = list(directives(text)).count("upstream")  # a location may name a second one
    assert upstreams <= 2 and len(blocks) == 2 + upstreams
    known = """
        upstream server server_name listen location proxy_pass proxy_http_version proxy_set_header least_conn
        ip_hash random keepalive return root proxy_read_timeout proxy_connect_timeout
    """.split()  # noqa: SIM905 (easier to read)
    assert set(directives(text)) <= set(known)
    assert len(list(directives(text))) <= 14 + 2 * upstreams


def included_servers(keys: dict[str, str], top: str = "/upstreams/app") -> RenderedFile:
    contents = f'{{% set upstream = "{top}" %}}{{% include "nginx:servers.inc" %}}'
    own = resource_of("nginx", templates=(Template("own", "/x", contents=contents),))
    return renderer_of("nginx").render(own, snapshot_of(keys), functions_of("nginx", own))[0]


SERVERS = st.dictionaries(st.sampled_from(["weight", "fail_timeout", "backup", "address"]), EVIL, max_size=2)


@settings(max_examples=200, deadline=None)
@given(value=EVIL | SERVERS.map(lambda fields: json.dumps({"address": "a:1", **fields})))
def test_no_value_can_add_a_directive_to_an_own_upstream(value: str) -> None:
    try:
        text = included_servers({"/upstreams/app/servers/a": value}).content.decode()
    except RenderError:
        return
    assert list(directives(text + "end;")) == ["server", "end"]


def refusals(values: Mapping[str, str]) -> list[str]:
    keys = BASE | {f"/nginx{key}": value for key, value in values.items()}
    with collected() as lines:
        nginx_module("model").build(View(replace(resource(), keys=("/",)), snapshot(keys)))
    return [line for line in lines if isinstance(line, Refusal)]


def site(name: str, **fields: str) -> dict[str, str]:
    return {f"/servers/{name}/{field}": value for field, value in ({"listen": "80"} | fields).items()}


PAGE = {"locations/all": '{"return": 403}'}


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        (site("api"), "/nginx/servers/web/default"),
        (site("admin", server_name="admin.test", **PAGE), "/nginx/servers/web/default"),
        (site("www", server_name="www.test", default="true"), "/nginx/servers/web/default"),
        (site("api", server_name="A.test") | site("web", server_name="a.test"), "a.test"),
        ({"/upstream/app/servers/c": "10.0.0.1:80"}, "did you mean /nginx/upstreams?"),
        ({"/server/web/server_name": "a.test"}, "did you mean /nginx/servers?"),
    ],
)
def test_a_hidden_site_and_a_misspelt_folder_are_refused(values: Mapping[str, str], cause: str) -> None:
    (refusal,) = refusals(values)
    assert cause in refusal


@pytest.mark.parametrize(
    "values",
    [
        site("www"),
        site("www", server_name="www.test", **PAGE),
        site("admin", listen="81", **PAGE),
        site("admin", server_name="admin.test", **PAGE) | site("web", default="true"),
        site("admin", server_name="admin.test", **PAGE) | site("web", server_name="web.test"),
        {"/server/port": "80", "/server/ssl/enabled": "true", "/other/web/listen": "80"},
    ],
)
def test_further_sites_and_keys_of_others_pass(values: Mapping[str, str]) -> None:
    assert not refusals(values)


def test_an_own_upstream_takes_only_servers_from_keys() -> None:
    file = included_servers({"/streams/db/method": "least_conn"}, "/streams/db")
    assert file.content.endswith(b"/streams/db\n    server 127.0.0.1:1 down;\n")
    assert "db has no servers" in file.warnings[0] and "/streams/db/method has no effect" in file.warnings[1]
    with pytest.raises(RenderError, match='expected "/upstreams/NAME" or "/streams/NAME"'):
        included_servers({}, "db")


@pytest.mark.parametrize(("name", "is_refused"), [("server/3", True), ("methd", True), ("method", False)])
def test_a_mistyped_key_of_an_own_upstream_is_refused(name: str, is_refused: bool) -> None:
    file = included_servers({"/upstreams/app/servers/a": "a:1", f"/upstreams/app/{name}": "b:1"})
    assert [isinstance(line, Refusal) for line in file.warnings] == [is_refused]


def test_a_key_without_effect_on_an_own_upstream_is_reported_as_unread() -> None:
    contents = '{% set upstream = "/upstreams/app" %}{% include "nginx:servers.inc" %}'
    own = resource_of("nginx", templates=(Template("own", "/x", contents=contents),))
    renderer, functions, cache = renderer_of("nginx"), functions_of("nginx", own), RenderCache()
    snapshot = snapshot_of({"/upstreams/app/servers/a": "a:1", "/upstreams/app/method": "least_conn"})
    cache.render(own, snapshot, lambda *given: renderer.render_changes(*given[:2], functions, given[2]))
    assert key_use(own, *cache.latest(own)).unread == ("/upstreams/app/method",)


def directives(text: str) -> Iterator[str]:
    """The first word of every directive, as nginx reads them."""
    return (each.name for each in nginx_module("grammar").statements(text))


def test_settings(tmp_path: Path) -> None:
    settings_of = nginx_module().settings_of

    from etcd_agent import AgentError

    assert settings_of(Resource("x", "f.toml", "", ("/a",), ())) is None
    found = settings_of(resource({"marker": "127.0.0.1:8099", "prefix": "/srv"}))
    assert found is not None and found.binary == "/usr/sbin/nginx" and found.prefix == "/srv"
    for wrong, message in (
        ({"binry": "/x"}, "unknown key 'plugins.nginx.binry'; did you mean 'binary'?"),
        ({"marker": "0.0.0.0:80"}, "plugins.nginx.marker: expected a loopback address"),
        ({"marker": "8099"}, "expected a loopback address"),
        ({"conf": "nginx.conf"}, "plugins.nginx.conf: expected an absolute path"),
        ({"check": "yes"}, "expected true or false"),
    ):
        with pytest.raises(AgentError) as caught:
            settings_of(resource(wrong))
        assert message in str(caught.value) and str(caught.value).startswith("nginx.toml: ")


@pytest.mark.parametrize("top", ["upstreams", "streams"])
def test_random_is_refused_for_an_nginx_that_lacks_it(tmp_path: Path, top: str) -> None:
    def text_for(version: str) -> str:
        binary = tmp_path / version
        binary.write_text(f"#!/bin/sh\necho 'nginx version: nginx/{version}' >&2\n")
        binary.chmod(0o755)
        keys = {f"/{top}/a/method": "random", f"/{top}/a/servers/a": "10.0.0.1:80"}
        template = "http.conf.j2" if top == "upstreams" else "stream.conf.j2"
        return rendered("nginx", resource_of("nginx", {"binary": str(binary)}), keys, template)

    assert "    random;\n" in text_for("1.20.1")
    with pytest.raises(RenderError, match=r"a/method: random needs nginx 1\.15\.1 or later; \S+ is 1\.14\.1"):
        text_for("1.14.1")


@pytest.mark.parametrize(
    ("key", "entry", "rendered"),
    [
        ("/upstreams/a/servers/2", Entry(b"10.0.0.2:80", 2), ["/a"]),
        ("/upstreams/b/method", Entry(b"random", 2), ["/b"]),
        ("/services/b/1", Entry(b"10.0.0.3:80", 2, leased=True), ["/b"]),
        ("/services/a/1", Entry(b"10.0.0.1:80", 2, leased=True), ["/a"]),
        ("/upstreams/other/servers/1", Entry(b"10.0.0.4:80", 2), []),
        ("/extra/upstreams/a", Entry(b"keepalive 2;", 2), ["/a", "/b"]),
    ],
)
def test_only_the_lists_of_servers_whose_keys_change_are_rendered_again(
    key: str, entry: Entry, rendered: list[str]
) -> None:
    contents = '{{% set upstream = "/upstreams/{}" %}}{{% include "nginx:servers.inc" %}}'
    templates = tuple(Template("own", f"/{name}", contents=contents.format(name)) for name in "ab")
    own = resource_of("nginx", {"services": "/services", "extra_from_keys": True}, templates=templates)
    renderer, functions, cache = renderer_of("nginx"), functions_of("nginx", own), RenderCache()
    dests: list[str] = []

    def render(*arguments: Any) -> Any:
        answers = renderer.render_changes(*arguments[:2], functions, arguments[2])
        dests[:] = [output.file.dest for each in answers for output in each.outputs.values()]
        return answers

    before = snapshot_of({"/upstreams/a/servers/1": "10.0.0.1:80", "/services/a/1": "10.0.0.1:80"})
    cache.render(own, before, render)
    for snapshot in (replace(before, entries={**before.entries, key: entry}), before):
        assert cache.render(own, snapshot, render) == renderer.render(own, snapshot, functions)
        assert dests == rendered
    assert not key_use(own, *cache.latest(own)).unread
