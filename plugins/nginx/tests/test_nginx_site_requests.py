"""The requests that ``adopt`` derives from sites. Nothing is sent."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import UpstreamCheck
from etcd_agent.config import converters
from tests.plugin_support import plugin_module

PASS = "proxy_pass http://app;"
ROOT = f"location / {{ {PASS} }}"


def checks_of(http: str) -> list[Any]:
    nginx = plugin_module("nginx")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "nginx.conf").write_text(f"http {{ upstream app {{ server a:1; }} {http} }}")
        configuration = nginx.Configuration(f"{folder}/nginx.conf")
    return list(nginx.adoption.site_requests.by_upstream(configuration).get("app", []))


def first(http: str) -> str:
    return next(map(str, checks_of(http)), "")


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("", "http://127.0.0.1:80/"),
        ("listen 81; server_name _ shop.test www.test;", "http://127.0.0.1:81/ (Host: shop.test)"),
        ("listen *:81; server_name .shop.test;", "http://127.0.0.1:81/ (Host: shop.test)"),
        ("listen 10.0.0.1; server_name *.shop.test;", "http://10.0.0.1:80/ (Host: www.shop.test)"),
        ("listen [::]:443 ssl; server_name ~^a;", "https://[::1]:443/"),
        ("listen 443 quic; listen localhost:444; ssl on;", "https://localhost:444/"),
        ("listen unix:/run/a.sock;", ""),
        ("listen 81 proxy_protocol;", ""),
        ("listen 443 ssl; ssl_verify_client on;", ""),
        ("return 301 https://$host;", ""),
        ("rewrite ^ https://a.test permanent;", ""),
        ("rewrite ^/old /new permanent;", "http://127.0.0.1:80/"),
    ],
)
def test_the_address_and_the_name_of_a_server(lines: str, expected: str) -> None:
    assert first(f"server {{ {lines} {ROOT} }}") == expected


@pytest.mark.parametrize(
    ("other", "own", "expected"),
    [
        ("listen 81;", "listen 81;", ""),
        ("listen 81;", "listen 81 default_server;", "http://127.0.0.1:81/"),
        ("listen 81 ssl;", "listen 81; server_name a;", "https://127.0.0.1:81/ (Host: a)"),
        ("listen 127.0.0.1:81;", "listen 81;", "http://127.0.0.2:81/"),
    ],
)
def test_another_server_on_the_same_port(other: str, own: str, expected: str) -> None:
    assert first(f"server {{ {other} }} server {{ {own} {ROOT} }}") == expected


@pytest.mark.parametrize(
    ("locations", "path"),
    [
        ("location /api/v1/ { PASS } location /api/ { PASS } location / { }", "/api/"),
        ("location =/ping { proxy_pass http://APP/$uri; }", "/ping"),
        ("location '/a b/' { PASS }", "/a%20b/"),
        ("location /a/ { location /a/b/ { PASS } }", "/a/b/"),
        ("location / { try_files $uri @app; } location @app { PASS }", "/"),
        ("location / { try_files $uri $uri/ @app; } location @app { PASS }", "/etcd-py-agent-health"),
        (r"location / { try_files $uri /index.php?$args; } location ~ \.php$ { fastcgi_pass app; }", "/"),
        (r"location ~* \.PHP$ { fastcgi_pass app; }", "/index.php"),
        ("location ~ ^/api/(?<rest>.*) { PASS }", "/api/"),
        ("location /a/ { PASS } location ~ /a { }", None),
        ("location ^~ /a/ { PASS } location ~ /a { }", "/a/"),
        ("location = / { return 302 /b/; } location / { PASS } location /b/ { PASS }", "/b/"),
        ("auth_basic a; location / { PASS } location /up { auth_basic off; PASS }", "/up"),
        ("location / { auth_request /a; PASS } location /b { internal; PASS }", None),
        ("location / { allow 10.0.0.0/8; deny all; PASS }", None),
        ("location / { satisfy any; allow 127.0.0.1; deny all; auth_basic a; PASS }", "/"),
        ("location / { try_files $uri /a; }", None),
    ],
)
def test_the_path_is_one_that_nginx_passes_on(locations: str, path: str | None) -> None:
    expected = f"http://127.0.0.1:80{path}" if path else ""
    assert first(f"server {{ {locations.replace('PASS', PASS)} }}") == expected


def test_the_status_of_a_rate_limit_is_no_failure() -> None:
    assert checks_of(f"limit_req zone=a; server {{ {ROOT} }}")[0].ignore == (503,)
    assert checks_of(f"server {{ limit_req zone=a; limit_req_status 429; {ROOT} }}")[0].ignore == ()


NAMES = ["listen", "server_name", "try_files", "rewrite", "location", "proxy_pass", "limit_req_status"]
WORDS = ["/", "=", "~", "^~", "(", "@a", "$uri/", "0", "99999", "a:", "[::", "[:]", "*.", "ssl", "''", "é"]


@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.lists(st.tuples(st.sampled_from(NAMES), st.lists(st.sampled_from(WORDS), max_size=2)), max_size=4))
def test_any_site_gives_only_urls_that_the_agent_accepts(lines: list[tuple[str, list[str]]]) -> None:
    ends = {"location": f"{{ {PASS} }}"}
    text = " ".join(f"{name} {' '.join(words)} {ends.get(name, ';')}" for name, words in lines)
    for check in checks_of(f"server {{ {text} {ROOT} }}"):
        assert converters.url(check.http)


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (PASS, ["http://app/a/b?c (Host: app)"]),
        ("proxy_pass https://app/v1/; proxy_set_header host $host;", ["https://app/v1/b?c (Host: shop)"]),
        ("proxy_pass http://app$request_uri; proxy_set_header Host own;", ["http://app/a/b?c (Host: own)"]),
        ("fastcgi_pass app;", []),
        ("proxy_pass http://other;", []),
    ],
)
def test_the_request_that_a_server_gets(tmp_path: Path, lines: str, expected: list[str]) -> None:
    (tmp_path / "conf").write_text(f"http {{ server {{ location /a/ {{ {lines} }} }} }}")
    configuration = plugin_module("nginx").Configuration(f"{tmp_path}/conf")
    check = UpstreamCheck("app", "http://127.0.0.1:81/a/b?c", "shop")
    found = plugin_module("nginx.site_requests").passed_on(configuration, [check])
    assert list(map(str, found.values())) == expected
