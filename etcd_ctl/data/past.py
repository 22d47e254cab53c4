"""The commands `history` and `diff`: what keys were before."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import TextIO

import click

from etcd_client import changelog
from etcd_client._tools.secrets import Secrets
from etcd_client.admin.permissions import Span
from etcd_client.client import Client
from etcd_client.past import changes, times_of
from etcd_client.types import Event, EventKind, RangeResult, WatchBatch, to_bytes
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.times import local_time
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.environments import show_differences, sides
from etcd_ctl.data.log import byline, tell_reach
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.selection import EXACT, Selection, with_selection
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.data.watch import message_of
from etcd_ctl.formats import Unsupported, show, write
from etcd_ctl.output import write_table
from etcd_ctl.security.audit import Author, authors_of
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import PastTime, chosen, revision_for

_TITLES = ("revision", "time", "user", "change", "version", "value")


@click.command(short_help="Show the versions of a key.")
@click.argument("key", shell_complete=complete_key)
@click.option(
    "--audit-log",
    type=click.File(encoding="utf-8", errors="replace"),
    help="Show a table, with users from this file: for changes that the store has no author of.",
)
@SHOW_SECRETS
@with_settings
def history(settings: Settings, *, key: str, audit_log: TextIO | None, show_secrets: bool = False) -> None:
    """Show every version of KEY since the last compaction, with its revision.

    `etcd-pyctl get KEY --rev REVISION` prints one of them as it is. The table, and the lines on a terminal,
    have the time, user and note that etcd-py has recorded.

    \b
    Examples:
      etcd-pyctl history /app/db
      etcd-pyctl history /app/db -w table
      etcd-pyctl history /app/db --audit-log /var/log/etcd-py/audit.log
    """
    is_table = settings.write_out == "table" or audit_log is not None
    is_simple = not is_table and settings.write_out == "simple"
    with settings.client() as client:
        with waiting("reading the history"):
            found = tuple(changes(client, key))
            events = _masked(found, secrets_of(client, show_secrets))
            times = times_of(client, [event.kv.mod_revision for event in events]) if is_table else []
            # Scripts read the plain lines.
            recorded = _recorded(client, key) if is_table or (is_simple and sys.stdout.isatty()) else {}
        # Also before a version 1: the key may have been deleted once.
        tell_reach(client, to_bytes(key))
    if is_table:
        authors = {} if audit_log is None else authors_of(audit_log, key)
        for number, made in recorded.items():
            # A user in the audit log says more than a change without one.
            if made.time and (made.user or number not in authors):
                authors[number] = (made.time, made.user)
        rows = [row_of(*each, authors) for each in zip(events, times, strict=True)]
        if any(notes := [each.note if (each := recorded.get(int(row[0]))) else "" for row in rows]):
            write_table((*_TITLES, "note"), [(*row, note) for row, note in zip(rows, notes, strict=True)])
        else:
            write_table(_TITLES, rows)
    elif is_simple:
        for event, line in zip(events, lines_of(events), strict=True):
            change = recorded.get(event.kv.mod_revision)
            write(f"{line}  # {byline(change)}\n" if change and change.time else f"{line}\n")
    else:
        revision = events[-1].kv.mod_revision if events else 0
        show(settings, "Watch", message_of(WatchBatch(revision, events, 0)))


def _masked(events: tuple[Event, ...], secrets: Secrets) -> tuple[Event, ...]:
    return tuple(
        replace(each, kv=replace(each.kv, value=secrets.masked(each.kv.key, each.kv.value)))
        for each in events
    )


def _recorded(client: Client, key: str) -> dict[int, changelog.Change]:
    if not changelog.records_authors(client):
        return {}
    return {each.revision: each for each in changelog.log(client, [Span(to_bytes(key))], keys_only=True)}


def row_of(event: Event, time: datetime | None, authors: Mapping[int, Author]) -> tuple[str, ...]:
    """A row under _TITLES. time: if it is not in the audit log."""
    kv = event.kv
    version = str(kv.version) if event.kind is EventKind.PUT else ""
    time, user = authors.get(kv.mod_revision, (time, ""))
    shown = "" if time is None else local_time(time)
    return str(kv.mod_revision), shown, user, event.kind.value, version, printable(kv.value)


def lines_of(events: tuple[Event, ...]) -> Iterator[str]:
    """`REVISION PUT VALUE`, with the value in one line."""
    for event in events:
        value = f" {printable(event.kv.value)}" if event.kind is EventKind.PUT else ""
        yield f"{event.kv.mod_revision} {event.kind.value}{value}"


@click.command(short_help="Compare two prefixes, or two points in time.")
@click.argument("prefix", shell_complete=complete_key)
@click.argument("other", required=False, shell_complete=complete_key)
@click.option(
    "--rev", "revisions", type=int, multiple=True, help="Once or twice: from, and to (default: now)."
)
@click.option("--at", "times_given", type=PastTime(), multiple=True, help="As --rev, with a time: 10m-ago.")
@SHOW_SECRETS
@EXACT
@with_selection
@with_settings
def diff(
    settings: Settings,
    *,
    selection: Selection,
    revisions: tuple[int, ...],
    times_given: tuple[datetime, ...],
    show_secrets: bool = False,
    other: str | None = None,
) -> None:
    """Compare the keys below PREFIX with those below OTHER, or with an earlier revision or time.

    The first one that is given is the old side. Internal keys are left out unless PREFIX names them.
    With OTHER, both prefixes are directories, and one --rev or --at applies to both.

    \b
    Examples:
      etcd-pyctl diff /shop/env/production/ /shop/env/staging/
      etcd-pyctl diff --rev 1200 /app/
      etcd-pyctl diff --rev 1200 --rev 1300 /app/
      etcd-pyctl diff --at 10m-ago /app/
    """
    if other is not None:
        if len(revisions) + len(times_given) > 1:
            raise Failure("with two prefixes, expected at most one --rev or --at", ARGUMENTS)
        if settings.write_out not in ("simple", "json"):
            raise Unsupported(settings.write_out)
        first, second = sides(selection, other)
        with settings.client() as client:
            revision = chosen(client, next(iter(revisions), 0), next(iter(times_given), None), first.spans)
            show_differences(
                client,
                first,
                second,
                revision,
                show_secrets=show_secrets,
                as_json=settings.write_out == "json",
            )
        return
    if len(revisions) + len(times_given) not in (1, 2):
        raise Failure("expected --rev or --at, once or twice, or a second prefix", ARGUMENTS)
    with settings.client() as client, waiting("reading the keys"):
        of_times = tuple(revision_for(client, moment, selection.spans) for moment in times_given)
        given = list(click.get_current_context().params)  # in the order of the command line
        is_time_first = given.index("times_given") < given.index("revisions")
        revisions = of_times + revisions if is_time_first else revisions + of_times
        old, new = (selection.values(client, revision) for revision in (*revisions, 0)[:2])
        secrets = secrets_of(client, show_secrets)
    echo_diff(
        differences(old, new, revisions[0], revisions[1] if len(revisions) == 2 else new.revision, secrets)
    )


def differences(
    old: RangeResult, new: RangeResult, first: int, second: int, secrets: Secrets
) -> Iterator[str]:
    """The lines of a unified diff for each key that is not the same."""
    before, after = ({kv.key: kv.value for kv in found.kvs} for found in (old, new))
    labels = f"revision {first}", f"revision {second}"
    for key in sorted(before.keys() | after.keys()):
        yield from difference(key, (before.get(key), after.get(key)), labels, secrets)
