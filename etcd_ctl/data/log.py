"""The command `log`: who has changed what, when, and why."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import Any

import click

from etcd_client import changelog
from etcd_client._tools.secrets import Secrets
from etcd_client.admin.permissions import Span
from etcd_client.changelog import Change
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_client.past import oldest_revision, times_of
from etcd_client.types import Event, EventKind
from etcd_common.display import printable
from etcd_common.display.streams import echo, joined, styled
from etcd_common.times import local_time
from etcd_ctl.chronology import Period
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import COLOURS, PATCH
from etcd_ctl.data.last_apply import commits_by_revision
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.selection import EXACT, Selection, with_selection
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.formats import Unsupported
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import PastTime, revision_of


@click.command(short_help="Show who has changed which keys, and why.")
@click.argument("prefix", default="", shell_complete=complete_key)
@PATCH
@click.option("-n", "--limit", type=click.IntRange(1), help="At most so many changes.")
@click.option("--since", type=PastTime(), help="Only from this time on: 2h-ago, 2026-12-22T10:00:00Z.")
@click.option("--until", type=PastTime(), help="Only up to this time: 10:00, 'yesterday 18:00'.")
@click.option("--author", metavar="USER", help="Only the changes of this user.")
@SHOW_SECRETS
@EXACT
@with_selection
@with_settings
def log(
    settings: Settings,
    *,
    selection: Selection,
    patch: bool,
    limit: int | None,
    since: datetime | None,
    until: datetime | None,
    author: str | None,
    show_secrets: bool,
) -> None:
    """Show the changes below PREFIX since the last compaction, the newest first.

    Each has its revision, time, user, note and keys: + is a new key, ~ a put, - a deletion. The note of an
    `apply` names its commit of git. Keys that you may not read are left out, and internal keys unless PREFIX
    names them. With -w json each change is one line.

    \b
    Examples:
      etcd-pyctl log /app/ -n 10
      etcd-pyctl log /app/db --exact -p --since 2h-ago
    """
    if settings.write_out not in ("simple", "json"):
        raise Unsupported(settings.write_out)
    if since and until and since > until:
        raise Failure(f"--since {local_time(since)} is after --until {local_time(until)}", ARGUMENTS)
    with settings.client(lasting=True) as client:
        spans = selection.readable_spans(settings, client)
        secrets = secrets_of(client, show_secrets or not patch)
        period, first, last = Period(since, until, _warn), 0, 0
        commits: dict[int, str] = {}
        if not changelog.records_authors(client):
            commits = commits_by_revision(client, selection.prefix)
            if author:
                raise Failure("--author: this server records no users")
            _warn("this server records no time, user or note")
            period = Period(None, None, _warn)
            first = revision_of(client, since) + 1 if since else 0
            last = revision_of(client, until) if until else 0
        # A period is looked for in the whole log, but only its own values are needed.
        has_values = patch and not period.is_bounded
        changes = changelog.log(
            client, spans, min_revision=first, max_revision=last, keys_only=not has_values
        )
        changes = islice((each for each in period.select(changes) if author in (None, each.user)), limit)
        count = 0
        for found in _with_values(client, spans, changes) if patch and not has_values else changes:
            change = replace(found, note=found.note or commits.get(found.revision, ""))
            count += 1
            if settings.write_out == "json":
                write_json(_document(change, secrets if patch else None))
            else:
                _show(change, secrets if patch else None)
        if spans and count != limit and not (first or period.has_older):
            tell_reach(client, spans[0].key, since)


def _with_values(client: Client, spans: Sequence[Span], changes: Iterable[Change]) -> Iterator[Change]:
    """Reads the log a second time, from the first of the changes to the last."""
    whole = None
    for change in changes:
        whole = whole or changelog.log(client, spans, max_revision=change.revision)
        found = next((each for each in whole if each.revision == change.revision), None)
        if found is None:
            raise Failure(f"revision {change.revision} was compacted while the log was read")
        yield found


def tell_reach(client: Client, key: bytes, since: datetime | None = None) -> None:
    """Say where the history begins, if a compaction has removed changes (from `since` on).

    key: one that the user may read.
    """
    oldest = oldest_revision(client, key)
    if oldest == 1:
        return
    time = None
    with suppress(EtcdError):  # the revision alone is an answer too
        (time,) = times_of(client, [oldest])
    if not (time and since and time < since):
        when = f" ({local_time(time)})" if time else ""
        echo(f"The history begins after revision {oldest}{when}: older changes were compacted", err=True)


def _warn(text: str) -> None:
    echo(f"Warning: {text}", err=True)


def byline(change: Change) -> str:
    """Time, user and note, as far as they are known."""
    parts = (local_time(change.time) if change.time else "", change.user and f"by {change.user}")
    return " ".join(filter(None, parts)) + (f": {printable(change.note)}" if change.note else "")


def _sign(event: Event) -> str:
    return "-" if event.kind is EventKind.DELETE else "+" if event.is_create else "~"


def _values(event: Event) -> tuple[bytes | None, bytes | None]:
    before = event.prev_kv.value if event.prev_kv else None
    return before, event.kv.value if event.kind is EventKind.PUT else None


def _show(change: Change, secrets: Secrets | None) -> None:
    head = styled(f"revision {change.revision}", bold=True)
    keys = (
        styled(f"  {_sign(each)} {printable(each.kv.key)}", fg=COLOURS[_sign(each)]) for each in change.events
    )
    echo(joined("  ", filter(None, (head, byline(change)))), *keys)
    if secrets is not None:
        labels = f"revision {change.revision - 1}", f"revision {change.revision}"
        for event in change.events:
            echo_diff(difference(event.kv.key, _values(event), labels, secrets))


def _document(change: Change, secrets: Secrets | None) -> dict[str, Any]:
    def text(content: bytes) -> str:
        return content.decode("utf-8", "backslashreplace")

    def entry(event: Event) -> dict[str, str | None]:
        key = event.kv.key
        found: dict[str, str | None] = {"key": text(key), "change": _sign(event)}
        for name, value in zip(("before", "after"), _values(event), strict=True):
            if secrets is not None:
                found[name] = None if value is None else text(secrets.masked(key, value))
        return found

    time = change.time and change.time.isoformat()
    about = {"revision": change.revision, "time": time, "user": change.user, "note": change.note}
    return {**about, "keys": list(map(entry, change.events))}
