"""The README's examples work, and its tables list all settings and keys."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from etcd_agent.cli.adopt import adopt
from tests.plugin_support import SECTIONS, Readme, plugin_module
from tests.web_site import field_names


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("nginx")
    assert readme.sections == SECTIONS
    assert readme.settings == {field.name for field in dataclasses.fields(plugin_module("nginx").Settings)}
    assert [name for name in field_names("nginx") if f"`{name}`" not in readme.text] == []
    files = readme.render(tmp_path, monkeypatch)
    servers = files.pop("/etc/nginx/etcd-py-agent/upstreams/api.conf")
    assert servers.endswith("\n    server 10.0.0.7:3000 weight=1 max_fails=1 fail_timeout=0;\n")
    small, http, stream = (files[dest] for dest in sorted(files, key=lambda dest: "edge" in dest))
    assert "server 10.0.0.2:8080 weight=5 " in small
    assert "server_name example.com www.example.com;" in small
    assert "    ssl_certificate_key /etc/nginx/certificates/shop.pem;\n" in http
    assert "    server_tokens off;\n" in http and 'location ~ "[.](png|jpg)$" {\n' in http
    assert "    listen 53 udp;\n" in stream


def test_the_options_of_adopt() -> None:
    options = [option for parameter in adopt.params for option in parameter.opts if option.startswith("--")]
    hidden = {option for each in adopt.params if getattr(each, "hidden", False) for option in each.opts}
    assert [each for each in options if each not in hidden and f"`{each}" not in Readme("nginx").text] == []
