"""Keeps a resource with its service on a host that runs several of one kind."""

from __future__ import annotations

import os
from pathlib import PurePath

from etcd_agent.errors import ConfigError
from etcd_agent.model.settings import Resource

USUAL = {"nginx": "/etc/nginx/nginx.conf"}
"""The default of each plugin's setting ``conf``."""


def refuse_other(resource: Resource, plugin: str, conf: str | None) -> None:
    """Raise ConfigError if the resource is for a service with another main file than ``conf``."""
    settings = resource.settings(plugin) or {}
    present = settings.get("conf", USUAL.get(plugin))
    if not conf or not isinstance(present, str) or os.path.realpath(present) == os.path.realpath(conf):
        return
    # A resource that names no main file and has nothing to do with the usual one may still get its own.
    is_in_use = "conf" in settings or any(
        os.path.exists(template.dest) or PurePath(template.dest).is_relative_to(os.path.dirname(present))
        for template in resource.templates
    )
    if is_in_use and os.path.exists(present):
        raise ConfigError(
            f"{resource.source} is for the {plugin} of {present}, not of {conf}: choose another --name. "
            "If the main file has moved, correct the setting conf there"
        )
