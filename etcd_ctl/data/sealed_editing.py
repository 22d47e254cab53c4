"""The commands `secret open`, `secret edit` and `secret rename`, for the holder of a private key.

Each works on the store, or with --files on the sealed lines in files. Plain text reaches the disk only while
the editor runs, in a private folder.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from etcd_client import changeset
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.sealing import Keyring
from etcd_client.types import KeyValue, to_bytes
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_common.overrides import Override, override_options
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.edit import edited
from etcd_ctl.data.proposing import PROPOSE, submit
from etcd_ctl.data.public_keys import key_for_files, pinned_key, public_key_for, published, read_secret
from etcd_ctl.data.sealed_files import SealedFiles
from etcd_ctl.fleet.options import PUBLIC_KEY, Delivery, with_delivery
from etcd_ctl.notes import NOTE, warn_of_lost_note
from etcd_ctl.settings import Settings, with_settings

_PRIVATE_KEY = click.option(
    "--private-key", required=True, metavar="FILE", help="The file of `secret keygen`."
)
_FILES = click.option(
    "--files", type=click.Path(exists=True, path_type=Path),
    help="Work on the sealed line in this file or directory, and not on the store.",
)  # fmt: skip


@click.command("open", short_help="Print the secret in a sealed value.")
@click.argument("key", shell_complete=complete_key)
@_PRIVATE_KEY
@_FILES
@with_settings
def open_(settings: Settings, *, key: str, private_key: str, files: Path | None) -> None:
    """Print the secret of KEY. A file or a pipe gets exactly its bytes. With --files it needs no store.

    \b
    Examples:
      etcd-pyctl secret open /shop/db/password --private-key shop.key
      etcd-pyctl secret open /shop/db/password --private-key shop.key --files production
    """
    keyring = Keyring(private_key)
    if files:
        line = SealedFiles(files).line_of(to_bytes(key))
    else:
        with settings.client() as client:
            line = _stored(client, key).value
    secret = keyring.open(key, line)
    if sys.stdout.isatty():
        echo(*map(printable, secret.removesuffix(b"\n").split(b"\n")))
    else:
        sys.stdout.buffer.write(secret)


@click.command("edit", short_help="Edit a sealed value in your editor.")
@click.argument("key", shell_complete=complete_key)
@_PRIVATE_KEY
@_FILES
@PUBLIC_KEY
@NOTE
@PROPOSE
@override_options(Override.CIPHERTEXT, Override.FORCE)
@with_settings
@with_delivery
def edit(
    settings: Settings, *, delivery: Delivery, key: str, private_key: str, files: Path | None,
    public_key: str | None, note: str = "", propose: bool = False,
) -> None:  # fmt: skip
    """Open the secret of KEY in $VISUAL or $EDITOR, and seal it again if it was changed.

    If it cannot be saved, your text is kept in a file, sealed. With --files and --public-key it needs no
    store.

    \b
    Examples:
      etcd-pyctl secret edit /shop/db/password --private-key shop.key --check --wait
      etcd-pyctl secret edit /edge/tls/shop.key --private-key edge.key --files edge/tls/shop.key
    """
    keyring, name = Keyring(private_key), to_bytes(key)
    if files:
        _refuse_options_of_writes(delivery, note, propose=propose)
        texts, public = SealedFiles(files), key_for_files(settings, key, public_key)
        if secret := _edited(key, keyring.open(key, texts.line_of(name)), delivery):
            with _keeping(key, line := public.seal(key, secret)):
                _replace(texts, name, line)
        return
    with settings.client(lasting=delivery.check or delivery.wait) as client:
        before = _stored(client, key)
        public = public_key_for(name, published(client, is_pinned=bool(public_key)), pinned_key(public_key))
        if secret := _edited(key, keyring.open(key, before.value), delivery):
            changes = [KeyChange.of(name, line := public.seal(key, secret), before)]
            with _keeping(key, line):
                revision = _write(client, delivery, changes, note, propose=propose)
            if revision:
                delivery.after(client, changes, revision)
        else:
            delivery.after(client, [KeyChange(name, before.value)])


@click.command(short_help="Give a sealed value another key.")
@click.argument("key", shell_complete=complete_key)
@click.argument("new_key")
@_PRIVATE_KEY
@_FILES
@PUBLIC_KEY
@NOTE
@PROPOSE
@override_options(Override.FORCE)
@with_settings
@with_delivery
def rename(
    settings: Settings, *, delivery: Delivery, key: str, new_key: str, private_key: str, files: Path | None,
    public_key: str | None, note: str = "", propose: bool = False,
) -> None:  # fmt: skip
    """Seal the secret of KEY for NEW_KEY, which must not exist, and delete KEY in the same transaction.

    With --files it replaces only the sealed line: rename the file, or the name in the file, yourself.

    \b
    Examples:
      etcd-pyctl secret rename /shop/db/password /shop/main/password --private-key shop.key
      etcd-pyctl secret rename /edge/a.key /edge/b.key --private-key edge.key --files edge/b.key
    """
    keyring, name = Keyring(private_key), to_bytes(new_key)
    if files:
        _refuse_options_of_writes(delivery, note, propose=propose)
        texts = SealedFiles(files)
        secret = keyring.open(key, texts.line_of(to_bytes(key)))
        _replace(texts, to_bytes(key), key_for_files(settings, new_key, public_key).seal(new_key, secret))
        return
    with settings.client(lasting=delivery.check or delivery.wait) as client:
        before = _stored(client, key)
        if client.get(new_key):
            raise Failure(f"{new_key} exists already; nothing was changed")
        if before.lease:
            raise Failure(f"{key} has a lease, so it belongs to a running program; nothing was changed")
        public = public_key_for(name, published(client, is_pinned=bool(public_key)), pinned_key(public_key))
        line = public.seal(new_key, keyring.open(key, before.value))
        changes = [KeyChange.of(before.key, None, before), KeyChange(name, line)]
        if revision := _write(client, delivery, changes, note, propose=propose):
            delivery.after(client, changes, revision)


def _stored(client: Client, key: str) -> KeyValue:
    """Read a key with a sealed (encrypted) value from the store. Raises Failure if it is missing
    or not sealed.
    """
    if (found := client.get(key)) is None:
        raise Failure(f"{key} does not exist")
    if not has_sealed_text(found.value):
        raise Failure(f"{key} is not sealed; `etcd-pyctl put --seal` seals a value")
    return found


def _refuse_options_of_writes(delivery: Delivery, note: str, *, propose: bool) -> None:
    if delivery.check or delivery.wait or note or propose:
        raise Failure("--files writes no key: give --check, --wait, --propose and -m to `apply`", ARGUMENTS)


def _edited(key: str, secret: bytes, delivery: Delivery) -> bytes | None:
    """Open a secret in the user's editor, and return the new content; None if it is unchanged. Raises
    Failure.
    """
    try:
        old = secret.decode()
    except UnicodeDecodeError:
        raise Failure("the secret is not text: use `secret open` and `secret seal` with a file") from None
    with tempfile.TemporaryDirectory(prefix="etcd-pyctl-") as folder:  # The editor's backups go with it.
        path = Path(folder, f"secret{Path(key).suffix}")
        path.touch(0o600)
        path.write_bytes(secret)
        click.edit(filename=str(path))
        content = edited(old, path.read_bytes())
    if content == secret:
        echo("not changed")
        return None
    if not content.strip():
        raise Failure("the text is empty; nothing was changed")
    return read_secret(key, content, delivery.overrides)


@contextmanager
def _keeping(key: str, line: bytes) -> Iterator[None]:
    """If the ``with`` block fails, save the encrypted value ``line`` to a temporary file, and print the
    command that writes that file to ``key``.

    The value may be the only copy of what the user has just edited.
    """
    try:
        yield
    except click.exceptions.Exit:  # --wait has followed a proposal, which has the text.
        raise
    except BaseException:
        with tempfile.NamedTemporaryFile(prefix="etcd-pyctl-", suffix=".sealed", delete=False) as file:
            file.write(line)
        echo(f"your text is in {file.name}, sealed: `etcd-pyctl put {key} <{file.name}` writes it", err=True)
        raise


def _replace(texts: SealedFiles, key: bytes, line: bytes) -> None:
    changed = texts.replaced(lambda name, old: line if name == key else old)
    texts.write(changed)
    echo(*(f"~ {path}" for path in changed))


def _write(
    client: Client, delivery: Delivery, changes: Sequence[KeyChange], note: str, *, propose: bool
) -> int:
    """Run the safety checks on the key changes, and write them to the store with the comment ``note``.

    With ``propose``, the changes are submitted for approval instead. Returns the revision of the write, or 0
    for a proposal.
    """
    delivery.guard(client, changes)
    if propose:
        submit(delivery, client, changes, note)
        return 0
    delivery.before(client, changes)
    try:
        revision = changeset.write(client, changes, note=note)
    except changeset.KeysChanged as error:
        raise Failure(f"{error}; nothing was written") from None
    echo(f"saved at revision {revision}")
    warn_of_lost_note(client, note)
    return revision
