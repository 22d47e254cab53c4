"""A first-party plugin that no resource attaches is loaded when it is needed, and then acts as usual."""

from __future__ import annotations

import os
from dataclasses import replace

from etcd_agent.daemon.passes import builtin_plugins
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.settings import PluginsConfig, Resource, Template
from etcd_agent.render.renderer import Renderer

CONFIG = PluginsConfig(dir=os.devnull)
PLAIN = Resource("app", "app.toml", "", ("/",), (Template("app.j2", "/etc/app.conf"),))


def attaching(*names: str) -> Resource:
    return replace(PLAIN, plugins={name: {} for name in names})


def loaded(plugins: PluginSet) -> set[str]:
    return {record.name for record in plugins.records if record.instance and not record.is_builtin}


def test_a_hook_loads_the_plugins_of_its_resource_in_their_usual_order() -> None:
    """A saved definition can attach a plugin that the resource file no longer names."""
    plugins, whole = PluginSet(CONFIG, builtin_plugins(), [attaching("nginx")]), PluginSet(CONFIG)
    assert "nginx" in plugins.functions(attaching("nginx")) and loaded(plugins) == {"nginx"}
    saved = attaching("files", "haproxy", "nginx")
    assert list(plugins.functions(saved)) == list(whole.functions(saved))
    assert loaded(plugins) == {"files", "haproxy", "nginx"}


def test_a_template_loads_its_plugin() -> None:
    plugins = PluginSet(CONFIG, builtin_plugins(), [PLAIN])
    find = plugins.template_finder()
    own = replace(
        PLAIN, templates=(Template("own", "/etc/app.conf", contents='{% include "nginx:rows.inc" %}'),)
    )
    assert not loaded(plugins)
    assert list(Renderer("/nowhere", plugin_templates=find).sources(own)) == ["nginx:rows.inc"]
    assert loaded(plugins) == {"nginx"} and find("nginx") == PluginSet(CONFIG).templates()["nginx"]
    assert find("unknown") is None


def test_strict_loads_all_plugins() -> None:
    assert loaded(PluginSet(replace(CONFIG, strict=True), (), [PLAIN])) == loaded(PluginSet(CONFIG))


def test_the_hooks_of_a_plugin_are_known_without_loading_it() -> None:
    """The record of a resource names the plugins with checks, and other names would repeat the checks."""
    plugins, whole = PluginSet(CONFIG, (), []), PluginSet(CONFIG)
    hooks = {hook for record in whole.records for hook in record.hooks}
    assert "agent_validate" in hooks
    assert list(map(plugins.implementing, hooks)) == list(map(whole.implementing, hooks))
    assert not loaded(plugins)
