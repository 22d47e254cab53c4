"""`etcd-pyutl reset-root-password`."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from etcd_common.display.streams import ask_password, echo
from etcd_common.textfiles import TextError, password_of
from etcd_server.utl.options import common_options

BCRYPT_COST = 10
"""The default of the server's --bcrypt-cost."""


@click.command(name="reset-root-password")
@click.option(
    "--data-dir", required=True, type=click.Path(path_type=Path), help="the data directory of any one member"
)
@click.option("--v2", "is_v2", is_flag=True, help="for the user root of the v2 API")
@common_options
def reset_root_password(data_dir: Path, is_v2: bool) -> None:
    """Give the user root a new password, without the old one.

    It asks for the password, or reads it from standard input. The whole cluster gets it when this member is
    started the next time and has a quorum. The other members keep running.

    \b
    Example:
      etcd-pyutl reset-root-password --data-dir /var/lib/etcd-py
    """
    from etcd_server.services.access.passwords import MAX_PASSWORD_BYTES, perform
    from etcd_server.services.turn.events import PasswordWork
    from etcd_server.storage.directory import root_password

    try:
        line = None if sys.stdin.isatty() else sys.stdin.buffer.readline().decode(errors="surrogateescape")
        password = (ask_password("root") if line is None else password_of(line)).encode()
    except TextError as error:
        raise click.UsageError(f"the password on standard input: {error.reason}") from None
    if not 0 < len(password) <= MAX_PASSWORD_BYTES:
        raise click.UsageError(f"the password has {len(password)} bytes: expected 1 to {MAX_PASSWORD_BYTES}")
    password_hash = perform(PasswordWork(0, password, "", BCRYPT_COST))
    root_password.write(data_dir, root_password.Reset(is_v2, str(password_hash)))
    echo(f"{data_dir}: start or restart this member; it logs when root has the new password", err=True)
