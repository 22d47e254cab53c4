"""The commands `export` and `apply`: keys to a file, and the keys of files to the store."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path

import click

from etcd_client._tools.key_prefix import below
from etcd_client._tools.keyfiles import PARSERS, WRITERS
from etcd_client._tools.keyimport import Lookup, form_of, keys_of, whole_keys
from etcd_client.changeset import plan, stored
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied
from etcd_client.types import KeyValue
from etcd_common import limits
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_common.documents.nested import list_around, lists_of
from etcd_common.overrides import Override, override_options
from etcd_common.textfiles import TextError
from etcd_common.whole_files import EXECUTABLE
from etcd_ctl.commandline import ARGUMENTS, DIFFERENT, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.apply_files import FilesApply
from etcd_ctl.data.changes import FEWER_OR_IN_PARTS, require_one_transaction
from etcd_ctl.data.confirmation import (
    IN_PARTS,
    PATCH,
    carry_out,
    plan_options,
    show_values,
    value_diffs,
)
from etcd_ctl.data.key_folders import Listing, is_emptied, list_files
from etcd_ctl.data.last_apply import LastApply
from etcd_ctl.data.oversized import refuse_too_large_commit, scan
from etcd_ctl.data.proposing import PROPOSE
from etcd_ctl.data.secrets import ALLOW_UNMASKED, SHOW_SECRETS, refuse_unmasked, secrets_of, split_secrets
from etcd_ctl.data.selection import Selection, with_selection
from etcd_ctl.data.shifted_lists import judge_lists
from etcd_ctl.data.whole_files import write_files
from etcd_ctl.fleet import retrying
from etcd_ctl.fleet.options import Delivery, with_delivery
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import AT, chosen
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.exclusion import Exclusion

_NAMED = 10
_MOST_GUESSED_BYTES = 1 << 20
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
@click.argument(
    "folder", metavar="[DIRECTORY]", required=False, type=click.Path(file_okay=False, path_type=Path)
)
@click.option("--files", "as_files", is_flag=True, help="Write each key as a file below DIRECTORY.")
@click.option(
    "--as", "form", type=click.Choice(list(dict.fromkeys([*WRITERS, *_NESTED_FORMS.values()]))),
    default="yaml", show_default=True, help="Form; toml and properties need --nested.",
)  # fmt: skip
@click.option(
    "--nested", is_flag=True, help="Write the directories below PREFIX as the levels of a document."
)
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
    as_files: bool = False,
    folder: Path | None = None,
) -> None:
    """Print the keys below PREFIX as a file for `apply`.

    `--as env` prints lines NAME=value, without the prefix. Keys with a lease are left out, because `apply`
    would make them permanent. So are the records of agents, unless PREFIX names them.

    `apply` restores exactly the same bytes. YAML and JSON can hold any key and value; `--as
    env` refuses a key that is no valid name of a variable, and a value that is not text.

    \b
    Examples:
      etcd-pyctl export /app/ > app.yaml
      etcd-pyctl export --as env /app/ > app.env
      etcd-pyctl export --at 10m-ago /app/ > before.yaml
      etcd-pyctl export --nested --as toml /shop/default/ > shop.toml
      etcd-pyctl export --files /edge/ edge/
    """
    if as_files != (folder is not None) or (as_files and nested):
        raise Failure("expected --files and a DIRECTORY together, and without --nested", ARGUMENTS)
    if quotes and not nested:
        raise Failure("--quotes needs --nested", ARGUMENTS)
    if form not in (_NESTED_FORMS if nested else WRITERS):
        raise Failure(f"--as {form} {'cannot be' if nested else 'needs'} --nested", ARGUMENTS)
    if nested or as_files:
        selection = replace(selection, prefix=_as_folder_of(selection.prefix, as_files=as_files))
    else:  # A copy of the keys needs their schemas, and must keep their secrets masked.
        prefix = below(selection.prefix) if form == "env" else selection.prefix
        selection = replace(selection, prefix=prefix, include_declarations=True)
    with settings.client() as client:
        with waiting("reading the keys"):
            found = selection.values(client, chosen(client, revision, moment, selection.spans))
        selection.tell_left_out(client, "exports them too")
    _warn_of_leases(found.kvs, "they are left out")
    cut = len(selection.prefix) if nested or as_files or form == "env" else 0
    keys = {kv.key[cut:]: kv.value for kv in found.kvs if not kv.lease}
    if folder is not None:
        _export_files(selection.prefix, keys, folder)
        return
    if form == "env" and sys.stdout.isatty():
        # Only this form has no escape or indentation for a line break within a value.
        keys = {key: value.replace(b"\n", rb"\n") for key, value in keys.items()}
    write(_nested_text(form, keys, selection.prefix, quotes) if nested else WRITERS[form](keys))


def _export_files(prefix: bytes, keys: Mapping[bytes, bytes], folder: Path) -> None:
    if not keys:
        raise Failure(f"{printable(prefix)} has no keys, so there is no file to write")
    for name in write_files(folder, {os.fsdecode(key): value for key, value in keys.items()}):
        key = printable(prefix + os.fsencode(name))
        warn(f"{printable(str(folder / name))} has a private key; keep it out of git, or seal it for {key}")
    echo(f"{counted(len(keys.keys() - {EXECUTABLE.encode()}), 'file')} in {printable(str(folder))}")


@click.command(short_help="Make keys equal to those in files.")
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.option("--prefix", default="", help="Is put before the keys of each file, unless they have it.")
@click.option("--files", "as_files", is_flag=True, help="Each file is one key, with the same bytes.")
@click.option(
    "--keys", "kind", type=click.Choice(["whole", "relative"]),
    help="Whether the keys of the files have --prefix already, where that is not clear.",
)  # fmt: skip
@click.option(
    "--prune", is_flag=True, help="Delete the keys below --prefix that are in no file, except internal ones."
)
@click.option(
    "--nested", is_flag=True, help="The levels of a YAML, JSON, TOML or .properties file become directories."
)
@click.option(
    "--quotes", type=click.Choice(["drop", "keep"]),
    help='With --nested: whether keys record the type of values such as "8080", 1.10 and "${NAME}".',
)  # fmt: skip
@click.option(
    "--spring-profile",
    "profiles",
    multiple=True,
    metavar="NAME",
    help="With --nested: an active profile of Spring, for a file with several documents; can be repeated.",
)
@click.option("-R", "--recursive", is_flag=True, help="Read subdirectories too; their names follow --prefix.")
@click.option(
    "--exclude", "excluded", multiple=True, metavar="KEY",
    help="Leave this key and those below it alone. It may omit --prefix, have * and ?, and be repeated.",
)  # fmt: skip
@click.option("--exit-code", is_flag=True, help="With --dry-run: exit with status 11 if any key differs.")
@ALLOW_UNMASKED
@PATCH
@SHOW_SECRETS
@plan_options
@IN_PARTS
@PROPOSE
@override_options(*Override)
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
    recursive: bool = False,
    excluded: Sequence[str] = (),
    exit_code: bool = False,
    in_parts: bool = False,
    as_files: bool = False,
) -> None:
    """Make keys equal to those in a file, or in the *.yaml, *.json and *.env files of a directory.

    Shows the changes first. A key that changes meanwhile is not overwritten: the command then ends, and can
    be repeated. Up to 1,500 changes are made in one transaction, so that nobody sees a part of them.
    Changes that do not fit into one are refused, unless you give --in-parts.

    Each skipped file of a directory is named. --prune keeps keys with a lease, and those that only a skipped
    file or subdirectory has ever had. With `-w json`, a dry run prints its plan as JSON.

    A directory, or a file of git, leaves a record for its --prefix. What others change afterwards stays, and
    is named, until the files change that key. The job of a commit that precedes the recorded one is refused.
    A line such as `Etcd-Override: --allow-deletions` in a commit message gives that option for one commit.

    Values are text, and stay as they are written; bytes are `!!binary` in YAML, and
    `{"base64": "..."}` in JSON. A *.env file has lines
    NAME=value with quotes as in a shell, and no variable is expanded. Files must be UTF-8. YAML that would
    lose text, such as `#ff0000` without quotes, is an error.

    With --prefix, the keys of a file are taken as they are if all begin with it, and get it if none does. If
    that is not clear, the command asks for --keys. Keys that are in no file stay, except with --prune.
    A list in a nested file replaces the stored list.

    With --files, nothing in a file is interpreted, and subdirectories are read. The plan is a diff, and
    changes that do not fit into one transaction are refused. READMEs, backups, and the files of git, editors
    and pipelines are skipped. --exit-code also reports files that were edited or added on a host.

    Before its first write, it has the server check sizes and permissions, and compares the values with the
    free quota; if that fails, nothing is changed. After a later failure it says how many changes were made.

    \b
    Examples:
      etcd-pyctl apply app.yaml -p --dry-run
      etcd-pyctl apply before.yaml --prefix /app/ --prune
      etcd-pyctl apply app.env --prefix /app/ --prune
      etcd-pyctl apply application.yml --nested --prefix /shop/default/
      etcd-pyctl apply production/ -R --nested --prefix /shop/ --prune --dry-run --exit-code
      etcd-pyctl apply edge/ --files --prefix /edge/ --prune --check --wait
    """
    if quotes and not nested:
        raise Failure("--quotes needs --nested", ARGUMENTS)
    if profiles and not nested:
        raise Failure("--spring-profile needs --nested", ARGUMENTS)
    if exit_code and not dry_run:
        raise Failure("--exit-code needs --dry-run", ARGUMENTS)
    if not all(excluded):
        raise Failure("--exclude is empty: expected a key or a pattern", ARGUMENTS)
    if as_files:
        if not selection.prefix or nested or kind or in_parts:
            raise Failure("--files expects a --prefix, and no --nested, --keys or --in-parts", ARGUMENTS)
        selection = replace(selection, prefix=_as_folder_of(selection.prefix, as_files=True))
        exclusion = Exclusion(key_text(selection.prefix), tuple(excluded))
        differs = FilesApply(
            path=path,
            selection=selection,
            delivery=replace(delivery, exclusion=exclusion if excluded else None),
            exclusion=exclusion,
            prune=prune,
            dry_run=dry_run,
            exit_code=exit_code,
            propose=propose,
            show_secrets=show_secrets,
            note=note,
            carry_out=partial(carry_out, dry_run=dry_run, yes=yes, propose=propose),
        ).run()
        raise click.exceptions.Exit(DIFFERENT if differs and exit_code else 0)
    if nested:
        if not selection.prefix or kind == "whole":
            raise Failure("--nested expects a --prefix to put before the keys of its files", ARGUMENTS)
        if path.is_dir() and not recursive:
            raise Failure("--nested expects one file, or a directory and --recursive", ARGUMENTS)
        kind = "relative"
    if selection.prefix and (nested or recursive):
        selection = replace(selection, prefix=as_folder(selection.prefix))
    prefix = printable(selection.prefix)
    if prune and not prefix:
        raise Failure(
            "--prune needs --prefix: expected the part of the store that the files describe", ARGUMENTS
        )
    exclusion = Exclusion(key_text(selection.prefix), tuple(excluded))
    delivery = replace(delivery, exclusion=exclusion if excluded else None)

    def is_excluded(key: bytes) -> bool:
        return exclusion.covers(key_text(key))

    listing = list_files(
        path,
        [*_NESTED_FORMS, "env"] if nested else PARSERS,
        recursive=recursive,
        # Only relative keys are certain to lie below the name of their subfolder.
        is_excluded=lambda folder: kind == "relative" and is_excluded(selection.prefix + folder[:-1]),
    )
    for skipped, reason in listing.skipped.items():
        warn(f"{printable(os.fsencode(skipped))} is not read: {reason}")
    amount = scan(path, listing.files)
    with settings.client() as client:
        if not in_parts and not excluded:
            refuse_too_large_commit(client, selection, amount)
        files, lists = {}, set[bytes]()
        key_count = size_bytes = 0
        for source in listing.files:
            is_flat = not nested or (source != path and form_of(source.name) == "env")
            files[str(source)] = read(source) if is_flat else _read_nested(source, quotes, profiles, warn)
            key_count += len(files[str(source)])
            size_bytes += sum(len(key) + len(value) for key, value in files[str(source)].items())
            if key_count > limits.MAX_KEYS or size_bytes > limits.MAX_TOTAL_BYTES:
                raise InputError(f"{path}: {limits.TOO_MANY_KEYS} in all files")
            if not is_flat:
                start = selection.prefix + listing.key_folder(source.parent)
                lists |= {start + name for name in lists_of(files[str(source)])}
        folders = {str(source): listing.key_folder(source.parent) for source in listing.files if prefix}
        as_json = dry_run and settings.write_out == "json"
        if prune and not any(files.values()):
            text = f"{path}: has no keys, so --prune would delete all keys below {prefix}"
            raise Failure(f"{text}; `etcd-pyctl del --prefix {prefix}` does that", ARGUMENTS)
        for file, keys in files.items():
            if not keys:
                warn(f"{file}: has no keys")
        last_apply = LastApply(client, selection, path, delivery)
        with waiting("comparing the keys"):
            wanted = whole_keys(files, selection.prefix, kind, lookup_in(client), warn, folders)
            wanted = {key: value for key, value in wanted.items() if not is_excluded(key)}
            if prune:
                left_out = tuple(selection.left_out)
                present = {kv.key: kv for kv in selection.values(client).kvs if not is_excluded(kv.key)}
                present |= stored(client, (key for key in wanted if key.startswith(left_out)))
            else:
                items = _stored_lists(client, selection, lists)
                present = {kv.key: kv for kv in items if not is_excluded(kv.key)} | stored(client, wanted)
            leased = {key: kv for key, kv in present.items() if kv.lease and key not in wanted}
            absent = {
                key for key in present.keys() - wanted.keys() - leased.keys() if not list_around(key, lists)
            }
            sources = _unread_sources(listing, selection.prefix, absent, recursive=recursive)
            kept = {key for key in sources if not last_apply.record.has_applied(key)}
            planned = [
                each for each in plan(present, wanted) if each.key not in kept and each.key not in leased
            ]
            unleased = {key: kv for key, kv in present.items() if key not in leased}
            of_lists = judge_lists(last_apply.record, lists, planned, unleased, wanted)
            changes = last_apply.spare_others(planned, of_lists)
        # A path that the last apply has skipped too, such as an example, was not the source of its keys.
        newly_unread = {
            key: printable(os.fsencode(source))
            for key in sources.keys() - kept
            for source in sources[key]
            if listing.name_hash(source) not in last_apply.record.unread and not is_emptied(source)
        }
        read_prefixes = partial(selection.permanent_keys, client, is_excluded)
        last_apply.guard(changes, read_prefixes, newly_unread, dry_run=dry_run)
        if not in_parts:
            require_one_transaction(client, changes, FEWER_OR_IN_PARTS)
        if kept:
            warn(
                f"--prune keeps the keys of files and subdirectories that are not read: {some(sorted(kept))}"
            )
        _warn_of_leases(leased.values(), "--prune keeps them" if prune else "they stay")
        if prune:
            selection.tell_left_out(client, "deletes those that are in no file")
        elif nested:
            _warn_of_remaining(
                client, selection, lambda key: key in wanted or key in present or is_excluded(key)
            )
        delivery = last_apply.delivery.covering([*wanted, selection.prefix] if prune else [*wanted, *lists])
        if not propose:
            delivery = retrying.for_commit(delivery, client, changes, last_apply.staying)
        if nested and changes:
            written = {each.key for each in changes}
            exposed = [key for key in split_secrets(wanted, secrets_of(client, False)) if key in written]
            text = f"{some(exposed)} would not be masked, because the name of the secret is in another key"
            refuse_unmasked(exposed, text, is_allowed=allow_unmasked)
        if as_json:
            diffs = {}
            if patch and changes:
                diffs = value_diffs(client, changes, "file", show_secrets=show_secrets)
            last_apply.write_plan(changes, diffs, listing.skipped, kept)
        else:
            last_apply.show(changes)
            if patch and changes:
                show_values(client, changes, "file", show_secrets=show_secrets)
        unread = list(map(listing.name_hash, (*listing.skipped, *listing.unread_folders)))
        save = partial(last_apply.save, wanted, present, changes, unread)
        if changes:
            carry_out(
                client,
                changes,
                dry_run=dry_run,
                yes=yes,
                note=last_apply.note(note),
                propose=propose,
                delivery=delivery,
                on_made=save,
                conditions=last_apply.conditions,
                in_parts=in_parts,
            )
        elif not dry_run:
            save()
            delivery.after(client, last_apply.in_force(wanted))
    if exit_code and (changes or last_apply.staying):
        raise click.exceptions.Exit(DIFFERENT)


def _stored_lists(client: Client, selection: Selection, lists: Collection[bytes]) -> list[KeyValue]:
    """Read the keys of all items of some lists from the store. ``lists`` has the key prefix of each list.

    Lists that the user may not read are skipped.
    """
    found: list[KeyValue] = []
    try:
        found += selection.values(client).kvs if lists else ()
    except PermissionDenied:
        for name in lists:
            with suppress(PermissionDenied):
                found += Selection(name + b"/").values(client).kvs
    return [kv for kv in found if list_around(kv.key, lists)]


def _unread_sources(
    listing: Listing, prefix: bytes, keys: set[bytes], *, recursive: bool
) -> dict[bytes, list[Path]]:
    """For keys that `apply` has not found in its files, find the skipped files and directories
    that may define them.

    Returns a map from each of ``keys`` to those paths on disk; a key without any is left out. ``listing``
    tells what was skipped, and ``prefix`` is the key prefix to which the files are applied.
    """
    top, found = as_folder(prefix), dict[bytes, list[Path]]()
    for folder in listing.unread_folders:
        start = top + listing.key_folder(folder)
        for key in (each for each in keys if each.startswith(start)):
            found.setdefault(key, []).append(folder)
    for file in listing.skipped if keys else ():
        starts = (b"", prefix, below(prefix), top + listing.key_folder(file.parent))
        names = _keys_named(file) or (_keys_in_any_format(file) if recursive else ())
        for key in keys.intersection(start + name for name in names for start in starts):
            found.setdefault(key, []).append(file)
    return found


def _keys_in_any_format(file: Path) -> Iterator[bytes]:
    """Yield the keys that a small file could hold, because its suffix may be mistyped."""
    from etcd_common.documents import nested_formats  # imported here: YAML is slow to load

    with suppress(OSError):
        if not file.is_file() or file.stat().st_size > _MOST_GUESSED_BYTES:
            return
        content = file.read_bytes()
        for suffix in PARSERS:
            with suppress(InputError):
                yield from keys_of(f"{file.name}.{suffix}", content, lambda doubt: None)
        for form in set(_NESTED_FORMS.values()):
            with suppress(TextError):
                yield from nested_formats.read(form, content, "drop", lambda doubt: None, ())


def _keys_named(file: Path) -> Iterable[bytes]:
    """Return the keys of a skipped file, if it is a flat or a nested file of keys."""
    if file.is_file() and form_of(file.name) in (*PARSERS, *_NESTED_FORMS):
        with suppress(InputError, OSError):
            return keys_of(file.name, limits.read_file(file), lambda doubt: None)
        with suppress(InputError):
            return _read_nested(file, "drop", (), lambda doubt: None)
    return ()


def read(file: Path) -> dict[bytes, bytes]:
    """The keys of a file, as they are written. Raises InputError with the name of the file."""
    if form_of(str(file)) in _NESTED_FORMS.keys() - PARSERS.keys():
        raise InputError(f"{file}: expected the suffix {', '.join(PARSERS)}, or --nested")
    try:
        return keys_of(str(file), limits.read_file(file), warn)
    except OSError as error:
        raise InputError(f"{file}: {error.strerror}") from None


def as_folder(prefix: bytes) -> bytes:
    """The prefix with a separator at its end: /env/prod must not include /env/production."""
    return prefix if prefix.endswith((b"/", b".", b":")) else prefix + b"/"


def _as_folder_of(prefix: bytes, *, as_files: bool) -> bytes:
    """As `as_folder`. The agent finds whole files only after a slash."""
    return prefix.rstrip(b"/") + b"/" if as_files else as_folder(prefix)


def _read_nested(
    file: Path, quotes: str | None, profiles: Sequence[str], warn: Callable[[str], object]
) -> dict[bytes, bytes]:
    from etcd_common.documents import nested_formats  # imported here: YAML is slow to load

    if (form := _NESTED_FORMS.get(form_of(str(file)))) is None:
        hint = "; this file needs no --nested" if form_of(str(file)) in PARSERS else ""
        raise InputError(f"{file}: expected the suffix {', '.join(_NESTED_FORMS)}{hint}")
    try:
        return nested_formats.read(
            form, limits.read_file(file), quotes, lambda doubt: warn(f"{file}: {doubt}"), profiles
        )
    except TextError as error:
        raise InputError(f"{file}: {error}") from None
    except OSError as error:
        raise InputError(f"{file}: {error.strerror}") from None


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


def _warn_of_remaining(client: Client, selection: Selection, is_known: Callable[[bytes], bool]) -> None:
    """Warn of keys that the file lacks: an export would still have them."""
    with suppress(PermissionDenied):  # the user needs no more than the keys of the file
        if keys := [kv.key for kv in selection.values(client).kvs if not is_known(kv.key) and not kv.lease]:
            warn(f"these keys are not in the file, and stay: {some(keys)}; --prune deletes them")


def lookup_in(client: Client) -> Lookup:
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
