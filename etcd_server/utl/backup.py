"""`etcd-pyutl backup`: works on the archive that a server writes with `--archive-dir`, or on its data."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from etcd_common.display.streams import echo
from etcd_common.times import TimeError, parse_time
from etcd_server.utl.options import LOCK_TIMEOUT_S, member_options, new_member

if TYPE_CHECKING:
    from etcd_server.storage.encryption import DataKey

POLL_S = 0.2
NO_ROOM_S = 12.0
"""For so long a full device is waited for. The server tries twice within that time."""
DAY_MS = 24 * 3600 * 1000


class Moment(click.ParamType[int]):
    """A time as etcd-pyctl reads it, in milliseconds since 1970."""

    name = "time"

    def convert(self, value: Any, parameter: click.Parameter | None, context: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            return round(parse_time(value, datetime.now()).timestamp() * 1_000_000) // 1000
        except TimeError as error:
            self.fail(str(error), parameter, context)


def _named(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """The path of an archive. The timer's unit gives an empty one if the server has no archive."""
    if not value:
        raise click.BadParameter("expected the directory of --archive-dir; is ETCD_ARCHIVE_DIR set?")
    return value


def _read_key(context: click.Context, parameter: click.Parameter, path: str | None) -> DataKey | None:
    """The key in this file; None without one. Raises WrongKey."""
    if not path or context.resilient_parsing:
        return None
    from etcd_server.storage.encryption import DataKey, check_available

    check_available()
    return DataKey.read(path)


archive_argument = click.argument("archive", type=click.Path(), callback=_named)
archive_key_option = click.option(
    "--archive-key-file",
    "archive_key",
    envvar="ETCD_ARCHIVE_KEY_FILE",
    metavar="FILE",
    callback=_read_key,
    help="the key of the archive, if it is encrypted",
)


@click.group()
def backup() -> None:
    """Restore the state of any second from the archive that a server writes (--archive-dir), or copy it."""


@backup.command()
@archive_argument
@click.option("--keep-days", type=click.IntRange(min=1), help="then remove what only older states need")
@click.option("--timeout", "limit_s", default=3600, show_default=True, help="how long to wait, in seconds")
@archive_key_option
def create(archive: str, keep_days: int | None, limit_s: int, archive_key: DataKey | None) -> None:
    """Have the server add a base copy to its archive, and wait until it is complete.

    A restore then has fewer changes to apply, and older copies can be removed. Nothing is
    removed that a later state needs because a newer copy is damaged. If the device may have
    no room for the copy, --keep-days also prunes before.

    \b
    Example:
      etcd-pyutl backup create /var/backups/etcd-py --keep-days 30
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.archive import inspecting
    from etcd_server.storage.archive import folder
    from etcd_server.storage.archive.survey import Survey
    from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM

    Survey(archive, archive_key)  # A wrong key is reported at once, and not after the wait.
    if keep_days is not None and _lacks_room(archive, growth=2):
        _prune(archive, keep_days, archive_key)
    OPERATING_SYSTEM.write_synced(f"{archive}/{folder.REQUEST}", b"")
    with waiting("the server is writing a base copy"):
        _wait_for_copy(archive, limit_s)
    with inspecting(archive, archive_key) as inspection:
        copies = inspection.survey.bases
        if not copies:
            raise click.ClickException(f"{archive}: the base copy was removed")
        made = copies[-1]
        if not inspection.is_usable(made):
            raise click.ClickException(f"{made.path}: {made.damage or made.dispute}; nothing was removed")
        echo(f"{made.path}: revision {made.base.revision}, {folder.shown(made.base.time_ms)}")
        if keep_days is not None:
            removed = inspection.prune(keep_days * DAY_MS, int(time.time() * 1000))
            echo(f"{len(removed)} old files removed")


def _wait_for_copy(archive: str, limit_s: int) -> None:
    """Wait until the server has removed the request for a base copy. Raises ClickException."""
    from etcd_common.display.sizes import size
    from etcd_server.storage.archive import folder

    began_s = had_room_s = time.monotonic()
    while os.path.exists(f"{archive}/{folder.REQUEST}"):
        now_s = time.monotonic()
        if os.path.exists(f"{archive}/{folder.UNFINISHED_BASE}") or not _lacks_room(archive, growth=1):
            had_room_s = now_s
        if now_s - had_room_s >= NO_ROOM_S:
            raise click.ClickException(
                f"{archive}: no space for a base copy: {size(shutil.disk_usage(archive).free)} are free, and "
                f"a copy must leave {size(folder.LEFT_BYTES)}; free some, or run `etcd-pyutl backup prune`"
            )
        if now_s - began_s >= limit_s:
            raise click.ClickException(
                f"{archive}: no base copy in {limit_s} s; does a server write there? "
                "If the device is full, `etcd-pyutl backup prune` makes room"
            )
        time.sleep(POLL_S)


def _lacks_room(archive: str, *, growth: int) -> bool:
    """Whether the device could not take a base copy that is so many times as large as the last one."""
    from etcd_server.storage.archive import folder

    last_bytes = sum(os.path.getsize(base.path) for base in folder.bases(archive)[-1:])
    return shutil.disk_usage(archive).free < growth * last_bytes + folder.LEFT_BYTES


@backup.command()
@archive_argument
@click.option("--keep-days", type=click.IntRange(min=1), required=True, help="the retention")
@archive_key_option
def prune(archive: str, keep_days: int, archive_key: DataKey | None) -> None:
    """Remove what only older states need. It needs neither free space nor a server.

    \b
    Example:
      etcd-pyutl backup prune /var/backups/etcd-py --keep-days 7
    """
    _prune(archive, keep_days, archive_key)


def _prune(archive: str, keep_days: int, archive_key: DataKey | None) -> None:
    from etcd_server.interchange.archive import inspecting

    with inspecting(archive, archive_key) as inspection:
        removed = inspection.prune(keep_days * DAY_MS, int(time.time() * 1000), has_new_base=False)
    echo(f"{len(removed)} old files removed")


@backup.command()
@archive_argument
@click.argument("result")
def report(archive: str, result: str) -> None:
    """Tell the server how the daily job has ended, for its metrics and for `doctor`.

    RESULT is "success"; any other word is a failure. etcd-py-backup.service runs this.
    """
    from etcd_server.storage.archive.folder import JOB_FAILED
    from etcd_server.storage.directory.filesystem import OPERATING_SYSTEM

    if result == "success":
        OPERATING_SYSTEM.remove(f"{archive}/{JOB_FAILED}")
    else:  # The file is empty, so that a full device takes it.
        OPERATING_SYSTEM.write_synced(f"{archive}/{JOB_FAILED}", b"")
    OPERATING_SYSTEM.sync_directory(archive)


@backup.command(name="list")
@archive_argument
@archive_key_option
def list_copies(archive: str, archive_key: DataKey | None) -> None:
    """List the base copies with their times, revisions and sizes.

    It warns of files that are missing or not of this archive. Only `verify` reads everything.
    """
    from etcd_common.display.sizes import size
    from etcd_server.storage.archive.folder import shown
    from etcd_server.storage.archive.survey import Survey

    survey = Survey(archive, archive_key)
    for base in (file.base for file in survey.bases):
        size_text = size(os.path.getsize(base.path))
        echo(f"{shown(base.time_ms)}  revision {base.revision}  {size_text}  {base.path}")
    _warn(survey.evident_problems())


@backup.command()
@archive_argument
@click.option("--allow-gaps", is_flag=True, help="accept changes that the server could not archive")
@archive_key_option
def verify(archive: str, allow_gaps: bool, archive_key: DataKey | None) -> None:
    """Read everything in an archive, and print which times can be restored.

    The exit status is 0 only if every state from the first base copy on can be restored, and no file
    is damaged, missing, doubled or of another history.
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.archive import check
    from etcd_server.storage.archive.folder import shown

    with waiting(f"reading {archive}"):
        found = check(archive, archive_key)
    for each in found.ranges:
        echo(f"complete from {shown(each.begin_ms)} (revision {each.revision}) until {shown(each.end_ms)}")
    _warn(found.notes)
    if found.problems or not found.has_latest or (found.losses and not allow_gaps):
        raise click.ClickException("; ".join([*found.problems, *(found.losses or ["no state is lost"])]))
    _warn(found.losses)


def _warn(texts: Iterable[str]) -> None:
    for text in texts:
        echo(f"Warning: {text}", err=True)


@backup.command()
@archive_argument
@click.option("--to-revision", type=click.IntRange(min=1), help="restore the state of this revision")
@click.option("--to-time", "time_ms", type=Moment(), help="restore the state of this time: 2h-ago, 10:00")
@click.option("--before-key-change", "key", help="restore the state before the last change of this key")
@click.option("--allow-earlier", is_flag=True, help="if that state is lost, restore the latest one before it")
@archive_key_option
@member_options
def restore(
    archive: str,
    to_revision: int | None,
    time_ms: int | None,
    key: str | None,
    allow_earlier: bool,
    archive_key: DataKey | None,
    **member: Any,
) -> None:
    """Make the data directory of a new member from an archive, as of any time.

    Without one of the first three options, the latest state is restored. With --to-time,
    --before-key-change counts only changes until then. The rest is as for `snapshot restore`.

    \b
    Examples:
      etcd-pyutl backup restore /var/backups/etcd-py --to-time 2026-07-01T12:00:00Z --data-dir new
      etcd-pyutl backup restore /var/backups/etcd-py --before-key-change /app/config --data-dir new
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.archive import rebuild
    from etcd_server.storage.archive.folder import shown

    if to_revision is not None and (time_ms is not None or key is not None):
        raise click.UsageError("--to-revision cannot be combined with --to-time or --before-key-change")
    if key == "":
        raise click.UsageError("--before-key-change: expected a key")
    with new_member(member, is_unique=True) as state:
        with waiting(f"reading {archive}"):
            rebuilt = rebuild(
                archive,
                state,
                revision=to_revision,
                time_ms=time_ms,
                before_key=None if key is None else os.fsencode(key),
                allow_earlier=allow_earlier,
                archive_key=archive_key,
            )
        _warn(rebuilt.problems)
        if rebuilt.is_earlier:
            _warn(["this is the latest state within reach; the one that was asked for can be later"])
        echo(f"{archive}: revision {rebuilt.revision}, {shown(rebuilt.time_ms)}")
    if archive_key is not None:
        _warn(["the new data directory is not encrypted; run `etcd-py rekey` before its first start"])


@backup.command()
@archive_argument
@click.option(
    "--archive-key-file", "key", metavar="FILE", callback=_read_key, help="the present key, if it has one"
)
@click.option("--new-archive-key-file", "new_key", metavar="FILE", callback=_read_key, help="the new key")
@click.option("--decrypt", is_flag=True, help="write the archive without encryption")
def rekey(archive: str, key: DataKey | None, new_key: DataKey | None, decrypt: bool) -> None:
    """Encrypt an archive that no server writes to, change its key, or decrypt it.

    It keeps all states, and needs free space for a copy. If it is interrupted, run it again.

    \b
    Example:
      etcd-pyutl backup rekey /var/backups/etcd-py --new-archive-key-file /etc/etcd-py/archive.key
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange import archive_rekey
    from etcd_server.storage.archive.folder import LOCK

    if (new_key is None) != decrypt:
        raise click.UsageError("expected either --new-archive-key-file or --decrypt")
    with os.fdopen(_lock(archive)), waiting(f"writing {archive} anew"):
        archive_rekey.give_to_owner(archive, f"{archive}/{LOCK}")
        is_changed = archive_rekey.rekey(archive, key, new_key)
    now = "not encrypted" if decrypt else "encrypted with the new key"
    echo(f"{archive}: the archive is {now}{'' if is_changed else ' already'}")


def _lock(archive: str) -> int:
    """Return the lock of the archive. A server that has another key takes it for a moment at each attempt."""
    from etcd_server.storage.archive.owner import lock
    from etcd_server.storage.errors import DirectoryInUse

    end_s = time.monotonic() + LOCK_TIMEOUT_S
    while True:
        try:
            return lock(archive)
        except DirectoryInUse as error:
            if time.monotonic() > end_s:
                raise click.ClickException(f"{archive}: a server writes there; stop it first") from error
            time.sleep(POLL_S)


@backup.command()
@click.argument("source", type=click.Path(path_type=Path))
@click.option("--data-key-file", default="", help="the key of SOURCE, if it is encrypted; needs --decrypt")
@click.option(
    "--decrypt", is_flag=True, help="accept that the copy is not encrypted; `etcd-py rekey` encrypts it"
)
@member_options
def copy(source: Path, data_key_file: str, decrypt: bool, **member: Any) -> None:
    """Make the data directory of a new member from that of another one, which may be running.

    It needs no archive. The rest is as for `snapshot restore`.

    \b
    Example:
      etcd-pyutl backup copy /var/lib/etcd-py --data-dir /backup/etcd-py
    """
    from etcd_common.display.progress import waiting
    from etcd_server.interchange.member import copy_state
    from etcd_server.storage.encryption import DataKey

    if bool(data_key_file) != decrypt:
        raise click.UsageError(
            "--data-key-file and --decrypt must be given together: the copy is not encrypted"
        )
    with new_member(member) as state, waiting(f"reading {source}"):
        copy_state(source, state, DataKey.read(data_key_file) if data_key_file else None)
