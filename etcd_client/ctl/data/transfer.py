"""The commands `export` and `apply`: keys to a file, and the keys of files to the store."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import click

from etcd_client import compare, ops
from etcd_client.client import Client
from etcd_client.copies.mirror import portions
from etcd_client.ctl.commandline import ARGUMENTS, Failure
from etcd_client.ctl.completion import complete_key
from etcd_client.ctl.data.files import PARSERS, WRITERS
from etcd_client.ctl.formats import write
from etcd_client.ctl.formats.table import printable
from etcd_client.ctl.moments import AT, chosen
from etcd_client.ctl.progress import waiting
from etcd_client.ctl.settings import Settings, with_settings
from etcd_client.errors import InputError
from etcd_client.types import KeyValue, to_bytes

_PORTION_KEYS = 100
_COLOURS = {"+": "green", "~": "yellow", "-": "red"}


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
    write(WRITERS[form]({kv.key[cut:]: kv.value for kv in found.kvs}))


class Change(NamedTuple):
    """`sign`: "+" a new key, "~" another value, "-" a key to delete. `before`: as it was planned."""

    sign: str
    key: bytes
    value: bytes
    before: KeyValue | None


@click.command()
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--prefix", default="", help="Is put before each key of the files.")
@click.option("--prune", is_flag=True, help="Delete the keys below --prefix that are in no file.")
@click.option("--dry-run", is_flag=True, help="Only show the changes.")
@click.option("--yes", is_flag=True, help="Do not ask before the changes are made.")
@with_settings
def apply(settings: Settings, *, path: Path, prefix: str, prune: bool, dry_run: bool, yes: bool) -> None:
    """Make keys equal to those in a file, or in the *.yaml, *.json and *.env files of a folder.

    Shows the changes first. A key that changes meanwhile is not overwritten: the command then ends, and can
    be repeated.

    \b
    Examples:
      etcd-pyctl apply app.yaml --dry-run
      etcd-pyctl apply app.env --prefix /app/ --prune
    """
    if prune and not prefix:
        raise Failure(
            "--prune needs --prefix: expected the part of the store that the files describe", ARGUMENTS
        )
    wanted = {to_bytes(prefix) + key: value for key, value in read(path).items()}
    if prune and not wanted:
        text = f"{path}: has no keys, so --prune would delete all keys below {prefix}"
        raise Failure(f"{text}; `etcd-pyctl del --prefix {prefix}` does that", ARGUMENTS)
    with settings.client() as client:
        with waiting("comparing the keys"):
            changes = list(plan(_present(client, wanted, prefix if prune else None), wanted))
        for change in changes:
            click.secho(f"{change.sign} {printable(change.key)}", fg=_COLOURS[change.sign])
        if not changes:
            click.echo("the keys are as in the files")
        if dry_run or not changes:
            return
        if not yes:
            if not sys.stdin.isatty():
                text = "without a terminal to confirm the changes: expected --yes or --dry-run"
                raise Failure(text, ARGUMENTS)
            click.confirm(f"Make these {len(changes)} changes?", abort=True)
        with waiting(f"making {len(changes)} changes"):
            _make(client, changes)
    click.echo(f"{len(changes)} changes made")


def read(path: Path) -> dict[bytes, bytes]:
    """The keys of a file, or of all files of a folder. Raises InputError with the name of the file."""
    files = [path]
    if path.is_dir():
        files = sorted(each for each in path.iterdir() if each.suffix[1:] in PARSERS)
        if not files:
            raise InputError(f"{path}: expected files with the suffix {', '.join(PARSERS)}")
    found: dict[bytes, bytes] = {}
    for file in files:
        if file.suffix[1:] not in PARSERS:
            raise InputError(f"{file}: expected the suffix {', '.join(PARSERS)}")
        try:
            keys = PARSERS[file.suffix[1:]](file.read_bytes().decode("utf-8"))
        except OSError as error:
            raise InputError(f"{file}: {error.strerror}") from None
        except ValueError as error:
            raise InputError(f"{file}: {error}") from None
        except RecursionError:
            raise InputError(f"{file}: nested too deeply; expected one mapping") from None
        twice = found.keys() & keys.keys()
        if twice:
            raise InputError(f"{file}: {printable(min(twice))} is in another file, too")
        found |= keys
    return found


def plan(present: Mapping[bytes, KeyValue], wanted: Mapping[bytes, bytes]) -> Iterator[Change]:
    """What makes `present` equal to `wanted`, in the order of the keys."""
    for key in sorted(present.keys() | wanted.keys()):
        before = present.get(key)
        if key not in wanted:
            yield Change("-", key, b"", before)
        elif before is None:
            yield Change("+", key, wanted[key], None)
        elif before.value != wanted[key]:
            yield Change("~", key, wanted[key], before)


def _present(client: Client, wanted: Mapping[bytes, bytes], prefix: str | None) -> dict[bytes, KeyValue]:
    """The keys that the plan compares: all below `prefix`, or the wanted ones."""
    if prefix is not None:
        return {kv.key: kv for kv in client.get_prefix(prefix).kvs}
    found: dict[bytes, KeyValue] = {}
    names = list(wanted)
    for start in range(0, len(names), _PORTION_KEYS):
        done = client.txn(success=[ops.get(key) for key in names[start : start + _PORTION_KEYS]])
        found |= {kv.key: kv for response in done.responses for kv in getattr(response, "kvs", ())}
    return found


def _make(client: Client, changes: list[Change]) -> None:
    """Make the changes in portions. Raises Failure if a key is no longer as it was planned."""
    made = 0
    operations = [
        ops.delete(each.key)
        if each.sign == "-"
        else ops.put(each.key, each.value, ignore_lease=each.before is not None)
        for each in changes
    ]
    for portion in portions(operations, _PORTION_KEYS):
        unchanged = [
            compare.mod_revision(each.key) == (each.before.mod_revision if each.before else 0)
            for each in changes[made : made + len(portion)]
        ]
        done = client.txn(unchanged, portion)
        if not done.succeeded:
            text = f"a key has changed since the plan; {made} of {len(changes)} changes were made"
            raise Failure(f"{text}; run the command again")
        made += len(portion)
