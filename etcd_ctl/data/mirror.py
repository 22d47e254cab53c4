"""The command `make-mirror`."""

from __future__ import annotations

import os
import signal
import threading
from dataclasses import replace
from typing import Any

import click

from etcd_client.changeset import stored
from etcd_client.client import Client
from etcd_client.copies.mirror import Mirror
from etcd_client.copies.takeover import HistoryLost, Takeover
from etcd_client.errors import EtcdError, NoSpace, PermissionDenied, Unauthenticated, Unreachable, Unsupported
from etcd_client.types import to_bytes
from etcd_client.v2.keys import NotPermitted
from etcd_common.display import printable
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.data.keeper import Keeper
from etcd_ctl.faults import CERTIFICATE_FAULTS, fault_of
from etcd_ctl.formats import write
from etcd_ctl.hints import told
from etcd_ctl.interruption import interrupted_by
from etcd_ctl.settings import Settings, with_settings

_REPORT_S = 30.0
_V2_ADVICE = "copy them to v3 with `etcd-pyctl migrate --once`, or give --leave-v2"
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
    """The settings for a client of the destination.

    given: the values of `destination_options`. Without a destination it is the source, where only the user
    can be another one.
    """
    user = {"user": given["dest_user"], "password": given["dest_password"], "token": None}
    if destination is None:
        return replace(settings, **user) if user["user"] else settings
    return replace(
        settings, endpoints=destination, ca_file=given["dest_cacert"], cert_file=given["dest_cert"],
        key_file=given["dest_key"], insecure_transport=given["dest_insecure_transport"], discovery_srv=None,
        saved=None, **user,
    )  # fmt: skip


@click.command("make-mirror", short_help="Mirror keys to another cluster.")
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
    "their revisions and leases; then make the source refuse changes, and end. A background process keeps "
    "the leases alive until the source is stopped.",
)
@click.option("--wait", "waits", is_flag=True, help="With --move: keep the leases alive in the foreground.")
@click.option("--leave-v2", is_flag=True, help="With --move: also if keys of the v2 API are left behind.")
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
    waits: bool,
    leave_v2: bool = False,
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
    if (waits or leave_v2) and not move:
        raise Failure(f"{'--wait' if waits else '--leave-v2'} is only of use with --move", ARGUMENTS)
    settings = settings.with_password()
    other = settings_of_destination(settings, destination, **access).with_password()
    with settings.client(lasting=True) as source, other.client(lasting=True) as copy:

        def tell(error: EtcdError) -> None:
            _tell(f"waiting: {_told(error, copy)}")

        try:
            if move:
                if not leave_v2:
                    _refuse_loss_of_v2_keys(source, copy)
                takeover = Takeover(
                    source, copy, on_trouble=tell, on_notice=_tell, most_operations=max_txn_ops
                )
                _move(takeover, settings, other, waits=waits)
                return
            mirror = Mirror(
                source,
                copy,
                prefix=prefix,
                destination_prefix="" if no_dest_prefix else dest_prefix or prefix,
                revision=revision,
                most_operations=max_txn_ops,
                on_trouble=tell,
            )
            _mirror(mirror)
        except EtcdError as error:
            raise Failure(_told(error, copy)) from None


def _mirror(mirror: Mirror) -> None:
    ended = threading.Event()

    def report() -> None:
        while not ended.wait(_REPORT_S):
            write(f"{mirror.copied}\n")

    threading.Thread(target=report, daemon=True).start()
    try:
        mirror.run()
    finally:
        ended.set()
        if mirror.revision:
            _tell(f"copied up to revision {mirror.revision}: continue with --rev {mirror.revision + 1}")


def _refuse_loss_of_v2_keys(source: Client, copy: Client) -> None:
    """Raise Failure if moving from the cluster ``source`` to the cluster ``copy`` would lose keys
    of the v2 API.

    Only v3 keys are copied. A v2 key without a TTL would be lost unless the same key and value exist in the
    source's v3 API, or in the v2 API of ``copy``.
    """
    source.range(b"\0", count_only=True)  # A source that does not answer at all gets the usual advice.
    try:
        left = _lasting_v2_keys(source)
    except EtcdError as error:
        raise Failure(f"the source's keys of the v2 API cannot be read: {error}; {_V2_ADVICE}") from None
    if left:
        migrated = {key: kv.value for key, kv in stored(source, left).items()}
        present = _lasting_v2_keys(copy)
        left = {
            key: value for key, value in left.items() if value not in (migrated.get(key), present.get(key))
        }
    if left:
        keys = f"{counted(len(left), 'key')} of the v2 API, such as {printable(min(left))}"
        raise Failure(f"the move would leave behind {keys}; nothing has moved: {_V2_ADVICE}")


def _lasting_v2_keys(client: Client) -> dict[bytes, bytes]:
    """Return the keys of the v2 API that have no TTL; none if that API is off."""
    try:
        tree = client.keys_v2().tree("/", quorum=False).node
    except Unsupported:
        return {}
    except NotPermitted:
        # With users, etcd-py serves the v2 API only for a password. Its snapshots have those keys.
        if client.pages().fetch("GET", "/v2/auth/enable").document() == {"enabled": True}:
            raise
        return {}
    return {to_bytes(file.key): to_bytes(file.value) for file in tree.files() if not file.expiration}


def _move(takeover: Takeover, source: Settings, destination: Settings, *, waits: bool) -> None:
    # After an exception the source accepts changes again. A signal that is ignored, as by nohup, stays so.
    with interrupted_by(number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN):
        takeover.run()
        ids, keeper = takeover.kept_leases, None
        count = len(ids)
        try:
            # The first process of a container takes all others with it when it ends.
            keeper = Keeper(source, destination, ids) if count and not waits and os.getpid() != 1 else None
            write(
                f"{destination.endpoints} has replaced the source at revision {takeover.revision}, after a "
                f"pause of {takeover.pause_s:.2f} s: let the clients use it, and stop all members of the "
                "source\n"
            )
            if count:
                who = f"process {keeper.wait_until_ready()}" if keeper else "this command"
                write(
                    f"the source still confirms renewals of leases: {who} keeps its {count} "
                    f"{'lease' if count == 1 else 'leases'} alive at the destination until it is stopped\n"
                )
            if count and keeper is None:
                takeover.wait()
                write("the source is gone, or its leases have ended\n")
        except BaseException as error:
            if count and (keeper is None or isinstance(error, Failure)):
                _tell(
                    "the move is done, but its leases are no longer kept alive, so two clients can get one "
                    "lock: stop the source now, or run this command again"
                )
            raise


def _told(error: EtcdError, copy: Client) -> str:
    """As `told`, with the options that are meant for the destination if the error is from there."""
    if isinstance(error, HistoryLost):
        return str(error)
    if error.endpoint not in copy.endpoints:
        return told(error)
    if isinstance(error, Unauthenticated | PermissionDenied):
        return (
            f"destination: {error}; give --dest-user NAME[:PASSWORD] or --dest-cert of a user who may write"
        )
    if isinstance(error, NoSpace):
        return f"destination: {error}; raise its --quota-backend-bytes, then `etcd-pyctl alarm disarm` there"
    if isinstance(error, Unreachable) and fault_of(error) in CERTIFICATE_FAULTS:
        return f"destination: {error}; its files are given by --dest-cacert, --dest-cert and --dest-key"
    if "too many operations" in error.text:
        return f"destination: {error}; give the --max-txn-ops that its members have"
    return f"destination: {error}"


def _tell(text: str) -> None:
    echo(text, err=True)


def tell_trouble(error: EtcdError) -> None:
    """Print an error whose end the command waits for."""
    _tell(f"waiting: {told(error)}")
