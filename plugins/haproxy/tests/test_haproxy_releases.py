"""What is written for HAProxy 1.8 and 2.4 (EL 8 and 9), what is refused, and the socket of their files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_agent import RenderError
from tests.plugin_support import plugin_module, rendered, resource_of
from tests.web_site import flat

EL8 = "HA-Proxy version 1.8.27-493ce0b 2020/11/06"
EL9 = "HAProxy version 2.4.22-f8e3218 2023/02/14 - https://haproxy.org/"
BASE = {
    "/backends/app/": {"servers/a": "10.0.0.1:80", "check": "/up"},
    "/frontends/web/": {"bind": 80, "backend": "app"},
}


def program(folder: Path, says: str, status: int = 0) -> str:
    """A new file under the same name, as an upgrade makes it."""
    (folder / "new").write_text(f"#!/bin/sh\necho '{says}'\nexit {status}\n")
    (folder / "new").chmod(0o755)
    return str((folder / "new").replace(folder / "haproxy"))


def text_of(binary: str, keys: Mapping[str, Any]) -> str:
    return rendered(
        "haproxy", resource_of("haproxy", {"binary": binary}), flat({**BASE, **keys}), "haproxy.cfg.j2"
    )


def test_checks_and_headers_are_written_in_the_words_of_the_release(tmp_path: Path) -> None:
    keys = {
        "/backends/app/check_status": "200-399",
        "/backends/app/check_host": "a.example",
        "/frontends/web/forwardfor": True,
    }
    old = text_of(program(tmp_path, EL8), keys)
    assert "    option httpchk GET /up HTTP/1.1\\r\\nHost:\\ a.example\n" in old
    assert "    http-check expect rstatus '^(2..|3..)$'\n" in old
    assert "X-Forwarded-Proto https if own:secure\n" in old and "iif" not in old and "check send" not in old
    new = text_of(program(tmp_path, EL9), keys)
    assert "    http-check expect status 200-399\n" in new and "iif" in new and "hdr Host a.example\n" in new
    assert text_of(str(tmp_path / "missing"), keys) == new
    with pytest.raises(RenderError, match=r"the version is not known: .*no library"):
        text_of(program(tmp_path, "no library", 127), keys)


@pytest.mark.parametrize(
    ("key", "value", "needs"),
    [
        ("/backends/app/balance", "random", "balance random needs HAProxy 1.9"),
        ("/backends/app/check_text", "ok", "check_text needs HAProxy 2.2"),
        ("/backends/app/replace_path", {"regex": "a", "to": "b"}, "replace_path needs HAProxy 2.2"),
        ("/backends/app/request_headers", {"Id": "%[uuid]"}, "%[uuid] needs HAProxy 2.1"),
        ("/frontends/web/response_headers", {"Id": "%[uuid]"}, "%[uuid] needs HAProxy 2.1"),
        ("/frontends/web/metrics", "/metrics", "metrics needs HAProxy 2.0"),
        ("/frontends/web/rules/a", {"deny": 404}, "deny 404 needs HAProxy 2.2"),
        ("/frontends/web/rules/a", {"redirect": "/a%[pathq]"}, "%[pathq] needs HAProxy 2.3"),
    ],
)
def test_what_1_8_lacks_is_refused_with_the_version(tmp_path: Path, key: str, value: Any, needs: str) -> None:
    with pytest.raises(RenderError, match=rf"{re.escape(needs)} or later; \S+ is 1\.8\.27"):
        text_of(program(tmp_path, EL8), {key: value})
    assert text_of(program(tmp_path, EL9), {key: value}) != text_of("/nowhere", {})


def test_1_8_has_no_socket_of_the_master(tmp_path: Path) -> None:
    resource = resource_of("haproxy", {"binary": program(tmp_path, EL8), "master_socket": "/run/m"})
    assert "needs HAProxy 1.9" in str(plugin_module("haproxy").agent_check_settings(resource=resource))


@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.lists(st.lists(st.integers(100, 599), min_size=1, max_size=2).map(sorted), min_size=1, max_size=4))
def test_the_pattern_matches_exactly_the_statuses(ranges: list[list[int]]) -> None:
    pattern = plugin_module("haproxy.releases").status_pattern("-".join(map(str, each)) for each in ranges)
    matched = {status for status in range(100, 700) if re.search(pattern, str(status))}
    assert matched == {status for each in ranges for status in range(each[0], each[-1] + 1)}


@pytest.mark.parametrize(
    ("lines", "socket"),
    [
        (
            "    # stats socket /no level admin\n    stats socket /var/lib/haproxy/stats",
            "/var/lib/haproxy/stats",
        ),
        ("stats socket /a # level admin\r\n\tstats  socket unix@/b mode 600 level admin\r", "/b"),
        ('stats socket /a level user\nstats socket "/b"', "/b"),
        (
            "stats socket /a level admin\nstats socket /run/haproxy/admin.sock level admin",
            "/run/haproxy/admin.sock",
        ),
        ('stats socket "/a/${DIR}" level admin\nstats socket ipv4@127.0.0.1:9', "/run/haproxy/admin.sock"),
    ],
)
def test_the_socket_is_the_one_in_the_files(tmp_path: Path, lines: str, socket: str) -> None:
    (tmp_path / "a.cfg").write_text(f"global\n{lines}\n")
    resource = resource_of("haproxy", {"conf": [str(tmp_path / "missing"), str(tmp_path)]})
    assert plugin_module("haproxy").settings_of(resource).socket == socket
