"""The commands `secret keygen`, `secret seal` and `secret reseal`, which complete the group `secret`."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from etcd_client import changeset
from etcd_client._tools.sealed_text import has_sealed_text, parse
from etcd_client._tools.secrets import PUBLIC_KEYS
from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied, SealError
from etcd_client.sealing import Keyring, PrivateKey, PublicKey
from etcd_client.types import KeyValue, to_bytes
from etcd_common.display import printable
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo, write_lines
from etcd_common.limits import TOO_LARGE
from etcd_common.overrides import Override, override_options, take_overrides
from etcd_ctl.commandline import ARGUMENTS, NEEDS_OPERATOR, Failure, confirm
from etcd_ctl.completion import complete_key
from etcd_ctl.data import sealed_editing
from etcd_ctl.data.confirmation import carry_out, plan_options, show_plan
from etcd_ctl.data.public_keys import key_for_files, pinned_key, public_key_for, published, read_secret
from etcd_ctl.data.sealed_files import SealedFiles
from etcd_ctl.data.secrets import secret
from etcd_ctl.fleet.options import PUBLIC_KEY, Delivery, with_delivery
from etcd_ctl.fleet.unsettled import unsettled_keys
from etcd_ctl.settings import Settings, with_settings

for _command in (sealed_editing.open_, sealed_editing.edit, sealed_editing.rename):
    secret.add_command(_command)


@secret.command(short_help="Create the key pair of a prefix.")
@click.argument("prefix", shell_complete=complete_key)
@click.option("--replace", "replaces", is_flag=True, help="Replace the public key that PREFIX has.")
@click.option(
    "-o", "--output", type=click.Path(path_type=Path), metavar="FILE",
    help="Write the private half to this new file, instead of printing it.",
)  # fmt: skip
@with_settings
def keygen(settings: Settings, *, prefix: str, replaces: bool, output: Path | None = None) -> None:
    """Create a key pair for the keys below PREFIX: store its public half, and write its private half.

    Keep the file: nobody can open a value without it. Give it to each host that reads these keys.
    --output never replaces a file, whereas the shell's > empties it before the command runs.

    \b
    Example:
      etcd-pyctl secret keygen /shop/ --output shop.key
    """
    if not prefix.startswith("/"):
        raise Failure(f"expected a prefix such as /shop/, not {prefix!r}", ARGUMENTS)
    if output is None and sys.stdout.isatty():
        raise Failure("the private key would be on the screen: add --output KEY-FILE", ARGUMENTS)
    prefix = f"{prefix.rstrip('/')}/"
    record = PUBLIC_KEYS + to_bytes(prefix)
    with settings.client() as client:
        try:
            present = client.get(record)
            private = PrivateKey(replaces=_id_of(present))
            change = KeyChange.of(record, str(private.public).encode(), present)
            changeset.check(client, [change])
        except PermissionDenied:
            raise Failure(f"only an administrator may write {printable(record)}") from None
        if present and not replaces:
            raise Failure(f"{prefix} has a public key already; --replace makes another, for a new file")
        # The private half comes first, so that no value is sealed for a key that nobody has.
        if output is None:
            _print_private(private.file_text())
        else:
            _write_private(output, private.file_text())
        changeset.write(client, [change])
    echo(f"{prefix} has the key pair {private.public.id}, with the public key {private.public}", err=True)
    then = "; then `etcd-pyctl secret reseal` with the old file" if present else ""
    echo(f"Next, on each host that reads it: `etcd-py-agent secret add <KEY-FILE`{then}", err=True)


def _id_of(record: KeyValue | None) -> str:
    """Return the ID of a stored public key; "" if there is none, or it is damaged."""
    with suppress(InputError):
        return PublicKey.parse(record.value, "").id if record else ""
    return ""


def _write_private(path: Path, text: str) -> None:
    """Write a private key durably to a new file that only its owner may read. Raises Failure."""
    try:
        path.touch(0o600, exist_ok=False)
    except OSError as error:
        raise Failure(f"{path}: {error.strerror}; expected a new file; nothing was changed") from None
    try:
        with path.open("w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
    except OSError as error:
        path.unlink(missing_ok=True)
        raise Failure(f"{path}: {error.strerror}; nothing was changed") from None


def _print_private(text: str) -> None:
    """Print a private key. A file that the shell has opened for it becomes private first, and durable."""
    descriptor = None
    with suppress(OSError):  # Not every file system has modes.
        if stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            os.fchmod(descriptor := sys.stdout.fileno(), 0o600)
    try:
        sys.stdout.write(text)
        sys.stdout.flush()
        if descriptor is not None:
            os.fsync(descriptor)
    except OSError as error:
        raise Failure(f"the private key cannot be written: {error.strerror}; nothing was changed") from None


@secret.command(short_help="Print a sealed value, for a file in git.")
@click.argument("key", shell_complete=complete_key)
@PUBLIC_KEY
@override_options(Override.CIPHERTEXT)
@with_settings
def seal(settings: Settings, /, *, key: str, public_key: str | None, **options: Any) -> None:
    """Ask for a value, or read standard input, and print it as one line that opens only as KEY.

    It writes nothing. With --public-key it needs no store. A single line from a pipe loses its line break;
    a file keeps every byte.

    \b
    Example:
      etcd-pyctl secret seal /shop/db/password
    """
    public = key_for_files(settings, key, public_key)
    write_lines(public.seal(key, read_secret(key, None, take_overrides(options))).decode())


@secret.command(short_help="Seal values anew, for the present key pair.")
@click.argument("prefix", shell_complete=complete_key)
@click.option("--private-key", required=True, metavar="FILE", help="The old key pairs.")
@click.option(
    "--files", type=click.Path(exists=True, path_type=Path),
    help="Change the lines in this file or directory, and not the store.",
)  # fmt: skip
@PUBLIC_KEY
@override_options(Override.FORCE)
@plan_options
@with_settings
@with_delivery
def reseal(
    settings: Settings,
    *,
    delivery: Delivery,
    prefix: str,
    private_key: str,
    files: Path | None,
    public_key: str | None,
    dry_run: bool,
    yes: bool,
    note: str,
) -> None:
    """Seal the values below PREFIX that have an old key pair for the present pair. No service is reloaded.

    It skips and names each key that does not open, or whose write waits or is stopped, because the other
    keys would be held with it. The exit status is then 6.

    \b
    Examples:
      etcd-pyctl secret reseal /shop/ --private-key old.key --wait
      etcd-pyctl secret reseal /shop/ --private-key old.key --files production
    """
    if files and (delivery.check or delivery.wait):
        raise Failure("--files writes no key: give --check and --wait to `apply`", ARGUMENTS)
    folder = to_bytes(f"{prefix.rstrip('/')}/")
    with settings.client(lasting=True) as client:
        stored = {kv.key: kv for kv in client.get_prefix(folder).kvs}
        if not prefix.endswith("/") and (own := client.get(prefix)):
            stored[own.key] = own
        sealed = [kv for kv in stored.values() if has_sealed_text(kv.value)]
        sealer = _Resealer(client, delivery, stored, Keyring(private_key), pinned_key(public_key))
        if files:
            texts = SealedFiles(files)
            for path in texts.too_large:
                echo(f"Warning: {path} is not read: {TOO_LARGE}", err=True)
            for fault in texts.faults:
                sealer.skip(fault)
            changed = texts.replaced(
                lambda name, line: sealer.line(name, line) if (name + b"/").startswith(folder) else line
            )
            for path in changed:
                echo(f"~ {path}")
            if changed and not dry_run:
                confirm(f"Change {counted(len(changed), 'file')}?", yes=yes)
                texts.write(changed)
            has_changes = bool(changed)
        else:
            planned = (KeyChange.of(kv.key, sealer.line(kv.key, kv.value), kv) for kv in sealed)
            changes = [each for each in planned if each.value != each.old_value]
            if has_changes := bool(changes):
                delivery.guard(client, changes)
                show_plan(changes)
                with _ending_with(sealer):
                    carry_out(
                        client,
                        changes,
                        dry_run=dry_run,
                        yes=yes,
                        note=note,
                        propose=False,
                        delivery=delivery,
                        in_parts=True,  # Each value stays the same secret.
                    )
        sealer.fail_if_skipped()
        if not sealer.has_met_any:  # The prefix or the folder is probably mistyped.
            raise Failure(f"{files or 'the store'} has no sealed value of {prefix}")
        if not has_changes:
            echo("no value has an old key pair")
            delivery.after(client, (KeyChange(kv.key, kv.value) for kv in sealed))


class _Resealer:
    """Seals lines anew, and names those that it skips. ``stored``: the keys of the prefix."""

    def __init__(
        self,
        client: Client,
        delivery: Delivery,
        stored: Mapping[bytes, KeyValue],
        keyring: Keyring,
        pinned: PublicKey | None,
    ) -> None:
        self._keyring, self._pinned, self._stored = keyring, pinned, stored
        self._published = published(client, is_pinned=pinned is not None)
        self._unsettled = unsettled_keys(client, delivery, stored.values())
        self._skipped = 0
        self.has_met_any = False

    def line(self, key: bytes, line: bytes) -> bytes:
        """Return the key's line for its present key pair, or the same line. Raises Failure."""
        self.has_met_any = True
        try:
            key_pair, public = parse(key, line).key_pair, public_key_for(key, self._published, self._pinned)
            if key_pair == public.id:
                return line
            if key in self._unsettled:
                self.skip(f"{printable(key)}: its write waits or is stopped {self._unsettled[key]}")
            elif self._is_replaced(key, line):
                self.skip(
                    f"{printable(key)}: the store has another value, which a commit of the new line would "
                    "take back; put the stored line into the file, or apply the file first"
                )
            elif (stored := self._stored.get(key)) and parse(key, stored.value).key_pair == public.id:
                return stored.value  # The store is done already, so the commit has nothing to write.
            else:
                return public.seal(key, self._keyring.open(key, line))
        except SealError as error:
            self.skip(str(error))
        return line

    def _is_replaced(self, key: bytes, line: bytes) -> bool:
        """Whether the store has a different secret for ``key`` than ``line``, the encrypted value
        from a file.

        That happens if someone has replaced the secret directly in the store, as in an emergency. The result
        is also true if the stored value cannot be decrypted.
        """
        stored, secret = self._stored.get(key), self._keyring.open(key, line)
        try:
            return (
                stored is not None
                and stored.value != line
                and self._keyring.open(key, stored.value) != secret
            )
        except SealError:
            return True

    def skip(self, reason: str) -> None:
        self._skipped += 1
        echo(f"Skipped: {reason}", err=True)

    def fail_if_skipped(self) -> None:
        if self._skipped:
            text = f"skipped {counted(self._skipped, 'value')}: keep the old key pair, and repeat this later"
            raise Failure(text, NEEDS_OPERATOR)


@contextmanager
def _ending_with(sealer: _Resealer) -> Iterator[None]:
    """Keep --wait from ending the command with success after a skipped value."""
    try:
        yield
    except click.exceptions.Exit as end:
        if end.exit_code == 0:
            sealer.fail_if_skipped()
        raise
