"""The option --container of ``adopt`` and ``init``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from etcd_agent.adopt import container as derived
from etcd_agent.cli import terminal
from etcd_agent.cli.agent_setup import checked
from etcd_agent.cli.init_files import warn
from etcd_agent.cli.samples import Sample
from etcd_agent.config import converters
from etcd_agent.containers.container import Container
from etcd_agent.errors import ConfigError

CONTAINER = click.option(
    "--container",
    type=checked(converters.container),
    metavar="NAME",
    help="the container of podman or Docker in which the service runs",
)
_PLUGINS = ("none", "nginx", "haproxy", "database", "files")
_MOUNTS = {
    "nginx": "-v DIRECTORY:/etc/nginx/conf.d:z",
    "haproxy": "-v DIRECTORY:/etc/haproxy/conf.d:z, and HAProxy's option -f /etc/haproxy/conf.d",
}


def chosen(options: Mapping[str, Any]) -> Container | None:
    """Return the container of the option, or propose the only container that fits. Raises an AgentError."""
    plugin = options["plugin"]
    if options["container"]:
        if plugin not in _PLUGINS:
            raise click.UsageError(f"--container: expected one of the plugins {', '.join(_PLUGINS)}")
        return derived.named(options["container"])
    fitting = derived.fitting(plugin, options.get("target")) if plugin in _PLUGINS else []
    if len(fitting) == 1 and terminal.is_interactive() and not options["yes"]:
        is_meant = terminal.is_confirmed(f"Is the service the container {fitting[0].name}?")
        return fitting[0] if is_meant else None
    if fitting:
        choices = " or ".join(f"--container {each.name}" for each in fitting)
        warn(f"if the service runs in a container, add {choices}")
    return None


def target_for(container: Container, plugin: str, given: str | None) -> str:
    """Return the host's path of the target, which may be given as the container's. Raises ConfigError."""
    if given:
        is_of_host = container.inside(given) or derived.env_reader(container, given)
        return given if is_of_host else container.as_mounted(given) or given
    if found := derived.default_target(container, plugin):
        return found
    mount = _MOUNTS.get(plugin, "-v DIRECTORY:DIRECTORY:z or --env-file")
    raise ConfigError(
        f"the container {container.name} does not show which file it reads from this host: "
        f"name the file with --target, or create the container with {mount}"
    )


def fitted(sample: Sample, container: Container) -> Sample:
    """Return the sample for a service in this container."""
    settings = derived.settings(container, sample.plugin)
    reader = derived.env_reader(container, sample.target)
    if reader and sample.plugin in ("database", "files"):
        sample = sample.with_source(f"{sample.plugin}:env.j2")
        settings[f"plugins.{sample.plugin}.env_reader"] = reader
    return sample.with_settings(settings)
