"""What the probe asks the servers of an upstream, for sites that people write."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

import pytest

from etcd_agent import UpstreamCheck
from tests.plugin_support import plugin_module

PASS = "proxy_pass http://app;"


def requests_of(folder: Path, site: str, *checks: UpstreamCheck) -> list[str]:
    conf = folder / "nginx.conf"
    conf.write_text(f"http {{ server {{ server_name *.shop.test; {site} }} }}")
    bodies = defaultdict(list)
    for line in plugin_module("nginx.configuration").Configuration(str(conf)).directives():
        if line.blocks and line.arguments:
            bodies[line.blocks[-1]].append(line)
    requests, options = plugin_module("nginx.server_requests").ServerRequests(bodies, checks).of("app")
    scheme = "https" if options.is_tls else "http"
    return sorted({f"{scheme}://{each.host}{each.path}" for each in requests.values()})


@pytest.mark.parametrize(
    ("site", "expected"),
    [
        (f"location /purge {{ {PASS} }} location / {{ {PASS} }}", ["http://app/"]),
        (f"proxy_set_header Host $host; location @app {{ {PASS} }}", ["http://www.shop.test/"]),
        ("location /api/ { proxy_pass https://app/v1/; }", ["https://app/v1/"]),
        (f"location ~ ^/api/(.*) {{ if ($a) {{ {PASS} }} }}", ["http://app/api/"]),
        ("location / { proxy_pass http://$chosen; }", ["http://www.shop.test/"]),
        ("location / { fastcgi_pass app; } location /a { proxy_pass http://$chosen; }", []),
        ("location / { grpc_pass grpc://app; }", []),
    ],
)
def test_the_request_follows_proxy_pass(tmp_path: Path, site: str, expected: list[str]) -> None:
    assert requests_of(tmp_path, site) == expected


def test_the_health_check_chooses_the_path(tmp_path: Path) -> None:
    site = f"location / {{ {PASS} }} location /api/ {{ proxy_pass http://app/v1/; }}"
    check = UpstreamCheck("app", "http://127.0.0.1/api/ready?all")
    assert requests_of(tmp_path, site, check) == ["http://app/v1/ready?all"]


def test_the_innermost_block_with_headers_gives_all_of_them(tmp_path: Path) -> None:
    site = "proxy_set_header Host outer; location / {{ {} proxy_pass http://app; }}"
    assert requests_of(tmp_path, site.format("")) == ["http://outer/"]
    assert requests_of(tmp_path, site.format("proxy_set_header Host inner;")) == ["http://inner/"]
    assert requests_of(tmp_path, site.format("proxy_set_header Accept all;")) == ["http://app/"]


def test_the_request_follows_a_new_health_check_of_the_same_site(tmp_path: Path) -> None:
    for path in ("/ready", "/alive"):
        check = UpstreamCheck("app", f"http://127.0.0.1{path}")
        assert requests_of(tmp_path, f"location / {{ {PASS} }}", check) == [f"http://app{path}"]
