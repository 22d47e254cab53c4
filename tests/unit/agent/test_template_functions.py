"""Template functions: the examples of docs/reference/templates.md, errors, and fuzzed regular expressions.

tests/convert compares those of confd with confd itself.
"""

from __future__ import annotations

import json
import random
import re
import socket
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest

from etcd_agent.errors import RenderError
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from etcd_agent.store.keyspace import View
from etcd_agent.store.patterns import path_match
from etcd_agent.templates import outside
from etcd_agent.templates.functions import FUNCTIONS, functions_of
from etcd_agent.templates.moment import Moment
from tests.markdown import blocks, code, read, rows
from tests.name_server import DOMAIN, NameServer, needs_dnsmasq
from tests.unit.agent.support import snapshot

PAGE = read("docs/reference/templates.md")
KEYS = json.loads(blocks(PAGE)[0].text)
RENDERER = Renderer("/nonexistent")


def resource(text: str, interval_s: float | None = None) -> Resource:
    return Resource("a", "a.toml", "", ("",), (Template("t", "/x", contents=text),), interval_s=interval_s)


def value_of(expression: str, interval_s: float | None = None) -> str:
    (file,) = RENDERER.render(resource(f"{{{{ {expression} }}}}", interval_s), snapshot(KEYS))
    return file.content.decode()


@pytest.fixture(scope="module")
def name_server() -> Iterator[None]:
    with NameServer() as server, pytest.MonkeyPatch.context() as patch:
        server.serve(*(f"_ldap._tcp.{DOMAIN},{host}.{DOMAIN},389,0,0" for host in "ba"))
        for name, value in server.variable.items():
            patch.setenv(name, value)
        yield


@needs_dnsmasq
def test_the_examples(name_server: None) -> None:
    for examples, results, *_ in rows(PAGE):
        for example, result in zip(code(examples.replace("\\|", "|")), code(results), strict=True):
            if results.startswith("error:"):
                with pytest.raises(RenderError, match=result):
                    value_of(example)
            else:
                assert value_of(example, 60) == result, example


def test_every_function_has_an_example() -> None:
    shown = {name for cells in rows(PAGE) for name in re.findall(r"(?<![.\w])(\w+)\(", cells[0])}
    assert shown == {*FUNCTIONS, *functions_of(View(resource(""), snapshot({})))}


@pytest.mark.parametrize("name", outside.FUNCTIONS)
def test_what_changes_by_itself_needs_an_interval(name: str) -> None:
    message = f"t:1: {name} can change without a change of a key: give the resource an interval"
    with pytest.raises(RenderError, match=message):
        value_of(f"{name}('a')")
    unreached = f"{{% if false %}}{{{{ {name}() }}}}{{% endif %}}"
    assert RENDERER.mistakes(resource(unreached), {})[0].startswith(message)
    assert RENDERER.mistakes(resource(unreached, 60), {}) == []


@needs_dnsmasq
def test_a_missing_name_is_empty_and_a_failure_of_dns_is_an_error(
    name_server: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert value_of(f"lookupSRV('none', 'tcp', '{DOMAIN}')", 60) == "[]"
    with pytest.raises(RenderError, match=r"lookupSRV: .* refused"):
        value_of("lookupSRV('ldap', 'tcp', 'other.example')", 60)

    def resolve(name: str, *_: Any, **__: Any) -> None:
        raise socket.gaierror(socket.EAI_NONAME if name == "missing" else socket.EAI_AGAIN, "failed")

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert value_of("lookupIP('missing')", 60) == "[]"
    with pytest.raises(RenderError, match="lookupIP: failed"):
        value_of("lookupIP('db1')", 60)


def test_the_layouts_of_times() -> None:
    moment = Moment(datetime(2024, 3, 5, 14, 7, 9, 120000, timezone(timedelta(hours=1), "CET")))
    assert str(moment) == "2024-03-05 14:07:09.12 +0100 CET"
    assert moment.Format("Mon Jan _2 3:04PM 06 .000 Z07:00") == "Tue Mar  5 2:07PM 24 .120 +01:00"
    assert moment.UTC().Format("20060102T150405Z0700") == "20240305T130709Z"
    assert (moment.Unix(), moment.Year()) == (1709644029, 2024)


@pytest.mark.parametrize(
    "call",
    [
        "parseBool(V)", "parseFloat(V)", "atoi(V)", "fromYaml(V ~ ': [')", "fromJson(V)", "ipAddress(V)",
        "splitHostPort(V)", "regexMatch(V ~ '(', '')", "index([V], 1)", "slice(V, 9)", "entries(V)",
        "cidrHost('10.0.0.0/30', 4)", "cidrSubnet('10.0.0.0/30', 3, 0)", "printf('%9999999s', V)",
        "regexMatch('(?=a)', V)", "regexMatch('(a{999}){999}', V)", "gets('/up/[a')", "service('web@dc1')",
    ],
)  # fmt: skip
def test_errors_are_ours_and_contain_no_value(call: str) -> None:
    with pytest.raises(RenderError) as caught:
        value_of(re.sub(r"\bV\b", "'s3cret'", call))
    assert "s3cret" not in str(caught.value) and "Error" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        '{{getv "/a"}}',
        "{{- range $i, $e := .}}",
        "{{$x := 1}}",
        '{{if exists "/a"}}',
        "{{.Value}}",
        "{{/* a */}}",
    ],
)
def test_go_is_recognised(text: str) -> None:
    with pytest.raises(RenderError, match=r"t:2: this is a Go template.*etcd-py-agent convert"):
        RENDERER.check(resource(f"a\n{text}"))


@pytest.mark.parametrize("text", ["{{ a + }}", "{{ not 1 1 }}", "{% raw %}{{.Value}}{% endraw %}\n{% if %}"])
def test_a_mistake_in_jinja2_is_not_called_go(text: str) -> None:
    with pytest.raises(RenderError) as caught:
        RENDERER.check(resource(text))
    assert "Go" not in str(caught.value)


def test_hostile_values_do_not_make_a_search_slow() -> None:
    """Neither would end in years with plain backtracking."""
    assert not FUNCTIONS["regexMatch"]("^(a+)+$", "a" * 5000 + "!")
    assert not path_match("a" * 5000, "*a" * 30 + "b")


def expression(chance: random.Random, depth: int) -> str:
    """One that means the same in Python: nothing that is repeated can match the empty text."""
    atoms = ["a", "b", ".", "[ab]", "[^a]", r"\d", r"\W", "(?i:A)"]
    if depth:
        atoms += [f"({expression(chance, depth - 1)}|{expression(chance, depth - 1)})"] * 3
    first = chance.choice(atoms) + chance.choice(["", "+", "+?", "{2}", "{1,2}?", "{2,}"])
    second = chance.choice(atoms) + chance.choice(["", "*", "?", "*?", "??", "{0,2}"])
    return chance.choice(["", "", "^", r"\b"]) + first + second + chance.choice(["", "", "$"])


def test_regular_expressions_match_like_those_of_python() -> None:
    chance = random.Random(1)
    for _ in range(300):
        pattern = expression(chance, 2)
        for _ in range(5):
            text = "".join(chance.choices("aab1 ", k=chance.randrange(12)))
            found = re.search(pattern, text)
            wanted = [found[0], *found.groups("")] if found else []
            assert FUNCTIONS["regexGroups"](pattern, text) == wanted, (pattern, text)
            assert FUNCTIONS["regexReplaceAll"](pattern, text, "-") == re.sub(pattern, "-", text)


def test_empty_matches_are_those_of_go() -> None:
    assert FUNCTIONS["regexReplaceAll"]("a*", "baaß€c", "-") == "-b-ß-€-c-"
    assert FUNCTIONS["regexSplit"]("", "aß€") == ["a", "ß", "€"]
    assert FUNCTIONS["regexFind"](r"\p{Greek}+", "a βγ") == "βγ"


def test_any_pattern_is_used_or_refused() -> None:
    chance = random.Random(2)
    parts = [*"ab\\[]^$-(){}|*+?.,:<>0129%#dpPxQEß", "(?", "[:alpha:]", "{2}", "\\x{", "%[", "(?i)"]
    calls = (FUNCTIONS["regexSplit"], FUNCTIONS["printf"], lambda pattern, text: path_match(text, pattern))
    refused = 0
    for _ in range(3000):
        pattern = "".join(chance.choices(parts, k=chance.randrange(9)))
        for call in calls:
            try:
                call(pattern, "ab-ß2")
            except RenderError:
                refused += 1
    assert 1000 < refused < 5000


def test_the_instances_of_a_prefix_without_a_slash_that_are_not_drained() -> None:
    own = replace(resource("{{ service('/') | map(attribute='Address') | join }}"), prefix="orders.rpc")
    keys = {
        "orders.rpc/1": "a:80",
        "orders.rpc/2": "b:80",
        "orders.rpc/_drained/1": "",
        "/orders.rpc/3": "c:80",
    }
    assert RENDERER.render(own, snapshot(keys))[0].content == b"b"
