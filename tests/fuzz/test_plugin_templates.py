"""No value of a key becomes syntax of a file, in any template of any plugin."""

from __future__ import annotations

import random

import pytest

from tests.fuzz.plugin_templates import CASES, MARK, Case, attempt, spoiled
from tests.markdown import ROOT
from tests.plugin_support import rendered, resource_of

ATTEMPTS = 150


def name_of(case: Case) -> str:
    return f"{case.plugin}:{case.template}"


def test_every_template_is_tried() -> None:
    templates = {f"{path.parts[-3]}:{path.name}" for path in (ROOT / "plugins").glob("*/templates/*.j2")}
    tried = {name_of(case) for case in CASES}
    assert templates - tried == {"database:userlist.txt.j2", "database:pgbouncer.hba.j2"}, (
        "the plugin's own tests check these"
    )


@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_no_value_becomes_syntax(case: Case) -> None:
    resource = resource_of(case.plugin, case.settings, keys=("",))
    assert rendered(
        case.plugin, resource, case.keys, case.template, case.for_each
    )  # otherwise nothing is tested
    choose = random.Random(name_of(case))
    for _ in range(ATTEMPTS):
        keys = spoiled(choose, case.keys)
        text = attempt(case, keys)
        assert text is None, f"{ {key: value for key, value in keys.items() if MARK in key + value} }\n{text}"


@pytest.mark.parametrize(
    ("name", "injected"),
    [
        ("nginx:http.conf.j2", f"upstream a {{ server 10.0.0.1:80; {MARK} x; }}"),
        ("haproxy:haproxy.cfg.j2", f"backend a\n    {MARK} x\n"),
        ("hosts:hosts.j2", f"::1%x\n6.6.6.6 {MARK} db1\n"),
        ("keepalived:keepalived.conf.j2", f"global_defs {{\n{MARK} x\n}}\n"),
        ("logrotate:logrotate.conf.j2", f"/a {{\n{MARK} x\n}}\n"),
        ("rsyslog:rsyslog.conf.j2", f'action(file="a" {MARK}="x")'),
        ("zones:zone.j2", f"$ORIGIN a.\n@ 1 SOA a a 1 1 1 1 1\n@ 1 NS a\n{MARK} 1 A 6.6.6.6\n"),
        ("database:go.dsn.j2", f"u@tcp(a:1)/d?a=b&{MARK}=1\n"),
        ("database:dotnet.json.j2", f'{{"ConnectionStrings": {{"a": "Password=a;{MARK}=1"}}}}'),
        ("database:rails.yml.j2", f'production:\n  password: "<%= {MARK} %>"\n'),
        ("files:env.j2", f"A=$({MARK} x)\n"),
        ("database:php.j2", f"<?php\nreturn ['a' => ''.{MARK}('x').''];"),
    ],
)
def test_an_injection_is_found(name: str, injected: str) -> None:
    (case,) = (case for case in CASES if name_of(case) == name)
    assert case.is_injected(injected)
