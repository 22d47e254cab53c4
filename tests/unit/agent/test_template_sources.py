"""The texts of a resource's templates, and rendering from them after the files have changed."""

from __future__ import annotations

import shutil
from unittest import mock

import pytest

from etcd_agent.errors import RenderError
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from etcd_agent.render.sandbox import TemplateSandbox
from tests.unit.agent.support import snapshot, write_tree

FILES = {
    "main": '{% include "parts/a" %}{% include "none" ignore missing %}',
    "parts/a": '{% import "macros" as macros %}{{ macros.value(getv("/v")) }}',
    "macros": "{% macro value(text) %}<{{ text }}>{% endmacro %}",
    "unused": "{% not a template",
}


def resource(src, contents=None):
    return Resource("a", "a.toml", "", ("",), (Template(src, "/x", contents=contents),))


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        (resource("main"), {"main", "parts/a", "macros"}),
        (resource("inline", '{% include ["none", "parts/a"] %}'), {"parts/a", "macros"}),
        (resource("inline", '{% include getv("/name") %}'), set(FILES)),
    ],
)
def test_the_sources_render_without_the_files(tmp_path, wanted, names):
    write_tree(tmp_path, FILES)
    sources = Renderer(str(tmp_path)).sources(wanted)
    assert sources.keys() == names
    shutil.rmtree(tmp_path)
    pinned = Renderer(str(tmp_path), sources=sources)
    assert pinned.render(wanted, snapshot({"/v": "1", "/name": "main"}))[0].content == b"<1>"
    with pytest.raises(RenderError, match=r"^a:1: key /v does not exist"):
        pinned.render(wanted, snapshot({"/name": "main"}))


@pytest.mark.parametrize(("src", "reason"), [("none", "does not exist"), ("includes", "unused:1: ")])
def test_a_missing_or_broken_template_is_an_error(tmp_path, src, reason):
    write_tree(tmp_path, {**FILES, "includes": '{% include "unused" %}'})
    with pytest.raises(RenderError, match=reason):
        Renderer(str(tmp_path)).sources(resource(src))


def test_renderers_compile_the_same_text_once_for_each_pair_of_delimiters() -> None:
    text = "{{ host }} [[ host ]] is compiled once"
    templates = (
        Template("a", "/a", contents=text),
        Template("b", "/b", contents=text, delimiters=("[[", "]]")),
    )
    own = Resource("app", "app.toml", "", ("/",), templates)
    with mock.patch.object(
        TemplateSandbox, "compile", autospec=True, side_effect=TemplateSandbox.compile
    ) as compiled:
        for host in ("one", "two"):
            files = Renderer("/nowhere", host_id=host).render(own, Snapshot(1, 1, {}))
            assert [file.content.decode().partition(" is")[0] for file in files] == [
                f"{host} [[ host ]]",
                f"{{{{ host }}}} {host}",
            ]
    assert compiled.call_count == 2


def test_texts_that_begin_with_other_constants_share_their_code() -> None:
    text = '{%% set host = "%s" %%}{%% set b = "{{ é }}" %%}{%% include "rest" %%}, shared'
    names = ("one", "", "t'wo", r"with\x20escape")
    templates = tuple(Template(name, f"/{name}", contents=text % name) for name in names)
    own = Resource("app", "app.toml", "", ("/",), templates)
    renderer = Renderer("/nowhere", host_id="this", sources={"rest": "{{ host }} {{ b }}"})
    with mock.patch.object(
        TemplateSandbox, "compile", autospec=True, side_effect=TemplateSandbox.compile
    ) as compiled:
        files = renderer.render(own, Snapshot(1, 1, {}))
    hosts = [file.content.decode().removesuffix(" {{ é }}, shared") for file in files]
    assert hosts == ["one", "", "t'wo", "with escape"]
    assert compiled.call_count == 3  # The third is the included file, and an escape is left to Jinja2.
    assert renderer.sources(own).keys() == {"rest"}
