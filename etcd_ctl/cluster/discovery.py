"""The command `discovery`: tokens for the first members of a new cluster."""

from __future__ import annotations

import click

from etcd_client.admin.discovery import new_token, new_url
from etcd_common.display.streams import write_lines
from etcd_ctl.settings import Settings, with_settings

SIZE = click.option(
    "--size", type=click.IntRange(min=1), default=3, show_default=True, help="Number of first members."
)


@click.group(short_help="Create tokens for new clusters.")
def discovery() -> None:
    """Tokens at which the first members of a new cluster find each other: new.

    \b
    Example:
      etcd-pyctl discovery new --size 3
    """


@discovery.command()
@SIZE
@click.option("--v2", "is_v2", is_flag=True, help="Print a URL for --discovery instead.")
@with_settings
def new(settings: Settings, *, size: int, is_v2: bool) -> None:
    """Create a token and print it, for --discovery-token. It is removed after a day without use.

    \b
    Examples:
      etcd-pyctl discovery new --size 3
      etcd-pyctl discovery new --size 5 --v2
    """
    with settings.client() as client:
        write_lines(new_url(client, size) if is_v2 else new_token(client, size))
