"""The command `migrate`."""

from __future__ import annotations

import threading
from typing import Any

import click

from etcd_client.copies.migrate import ToV2, ToV3
from etcd_common.display.streams import echo
from etcd_ctl.commandline import Failure
from etcd_ctl.data.mirror import destination_options, settings_of_destination, tell_trouble
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings

_REPORT_S = 2.0


@click.command(short_help="Copy the keys of the v2 API to v3.")
@click.argument("destination", required=False)
@click.option("--from-v3", is_flag=True, help="The reverse: copy keys of v3 into the tree of the v2 API.")
@click.option("--prefix", default="/", help="Only the keys below this directory.")
@click.option("--dest-prefix", help="The directory at the destination, instead of --prefix.")
@click.option("--once", is_flag=True, help="End after the present keys have been copied.")
@click.option("--prune", is_flag=True, help="Delete keys in that directory that the source does not have.")
@destination_options
@with_settings
def migrate(
    settings: Settings, /, *, destination: str | None, from_v3: bool, prefix: str, dest_prefix: str | None,
    once: bool, prune: bool, **access: Any,
) -> None:  # fmt: skip
    """Copy the keys of the v2 API to v3, and follow their changes until interrupted.

    A TTL becomes a lease. DESTINATION is another cluster; by default the keys stay in the same one. Prints
    its progress every two seconds while keys change. Waits for a cluster that does not respond.

    \b
    Examples:
      etcd-pyctl migrate
      etcd-pyctl migrate --prefix /app --dest-prefix /old/app --once http://10.0.1.1:2379
      etcd-pyctl migrate --from-v3 --prefix /app
    """
    other = settings_of_destination(settings, destination, **access)
    with settings.client(lasting=True) as source, other.client(lasting=True) as copy:
        migration = (ToV2 if from_v3 else ToV3)(
            source,
            copy,
            prefix=prefix,
            destination_prefix=dest_prefix,
            prune=prune,
            on_trouble=tell_trouble,
            on_skip=lambda key, reason: echo(f"skipped {key}: {reason}", err=True),
        )
        ended = threading.Event()
        reporter = threading.Thread(target=_report, args=(migration, ended), daemon=True)
        reporter.start()
        try:
            migration.run(once=once)
        finally:
            ended.set()
            reporter.join()
    if migration.skipped:
        raise Failure(f"keys that the v2 API cannot have were not copied: {migration.skipped}")


def _report(migration: ToV2 | ToV3, ended: threading.Event) -> None:
    """Print the progress whenever it has changed, and at the end."""
    unit = "revision" if isinstance(migration, ToV2) else "index"
    shown, is_last = (0, 0, 0, 0), False
    while not is_last:
        is_last = ended.wait(_REPORT_S)
        now = migration.position, migration.written, migration.deleted, migration.skipped
        if now != shown:
            position, written, deleted, skipped = shown = now
            state = f"copied up to {unit} {position}" if position else "copying"
            write(f"{state}: {written} written, {deleted} deleted, {skipped} skipped\n")
