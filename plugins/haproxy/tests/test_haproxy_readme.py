"""The README's examples work."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.errors import ConfigError
from etcd_agent.model.results import Applied
from tests.plugin_support import SECTIONS, Readme, plugin_module, resource_of


def test_the_manual_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = Readme("haproxy")
    assert readme.sections == SECTIONS
    files = readme.render(tmp_path, monkeypatch)
    assert files["/etc/haproxy/maps/hosts.map"].endswith("\nshop.example.com shop\n")
    assert (
        "    bind *:443 ssl crt /etc/haproxy/certificates/shop.pem\n" in files["/etc/haproxy/conf.d/edge.cfg"]
    )
    text = files["/etc/haproxy/conf.d/etcd-py-agent.cfg"]
    assert "    server a 10.0.0.1:8080 weight 1 check\n" in text
    assert "    server b 10.0.0.2:8080 weight 5 disabled check\n" in text
    assert "    use_backend files if routes:files:path\n" in text


def test_without_a_socket_it_renders_and_checks_only() -> None:
    module, resource = plugin_module("haproxy"), resource_of("haproxy", {"socket": ""})
    assert module.agent_reload(resource=resource, applied=Applied(1, ("/x",), ("/x",))) is None
    assert module.agent_health(resource=resource, applied=Applied(1, ("/x",), ())) is None


def test_settings() -> None:
    settings_of = plugin_module("haproxy").settings_of
    assert settings_of(resource_of("nginx")) is None
    assert settings_of(resource_of("haproxy", {"conf": "/a"})).conf == ("/a",)
    for wrong, message in (
        ({"conf": []}, "expected at least one file"),
        ({"conf": ["relative"]}, "expected an absolute path"),
        ({"sokket": "/x"}, "did you mean 'socket'"),
        ({"runtime": 1}, "expected true or false"),
    ):
        with pytest.raises(ConfigError, match=message):
            settings_of(resource_of("haproxy", wrong))
