"""The command `edit`: change a value in an editor, without overwriting a change that happened meanwhile."""

from __future__ import annotations

import os
import re
import tempfile
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import click

from etcd_client import changeset
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client._tools.secrets import Secrets
from etcd_client.errors import OutOfRange
from etcd_client.types import KeyValue, to_bytes
from etcd_common import limits
from etcd_common.display.streams import echo
from etcd_common.overrides import OF_VALUES, override_options
from etcd_common.textfiles import MARK
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.proposing import PROPOSE, submit
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.value_diff import difference
from etcd_ctl.fleet.options import Delivery, with_delivery
from etcd_ctl.notes import NOTE, warn_of_lost_note
from etcd_ctl.settings import Settings, with_settings

_KEPT = re.compile(r"etcd-pyctl-(?P<key>[0-9a-f]{8})-rev(?P<revision>[0-9]{1,18})-")


@click.command(short_help="Edit a value in your editor.")
@click.argument("key", shell_complete=complete_key)
@click.option(
    "--file", "begun", type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Begin with this text, such as one that could not be saved.",
)  # fmt: skip
@SHOW_SECRETS
@NOTE
@PROPOSE
@override_options(*OF_VALUES)
@with_settings
@with_delivery
def edit(
    settings: Settings, *, delivery: Delivery, key: str, begun: Path | None, note: str = "",
    show_secrets: bool = False, propose: bool = False,
) -> None:  # fmt: skip
    """Open the value of KEY in $VISUAL or $EDITOR, and write it if it was changed.

    If the key has changed meanwhile, nothing is written: the command shows the change and keeps your text in
    a file. A key that does not exist is created. The key keeps its lease.

    \b
    Example:
      etcd-pyctl edit /app/nginx.conf
    """
    with settings.client(lasting=delivery.check or delivery.wait) as client:
        before = client.get(key)
        if before and has_sealed_text(before.value):
            cure = "use `etcd-pyctl secret edit` with the private key, or `etcd-pyctl put --seal`"
            raise Failure(f"{key} is sealed, and an edit would be plain text: {cure}")
        old = _text(before)
        if begun and (seen := _seen_revision(key, begun)) not in (None, _revision(before)):
            then = None
            with suppress(OutOfRange):  # compacted: all of the present value is shown
                then = client.get(key, revision=seen) if seen else None
            raise _conflict(key, then, before, begun, secrets_of(client, show_secrets), propose=propose)
        try:
            first = limits.read_file(begun) if begun else old.encode()
        except OSError as error:
            raise Failure(f"{begun}: {error.strerror}", ARGUMENTS) from None
        with tempfile.NamedTemporaryFile(
            prefix=_file_prefix(key, before), suffix=Path(key).suffix, mode="wb", delete=False
        ) as file:
            file.write(first)
        path = Path(file.name)
        try:
            click.edit(filename=str(path))
            content = edited(old, path.read_bytes())
            if content == old.encode():
                os.unlink(path)
                echo("not changed")
                delivery.after(client, [changeset.KeyChange(to_bytes(key), before.value if before else None)])
                return
            change = changeset.KeyChange.of(to_bytes(key), content, before)
            delivery.guard(client, [change])
            if not propose:
                delivery.before(client, [change])
                with suppress(changeset.KeysChanged):
                    revision = changeset.write(client, [change], note=note)
                    os.unlink(path)
                    echo(f"saved at revision {revision}")
                    warn_of_lost_note(client, note)
                    delivery.after(client, [change], revision)
                    return
            elif _revision(client.get(key)) == change.mod_revision:
                submit(delivery, client, [change], note)
                os.unlink(path)
                return
            now, secrets = client.get(key), secrets_of(client, show_secrets)
        except click.exceptions.Exit:  # --wait has a result, so the text is in the store.
            path.unlink(missing_ok=True)
            raise
        except BaseException:
            # The text may be the work of an hour, and the server may be down now.
            if path.exists() and path.read_bytes() != first:
                echo(f"your text is in {path}", err=True)
            else:
                path.unlink(missing_ok=True)
            raise
    raise _conflict(key, before, now, path, secrets, propose=propose)


def _revision(kv: KeyValue | None) -> int:
    return kv.mod_revision if kv else 0


def _file_prefix(key: str, seen: KeyValue | None) -> str:
    """The name of a kept text says which version of which key its author has seen."""
    return f"etcd-pyctl-{crc32(to_bytes(key)):08x}-rev{_revision(seen)}-"


def _seen_revision(key: str, file: Path) -> int | None:
    """The revision on which a kept text is based. None if the file is no kept text of this key."""
    found = _KEPT.match(file.name)
    return int(found["revision"]) if found and int(found["key"], 16) == crc32(to_bytes(key)) else None


def _conflict(
    key: str, then: KeyValue | None, now: KeyValue | None, file: Path, secrets: Secrets, *, propose: bool
) -> Failure:
    """Shows the other change, and renames the file because its author has seen that now."""
    values = (then.value if then else None, now.value if now else None)
    for line in difference(to_bytes(key), values, ("when you began", "now"), secrets):
        echo(line, err=True)
    file = file.rename(file.with_name(_KEPT.sub(_file_prefix(key, now), file.name, count=1)))
    text = f"{key} has changed meanwhile, nothing was written; your text is in {file}"
    option = " --propose" if propose else ""
    return Failure(f"{text}: `etcd-pyctl edit {key} --file {file}{option}` continues with it")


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
