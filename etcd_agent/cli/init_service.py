"""``init --register``: the file that registers a resource's service, and the permission that it needs."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Mapping
from typing import Any

import click

from etcd_agent.config import converters
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.containers.container import Container
from etcd_agent.model.settings import AgentConfig, ServiceConfig
from etcd_agent.systemd import units

_SERVICE_FILE = """\
#:schema /usr/share/etcd-py-agent/schemas/service.json
# Registers this host's instance while its check passes. Written by `etcd-py-agent init`; you may edit it.
# All settings: /usr/share/doc/etcd-py-agent/docs/reference/agent-settings.md

[service]
#name = "app"
# Where the proxies reach it. %H is the host's ID, by default its name.
#address = "%H:8080"
# The agent drains the instance while it restarts this unit.
#unit = "app.service"

[check]
"""


def address(text: str) -> str:
    """Return the value of ``--register`` unchanged if it is a valid address, in which %H may stand for the
    host.

    Raises ValueError otherwise.
    """
    from etcd_client.registry import check_address  # slow to import

    check_address(text.replace("%H", "host"))
    return text


def service_text(options: Mapping[str, Any], container: Container | None, path: str) -> str:
    """Return the text of the configuration file that registers a service, built from the options of ``init``.

    The service is named after its unit or container. ``path`` is where the file will go. Raises UsageError.
    """
    unit = options["unit"] and units.full_name(options["unit"])
    if len(options["units"]) > 1 or not (unit or container):
        raise click.UsageError("with --register, expected one --reload: the unit of the service")
    full_name = container.name if container else unit.rpartition(".")[0]
    name, _, instance = full_name.partition("@")
    try:
        settings = {"service.name": converters.name(name), "service.address": options["register"]}
    except ValueError as error:
        raise click.UsageError(f"--register names the service after {full_name}: {error}") from None
    if unit:
        settings["service.unit"] = unit
    if instance:  # The host may run several instances of the template.
        settings["service.key"] = f"/services/{name}/%H-{instance}"
    if options["health_url"]:
        settings["check.http"] = options["health_url"]
    else:
        settings["check.tcp"] = options["register"]
    return with_settings(_SERVICE_FILE, settings, path)


def missing_permission(config: AgentConfig, service: ServiceConfig, command: str) -> str:
    """Return the error message, with its fix, for a host that lacks the permission to register a service.

    ``command`` is how this agent is invoked on the command line.
    """
    folder = f"{posixpath.dirname(service.key)}/"
    if config.rollout.group and config.credentials.is_from_invitation:
        grant = ["etcd-pyctl", "grant", config.rollout.group, "--read", folder, "--write", folder]
        remedy = f"as an administrator, run `{shlex.join(grant)}`"
    else:
        remedy = f"run the commands that `{command} roles` prints"
    return f"This host may not write {service.key}, so it cannot register {service.name}; {remedy}."
