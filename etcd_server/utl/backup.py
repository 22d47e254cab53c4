"""`etcd-pyutl backup`: works on the archive that a server writes with `--archive-dir`, or on its data."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from etcd_server.utl.options import check_bump, make_member, member_options

POLL_S = 0.2
DAY_MS = 24 * 3600 * 1000


class Moment(click.ParamType[int]):
    """A time such as 2026-07-01T12:00:00Z, in milliseconds since 1970; without a zone it is a local time."""

    name = "time"

    def convert(self, value: Any, parameter: click.Parameter | None, context: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            return int(datetime.fromisoformat(value).timestamp() * 1000)
        except ValueError:
            self.fail(f"{value!r}: expected a time such as 2026-07-01T12:00:00Z", parameter, context)


def _named(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """The path of an archive. The timer's unit gives an empty one if the server has no archive."""
    if not value:
        raise click.BadParameter("expected the directory of --archive-dir; is ETCD_ARCHIVE_DIR set?")
    return value


archive_argument = click.argument("archive", type=click.Path(), callback=_named)


@click.group()
def backup() -> None:
    """Restore the state of any second from the archive that a server writes (--archive-dir), or copy it."""


@backup.command()
@archive_argument
@click.option("--keep-days", type=click.IntRange(min=1), help="then remove what only older states need")
@click.option("--timeout", "limit_s", default=3600, show_default=True, help="how long to wait, in seconds")
def create(archive: str, keep_days: int | None, limit_s: int) -> None:
    """Have the server add a base copy to its archive, and wait until it is complete.

    A restore then has fewer changes to apply, and older copies can be removed.

    \b
    Example:
      etcd-pyutl backup create /var/backups/etcd-py --keep-days 30
    """
    from etcd_client.ctl.progress import waiting
    from etcd_server.storage.archive import folder
    from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM

    request = f"{archive}/{folder.REQUEST}"
    OPERATING_SYSTEM.write_synced(request, b"")
    end_s = time.monotonic() + limit_s
    with waiting("the server is writing a base copy"):
        while os.path.exists(request) and time.monotonic() < end_s:
            time.sleep(POLL_S)
    if os.path.exists(request):
        raise click.ClickException(f"{archive}: no base copy in {limit_s} s; does a server write there?")
    copies = folder.bases(archive)
    if not copies:
        raise click.ClickException(f"{archive}: the base copy was removed")
    made = copies[-1]
    click.echo(f"{made.path}: revision {made.revision}, {folder.shown(made.time_ms)}")
    if keep_days is not None:
        removed = folder.expire(archive, int(time.time() * 1000) - keep_days * DAY_MS)
        click.echo(f"{len(removed)} old files removed")


@backup.command(name="list")
@archive_argument
def list_copies(archive: str) -> None:
    """List the base copies with their times, revisions and sizes.

    Every state since the first one can be restored, unless `verify` reports a gap.
    """
    from etcd_client.ctl.formats.go import size
    from etcd_server.storage.archive import folder

    for base in folder.bases(archive):
        size_text = size(os.path.getsize(base.path))
        click.echo(f"{folder.shown(base.time_ms)}  revision {base.revision}  {size_text}  {base.path}")


@backup.command()
@archive_argument
def verify(archive: str) -> None:
    """Read everything in an archive, and print which times can be restored.

    The exit status is 1 if a base copy is damaged, or nothing can be restored.
    """
    from etcd_client.ctl.progress import waiting
    from etcd_server.interchange.archive import ranges
    from etcd_server.storage.archive import folder

    with waiting(f"reading {archive}"):
        found, problems = ranges(archive)
    for each in found:
        begin, end = folder.shown(each.begin_ms), folder.shown(each.end_ms)
        click.echo(f"complete from {begin} (revision {each.revision}) until {end}")
    if problems:
        raise click.ClickException("; ".join(problems))
    if not found:
        raise click.ClickException(f"{archive}: nothing can be restored: there is no base copy")


@backup.command()
@archive_argument
@click.option("--to-revision", type=click.IntRange(min=1), help="restore the state of this revision")
@click.option("--to-time", "time_ms", type=Moment(), help="restore the state of this time")
@click.option("--before-key-change", "key", help="restore the state before the last change of this key")
@member_options
def restore(
    archive: str, to_revision: int | None, time_ms: int | None, key: str | None, **member: Any
) -> None:
    """Make the data directory of a new member from an archive, as of any time.

    Without one of the first three options, the latest state is restored. With --to-time,
    --before-key-change counts only changes until then. The rest is as for `snapshot restore`.

    \b
    Examples:
      etcd-pyutl backup restore /var/backups/etcd-py --to-time 2026-07-01T12:00:00Z --data-dir new
      etcd-pyutl backup restore /var/backups/etcd-py --before-key-change /app/config --data-dir new
    """
    from etcd_client.ctl.progress import waiting
    from etcd_server.interchange.archive import last_change, rebuild
    from etcd_server.storage.archive.folder import shown

    if to_revision is not None and (time_ms is not None or key is not None):
        raise click.UsageError("--to-revision cannot be combined with --to-time or --before-key-change")
    with _new_member(member) as state:
        with waiting(f"reading {archive}"):
            if key is not None:
                to_revision = last_change(archive, state, key.encode(), time_ms) - 1
            rebuilt = rebuild(
                archive, state, revision=to_revision, time_ms=None if key is not None else time_ms
            )
        click.echo(f"{archive}: revision {rebuilt.revision}, {shown(rebuilt.time_ms)}")


@backup.command()
@click.argument("source", type=click.Path(path_type=Path))
@member_options
def copy(source: Path, **member: Any) -> None:
    """Make the data directory of a new member from that of another one, which may be running.

    It needs no archive. The rest is as for `snapshot restore`.

    \b
    Example:
      etcd-pyutl backup copy /var/lib/etcd-py --data-dir /backup/etcd-py
    """
    from etcd_client.ctl.progress import waiting
    from etcd_server.interchange.member import copy_state

    with _new_member(member) as state, waiting(f"reading {source}"):
        copy_state(source, state)


@contextmanager
def _new_member(member: dict[str, Any]) -> Iterator[str]:
    """The path for a temporary state.db, of which a member with these options is made at the end."""
    from etcd_client.ctl.progress import waiting
    from etcd_server.interchange import export
    from etcd_server.version import CLUSTER_VERSION

    check_bump(member["bump_revision"], member["mark_compacted"])
    data_dir = Path(member["data_dir"] or f"{member['name']}.etcd").absolute()
    if (data_dir / "state.db").exists():
        raise click.ClickException(f'data-dir "{data_dir}" not empty or could not be read')
    # Beside the data directory, where there is space for the state.
    with tempfile.TemporaryDirectory(prefix=".restore-", dir=data_dir.parent) as work:
        state, saved = f"{work}/state.db", Path(work, "snapshot.db")
        yield state
        with saved.open("w+b") as file, waiting("converting the state"):
            export.write(state, file, CLUSTER_VERSION)
        click.echo(make_member(saved, None, **member))
