"""The command `edit`: change a value in an editor, without overwriting a change that happened meanwhile."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import click

from etcd_client import compare, ops
from etcd_client.types import KeyValue
from etcd_common.display.streams import echo
from etcd_common.textfiles import MARK
from etcd_common.textfiles.differences import unified_diff
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.notes import NOTE, warn_of_lost_note
from etcd_ctl.settings import Settings, with_settings


@click.command()
@click.argument("key", shell_complete=complete_key)
@click.option(
    "--file", "begun", type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Begin with this text, such as one that could not be saved.",
)  # fmt: skip
@NOTE
@with_settings
def edit(settings: Settings, *, key: str, begun: Path | None, note: str = "") -> None:
    """Open the value of KEY in $VISUAL or $EDITOR, and write it if it was changed.

    If the key has changed meanwhile, nothing is written: the command shows the change and keeps your text in
    a file. A key that does not exist is created. The key keeps its lease.

    \b
    Example:
      etcd-pyctl edit /app/nginx.conf
    """
    with settings.client() as client:
        before = client.get(key)
        old = _text(before)
        with tempfile.NamedTemporaryFile(
            prefix="etcd-pyctl-", suffix=Path(key).suffix, mode="wb", delete=False
        ) as file:
            first = begun.read_bytes() if begun else old.encode()
            file.write(first)
        path = Path(file.name)
        try:
            click.edit(filename=str(path))
            content = edited(old, path.read_bytes())
            if content == old.encode():
                os.unlink(path)
                echo("not changed")
                return
            unchanged = compare.mod_revision(key) == (before.mod_revision if before else 0)
            write = ops.put(key, content, ignore_lease=before is not None)
            done = client.txn([unchanged], [write], note=note)
            if done.succeeded:
                os.unlink(path)
                echo(f"saved at revision {done.revision}")
                warn_of_lost_note(client, note)
                return
            now = _text(client.get(key))
        except BaseException:
            # The text may be the work of an hour, and the server may be down now.
            if path.exists() and path.read_bytes() != first:
                echo(f"your text is in {path}", err=True)
            else:
                path.unlink(missing_ok=True)
            raise
    for line in unified_diff(old.splitlines(), now.splitlines(), "when you began", "now", lineterm=""):
        echo(line, err=True)
    text = f"{key} has changed meanwhile, nothing was written; your text is in {path}"
    raise Failure(f"{text}: `etcd-pyctl edit {key} --file {path}` continues with it")


def edited(old: str, content: bytes) -> bytes:
    """The new value, without what editors add to it.

    That is a byte order mark, CRLF in place of each line feed, and an end of the last line. A value that had
    one of them keeps it.
    """
    if not old.startswith(MARK):
        content = content.removeprefix(MARK.encode())
    if "\r" not in old and content.count(b"\n") == content.count(b"\r\n"):
        content = content.replace(b"\r\n", b"\n")
    is_line = content.endswith(b"\n") and (old or content.count(b"\n") == 1)
    return content[:-1] if is_line and not old.endswith("\n") else content


def _text(kv: KeyValue | None) -> str:
    """The value as text. Raises Failure for other bytes, which an editor would change."""
    if kv is None:
        return ""
    try:
        return kv.value.decode("utf-8")
    except UnicodeDecodeError:
        text = "the value is not text: use `get --print-value-only` and `put` with a file"
        raise Failure(text, ARGUMENTS) from None
