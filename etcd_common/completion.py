"""The scripts by which shells complete a command, with one for PowerShell, which click does not have."""

from __future__ import annotations

import os
from typing import Any

import click
from click.shell_completion import CompletionItem, ShellComplete, add_completion_class, get_completion_class

_SCRIPT = """\
Register-ArgumentCompleter -Native -CommandName %(prog_name)s -ScriptBlock {
    param($word, $command, $position)
    $words = @($command.CommandElements | ForEach-Object { $_.ToString() })
    if ($word -eq '') { $words += '' }
    $env:COMP_WORDS = $words -join "`n"
    $env:%(complete_var)s = 'powershell_complete'
    try {
        & $words[0] | ForEach-Object {
            $value, $help = $_ -split "`t", 2
            [System.Management.Automation.CompletionResult]::new($value, $value, 'ParameterValue', $help)
        }
    } finally {
        Remove-Item Env:COMP_WORDS, Env:%(complete_var)s
    }
}
"""


class PowerShellComplete(ShellComplete):
    """The words arrive in COMP_WORDS, one in a line; the last one is incomplete."""

    name = "powershell"
    source_template = _SCRIPT

    def get_completion_args(self) -> tuple[list[str], str]:
        *words, incomplete = os.environ["COMP_WORDS"].split("\n")
        return words[1:], incomplete

    def format_completion(self, item: CompletionItem[Any]) -> str:
        return f"{item.value}\t{item.help or item.value}"


def register() -> None:
    """Make PowerShell known to click."""
    add_completion_class(PowerShellComplete)


def script(shell: str, variable: str) -> str:
    """The completion script of the running program. variable: by which the shell asks for completions."""
    register()
    root = click.get_current_context().find_root()
    made = get_completion_class(shell)
    assert made is not None
    return made(root.command, {}, root.command_path, variable).source()
