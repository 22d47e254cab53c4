"""Helpers for plugins: the settings of a resource, and the plugin's templates."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping

from etcd_agent.config.toml_table import Table
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.settings import Resource
from etcd_agent.model.syntax import Syntax


def attached(resource: Resource, plugin: str) -> Table | None:
    """The table ``[plugins.PLUGIN]`` of a resource, or None if the resource does not attach the plugin."""
    settings = resource.settings(plugin)
    return None if settings is None else Table(settings, path=resource.source, at=("plugins", plugin))


def templates_beside(
    module: str, plugin: str, syntaxes: Mapping[str, Syntax] | None = None
) -> Callable[..., None]:
    """The hook ``agent_register_templates`` for the ``templates`` beside a module (its ``__file__``).

    ``syntaxes`` names the syntax of each template that is written value by value.
    """
    directory = os.path.join(os.path.dirname(os.path.abspath(module)), "templates")

    @hookimpl
    def agent_register_templates(register: Callable[..., None]) -> None:
        register(plugin, directory, syntaxes or {})

    return agent_register_templates
