"""The commands `history` and `diff`: what keys were before."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import TextIO

import click

from etcd_client.past import changes, times_of
from etcd_client.types import Event, EventKind, KeyValue, RangeResult, WatchBatch
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo, styled
from etcd_common.textfiles.differences import unified_diff
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.watch import message_of
from etcd_ctl.formats import show, write
from etcd_ctl.output import write_table
from etcd_ctl.security.audit import Author, authors_of
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import PastTime, revision_of

_TITLES = ("revision", "time", "user", "change", "version", "value")


@click.command()
@click.argument("key", shell_complete=complete_key)
@click.option(
    "--audit-log",
    type=click.File(encoding="utf-8", errors="replace"),
    help="Show a table with the users who made the changes. Each member has a log of its own clients.",
)
@with_settings
def history(settings: Settings, *, key: str, audit_log: TextIO | None) -> None:
    """Show every version of KEY since the last compaction, with its revision.

    `etcd-pyctl get KEY --rev REVISION` prints one of them as it is. The table has the times that a server of
    etcd-py has recorded.

    \b
    Examples:
      etcd-pyctl history /app/db
      etcd-pyctl history /app/db -w table
      etcd-pyctl history /app/db --audit-log /var/log/etcd-py/audit.log
    """
    is_table = settings.write_out == "table" or audit_log is not None
    with settings.client() as client, waiting("reading the history"):
        events = tuple(changes(client, key))
        times = times_of(client, [event.kv.mod_revision for event in events]) if is_table else []
    if is_table:
        authors = {} if audit_log is None else authors_of(audit_log, key)
        write_table(_TITLES, [row_of(*each, authors) for each in zip(events, times, strict=True)])
    elif settings.write_out == "simple":
        write("".join(f"{line}\n" for line in lines_of(events)))
    else:
        revision = events[-1].kv.mod_revision if events else 0
        show(settings, "Watch", message_of(WatchBatch(revision, events, 0)))


def row_of(event: Event, time: datetime | None, authors: Mapping[int, Author]) -> tuple[str, ...]:
    """A row under _TITLES. time: if it is not in the audit log."""
    kv = event.kv
    version = str(kv.version) if event.kind is EventKind.PUT else ""
    time, user = authors.get(kv.mod_revision, (time, ""))
    shown = "" if time is None else time.astimezone().strftime("%Y-%m-%d %H:%M:%S")
    return str(kv.mod_revision), shown, user, event.kind.value, version, printable(kv.value)


def lines_of(events: tuple[Event, ...]) -> Iterator[str]:
    """`REVISION PUT VALUE`, with the value in one line."""
    for event in events:
        value = f" {printable(event.kv.value)}" if event.kind is EventKind.PUT else ""
        yield f"{event.kv.mod_revision} {event.kind.value}{value}"


@click.command()
@click.argument("prefix", shell_complete=complete_key)
@click.option(
    "--rev", "revisions", type=int, multiple=True, help="Once or twice: from, and to (default: now)."
)
@click.option("--at", "moments", type=PastTime(), multiple=True, help="As --rev, with a time: 10m-ago.")
@with_settings
def diff(
    settings: Settings, *, prefix: str, revisions: tuple[int, ...], moments: tuple[datetime, ...]
) -> None:
    """Compare the keys below PREFIX at two revisions or times, or at one and now.

    \b
    Examples:
      etcd-pyctl diff --rev 1200 /app/
      etcd-pyctl diff --rev 1200 --rev 1300 /app/
      etcd-pyctl diff --at 10m-ago /app/
    """
    if len(revisions) + len(moments) not in (1, 2):
        raise Failure("expected --rev or --at, once or twice", ARGUMENTS)
    with settings.client() as client, waiting(f"reading {prefix}"):
        revisions += tuple(revision_of(client, moment) for moment in moments)
        old, new = (client.get_prefix(prefix, revision=revision) for revision in (*revisions, 0)[:2])
    for line in differences(old, new, revisions[0], revisions[1] if len(revisions) == 2 else new.revision):
        echo(styled(line, fg=_colour(line)))


def _colour(line: str) -> str | None:
    return {"+": "green", "-": "red", "@": "cyan"}.get(line[:1])


def differences(old: RangeResult, new: RangeResult, first: int, second: int) -> Iterator[str]:
    """The lines of a unified diff for each key that is not the same."""
    before, after = ({kv.key: kv for kv in found.kvs} for found in (old, new))
    for key in sorted(before.keys() | after.keys()):
        pair = before.get(key), after.get(key)
        if _value(pair[0]) != _value(pair[1]):
            names = [
                f"{printable(key)} (revision {revision})" if kv else "/dev/null"
                for kv, revision in zip(pair, (first, second), strict=True)
            ]
            yield from unified_diff(_lines(pair[0]), _lines(pair[1]), names[0], names[1], lineterm="")


def _value(kv: KeyValue | None) -> bytes | None:
    return None if kv is None else kv.value


def _lines(kv: KeyValue | None) -> list[str]:
    return [] if kv is None else [printable(line) for line in kv.value.split(b"\n")]
