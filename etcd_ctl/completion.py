"""The command `completion`, and the completion of keys."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import click

from etcd_common.display import safe_line
from etcd_ctl.settings import ignored_options, taken

_MOST_KEYS = 200
_LIMIT_S = 1.0


def complete_key(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[Any]:
    """The keys of the server that begin with what was typed, up to the next slash. None without a server."""
    from click.shell_completion import CompletionItem

    from etcd_client import ops
    from etcd_client.admin.gateway import call
    from etcd_client.errors import EtcdError, InputError

    request = ops.range_body(*ops.prefix_of(incomplete), keys_only=True, limit=_MOST_KEYS, serializable=True)
    try:
        settings = replace(taken(dict(context.params)), command_timeout_s=_LIMIT_S, dial_timeout_s=_LIMIT_S)
        with settings.client() as client:
            found = call(client, "Range", request)
    except (EtcdError, InputError, click.ClickException):
        return []
    return [CompletionItem(name) for name in steps(incomplete, [kv["key"] for kv in found["kvs"]])]


def steps(incomplete: str, keys: list[bytes]) -> list[str]:
    """The keys, each cut after the first slash that follows `incomplete`."""
    names = [key.decode("utf-8", "replace") for key in keys]
    cut = [name[: name.find("/", len(incomplete)) + 1] or name for name in names]
    # A shell would print a control character in its list, and take a line break for the end of a name.
    return [name for name in dict.fromkeys(cut) if safe_line(name) == name]


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish", "powershell"]))
@ignored_options
def completion(shell: str) -> None:
    """Print the completion script of a shell. It completes commands, options and the keys of the server.

    \b
    Examples:
      source <(etcd-pyctl completion bash)
      etcd-pyctl completion powershell | Out-String | Invoke-Expression
      etcd-pyctl completion fish > ~/.config/fish/completions/etcd-pyctl.fish
    """
    from etcd_common.completion import script

    click.echo(script(shell, "_ETCD_PYCTL_COMPLETE"))
