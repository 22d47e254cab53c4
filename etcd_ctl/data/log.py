"""The command `log`: who has changed what, when, and why."""

from __future__ import annotations

from datetime import datetime
from itertools import islice, takewhile
from typing import Any

import click

from etcd_client import changelog
from etcd_client.changelog import Change
from etcd_client.secrets import Secrets
from etcd_client.types import Event, EventKind
from etcd_common.display import printable
from etcd_common.display.streams import echo, joined, styled
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import COLOURS, PATCH
from etcd_ctl.data.readable import readable_spans
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.formats import Unsupported
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import PastTime, local_time, revision_of


@click.command()
@click.argument("prefix", default="", shell_complete=complete_key)
@PATCH
@click.option("-n", "--limit", type=click.IntRange(1), help="At most so many changes.")
@click.option("--since", type=PastTime(), help="Only from this time on: 2h-ago, 2026-12-22T10:00:00Z.")
@click.option("--author", metavar="USER", help="Only the changes of this user.")
@SHOW_SECRETS
@with_settings
def log(
    settings: Settings,
    *,
    prefix: str,
    patch: bool,
    limit: int | None,
    since: datetime | None,
    author: str | None,
    show_secrets: bool,
) -> None:
    """Show the changes below PREFIX since the last compaction, the newest first.

    Each has its revision, time, user, note and keys: + is a new key, ~ a put, - a deletion. Keys that you may
    not read are left out. With -w json each change is one line.

    \b
    Examples:
      etcd-pyctl log /app/ -n 10
      etcd-pyctl log /app/db -p --since 2h-ago
    """
    if settings.write_out not in ("simple", "json"):
        raise Unsupported(settings.write_out)
    with settings.client(lasting=True) as client:
        spans = readable_spans(settings, client, prefix)
        secrets = secrets_of(client, show_secrets or not patch)
        first = 0
        if not changelog.records_authors(client):
            echo("Warning: this server records no time, user or note; etcd-py 0.2.0 does", err=True)
            first = revision_of(client, since) + 1 if since else 0
        changes = changelog.log(client, spans, min_revision=first, keys_only=not patch)
        if since and not first:
            start = since.replace(microsecond=0)
            changes = takewhile(lambda each: each.time is not None and each.time >= start, changes)
        for change in islice((each for each in changes if author in (None, each.user)), limit):
            if settings.write_out == "json":
                write_json(_document(change, secrets if patch else None))
            else:
                _show(change, secrets if patch else None)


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
