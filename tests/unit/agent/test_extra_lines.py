"""Extra lines of plugins: where they come from, and that a key gives none without permission."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_agent import RenderError, syntax, tables
from etcd_agent.model import omissions
from plugins.common import extra_lines
from tests.markdown import ROOT
from tests.plugin_support import resource_of, view_of

LEVELS = ("/", "/servers/*", "/servers/*/locations/*")


def extra_of(settings: dict[str, Any], keys: dict[str, str], watched: str = "") -> extra_lines.Extra:
    return extra_lines.Extra(view_of(resource_of("p", settings, keys=(watched,)), keys), "p", LEVELS)


def test_lines_of_the_settings_come_before_those_of_keys() -> None:
    text = 'extra_from_keys = true\n[extra]\n"/servers/*" = "a;\\n  b;"\n"/servers/w.x" = ["c;"]\n"/" = "d;"'
    settings = dict(tables.parse_toml(text, "r.toml").raw)
    extra = extra_of(settings, {"/extra/servers/w.x": "e {\r\n}\n", "/extra": "f;", "/extras": "g;"})
    assert extra.at("/servers/w.x") == ("a;", "b;", "c;", "e {", "}")
    assert extra.at("/servers/other") == ("a;", "b;")
    assert extra.at("/") == ("d;", "f;")
    assert extra.at("/servers/w.x/locations/a") == ()
    assert [syntax.NGINX.check(line) for line in extra.at("/")] == ["d;", "f;"]


@pytest.mark.parametrize(
    ("settings", "keys", "watched", "message"),
    [
        ({}, {"/extra/servers/a": "x;"}, "", r"key /extra/servers/a: .* need extra_from_keys = true"),
        ({"extra_from_keys": False}, {"/extra": "x;"}, "", "need extra_from_keys = true"),
        ({"extra_from_keys": True}, {"/extra/server/a": "x;"}, "", "is no place for extra lines; expected"),
        ({"extra_from_keys": True}, {"/extra": "x\0"}, "", "without control characters"),
        ({"extra_from_keys": True}, {}, "/servers", "key /extra: is not watched"),
    ],
)
def test_keys_are_refused(settings: dict[str, Any], keys: dict[str, str], watched: str, message: str) -> None:
    with pytest.raises(RenderError, match=message):
        extra_of(settings, keys, watched)


@pytest.mark.parametrize("value", ["x;", {"/servers": "x;"}, {"servers/a": "x;"}, {"/": 1}, {"/": ["\x1b"]}])
def test_wrong_settings_are_refused(value: Any) -> None:
    with pytest.raises(ValueError, match="expected"):
        extra_lines.setting(LEVELS)(value)


def test_no_other_module_creates_verbatim_text() -> None:
    creators = [path.name for path in (ROOT / "plugins").rglob("*.py") if "Verbatim(" in path.read_text()]
    assert creators == ["extra_lines.py"]


@pytest.mark.parametrize(
    ("place", "exists"),
    [
        ("/", True),
        ("/global", True),
        ("/backends/web", True),
        ("/backends/*", True),
        ("/backends/*/servers/a", True),
        ("/backends/shop/servers/one", True),
        ("/frontends/in/bind", True),
        ("/backends/wbe", False),
        ("/backends/we", False),
        ("/backends/web/servers/b", False),
        ("/backends/*/servers/b", False),
        ("/frontends/out/bind", False),
        ("/unwatched/*", False),
    ],
)
@pytest.mark.parametrize("from_keys", [False, True])
def test_lines_without_a_place_cause_a_warning(place: str, exists: bool, from_keys: bool) -> None:
    levels = ("/", "/global", "/backends/*", "/backends/*/servers/*", "/frontends/*/bind", "/unwatched/*")
    keys = {"/backends/web/servers/a": "a:1", "/frontends/in/mode": "tcp", "/services/shop/one": "{}"}
    keys |= {f"/extra{place}".rstrip("/"): "x"} if from_keys else {}
    settings = {"services": "/services", "extra_from_keys": True, "extra": {} if from_keys else {place: "x"}}
    resource = resource_of("p", settings, keys=("/backends", "/frontends", "/services", "/extra"))
    with omissions.collected() as warnings:
        extra_lines.Extra(view_of(resource, keys), "p", levels)
    assert [each.partition(";")[0] for each in warnings] == [f"extra lines for {place}: no such place"][
        exists:
    ]
