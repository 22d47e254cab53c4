"""The command `make-mirror`."""

from __future__ import annotations

import signal
import threading
from dataclasses import replace
from typing import Any

import click

from etcd_client.client import Client
from etcd_client.copies.mirror import Mirror
from etcd_client.copies.takeover import Takeover
from etcd_client.ctl.commandline import ARGUMENTS, Failure
from etcd_client.ctl.formats import write
from etcd_client.ctl.hints import told
from etcd_client.ctl.interruption import interrupted_by
from etcd_client.ctl.settings import Settings, with_settings
from etcd_client.errors import EtcdError

_REPORT_S = 30.0
_SIGNALS = [getattr(signal, name) for name in ("SIGHUP", "SIGTERM") if hasattr(signal, name)]
"""Those that end a process without an exception. Windows has no SIGHUP."""
_FILE = click.Path(exists=True, dir_okay=False)
_OF_DESTINATION = (
    click.option("--dest-cert", type=_FILE, help="Client certificate for the destination."),
    click.option("--dest-key", type=_FILE, help="Key of that certificate."),
    click.option("--dest-cacert", type=_FILE, help="CA certificates for the destination."),
    click.option(
        "--dest-insecure-transport/--no-dest-insecure-transport",
        default=True,
        help="A destination without a scheme is http.",
    ),
    click.option("--dest-user", help="NAME[:PASSWORD] for the destination."),
    click.option("--dest-password", help="Password of --dest-user."),
)


def destination_options(command: Any) -> Any:
    """The options with which a command reaches a second cluster."""
    for option in reversed(_OF_DESTINATION):
        command = option(command)
    return command


def settings_of_destination(settings: Settings, destination: str | None, **given: Any) -> Settings:
    """given: the values of `destination_options`. Without a destination it is the source, where only the user
    can be another one."""
    user = {"user": given["dest_user"], "password": given["dest_password"], "token": None}
    if destination is None:
        return replace(settings, **user) if user["user"] else settings
    return replace(
        settings, endpoints=destination, ca_file=given["dest_cacert"], cert_file=given["dest_cert"],
        key_file=given["dest_key"], insecure_transport=given["dest_insecure_transport"], discovery_srv=None,
        **user,
    )  # fmt: skip


@click.command("make-mirror")
@click.argument("destination")
@click.option("--prefix", default="", help="Only keys with this prefix.")
@click.option("--rev", "revision", type=int, default=0, help="Only changes from this revision on.")
@click.option("--dest-prefix", default="", help="The prefix at the destination, instead of --prefix.")
@click.option("--no-dest-prefix", is_flag=True, help="Remove the prefix at the destination.")
@click.option("--max-txn-ops", type=click.IntRange(min=1), default=128, help="Changes in one transaction.")
@click.option(
    "--move",
    is_flag=True,
    help="Replace the source by a cluster that was restored from its snapshot: copy the later changes, with "
    "their revisions and leases; then make the source refuse changes, and end.",
)
@destination_options
@with_settings
def make_mirror(
    settings: Settings,
    /,
    *,
    destination: str,
    prefix: str,
    revision: int,
    dest_prefix: str,
    no_dest_prefix: bool,
    max_txn_ops: int,
    move: bool,
    **access: Any,
) -> None:
    """Copy the keys to another cluster, and follow their changes until interrupted.

    Prints the number of changes every 30 seconds. Waits for a cluster that does not respond. At its end the
    command prints the revision from which --rev continues.

    \b
    Examples:
      etcd-pyctl make-mirror http://10.0.1.1:2379
      etcd-pyctl make-mirror --prefix /app/ --dest-prefix /copy/app/ http://10.0.1.1:2379
      etcd-pyctl make-mirror --move http://10.0.1.1:2379
    """
    if move and (prefix or revision or dest_prefix or no_dest_prefix):
        raise Failure("--move copies everything: expected no --prefix, --rev or --dest-prefix", ARGUMENTS)
    if no_dest_prefix and dest_prefix:
        raise Failure("--dest-prefix and --no-dest-prefix exclude each other", ARGUMENTS)
    other = settings_of_destination(settings, destination, **access)
    ended = threading.Event()
    with settings.client(lasting=True) as source, other.client(lasting=True) as copy:
        if move:
            _move(source, copy, destination)
            return
        mirror = Mirror(
            source,
            copy,
            prefix=prefix,
            destination_prefix="" if no_dest_prefix else dest_prefix or prefix,
            revision=revision,
            most_operations=max_txn_ops,
            on_trouble=tell_trouble,
        )

        def report() -> None:
            while not ended.wait(_REPORT_S):
                write(f"{mirror.copied}\n")

        threading.Thread(target=report, daemon=True).start()
        try:
            mirror.run()
        finally:
            ended.set()
            if mirror.revision:
                click.echo(
                    f"copied up to revision {mirror.revision}: continue with --rev {mirror.revision + 1}",
                    err=True,
                )


def _move(source: Client, copy: Client, destination: str) -> None:
    takeover = Takeover(source, copy, on_trouble=tell_trouble)
    # After an exception the source accepts changes again. A signal that is ignored, as by nohup, stays so.
    with interrupted_by(number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN):
        takeover.run()
    write(
        f"{destination} has replaced the source at revision {takeover.revision}, after a pause of "
        f"{takeover.pause_s:.2f} s: let the clients use it\n"
    )


def tell_trouble(error: EtcdError) -> None:
    """Print an error whose end the command waits for."""
    click.echo(f"waiting: {told(error)}", err=True)
