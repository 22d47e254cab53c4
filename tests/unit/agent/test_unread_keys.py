"""Which new keys a resource reports as unread, so that `put --wait` fails for them."""

from dataclasses import replace

import pytest

from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.render.render_cache import RenderCache
from etcd_agent.render.renderer import Renderer
from etcd_agent.render.unread_keys import key_use
from tests.unit.agent.support import load_config

STORED = {"/shop/db/host": Entry(b"db1", 2), "/shop/up/a/host": Entry(b"a1", 3)}
HOSTS = "{% for name in lsdir('/up') %}{{ getv('/up/' ~ name ~ '/host', '') }}{% endfor %}"


def use_after_put(folder, template, key, *, head="", more="", functions=None, **changes):
    dest = f"{folder}/{'{{ item.name }}' if more else 'a'}"
    text = f'[resource]\nprefix = "/shop"\nkeys = ["/"]\n{head}\n'
    text += f'[[template]]\nsrc = "a.j2"\ndest = "{dest}"\n{more}'
    (resource,) = load_config(folder, {"shop": text}, {"a.j2": template}).resources
    resource, renderer, cache = replace(resource, **changes), Renderer(f"{folder}/templates"), RenderCache()

    def render(resource, snapshot, offers):
        return renderer.render_changes(resource, snapshot, functions or {}, offers)

    for entries in (STORED, STORED | {key: Entry(b"x", 9)}):
        cache.render(resource, Snapshot(1, 9, entries), render)
    return key_use(resource, *cache.latest(resource))


@pytest.mark.parametrize(
    ("template", "good", "mistyped"),
    [
        ("{{ getv('/db/port', 'x') }}", "/db/port", "/db/prot"),
        ("{{ exists('/db/off') and '' }}", "/db/off", "/db/of"),
        ("{{ ls('/db') | length > 0 }}", "/db/any", "/bd/any"),
        ("{{ getvs('/up/*/port') }}", "/up/a/port", "/up/a/prot"),
        ("{{ getv('/db', '') }}", "/db", "/db/hots"),
        (HOSTS, "/up/b/port", "/up/a/hots"),
    ],
)
def test_only_a_key_that_no_template_finds_is_unread(tmp_path_factory, template, good, mistyped):
    for key, is_unread in ((f"/shop{good}", False), (f"/shop{mistyped}", True)):
        use = use_after_put(tmp_path_factory.mktemp("host"), template, key)
        assert (key in use.unread, use.key_count) == (is_unread, 3)


@pytest.mark.parametrize(("key", "is_unread"), [("/shop/up/b/port", False), ("/shop/up/a/hots", True)])
def test_for_each_lists_its_folder(tmp_path, key, is_unread):
    use = use_after_put(tmp_path, "{{ getv(item.key ~ '/host', '') }}", key, more='for_each = "/up/*"')
    assert (key in use.unread) == is_unread


def test_a_key_that_a_layer_hides_is_read(tmp_path):
    use = use_after_put(
        tmp_path, "{{ getv('/db/host') }}", "/base/db/host", prefix="/base", layers=("/base", "/shop")
    )
    assert use.unread == ("/shop/up/a/host",)


def test_a_trigger_and_the_keys_of_a_plugins_function_are_never_unread(tmp_path_factory):
    folder = tmp_path_factory.mktemp
    assert use_after_put(folder("a"), "a", "/shop/go", head='trigger = "/go"') == KeyUse()
    assert not use_after_put(folder("b"), "{{ own() }}", "/shop/any", functions={"own": lambda _: ""}).unread
