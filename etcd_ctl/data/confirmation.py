"""What `apply` and `revert` do with their plan: show it, check it, ask, and make it or propose it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, TypeVar

import click

from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.compare import Compare
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo, styled
from etcd_ctl.commandline import confirm
from etcd_ctl.data.changes import FEWER_OR_IN_PARTS, make, too_large, transactions
from etcd_ctl.data.proposing import submit
from etcd_ctl.data.secrets import secrets_of
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.fleet.options import Delivery
from etcd_ctl.notes import NOTE, warn_of_lost_note

F = TypeVar("F", bound=Callable[..., Any])

COLOURS = {"+": "green", "~": "yellow", "-": "red"}
PATCH = click.option("-p", "--patch", is_flag=True, help="Show the values as a diff.")
IN_PARTS = click.option(
    "--in-parts",
    is_flag=True,
    help="Use several transactions if needed; hosts can then get only some changes.",
)
_DRY_RUN = click.option(
    "--dry-run", is_flag=True, help="Only show the changes, and check the server's limits."
)
_YES = click.option("--yes", is_flag=True, help="Do not ask before the changes are made.")


def plan_options(command: F) -> F:
    return _DRY_RUN(_YES(NOTE(command)))


def show_plan(changes: Sequence[KeyChange], changed_by_others: Collection[bytes] = ()) -> None:
    for change in changes:
        mark = "  (changed by someone else since the last apply)" if change.key in changed_by_others else ""
        echo(styled(f"{change}{mark}", fg=COLOURS[change.sign]))


def show_values(client: Client, changes: Sequence[KeyChange], source: str, *, show_secrets: bool) -> None:
    """Print a diff of each changed value. source: where the new values come from."""
    for lines in value_diffs(client, changes, source, show_secrets=show_secrets).values():
        echo_diff(lines)


def value_diffs(
    client: Client,
    changes: Sequence[KeyChange],
    source: str,
    *,
    show_secrets: bool,
) -> dict[bytes, list[str]]:
    """Return the lines of a diff for each changed key."""
    secrets = secrets_of(client, show_secrets)
    if not show_secrets:  # an export brings its declarations with it
        secrets = secrets.including({each.key: each.value for each in changes if each.value is not None})
    return {
        each.key: list(difference(each.key, (each.old_value, each.value), ("now", source), secrets))
        for each in changes
    }


def carry_out(
    client: Client,
    changes: Sequence[KeyChange],
    *,
    dry_run: bool,
    yes: bool,
    note: str,
    propose: bool,
    delivery: Delivery,
    on_made: Callable[[int], object] = lambda revision: None,
    conditions: Sequence[Compare] = (),
    in_parts: bool = False,
) -> None:
    """Check the changes, ask, and make or propose them. on_made: gets the revision; 0 for a proposal.

    Raises Failure. Reviewers often may only read, so in a dry run that is no failure.

    A proposal changes no key, so nobody is asked. Changes that need several transactions are refused
    without in_parts.
    """
    if propose:
        submit(delivery, client, changes, note, dry_run=dry_run, on_proposed=lambda: on_made(0))
        return
    permits = [] if dry_run else delivery.permits(client, changes)
    denials: list[bool] = []
    with waiting(f"checking {len(changes)} changes"):
        parts = transactions(
            client, [*permits, *changes], (lambda: denials.append(True)) if dry_run else None
        )
    if denials:
        echo("Warning: this user may not make all of these changes", err=True)
    elif len(parts) > 1 and not in_parts:
        raise too_large(changes, FEWER_OR_IN_PARTS)
    elif len(parts) > 1:
        echo(
            f"Warning: these changes need {len(parts)} transactions; agents can see a part of them", err=True
        )
    delivery.before(client, changes)
    if not dry_run:
        confirm(f"Make these {len(changes)} changes?", yes=yes)
        with waiting(f"making {len(changes)} changes"):
            revision = make(client, parts, note, conditions)
        echo(f"{len(changes)} changes made")
        on_made(revision)
        warn_of_lost_note(client, note)
        delivery.after(client, changes, revision)
