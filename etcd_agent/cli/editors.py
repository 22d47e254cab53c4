"""``schema`` and ``completion``: what editors and shells need to know about the agent."""

from __future__ import annotations

import json
import os
from functools import partial

import click

from etcd_agent.cli.support import COMPLETE
from etcd_agent.config import json_schema
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.settings import PluginsConfig, Resource
from etcd_common.completion import script

_KINDS = {"conf.d": "resource", "services.d": "service"}
"""The kind of the files in a folder."""


def schema_of(kind: str) -> json_schema.Schema:
    """The JSON Schema of a kind in ``json_schema.FILES``, with the settings of the installed plugins."""
    plugins = PluginSet(PluginsConfig(dir=os.devnull))

    def check_settings(name: str) -> None:
        resource = Resource(name, "", "", (), (), plugins={name: {}})
        plugins.veto("agent_check_settings", resource=resource)

    return json_schema.of_file(
        kind, {name: partial(check_settings, name) for name in sorted(plugins.names())}
    )


@click.command()
@click.argument("file", shell_complete=lambda *_: [f"{kind}.toml" for kind in json_schema.FILES])
def schema(file: str) -> None:
    """Print the JSON Schema of a configuration file, for editors.

    FILE is agent.toml, resource.toml, service.toml, or a path below conf.d or services.d. The schemas include
    the settings of the installed plugins. The package has them in /usr/share/etcd-py-agent/schemas; editors
    with taplo or tombi find one by a first line "#:schema PATH".

    \b
    Examples:
      etcd-py-agent schema agent.toml > agent.json
      etcd-py-agent schema conf.d/nginx.toml > resource.json
    """
    folders = [_KINDS[part] for part in file.split("/") if part in _KINDS]
    kind = folders[-1] if folders else os.path.basename(file).removesuffix(".toml")
    if kind not in json_schema.FILES:
        known = ", ".join(f"{each}.toml" for each in json_schema.FILES)
        raise click.BadParameter(f"expected one of {known}, not {file!r}", param_hint="FILE")
    click.echo(json.dumps(schema_of(kind), indent=1))


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish", "powershell"]))
def completion(shell: str) -> None:
    """Print the completion script of a shell.

    It completes commands, options, and the names and keys of the resources.

    \b
    Examples:
      source <(etcd-py-agent completion bash)
      etcd-py-agent completion fish > ~/.config/fish/completions/etcd-py-agent.fish
    """
    click.echo(script(shell, COMPLETE))
