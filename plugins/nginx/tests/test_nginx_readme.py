"""The README's examples work."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.plugin_support import SECTIONS, Readme


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("nginx")
    assert readme.sections == SECTIONS
    files = readme.render(tmp_path, monkeypatch)
    servers = files.pop("/etc/nginx/etcd-py-agent/upstreams/api.conf")
    assert servers.endswith("\n    server 10.0.0.7:3000 weight=1 max_fails=1 fail_timeout=0;\n")
    small, http, stream = (files[dest] for dest in sorted(files, key=lambda dest: "edge" in dest))
    assert "server 10.0.0.2:8080 weight=5 " in small
    assert "server_name example.com www.example.com;" in small
    assert "    ssl_certificate_key /etc/nginx/certificates/shop.pem;\n" in http
    assert "    server_tokens off;\n" in http and 'location ~ "[.](png|jpg)$" {\n' in http
    assert "    listen 53 udp;\n" in stream
