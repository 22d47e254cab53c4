"""The commands `options` and `version`, which need no server."""

from __future__ import annotations

from importlib.metadata import version as version_of

import click

from etcd_ctl.settings import ignored_options

ETCDCTL_VERSION = "3.7.1"
"""The version of etcdctl whose commands this program has."""


@click.command()
@ignored_options
@click.pass_context
def options(context: click.Context) -> None:
    """Show the options that all commands have.

    \b
    Example:
      etcd-pyctl options
    """
    root = context.find_root()
    formatter = root.make_formatter()
    records = [parameter.get_help_record(root) for parameter in root.command.get_params(root)]
    formatter.write_text("The following options can be passed to any command:")
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_dl([record for record in records if record])
    click.echo(formatter.getvalue(), nl=False)


@click.command(short_help="Print the version.")
@ignored_options
def version() -> None:
    """Print the version of etcdctl whose commands this program has, and its own.

    \b
    Example:
      etcd-pyctl version
    """
    click.echo(f"etcdctl version: {ETCDCTL_VERSION}")
    click.echo(f"API version: {ETCDCTL_VERSION.rpartition('.')[0]}")
    click.echo(f"etcd-pyctl version: {version_of('etcd-py')}")
