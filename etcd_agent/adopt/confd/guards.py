"""Gives converted resources the plugin of their service, and keeps their reloads out of the agent's unit."""

from __future__ import annotations

import os
import re
import tomllib
from dataclasses import replace

import tomli_w

from etcd_agent.adopt.confd.proposal import Proposal, private_path
from etcd_agent.adopt.draft import with_checks
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.config.toml_table import parse_toml
from etcd_agent.daemon.passes import builtin_plugins
from etcd_agent.errors import CheckError
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.settings import Resource
from etcd_agent.systemd.units import Unit

_PLUGINS = ("nginx", "haproxy")
_OUTSIDE = ("systemd-run", "--quiet", "--collect", "--service-type=oneshot", "--property=KillMode=process")


def with_guards(proposal: Proposal) -> tuple[Proposal, list[str]]:
    """Return the proposal with all guards, and lines about them. This sends requests to the sites."""
    files, lines = dict(proposal.files), []
    with proposal.loaded() as config:
        plugins = PluginSet(config.plugins, builtin_plugins())
        for resource in config.resources:
            name = os.path.relpath(resource.source, config.confdir)
            text = _with_reload_outside(proposal, resource, files[name])
            lines.append(resource.templates[0].dest)
            if text != files[name]:
                lines.append("  its reload command runs through systemd-run, outside the agent's unit")
            files[name], said = _with_plugin(plugins, resource, text)
            lines += (f"  {line}" for line in said)
    return replace(proposal, files=files), lines


def _with_plugin(plugins: PluginSet, resource: Resource, text: str) -> tuple[str, list[str]]:
    """Attach the plugin whose service reads the destination. Returns the file's text, and lines about it."""
    lines = ["no probe and no health check; add [health] to its resource"]
    # Without a reload command confd reloads nothing, and a plugin would.
    for plugin in _PLUGINS if resource.reload.configured else ():
        candidate = replace(resource, plugins={plugin: {}})
        try:
            found: Adoption | None = plugins.provide("agent_attach", resource=candidate)
        except CheckError as error:
            lines.append(f"{plugin}: {error}")
            continue
        if found is not None:
            tables = {"plugins": {plugin: dict(found.settings)}}
            text = _editable(text, resource.source).rstrip("\n") + "\n\n" + tomli_w.dumps(tables)
            return with_checks(text, found.health_checks) or text, [
                *found.moved,
                *(f"health check of upstream {check.upstream}: {check}" for check in found.health_checks),
                *(f"no health check of {reason}" for reason in found.unchecked),
            ]
    return text, lines


def _with_reload_outside(proposal: Proposal, resource: Resource, text: str) -> str:
    """Let systemd run the reload command, unless the command only talks to systemd.

    In the agent's unit, the command would lack confd's rights, and its daemons would end with the agent.
    """
    command = resource.reload.cmd
    if not proposal.place.is_packaged or not isinstance(command, str):
        return text
    if Unit.within(command, resource):
        return text
    words = [*_OUTSIDE, f"--property=TimeoutStartSec={resource.reload.timeout_s:g}"]
    if proposal.variables:
        # A copy of the resource also works on a host without that file, unless the command names a variable.
        optional = "-" if proposal.variables.keys().isdisjoint(re.findall(r"\w+", command)) else ""
        words.append(f"--property=EnvironmentFile={optional}{private_path(proposal.place, 'environment')}")
    words += ["/bin/sh", "-c", command.replace("$", "$$")]  # systemd would expand variables itself
    text = re.sub(r"(?im)^\s*(\[template\]|reload_cmd)", lambda name: name[0].lower(), text)
    return with_settings(_editable(text, resource.source), {"template.reload_cmd": words}, resource.source)


def _editable(text: str, path: str) -> str:
    """Return a resource file as valid TOML. confd accepts more, such as lists with two commas."""
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return tomli_w.dumps(dict(parse_toml(text, path).raw))
    return text
