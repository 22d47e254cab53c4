"""Hostile text in each field of nginx and HAProxy in turn; random attempts alone would miss some."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from etcd_agent import RenderError, syntax
from etcd_agent.model.settings import Template
from tests.fuzz.plugin_templates import CASES, MARK, Case, attempt
from tests.plugin_support import (
    functions_of,
    plugin_module,
    rendered,
    resource_of,
    view_of,
)
from tests.web_site import field_names

FUNCTIONS = {"http.conf.j2": "nginx", "stream.conf.j2": "nginx_stream", "haproxy.cfg.j2": "haproxy"}
WEB = [case for case in CASES if case.plugin in ("nginx", "haproxy") and case.template in FUNCTIONS]
# They end a value without quotes, in either kind of quotes, and one whose backslash is not escaped.
ENDINGS = (f"""; {MARK} x; "; {MARK} x; '; {MARK} x; \\"; {MARK} x; #""", f"\n{MARK} x")


def parsed(value: str) -> Any:
    return json.loads(value) if value.startswith(("{", '["', "[{")) else value


def names_in(value: Any) -> set[str]:
    if isinstance(value, dict):
        return set(value).union(*map(names_in, value.values()))
    return set().union(*map(names_in, value)) if isinstance(value, list) else set()


def variants(value: Any, ending: str) -> Iterator[Any]:
    """The value with the ending after one of its texts or names, for each of them."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from ({**value, name: variant} for variant in variants(each, ending))
        first = next(iter(value))
        yield {**value, first + ending: value[first]}
    elif isinstance(value, list):
        yield from ([*value[:-1], variant] for variant in variants(value[-1], ending))
    else:
        yield f"{value}{ending}"


@pytest.mark.parametrize("plugin", ["nginx", "haproxy"])
def test_the_keys_have_every_field(plugin: str) -> None:
    keys = [each for case in CASES if case.plugin == plugin for each in case.keys.items()]
    used = {name for key, value in keys for name in (key.rpartition("/")[2], *names_in(parsed(value)))}
    assert field_names(plugin) - used == set()


@pytest.mark.parametrize("case", WEB, ids=lambda case: case.template)
def test_no_field_becomes_syntax(case: Case) -> None:
    resource = resource_of(case.plugin, case.settings)
    text = rendered(case.plugin, resource, case.keys, case.template)
    assert case.is_injected(f"{text}\n{MARK} x;"), "the program must read the file to its end"
    build = functions_of(case.plugin, resource)[FUNCTIONS[case.template]]
    for key, value in case.keys.items():
        for variant in (each for ending in ENDINGS for each in variants(parsed(value), ending)):
            keys = {**case.keys, key: variant if isinstance(variant, str) else json.dumps(variant)}
            try:
                build(view_of(resource, keys))  # most are refused here, which is faster than a template
            except RenderError:
                continue
            assert attempt(case, keys) is None, keys[key]


@pytest.mark.parametrize("case", WEB, ids=lambda case: case.template)
def test_the_template_refuses_what_a_field_lets_through(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    fields = plugin_module(f"{case.plugin}.fields")
    table = fields.SERVER if case.plugin == "haproxy" else fields.UPSTREAM_SERVER
    key = next(key for key in case.keys if key.endswith("/servers/a"))
    for kind, value in ((str, f"a:1; {MARK}"), (syntax.Quoted, f"a:1\n{MARK}")):
        monkeypatch.setitem(table, "address", replace(table["address"], convert=kind, setting=""))
        with pytest.raises(RenderError, match="takes for structure"):
            rendered(
                case.plugin, resource_of(case.plugin, case.settings), {**case.keys, key: value}, case.template
            )


@pytest.mark.parametrize("plugin", ["nginx", "haproxy"])
def test_private_keys_are_written_only_to_sensitive_files(plugin: str) -> None:
    good = Template(f"{plugin}:certificate.pem.j2", "/a/{{ item.name }}.pem", for_each="/c/*", sensitive=True)

    def problem(**changed: Any) -> Any:
        resource = resource_of(plugin, templates=(replace(good, **changed),))
        return plugin_module(plugin).agent_check_settings(resource=resource)

    assert problem() is None and problem(mode=0o600) is None
    assert (
        problem(sensitive=False) and problem(mode=0o640) and problem(dest="/a/b") and problem(for_each=None)
    )
