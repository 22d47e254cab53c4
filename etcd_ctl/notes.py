"""The option `-m`: why a change is made."""

from __future__ import annotations

import click

from etcd_client.calls import check_note
from etcd_client.client import Client
from etcd_common.display.streams import echo


def _checked(context: click.Context, option: click.Parameter, note: str) -> str:
    """Validate the note before an editor is opened, or a plan is made."""
    check_note(note)
    return note


NOTE = click.option("-m", "--message", "note", default="", callback=_checked, help="Why: a note for `log`.")


def warn_of_lost_note(client: Client, note: str) -> None:
    """Warn if the store keeps no notes. This runs after a change, which no failure here may put in doubt."""
    if note:
        from etcd_client.changelog import note_warning  # most commands have no note

        if warning := note_warning(client, note):
            echo(warning, err=True)
