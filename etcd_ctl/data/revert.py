"""The command `revert`: a new change that undoes earlier ones. It reads their log, not the whole prefix."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from datetime import datetime

import click

from etcd_client import changelog
from etcd_client._tools.proposal_format import Proposal
from etcd_client.admin.permissions import Span
from etcd_client.changeset import KeyChange, plan, stored
from etcd_client.client import Client
from etcd_client.errors import Compacted, OutOfRange
from etcd_client.types import Event, EventKind, KeyValue
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_common.overrides import OF_VALUES, Override, override_options
from etcd_common.times import local_time
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.changes import FEWER_OR_IN_PARTS, require_one_transaction
from etcd_ctl.data.confirmation import IN_PARTS, PATCH, carry_out, plan_options, show_plan, show_values
from etcd_ctl.data.log import byline
from etcd_ctl.data.proposing import PROPOSE
from etcd_ctl.data.secrets import SHOW_SECRETS
from etcd_ctl.data.selection import EXACT, Selection, with_selection
from etcd_ctl.fleet.options import Delivery, with_delivery
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import PastTime, revision_for
from etcd_fleet.protocol.records import REVERT_NOTE

_OF_CHANGE = "of revision "
_NAMED = 20
"""Of the keys that are left as they are."""


@click.command(short_help="Undo changes of keys.")
@click.argument("prefix", default="", shell_complete=complete_key)
@click.option("--to", "target", metavar="REVISION|TIME", help="Undo all changes after this: 1200, 10m-ago.")
@click.option("--change", type=click.IntRange(2), metavar="REVISION", help="Undo this one change.")
@click.option("--skip-changed", is_flag=True, help="With --change: leave the keys that were changed since.")
@PATCH
@SHOW_SECRETS
@plan_options
@IN_PARTS
@PROPOSE
@override_options(*OF_VALUES, Override.RETRY)
@EXACT
@with_selection
@with_settings
@with_delivery
def revert(
    settings: Settings,
    *,
    delivery: Delivery,
    selection: Selection,
    target: str | None,
    change: int | None,
    skip_changed: bool,
    patch: bool,
    show_secrets: bool,
    dry_run: bool,
    yes: bool,
    note: str,
    propose: bool = False,
    in_parts: bool = False,
) -> None:
    """Undo changes below PREFIX, by a new change that can be reverted too.

    Shows the plan first. Nothing is changed if a key was changed after --change, or after the plan. Keys with
    a lease stay as they are, and so do internal keys unless PREFIX names them. Up to 1,500 changes are made
    in one transaction. Changes that do not fit into one are refused, unless you give --in-parts.

    With --change it may delete any number of keys, and restores every value that the hosts can still open.
    A value that was stopped comes back only with --retry, also with --to.

    \b
    Examples:
      etcd-pyctl revert /app/ --change 1204
      etcd-pyctl revert /app/ --to 10m-ago -p --dry-run
      etcd-pyctl revert /app/db --exact --to 'yesterday 18:00'
    """
    if (target is None) == (change is None):
        raise Failure("expected either --to or --change; `etcd-pyctl log` shows the revisions", ARGUMENTS)
    if target is not None and not selection.prefix:
        raise Failure("--to needs a PREFIX, such as /app/", ARGUMENTS)
    # One change is undone as a whole, with the schemas and secrets that it has declared.
    selection = replace(selection, include_declarations=change is not None)
    with settings.client(lasting=True) as client:
        spans = selection.readable_spans(settings, client, "; changes of other keys are not undone")
        if not spans:
            raise Failure("this user may read only internal keys here: name them, or give --include-internal")
        first = change or _revision(client, spans, target or "") + 1
        with waiting("reading the changes"):
            undone = _net_changes(client, spans, first, change or 0)
            present = stored(client, undone)
        if change and not undone:
            raise _not_changed(selection, change)
        if not change:
            selection.tell_left_out(client, "reverts them too")
        _leave_out(
            undone,
            [key for key, each in undone.items() if has_lease(each, present)],
            "has a lease, or had one",
        )
        if changed := [key for key, each in undone.items() if change and has_changed(each, present)]:
            if not skip_changed:
                raise _conflict(client, changed, first)
            _leave_out(undone, changed, "was changed since")
        wanted = {key: each.prev_kv.value for key, each in undone.items() if each.prev_kv}
        changes = plan({key: kv for key, kv in present.items() if key in undone}, wanted)
        delivery = replace(delivery.covering(undone), is_restore=bool(change))
        if not changes:
            echo("there is nothing to revert")
            delivery.after(client, (KeyChange(key, wanted.get(key)) for key in undone))
            return
        delivery.guard(client, changes, lambda: selection.permanent_keys(client))
        keys = {each.key for each in changes}
        with waiting("looking for stopped values"):
            delivery.refuse_stopped(client, _first_writes(client, spans, keys, first, change or 0))
        if not in_parts and not propose:
            require_one_transaction(client, changes, FEWER_OR_IN_PARTS)
        show_plan(changes)
        _name_other_authors(client, spans, keys, (first, change or 0), settings)
        if patch:
            show_values(client, changes, f"revision {first - 1}", show_secrets=show_secrets)
        if not note and (propose or changelog.records_authors(client)):
            note = REVERT_NOTE + (f"{_OF_CHANGE}{change}" if change else f"to revision {first - 1}")
        carry_out(
            client,
            changes,
            dry_run=dry_run,
            yes=yes,
            note=note,
            propose=propose,
            delivery=delivery,
            in_parts=in_parts,
        )


def is_revert_of_one_change(client: Client, proposal: Proposal) -> bool:
    """Whether a proposal (key changes that await approval) does nothing but revert one earlier write.

    `revert --change` puts the revision of that write into the proposal's note. The note alone is not trusted:
    the proposed keys and values are compared with the store's history.
    """
    number = proposal.note.removeprefix(REVERT_NOTE + _OF_CHANGE)
    if number == proposal.note or not number.isdecimal() or not 1 < int(number) < proposal.number:
        return False
    keys = [each.key for each in proposal.changes]
    with suppress(OutOfRange):  # The history is compacted.
        before, after = (stored(client, keys, revision=int(number) - back) for back in (1, 0))
        undoing = plan(after, {key: kv.value for key, kv in before.items()})
        return {(each.key, each.value) for each in undoing} == {
            (each.key, each.value) for each in proposal.changes
        }
    return False


def _name_other_authors(
    client: Client, spans: Sequence[Span], keys: Set[bytes], revisions: tuple[int, int], settings: Settings
) -> None:
    """Say which changes of other people are taken back. ``revisions``: the first and the last; 0 is now."""
    user, (first, last) = settings.user_name(), revisions
    if not user or not changelog.records_authors(client):
        return
    lines = [
        f"this takes back revision {each.revision} {byline(each)}"
        for each in changelog.log(client, spans, min_revision=first, max_revision=last, keys_only=True)
        if each.user not in ("", user) and any(event.kv.key in keys for event in each.events)
    ]
    _name_some(lines, len(lines))


def _revision(client: Client, spans: Sequence[Span], target: str) -> int:
    """The revision that --to names. A time that `log` shows includes its change."""
    if target.isascii() and target.isdigit():
        now = client.range(spans[0].key, count_only=True).revision
        if not 1 <= int(target) <= now:
            raise Failure(f"--to {target}: expected a revision from 1 to {now}, or a time", ARGUMENTS)
        return int(target)
    moment: datetime = PastTime().convert(target, None, None)
    with waiting("reading the times"):
        revision = revision_for(client, moment, spans, option="--to", by_log=True)
    echo(f"{local_time(moment)} is revision {revision} of these keys", err=True)
    return revision


def _not_changed(selection: Selection, revision: int) -> Failure:
    prefix = printable(selection.prefix)
    what = f"not changed {prefix}" if selection.exact else f"changed no key below {prefix or '/'}"
    internal = " (internal keys need --include-internal)" if selection.left_out else ""
    return Failure(f"revision {revision} has {what}{internal}; see `log`")


def _net_changes(client: Client, spans: Sequence[Span], first: int, last: int) -> dict[bytes, Event]:
    try:
        return changelog.net_changes(client, spans, first, last)
    except Compacted as error:
        advice = ": see `etcd-pyutl backup`" if changelog.records_authors(client) else ""
        raise Failure(f"{error.text}; older values are only in backups{advice}") from None


def _first_writes(
    client: Client, spans: Sequence[Span], keys: Set[bytes], first: int, last: int
) -> Iterable[Event]:
    """Return the event of the first write to each of ``keys`` between the revisions ``first`` and ``last``.

    ``spans`` are the key ranges whose history is read. If ``last`` is 0, it is read up to the present.
    """
    newest_first = changelog.log(client, spans, min_revision=first, max_revision=last)
    events = (each for change in newest_first for each in change.events if each.kv.key in keys)
    return {each.kv.key: each for each in events}.values()


def has_lease(event: Event, present: Mapping[bytes, KeyValue]) -> bool:
    return any(kv and kv.lease for kv in (event.prev_kv, present.get(event.kv.key)))


def has_changed(event: Event, present: Mapping[bytes, KeyValue]) -> bool:
    """Whether the key of a past ``event`` now has a value that it had neither just before nor
    just after the event.

    ``present`` has the keys as they are in the store now.
    """
    now, before, after = present.get(event.kv.key), event.prev_kv, event.kv
    values = (after.value if event.kind is EventKind.PUT else None, before.value if before else None)
    return (now.value if now else None) not in values


def _leave_out(undone: dict[bytes, Event], keys: Sequence[bytes], reason: str) -> None:
    for key in keys:
        del undone[key]
    _name_some([f"{printable(key)} {reason}: it is not reverted" for key in sorted(keys)], len(keys))


def _conflict(client: Client, keys: Sequence[bytes], revision: int) -> Failure:
    spans = [Span(key) for key in sorted(keys)[:_NAMED]]
    last: dict[bytes, changelog.Change] = {}
    for change in changelog.log(client, spans, min_revision=revision + 1, keys_only=True):
        last = {event.kv.key: change for event in change.events} | last
    _name_some(
        (
            f"{printable(key)} was changed at revision {each.revision} {byline(each)}"
            for key, each in sorted(last.items())
        ),
        len(keys),
    )
    return Failure(
        f"{len(keys)} of the keys were changed after revision {revision}; nothing was changed; "
        f"--skip-changed reverts the others, --to {revision - 1} also the later changes"
    )


def _name_some(lines: Iterable[str], count: int) -> None:
    if count:
        more = [f"and {count - _NAMED} more"] if count > _NAMED else []
        echo(*list(lines)[:_NAMED], *more, err=True)
