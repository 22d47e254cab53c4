"""The command ``etcd-py-agent`` within the process of a test."""

from __future__ import annotations

from typing import cast

import click
from click.testing import CliRunner

from etcd_agent.cli import main as cli


def run(*arguments: str, answers: str = "") -> tuple[int, str, str]:
    """Run the command in this process: exit status, output, error output."""
    result = CliRunner().invoke(cast(click.Command, _Main()), list(arguments), input=answers)
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception  # it would have reached the user as a traceback
    return result.exit_code, result.stdout, result.stderr


class _Main:
    """The interface that CliRunner needs for ``cli.main``, which converts errors to lines and exit
    statuses."""

    name = "etcd-py-agent"

    def main(self, args: list[str], prog_name: str, **extra: object) -> None:
        cli.main(args)
