"""Searches and masks do work in proportion to their input. `make bench PARTS=growth` measures its time."""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Callable
from fnmatch import fnmatchcase

import pytest

from etcd_agent.errors import RenderError
from etcd_agent.masking.redact import Secrets
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from etcd_agent.store.key_index import KeyIndex
from etcd_agent.store.patterns import escaped, path_match
from plugins.common.extra_lines import Extra
from tests.plugin_support import resource_of, view_of
from tests.unit.agent.support import snapshot


def steps(function: Callable[[], object]) -> int:
    """The lines of Python that a call runs."""
    count = 0

    def trace(*_: object) -> Callable[..., object]:
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)  # type: ignore[arg-type]
    try:
        function()
    finally:
        sys.settrace(before)
    return count


def assert_linear(work: Callable[[int], object]) -> None:
    """What the first items cost besides the start, later ones may cost too."""
    work(1)
    base, usual, large = (steps(lambda: work(count)) for count in (20, 30, 120))  # noqa: B023
    assert large - base < 11 * (usual - base)


@pytest.mark.parametrize(
    ("call", "found"),
    [
        ('gets("/services/" ~ name ~ "/*")', 1),
        ('getvs("/services/*/host-" ~ name)', 1),
        ('gets("/*/" ~ name ~ "/*")', 1),
        ('gets("/services/*" ~ name ~ "/h*")', 1),
        ('gets("/services/*")', 0),
        ('tree("/services/" ~ name)', 1),
        ('children("/services/" ~ name)', 1),
        ('children("/services")', 0),
        ("service(name)", 1),
        ('lsdir("/flat")', 0),
    ],
)
def test_a_search_in_a_loop_does_not_visit_all_keys(call: str, found: int) -> None:
    text = "{% for name in lsdir('/services') %}{{ " + call + "|length }}{% endfor %}"
    resource = Resource("app", "app.toml", "", ("/",), (Template("t", "/t", contents=text),))
    renderer = Renderer("/nowhere")

    def render(count: int) -> None:
        names = [f"n{count:03}x{at:03}" for at in range(count)]  # no run finds patterns compiled by another
        keys = {f"/services/{name}/host-{name}": '{"Addr": "10.0.0.1:80"}' for name in names}
        (file,) = renderer.render(resource, snapshot(keys | {f"/flat/n{at}": "" for at in range(count)}))
        assert file.content == b"%d" % found * count

    assert_linear(render)


def test_the_index_finds_what_a_scan_finds() -> None:
    chance = random.Random(1)
    letters, wildcards = [*"aab1é_-//", "*"], ["*", "*", "*", "?", "[ab]", "[^a]", "\\*", "\\a"]
    keys = sorted({"/" + "".join(chance.choices(letters, k=chance.randrange(7))) for _ in range(150)})
    index, matches = KeyIndex(reversed(keys)), 0
    for _ in range(400):
        terms = [escaped(each) for each in chance.choice(keys)]
        for _ in range(chance.randrange(3)):
            at = chance.randrange(len(terms))
            terms[at : at + chance.randrange(3)] = [chance.choice(wildcards)]
        pattern = "".join(terms)
        assert list(index.matching(pattern)) == [key for key in keys if path_match(key, pattern)], pattern
        assert index.starting(pattern) == [key for key in keys if key.startswith(pattern)]
        if not re.search(r"[\\[]", pattern):
            alike = [
                key for key in keys if key.count("/") == pattern.count("/") and fnmatchcase(key, pattern)
            ]
            assert list(index.matching(pattern)) == alike
        matches += bool(index.matching(pattern))
    assert matches > 200


def test_a_malformed_pattern_is_refused_without_a_candidate() -> None:
    with pytest.raises(RenderError, match="malformed at character 4"):
        KeyIndex(["/a"]).matching("/b/[")


def test_masking_does_not_search_the_text_for_each_value() -> None:
    def mask(count: int) -> None:
        values = {f"/pins/n{at}": f"{at:04}" for at in range(count)}
        secrets = Secrets(lambda: map(str.encode, values.values()), values.keys)
        text = " ".join(f"{key}={value}" for key, value in values.items())
        assert secrets.masked(text) == " ".join(f"{key}=***" for key in values)

    assert_linear(mask)


def test_a_block_finds_its_extra_lines_without_a_look_at_all() -> None:
    resource = resource_of("p", {"extra_from_keys": True}, keys=("",))

    def collect(count: int) -> None:
        places = [f"/servers/s{at}" for at in range(count)]
        extra = Extra(view_of(resource, {f"/extra{place}": place for place in places}), "p", ["/servers/*"])
        assert [extra.at(place) for place in places] == [(place,) for place in places]

    assert_linear(collect)
