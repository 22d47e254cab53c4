"""Prints click's scripts by which shells complete a command."""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class


def script(shell: str, variable: str) -> str:
    """The completion script of the running program. variable: by which the shell asks for completions."""
    root = click.get_current_context().find_root()
    made = get_completion_class(shell)
    assert made is not None
    return made(root.command, {}, root.command_path, variable).source()
