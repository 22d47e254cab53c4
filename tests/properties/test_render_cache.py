"""Rendering only what can have changed gives the same files as rendering everything."""

from __future__ import annotations

import os
from dataclasses import replace
from random import Random

import pytest

from etcd_agent.errors import RenderError
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.render_cache import RenderCache
from etcd_agent.render.renderer import Renderer

EACH = Template("main", "/out/{{ item.name }}", for_each="/k/*")
RESOURCE = Resource("app", "app.toml", "/p", ("/",), (EACH,))
KEYS = ("/k/a", "/k/b", "/k/a/x", "/k/b/x/y", "/k/c/x", "/k/a/", "/k//b",
        "/o", "/o/a", "/o/b/x", "/oo", "/services/a/h")  # fmt: skip
READERS = (
    "item.value",
    'getv("/o", "none")',
    'getv("/o/" ~ item.name, "none")',
    'getv("/o/" ~ item.name) if item.value == "2"',
    'exists(item.key ~ "/x")',
    'getBytes("/oo") if exists("/oo")',
    'get("/o/a/").value if exists("/o/a")',
    'gets(item.key ~ "/*")',
    'getvs("/o*")',
    'getvs("/\\\\o/*")',
    'getvs("/*/b/x")',
    "ls(item.key)",
    'ls("/")',
    'lsdir("/o")',
    'tree("o/" ~ item.name)',
    'children("o")',
    'service("a") if exists("/o")',
    "revision",
)


class Renderings:
    """A renderer with a cache, whose results are compared with those of a new one."""

    def __init__(self, folder, resource=RESOURCE):
        self.folder, self.resource = folder, resource
        self.renderer, self.cache, self.functions = Renderer(str(folder)), RenderCache(), {}
        self.entries = {"/p/k/a": Entry(b"0", 1), "/p/k/b": Entry(b"0", 1)}
        self.rendered = []

    def write(self, name, text):
        (self.folder / name).write_text(text)
        os.utime(self.folder / name, (1, 1))  # as after `cp -p`: the time shows no change

    def _render(self, resource, snapshot, offers):
        answers = self.renderer.render_changes(resource, snapshot, self.functions, offers)
        self.rendered = [name for each in answers for name in each.outputs]
        return answers

    def compare(self, whole=None):
        snapshot = Snapshot(7, 1, dict(self.entries))
        whole = whole or Renderer(str(self.folder))
        found = outcome(lambda: self.cache.render(self.resource, snapshot, self._render))
        assert found == outcome(lambda: whole.render(self.resource, snapshot, self.functions))
        return found


def outcome(render):
    try:
        return render()
    except RenderError as error:
        return str(error)


@pytest.mark.parametrize(
    "resource",
    [RESOURCE, replace(RESOURCE, layers=("/p", "/q")), replace(RESOURCE, is_confd=True)],
    ids=["plain", "layers", "confd"],
)
def test_random_changes_of_keys(tmp_path, resource):
    skipped = 0
    for seed, reader in enumerate(READERS):
        random, each = Random(seed), Renderings(tmp_path, resource)
        each.write("main", "{{ " + reader + " }}")
        for revision in range(2, 80):
            key = random.choice(resource.prefixes) + random.choice(KEYS)
            value = '{"Addr": "h:%d"}' if "services" in key else "%d"
            each.entries[key] = Entry((value % random.randrange(3)).encode(), revision)
            if random.random() < 0.4:
                del each.entries[key]
            files = each.compare(each.renderer)
            skipped += 0 if isinstance(files, str) else len(files) - len(each.rendered)
    assert skipped > 1000


def test_only_the_files_that_read_a_changed_key_are_rendered(tmp_path):
    each = Renderings(tmp_path)
    each.write("part", '{{ gets(item.key ~ "/*") }}')
    each.write("main", '{% include "part" %}{{ getv("/o/" ~ item.name, "") }}')
    each.compare()
    for key, rendered in (("/k/a", ["a"]), ("/k/b/x", ["b"]), ("/o/a", ["a"]), ("/o/z", []), ("/k/c", ["c"])):
        each.entries[f"/p{key}"] = Entry(b"1", 2)
        each.compare()
        assert each.rendered == rendered, key


@pytest.mark.parametrize(
    "main",
    [
        '{% include "part" %}',
        '{% include "part" ignore missing %}',
        '{% include ["part", "other"] %}',
        '{% include "pa" ~ "rt" %}',
        '{% include "outer" %}',
        '{% extends "part" %}',
        '{% import "part" as part %}{{ part }}',
    ],
)
def test_changes_of_template_files(tmp_path, main):
    each = Renderings(tmp_path)
    each.write("other", "other")
    each.write("outer", '{% if item.name == "b" %}{% include "part" ignore missing %}{% endif %}')
    each.write("main", main)
    for text in (None, "{{ -1 }}", "{{ -2 }}", "{% broken", "{{ -2 }}", None, "again"):
        each.write("part", text or "")
        if text is None:
            (tmp_path / "part").unlink()
        each.compare()
    each.write("main", "new")
    assert {file.content for file in each.compare()} == {b"new"}


@pytest.mark.parametrize(
    "reader",
    [
        'env("WHAT")',
        'getenv("WHAT")',
        '"WHAT" | env',
        '["WHAT"] | map("getenv") | list',
        "hostname()",
        "datetime().Year() > 0",
        'fileExists("/")',
        'lookupIP("127.0.0.1")',
        "of_plugin()",
    ],
)
@pytest.mark.parametrize("place", ["main", "part", "dest"])
def test_a_file_that_reads_more_than_keys_is_rendered_in_each_pass(tmp_path, reader, place):
    text = "{% if item.name == 'b' %}{{ (" + reader + ") | string | length }}{% endif %}"
    template = replace(EACH, dest=EACH.dest + text.replace("/", ".")) if place == "dest" else EACH
    each = Renderings(tmp_path, replace(RESOURCE, templates=(template,), interval_s=60.0))
    each.functions = {"of_plugin": lambda view: 1}
    each.write("part", text if place == "part" else "")
    each.write("main", text if place == "main" else '{% include "part" %}')
    assert len(each.compare(each.renderer)) == len(each.compare(each.renderer)) == 2
    assert each.rendered == ["b"]


def test_changes_of_the_resource_the_owner_and_the_plugins(tmp_path, monkeypatch):
    each = Renderings(tmp_path)
    each.write("main", "{{ of_plugin is defined }}")
    each.compare()
    each.functions = {"of_plugin": lambda view: 1}
    assert each.compare()[0].content == b"True"
    each.resource = replace(RESOURCE, templates=(replace(EACH, mode=0o600),))
    assert each.compare()[0].mode == 0o600
    monkeypatch.setattr("etcd_agent.render.renderer.owner_ids", lambda template: (5, 6))
    assert each.compare()[0].uid == 5
