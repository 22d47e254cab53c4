"""A backend that the administrator's own files name stays defined when its last key goes."""

from __future__ import annotations

import os
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.plugin_support import plugin_module, rendered, resource_of
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until
from tests.web_site import HAPROXY, site_of

BLOG = {"/backends/blog/servers/a": "10.0.0.2:80"}
SHOP = {"/backends/shop/servers/a": "10.0.0.1:80"}


def added(folder: Path, own: str, before: dict[str, str], keys: tuple[str, ...] = ("",)) -> str:
    """What the plugin appends to the file for the keys ``BLOG``, after the keys ``before``."""
    write_tree(folder, {"conf/own.cfg": own, "hosts.map": "# hosts\na.example shop\r\n", "b.map": "a b\n"})
    resource = resource_of("haproxy", {"conf": f"{folder}/conf"}, keys=keys)
    dest = f"{folder}/conf/keys.cfg"
    text, old = (rendered("haproxy", resource, each, "haproxy.cfg.j2").encode() for each in (BLOG, before))
    adapted = plugin_module("haproxy").agent_adapt(resource, {dest: text}, {dest: old})
    result: bytes = adapted.files.get(dest, text)
    assert (result[: len(text)] == text) == (result == text), "the structure tells whether to reload"
    assert any("backend shop has no servers" in each for each in adapted.warnings) == (result != text)
    return result[len(text) :].decode()


@pytest.mark.parametrize(
    "rule",
    [
        "default_backend shop",
        "use_backend 'shop' if { path_beg /shop } # it's the shop\r",
        "use_backend %[req.hdr(host),lower,map(FOLDER/hosts.map)]",
        "use_backend %[req.hdr(host),map_str(FOLDER/b.map,shop)]",
        "use_backend s%[req.hdr(x)]",
        "acl dead nbsrv(shop) eq 0",
    ],
)
def test_a_named_backend_stays(tmp_path: Path, rule: str) -> None:
    own = f"frontend web\n\t{rule.replace('FOLDER', str(tmp_path))}\n"
    assert added(tmp_path, own, SHOP) == "\nbackend shop\n    mode http\n"


@pytest.mark.parametrize(
    "rule",
    [
        "# default_backend shop",
        "use_backend %[req.hdr(host),map(FOLDER/b.map)]",
        "use_backend app_%[req.hdr(x)]",
        "default_backend shop\nlisten shop",
    ],
)
def test_another_backend_goes(tmp_path: Path, rule: str) -> None:
    assert added(tmp_path, f"frontend web\n  {rule.replace('FOLDER', str(tmp_path))}\n", SHOP) == ""


@pytest.mark.parametrize(
    ("own", "mode"),
    [
        ("frontend web\n default_backend shop\n", "tcp"),
        ("frontend web\n default_backend shop\n mode http\n", "http"),
        ("defaults\n mode http\nfrontend a\n mode tcp\nfrontend web\n default_backend shop\n", "http"),
        ("defaults a\n mode http\ndefaults b\nfrontend web from a\n default_backend shop\n", "http"),
    ],
)
def test_a_backend_that_never_had_keys_has_the_mode_of_its_user(tmp_path: Path, own: str, mode: str) -> None:
    assert added(tmp_path, own, {}) == f"\nbackend shop\n    mode {mode}\n"
    assert added(tmp_path, own, {}, keys=("/backends/blog",)) == ""


@pytest.mark.skipif(not os.path.exists(HAPROXY), reason="haproxy is not installed")
def test_an_own_frontend_answers_503_and_the_others_follow_their_keys(tmp_path: Path) -> None:
    with site_of("haproxy", tmp_path) as site:

        def status(path: str) -> int:
            try:
                with urllib.request.urlopen(f"http://{site.address}{path}", timeout=WAIT_S) as answer:
                    return int(answer.status)
            except urllib.error.HTTPError as error:
                error.close()
                return error.code

        (tmp_path / "conf.d/own.cfg").write_text(
            f"frontend own\n mode http\n bind {site.address}\n timeout client 1m\n"
            " use_backend shop if { path /shop }\n default_backend blog\n"
        )
        site.start({"/backends/shop/servers/a": site.a.address}, "[probe]\nenabled = false\n")
        assert (status("/shop"), status("/")) == (200, 503)
        outcome = site.change({"/backends/shop/servers/a": None, "/backends/blog/servers/a": site.b.address})
        wait_until(lambda: (status("/shop"), status("/")) == (503, 200), "the backends follow their keys")
        assert outcome.findings.warnings == ("backend shop has no servers; its clients are refused",)
