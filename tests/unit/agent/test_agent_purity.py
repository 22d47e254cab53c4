"""Equal keys, settings and templates render to equal bytes, and templates do not affect each other."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from etcd_agent.errors import RenderError
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from tests.unit.agent.support import snapshot, write_tree

KEYS = {"/a": "1", "/at": "<x at 0x7f0011223344>"}


def render(renderer: Renderer, *texts: str, revision: int = 10, **functions: Any) -> str:
    templates = [Template(f"t{n}", f"/t{n}", contents=text) for n, text in enumerate(texts)]
    resource = Resource("r", "r.toml", "", ("/",), tuple(templates))
    files = renderer.render(resource, snapshot(KEYS, revision), functions)
    return "".join(file.content.decode() for file in files)


@pytest.mark.parametrize(
    "text",
    [
        "{{ range(9)|random }}",
        "{{ lipsum() }}",
        "{{ getv }}",
        "{{ getv|string }}",
        "{{ 'x' ~ getv }}",
        "{{ [getv] }}",
        "{{ '%s'|format(getv) }}",
        "{{ '{}'.format(getv) }}",
        "{{ 'a'.upper }}",
        "{{ ['a']|map('upper') }}",
        "{{ dict }}",
        "{{ cycler(1, 2) }}",
        "{{ hosts() }}",
        "{% for host in hosts() %}{{ host }}{% endfor %}",
        "{{ model().names|join }}",
        "{{ model()['names']|join }}",
        "{{ now() }}",
        "{{ toJson([getv]) }}",
        "{{ base64URLDecode.keywords.update(changed=1) }}",
        "{{ tree['args'][0].resource.plugins }}",
    ],
)
def test_templates_must_not_depend_on_time_or_chance(text: str, tmp_path: Path) -> None:
    functions = {"hosts": lambda view: {"a", "b"}, "model": lambda view: {"names": frozenset("ab")}}
    with pytest.raises(RenderError, match=r"^t0\b"):
        render(Renderer(str(tmp_path)), text, **functions)


def test_the_results_of_filters_are_lists_in_json(tmp_path: Path) -> None:
    text = "{{ toJson([['a']|map('upper'), {'b': 1}.values(), range(2)]) }}"
    assert render(Renderer(str(tmp_path)), text) == '[["A"],[1],[0,1]]'


@pytest.mark.parametrize("tag", ["bool", "timestamp"])
def test_a_wrong_tag_of_yaml_does_not_show_the_value(tag: str, tmp_path: Path) -> None:
    with pytest.raises(RenderError, match=r"fromYaml: not YAML$"):
        render(Renderer(str(tmp_path)), f"{{{{ fromYaml('!!{tag} Secret') }}}}")


def test_a_value_that_looks_like_a_memory_address_is_accepted(tmp_path: Path) -> None:
    assert render(Renderer(str(tmp_path)), "{{ getv('/at') }}") == KEYS["/at"]


@pytest.mark.parametrize(
    "text",
    [
        "{% set _ = labels.update({'x': labels|length}) %}{{ labels }}",
        "{% import 'shared.j2' as shared %}{{ shared.count() }}{{ shared.count() }}",
        "{% from 'shared.j2' import seen %}{% set _ = seen.append(1) %}{{ seen }}",
        "{{ json('{}').update({'x': 1}) }}{{ json('{}') }}",
        "{% set _ = ls('/').append('x') %}{{ ls('/') }}",
    ],
)
def test_changes_by_one_template_are_not_visible_to_another(text: str, tmp_path: Path) -> None:
    shared = (
        "{% set seen = [] %}{% macro count() %}{% set _ = seen.append(1) %}{{ seen|length }}{% endmacro %}"
    )
    write_tree(tmp_path, {"shared.j2": shared})
    renderer = Renderer(str(tmp_path), labels={"role": "web"})
    first = render(renderer, text)
    assert render(renderer, text, text) == first * 2


def test_the_revision_is_that_of_the_keys(tmp_path: Path) -> None:
    """The store's revision changes with each put of any key, which would change the file each time."""
    resource = Resource("r", "r.toml", "", ("/",), (Template("t", "/t", contents="{{ revision }}"),))
    found = snapshot(KEYS, 10)
    later = type(found)(found.cluster_id, 99, found.entries)
    for each in (found, later):
        (file,) = Renderer(str(tmp_path)).render(resource, each)
        assert file.content == b"10"
