"""The commands `export` and `apply`: keys to a file, and the keys of files to the store."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

import click

from etcd_client.changeset import plan, stored
from etcd_client.client import Client
from etcd_client.errors import InputError
from etcd_client.types import to_bytes
from etcd_common import textfiles
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import PATCH, carry_out, plan_options, show_plan, show_values
from etcd_ctl.data.files import PARSERS, WRITERS
from etcd_ctl.data.secrets import SHOW_SECRETS
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import AT, chosen


@click.command()
@click.argument("prefix", shell_complete=complete_key)
@click.option(
    "--as", "form", type=click.Choice(list(WRITERS)), default="yaml", show_default=True, help="Form."
)
@click.option("--rev", "revision", type=int, default=0, help="As the keys were at this revision.")
@AT
@with_settings
def export(settings: Settings, *, prefix: str, form: str, revision: int, moment: datetime | None) -> None:
    """Print the keys below PREFIX as a file for `apply`.

    `--as env` prints lines NAME=value, without the prefix.

    \b
    Examples:
      etcd-pyctl export /app/ > app.yaml
      etcd-pyctl export --as env /app/ > app.env
      etcd-pyctl export --at 10m-ago /app/ > before.yaml
    """
    with settings.client() as client, waiting("reading the keys"):
        found = client.get_prefix(prefix, revision=chosen(client, revision, moment))
    cut = len(to_bytes(prefix)) if form == "env" else 0
    keys = {kv.key[cut:]: kv.value for kv in found.kvs}
    if form == "env" and sys.stdout.isatty():
        # Only this form has no escape or indentation for a line break within a value.
        keys = {key: value.replace(b"\n", rb"\n") for key, value in keys.items()}
    write(WRITERS[form](keys))


@click.command()
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--prefix", default="", help="Is put before the keys of each file, unless they have it.")
@click.option(
    "--keys", "kind", type=click.Choice(["whole", "relative"]),
    help="Whether the keys of the files have --prefix already, where that is not clear.",
)  # fmt: skip
@click.option("--prune", is_flag=True, help="Delete the keys below --prefix that are in no file.")
@PATCH
@SHOW_SECRETS
@plan_options
@with_settings
def apply(
    settings: Settings,
    *,
    path: Path,
    prefix: str,
    prune: bool,
    dry_run: bool,
    yes: bool,
    kind: str | None = None,
    note: str = "",
    patch: bool = False,
    show_secrets: bool = False,
) -> None:
    """Make keys equal to those in a file, or in the *.yaml, *.json and *.env files of a folder.

    Shows the changes first. A key that changes meanwhile is not overwritten: the command then ends, and can
    be repeated. Up to 1,500 changes are made in one transaction, so that nobody sees a part of them.

    \b
    Examples:
      etcd-pyctl apply app.yaml -p --dry-run
      etcd-pyctl apply before.yaml --prefix /app/ --prune
      etcd-pyctl apply app.env --prefix /app/ --prune
    """
    if prune and not prefix:
        raise Failure(
            "--prune needs --prefix: expected the part of the store that the files describe", ARGUMENTS
        )
    files = {file: read(file) for file in _files(path)}
    if prune and not any(files.values()):
        text = f"{path}: has no keys, so --prune would delete all keys below {prefix}"
        raise Failure(f"{text}; `etcd-pyctl del --prefix {prefix}` does that", ARGUMENTS)
    for file, keys in files.items():
        if not keys:
            echo(f"Warning: {file}: has no keys", err=True)
    with settings.client() as client:
        with waiting("comparing the keys"):
            wanted = _wanted(client, files, to_bytes(prefix), kind)
            present = (
                {kv.key: kv for kv in client.get_prefix(prefix).kvs} if prune else stored(client, wanted)
            )
            changes = plan(present, wanted)
        if not changes:
            echo("the keys are as in the files")
            return
        show_plan(changes)
        if patch:
            show_values(client, changes, "file", show_secrets=show_secrets)
        carry_out(client, changes, dry_run=dry_run, yes=yes, note=note)


def _files(path: Path) -> list[Path]:
    if not path.is_dir():
        return [path]
    files = sorted(each for each in path.iterdir() if each.suffix[1:].lower() in PARSERS)
    if not files:
        raise InputError(f"{path}: expected files with the suffix {', '.join(PARSERS)}")
    return files


def _form(file: Path) -> str:
    return "env" if file.name == ".env" else file.suffix[1:].lower()


def read(file: Path) -> dict[bytes, bytes]:
    """The keys of a file, as they are written. Raises InputError with the name of the file."""
    form = _form(file)
    if form not in PARSERS:
        raise InputError(f"{file}: expected the suffix {', '.join(PARSERS)}")
    try:
        text = textfiles.decode(file.read_bytes()).lstrip(textfiles.MARK)
        # Only between the quotes of a shell can a carriage return be a part of a value.
        text = text if form == "env" else textfiles.with_line_feeds(text)
        return PARSERS[form](text, lambda doubt: echo(f"Warning: {file}: {doubt}", err=True))
    except OSError as error:
        raise InputError(f"{file}: {error.strerror}") from None
    except ValueError as error:
        raise InputError(f"{file}: {error}") from None


def _wanted(
    client: Client, files: Mapping[Path, Mapping[bytes, bytes]], prefix: bytes, kind: str | None
) -> dict[bytes, bytes]:
    """The whole keys of all files. Raises InputError."""
    found: dict[bytes, bytes] = {}
    for file, keys in files.items():
        # `export` cuts the prefix from the names of variables, and from no other keys.
        is_relative = kind == "relative" or _form(file) == "env"
        is_whole = not is_relative and (kind == "whole" or _are_whole(client, file, keys, prefix))
        if kind is None and not is_whole:
            _warn_of_two_slashes(file, keys, prefix)
        for key, value in keys.items():
            name = key if is_whole else prefix + key
            if not name.startswith(prefix):
                raise InputError(f"{file}: {printable(key)} is not below {printable(prefix)}")
            if not name:
                raise InputError(f"{file}: a key is empty")
            if name in found:
                raise InputError(f"{file}: {printable(key)} is in another file, too")
            found[name] = value
    return found


def _warn_of_two_slashes(file: Path, keys: Mapping[bytes, bytes], prefix: bytes) -> None:
    """That happens when an export is applied below another prefix."""
    key = next((key for key in keys if key.startswith(b"/")), None)
    if key is not None and prefix.endswith(b"/"):
        echo(
            f"Warning: {file}: {printable(key)} becomes {printable(prefix + key)}, with two slashes; "
            "give --prefix without its last slash, or --keys relative if that is meant",
            err=True,
        )


def _are_whole(client: Client, file: Path, keys: Mapping[bytes, bytes], prefix: bytes) -> bool:
    """Whether the keys of a file have the prefix, as those of `export` do. Raises InputError if unclear."""
    inside = [key for key in keys if key.startswith(prefix)]
    if not prefix or not inside:
        return False
    is_mixed = len(inside) < len(keys)
    # /app/ before /app/db is never meant, but /prod before /products may be. The store then tells which.
    if not (prefix.startswith(b"/") and prefix.endswith(b"/")):
        as_whole = bool(stored(client, inside))
        if prefix.startswith(b"/") and not any(
            key == prefix or key.startswith(prefix + b"/") for key in inside
        ):
            # An export of /web can consist of /web1 and /web2, but it would have the keys below /web/ too.
            has_directory = bool(client.get_prefix(prefix + b"/", count_only=True).count)
            if not (has_directory or as_whole or is_mixed):
                becomes = f"{printable(inside[0])} becomes {printable(prefix + inside[0])}"
                echo(f"Warning: {file}: {becomes}; for a file of `export` give --keys whole", err=True)
            return as_whole and not (has_directory or is_mixed)
        as_relative = bool(stored(client, [prefix + key for key in inside if prefix + key not in keys]))
        if not as_whole and (as_relative or is_mixed):
            return False
        if as_relative:
            raise InputError(
                f"{file}: {printable(inside[0])} may or may not have the prefix already; "
                "give --keys whole for a file of `export`, or --keys relative to put the prefix before it"
            )
    if is_mixed:
        other = next(key for key in keys if not key.startswith(prefix))
        text = f"{printable(inside[0])} begins with the prefix, but {printable(other)} does not"
        raise InputError(f"{file}: {text}; write all keys in one way, or give --keys relative")
    return True
