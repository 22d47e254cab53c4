"""The commands `export` and `apply`: keys to a file, and the keys of files to the store."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import click

from etcd_client._tools.keyfiles import PARSERS, WRITERS
from etcd_client._tools.keyimport import Lookup, form_of, keys_of, whole_keys
from etcd_client.changeset import KeyChange, plan, stored
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied
from etcd_client.types import KeyValue
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_common.textfiles import TextError
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import PATCH, carry_out, plan_options, show_plan, show_values
from etcd_ctl.data.proposing import PROPOSE
from etcd_ctl.data.secrets import ALLOW_UNMASKED, SHOW_SECRETS, refuse_unmasked, secrets_of, split_secrets
from etcd_ctl.data.selection import Selection, with_selection
from etcd_ctl.fleet.options import Delivery, with_delivery
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import AT, chosen

_NAMED = 10
_NESTED_FORMS = {
    "yaml": "yaml",
    "yml": "yaml",
    "json": "json",
    "jsonc": "json",
    "toml": "toml",
    "properties": "properties",
}
"""By the suffix of the file."""


@click.command()
@click.argument("prefix", shell_complete=complete_key)
@click.option(
    "--as", "form", type=click.Choice(list(dict.fromkeys([*WRITERS, *_NESTED_FORMS.values()]))),
    default="yaml", show_default=True, help="Form; toml and properties need --nested.",
)  # fmt: skip
@click.option("--nested", is_flag=True, help="Write the folders below PREFIX as the levels of a document.")
@click.option(
    "--quotes", type=click.Choice(["drop", "keep"]),
    help="With --nested: what becomes of quotes that `apply --quotes keep` has stored for another format.",
)  # fmt: skip
@click.option("--rev", "revision", type=int, default=0, help="As the keys were at this revision.")
@AT
@with_selection
@with_settings
def export(
    settings: Settings,
    *,
    selection: Selection,
    form: str,
    revision: int,
    moment: datetime | None,
    nested: bool = False,
    quotes: str | None = None,
) -> None:
    """Print the keys below PREFIX as a file for `apply`.

    `--as env` prints lines NAME=value, without the prefix. The records of agents are left out unless PREFIX
    names them.

    `apply` restores exactly the same bytes, but no lease. YAML and JSON can hold any key and value; `--as
    env` refuses a key that is no valid name of a variable, and a value that is not text.

    \b
    Examples:
      etcd-pyctl export /app/ > app.yaml
      etcd-pyctl export --as env /app/ > app.env
      etcd-pyctl export --at 10m-ago /app/ > before.yaml
      etcd-pyctl export --nested --as toml /shop/default/ > shop.toml
    """
    if quotes and not nested:
        raise Failure("--quotes needs --nested", ARGUMENTS)
    if form not in (_NESTED_FORMS if nested else WRITERS):
        raise Failure(f"--as {form} {'cannot be' if nested else 'needs'} --nested", ARGUMENTS)
    if nested:
        selection = replace(selection, prefix=as_folder(selection.prefix))
    else:  # A copy of the keys needs their schemas, and must keep their secrets masked.
        selection = replace(selection, include_declarations=True)
    with settings.client() as client:
        with waiting("reading the keys"):
            found = selection.values(client, chosen(client, revision, moment, selection.spans))
        selection.tell_left_out(client, "exports them too")
    _warn_of_leases(found.kvs, "a file has no leases, so `apply` would create them as permanent keys")
    cut = len(selection.prefix) if nested or form == "env" else 0
    keys = {kv.key[cut:]: kv.value for kv in found.kvs}
    if form == "env" and sys.stdout.isatty():
        # Only this form has no escape or indentation for a line break within a value.
        keys = {key: value.replace(b"\n", rb"\n") for key, value in keys.items()}
    write(_nested_text(form, keys, selection.prefix, quotes) if nested else WRITERS[form](keys))


@click.command(short_help="Make keys equal to those in files.")
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--prefix", default="", help="Is put before the keys of each file, unless they have it.")
@click.option(
    "--keys", "kind", type=click.Choice(["whole", "relative"]),
    help="Whether the keys of the files have --prefix already, where that is not clear.",
)  # fmt: skip
@click.option(
    "--prune", is_flag=True, help="Delete the keys below --prefix that are in no file, except internal ones."
)
@click.option(
    "--nested", is_flag=True, help="The levels of a YAML, JSON, TOML or .properties file become folders."
)
@click.option(
    "--quotes", type=click.Choice(["drop", "keep"]),
    help='With --nested: how to store strings such as "8080" and "${NAME}", whose quotes can matter.',
)  # fmt: skip
@click.option(
    "--spring-profile",
    "profiles",
    multiple=True,
    metavar="NAME",
    help="With --nested: an active profile of Spring, for a file with several documents; can be repeated.",
)
@ALLOW_UNMASKED
@PATCH
@SHOW_SECRETS
@plan_options
@PROPOSE
@with_selection
@with_settings
@with_delivery
def apply(
    settings: Settings,
    *,
    delivery: Delivery,
    path: Path,
    selection: Selection,
    prune: bool,
    dry_run: bool,
    yes: bool,
    kind: str | None = None,
    note: str = "",
    patch: bool = False,
    show_secrets: bool = False,
    propose: bool = False,
    nested: bool = False,
    quotes: str | None = None,
    allow_unmasked: bool = False,
    profiles: Sequence[str] = (),
) -> None:
    """Make keys equal to those in a file, or in the *.yaml, *.json and *.env files of a folder.

    Shows the changes first. A key that changes meanwhile is not overwritten: the command then ends, and can
    be repeated. Up to 1,500 changes are made in one transaction, so that nobody sees a part of them.

    In a folder, subfolders and a file that is named just .env are skipped. Values are text, and stay as they
    are written; bytes are `!!binary` in YAML, and `{"base64": "..."}` in JSON. A *.env file has lines
    NAME=value with quotes as in a shell, and no variable is expanded. Files must be UTF-8. YAML that would
    lose text, such as `#ff0000` without quotes, is an error.

    With --prefix, the keys of a file are taken as they are if all begin with it, and get it if none does. If
    that is not clear, the command asks for --keys. Keys that are in no file stay, except with --prune, which
    also deletes keys with a lease.

    Before its first write, it has the server check sizes and permissions, and compares the values with the
    free quota; if that fails, nothing is changed. After a later failure it says how many changes were made.

    \b
    Examples:
      etcd-pyctl apply app.yaml -p --dry-run
      etcd-pyctl apply before.yaml --prefix /app/ --prune
      etcd-pyctl apply app.env --prefix /app/ --prune
      etcd-pyctl apply application.yml --nested --prefix /shop/default/
    """
    if quotes and not nested:
        raise Failure("--quotes needs --nested", ARGUMENTS)
    if profiles and not nested:
        raise Failure("--spring-profile needs --nested", ARGUMENTS)
    if nested:
        if not selection.prefix or path.is_dir() or kind == "whole":
            raise Failure("--nested expects one file, and a --prefix to put before its keys", ARGUMENTS)
        selection, kind = replace(selection, prefix=as_folder(selection.prefix)), "relative"
    prefix = printable(selection.prefix)
    if prune and not prefix:
        raise Failure(
            "--prune needs --prefix: expected the part of the store that the files describe", ARGUMENTS
        )
    files = {
        str(file): _read_nested(file, quotes, profiles) if nested else read(file) for file in _files(path)
    }
    if path.is_dir() and (skipped := _skipped(path)):
        result = "; --prune deletes the keys that only they have" if prune else ""
        warn(f"files in subfolders, and .env, are not read: {some(skipped)}{result}")
    if prune and not any(files.values()):
        text = f"{path}: has no keys, so --prune would delete all keys below {prefix}"
        raise Failure(f"{text}; `etcd-pyctl del --prefix {prefix}` does that", ARGUMENTS)
    for file, keys in files.items():
        if not keys:
            warn(f"{file}: has no keys")
    with settings.client() as client:
        with waiting("comparing the keys"):
            wanted = whole_keys(files, selection.prefix, kind, _lookup(client), warn)
            if prune:
                left_out = tuple(selection.left_out)
                present = {kv.key: kv for kv in selection.values(client).kvs}
                present |= stored(client, (key for key in wanted if key.startswith(left_out)))
            else:
                present = stored(client, wanted)
            changes = plan(present, wanted)
        if prune:
            selection.tell_left_out(client, "deletes those that are in no file")
        elif nested:
            _warn_of_remaining(client, selection, wanted)
        delivery = delivery.covering([*wanted, selection.prefix] if prune else wanted)
        if not changes:
            echo("the keys are as in the files")
            delivery.after(client, (KeyChange(key, value) for key, value in wanted.items()))
            return
        if nested:
            written = {each.key for each in changes}
            exposed = [key for key in split_secrets(wanted, secrets_of(client, False)) if key in written]
            text = f"{some(exposed)} would not be masked, because the name of the secret is in another key"
            refuse_unmasked(exposed, text, is_allowed=allow_unmasked)
        show_plan(changes)
        # Files that have such keys mean the prefix as it is, unless it is a directory in the store.
        is_directory = any(key.startswith(selection.prefix + b"/") for key in present.keys() - wanted.keys())
        if is_directory or not selection.neighbours(wanted):
            deleted = (each.key for each in changes if each.value is None)
            selection.warn_of_neighbours(deleted, "to keep them, end --prefix with a slash")
        pruned = (present[each.key] for each in changes if each.value is None)
        _warn_of_leases(pruned, "--prune deletes them, and `revert` will not bring them back")
        if patch:
            show_values(client, changes, "file", show_secrets=show_secrets)
        carry_out(client, changes, dry_run=dry_run, yes=yes, note=note, propose=propose, delivery=delivery)


def _files(path: Path) -> list[Path]:
    if not path.is_dir():
        return [path]
    files = sorted(each for each in path.iterdir() if each.suffix[1:].lower() in PARSERS)
    if not files:
        raise InputError(f"{path}: expected files with the suffix {', '.join(PARSERS)}")
    return files


def _skipped(folder: Path) -> list[bytes]:
    """The files that look like files of keys, but are not among `_files`. Hidden folders belong to tools."""
    found: list[Path] = []
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if not name.startswith(".")]
        found += (Path(parent, name) for name in names if form_of(name) in PARSERS)
    return [os.fsencode(each) for each in sorted(set(found) - set(_files(folder)))]


def read(file: Path) -> dict[bytes, bytes]:
    """The keys of a file, as they are written. Raises InputError with the name of the file."""
    if form_of(str(file)) in _NESTED_FORMS.keys() - PARSERS.keys():
        raise InputError(f"{file}: expected the suffix {', '.join(PARSERS)}, or --nested")
    try:
        return keys_of(str(file), file.read_bytes(), warn)
    except OSError as error:
        raise InputError(f"{file}: {error.strerror}") from None


def as_folder(prefix: bytes) -> bytes:
    """The prefix with a separator at its end: /env/prod must not include /env/production."""
    return prefix if prefix.endswith((b"/", b".", b":")) else prefix + b"/"


def _read_nested(file: Path, quotes: str | None, profiles: Sequence[str]) -> dict[bytes, bytes]:
    from etcd_common.documents import nested_formats  # imported here: YAML is slow to load

    if (form := _NESTED_FORMS.get(form_of(str(file)))) is None:
        hint = "; this file needs no --nested" if form_of(str(file)) in PARSERS else ""
        raise InputError(f"{file}: expected the suffix {', '.join(_NESTED_FORMS)}{hint}")
    try:
        return nested_formats.read(
            form, file.read_bytes(), quotes, lambda doubt: warn(f"{file}: {doubt}"), profiles
        )
    except TextError as error:
        raise InputError(f"{file}: {error}") from None


def _nested_text(form: str, keys: Mapping[bytes, bytes], prefix: bytes, quotes: str | None) -> str:
    from etcd_common.documents import nested, nested_formats

    if not keys:
        warn(f"{printable(prefix)} has no keys")
    if form != "properties" and (folders := [prefix + each for each in nested.lists_with_gaps(keys)]):
        warn(f"written as maps, because their numbers are not 0, 1, ... without a gap: {some(folders)}")
    try:
        return nested_formats.write(form, keys, quotes)
    except TextError as error:
        raise InputError(f"below {printable(prefix)}: {error}") from None


def _warn_of_remaining(client: Client, selection: Selection, wanted: Mapping[bytes, bytes]) -> None:
    """Warn of keys that the file lacks, such as the last item of a list that has become shorter: it would
    still be in the list.
    """
    with suppress(PermissionDenied):  # the user needs no more than the keys of the file
        if keys := [kv.key for kv in selection.values(client).kvs if kv.key not in wanted]:
            warn(f"these keys are not in the file, and stay: {some(keys)}; --prune deletes them")


def _lookup(client: Client) -> Lookup:
    return Lookup(
        has_any=lambda keys: bool(stored(client, keys)),
        has_prefix=lambda prefix: bool(client.get_prefix(prefix, count_only=True).count),
    )


def _warn_of_leases(kvs: Iterable[KeyValue], consequence: str) -> None:
    if names := [kv.key for kv in kvs if kv.lease]:
        warn(f"keys with a lease belong to running programs: {some(names)}; {consequence}")


def some(names: Sequence[bytes]) -> str:
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(map(printable, names[:_NAMED])) + more


def warn(text: str) -> None:
    echo(f"Warning: {text}", err=True)
