"""Two prefixes with the same names below them, such as staging and production: their `diff`, and `copy`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase

import click

from etcd_client import changeset, compare
from etcd_client._tools.secret_places import Place, whole
from etcd_client._tools.secrets import MASK, Secrets
from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.compare import Compare
from etcd_client.errors import PermissionDenied
from etcd_client.types import KeyValue, to_bytes
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_common.overrides import OF_VALUES, override_options
from etcd_ctl.commandline import ARGUMENTS, Failure, confirm
from etcd_ctl.completion import complete_key
from etcd_ctl.data.confirmation import PATCH, plan_options, show_plan
from etcd_ctl.data.proposing import PROPOSE, submit
from etcd_ctl.data.secrets import ALLOW_UNMASKED, SHOW_SECRETS, declared_secrets, refuse_unmasked, secrets_of
from etcd_ctl.data.selection import Selection
from etcd_ctl.data.transfer import as_folder, some, warn
from etcd_ctl.data.value_diff import difference, echo_diff
from etcd_ctl.fleet.options import Delivery, with_delivery
from etcd_ctl.notes import warn_of_lost_note
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

Keys = dict[bytes, KeyValue]
"""By their names below a prefix."""


class SharedSecrets(Secrets):
    """Masks by the name below some prefixes: what is a secret below one of them is masked below all."""

    def __init__(self, secrets: Secrets, prefixes: Sequence[bytes]) -> None:
        super().__init__(secrets.declared, masks_undeclared=secrets.masks_undeclared)
        self._prefixes = prefixes

    def places(self, key: bytes, value: bytes) -> list[Place]:
        places = super().places
        found = {tuple(places(prefix + key, value)) for prefix in self._prefixes} - {()}
        return whole(value) if len(found) > 1 else [place for each in found for place in each]


def sides(selection: Selection, other: str) -> tuple[Selection, Selection]:
    """The selection and the same for `other`, as folders. Raises Failure."""
    prefixes = [selection.prefix, to_bytes(other)]
    if not all(prefixes):
        raise Failure("a prefix is empty: expected one such as /shop/env/staging/", ARGUMENTS)
    first, second = prefixes if selection.exact else map(as_folder, prefixes)
    if first == second:
        raise Failure(f"both sides are {printable(first)}: expected two prefixes", ARGUMENTS)
    return replace(selection, prefix=first), replace(selection, prefix=second)


def read_both(client: Client, first: Selection, second: Selection, revision: int = 0) -> tuple[Keys, Keys]:
    """Read the keys of both prefixes at one revision.

    If one prefix is within the other, its keys belong only to it.
    """
    found: list[Keys] = []
    for side, other in ((first, second), (second, first)):
        result = side.values(client, revision)
        revision = revision or result.revision
        kvs = result.kvs
        if not side.exact and other.prefix.startswith(side.prefix):
            kvs = tuple(kv for kv in kvs if not kv.key.startswith(other.prefix))
            echo(f"Left out of {printable(side.prefix)}: the keys below {printable(other.prefix)}", err=True)
        found.append({kv.key[len(side.prefix) :]: kv for kv in kvs})
    return found[0], found[1]


def show_differences(
    client: Client, old: Selection, new: Selection, revision: int, *, show_secrets: bool, as_json: bool
) -> None:
    """Print the `diff` of two prefixes."""
    with waiting("reading the keys"):
        before, after = read_both(client, old, new, revision)
        secrets = secrets_of(client, show_secrets)
    for side, keys in ((old, before), (new, after)):
        if not keys:
            warn(f"{printable(side.prefix)} has no keys")
    names = sorted(before.keys() | after.keys())
    if not as_json:
        echo_diff(_differences(names, (before, after), (old.prefix, new.prefix), secrets))
        return
    shared = SharedSecrets(secrets, (old.prefix, new.prefix))
    for name in names:
        values = [_value(before, name), _value(after, name)]
        if values[0] != values[1]:
            masked = [each and shared.masked(name, each) for each in values]
            texts = [
                None if each is None else each.decode("utf-8", "backslashreplace") for each in (name, *masked)
            ]
            write_json(dict(zip(("name", "before", "after"), texts, strict=True)))


def _differences(
    names: Iterable[bytes], keys: tuple[Keys, Keys], prefixes: tuple[bytes, bytes], secrets: Secrets
) -> Iterator[str]:
    shared, labels = SharedSecrets(secrets, prefixes), (printable(prefixes[0]), printable(prefixes[1]))
    for name in names:
        values = _value(keys[0], name), _value(keys[1], name)
        # With --exact, the prefixes are the whole keys.
        yield from difference(name, values, labels, shared, title=name or prefixes[1].rpartition(b"/")[2])


def _value(keys: Keys, name: bytes) -> bytes | None:
    return keys[name].value if name in keys else None


@click.command(short_help="Copy keys from one prefix to another.")
@click.argument("source", shell_complete=complete_key)
@click.argument("target", shell_complete=complete_key)
@click.argument("names", nargs=-1)
@click.option(
    "--exclude", "excluded", multiple=True, metavar="NAME", help="Leave this key or directory as it is."
)
@click.option("--prune", is_flag=True, help="Delete the chosen keys that only TARGET has.")
@ALLOW_UNMASKED
@PATCH
@SHOW_SECRETS
@plan_options
@PROPOSE
@override_options(*OF_VALUES)
@with_settings
@with_delivery
def copy(
    settings: Settings,
    *,
    delivery: Delivery,
    source: str,
    target: str,
    names: tuple[str, ...],
    excluded: tuple[str, ...],
    prune: bool,
    allow_unmasked: bool,
    patch: bool,
    show_secrets: bool,
    dry_run: bool,
    yes: bool,
    note: str,
    propose: bool,
) -> None:
    """Make keys below TARGET equal to those below SOURCE: all that differ, or only NAMES.

    A name is a key or a directory without the prefix; * stands for any text. Shows the changes first, and
    makes them in one transaction, unless one of the keys has changed meanwhile. Keys with a lease are left
    out.

    \b
    Examples:
      etcd-pyctl copy /shop/env/staging/ /shop/env/production/ -p --dry-run
      etcd-pyctl copy /shop/env/staging/ /shop/env/production/ limits features/search -m "new search"
      etcd-pyctl copy /shop/env/staging/ /shop/env/production/ --exclude db --prune --propose
    """
    origin, destination = sides(Selection(to_bytes(source)), target)
    with settings.client() as client:
        with waiting("comparing the keys"):
            wanted, present = read_both(client, origin, destination)
            secrets = declared_secrets(client)
        if not wanted:
            raise Failure(f"{printable(origin.prefix)} has no keys; nothing was changed")
        chosen = _chosen(sorted(wanted.keys() | present.keys()), names, excluded)
        differing = [name for name in chosen if _value(wanted, name) != _value(present, name)]
        planned = _to_copy(differing, wanted, present, prune=prune)
        changes = [
            KeyChange.of(destination.prefix + name, _value(wanted, name), present.get(name))
            for name in planned
        ]
        copied_keys = [destination.prefix + name for name in chosen if name in wanted]
        delivery = delivery.covering([destination.prefix] if prune else copied_keys)
        if not changes:
            echo("nothing to copy")
            delivery.after(
                client,
                (KeyChange(present[name].key, present[name].value) for name in set(chosen) - set(differing)),
            )
            return
        _refuse_foreign_keys(changes, origin, destination)
        permanent = [kv.key for kv in present.values() if not kv.lease]
        delivery.guard(client, changes, lambda: {destination.prefix: permanent})
        if not propose:
            _check_limits(client, changes, dry_run=dry_run)
        show_plan(changes)
        if patch:
            masks = Secrets() if show_secrets else secrets.with_undeclared()
            echo_diff(_differences(planned, (present, wanted), (destination.prefix, origin.prefix), masks))
        copied = {destination.prefix + name: wanted[name] for name in planned if name in wanted}
        _check_secrets(copied, secrets, is_allowed=allow_unmasked)
        if propose:
            submit(delivery, client, changes, note, dry_run=dry_run)
            return
        unchanged = [
            compare.mod_revision(origin.prefix + name) == (wanted[name].mod_revision if name in wanted else 0)
            for name in planned
        ]
        permits = [] if dry_run else delivery.permits(client, changes)
        delivery.before(client, changes)
        if not dry_run:
            confirm(f"Make these {len(changes)} changes?", yes=yes)
            delivery.after(client, changes, _write(client, [*permits, *changes], unchanged, note))


def _check_limits(client: Client, changes: Sequence[KeyChange], *, dry_run: bool) -> None:
    """Refuse a copy that does not fit into one transaction.

    Unlike `apply`, a copy is never split: the target would be neither what it was nor what was tested.
    """
    try:
        changeset.check(client, changes)
    except changeset.TooLarge as error:
        raise Failure(f"{error.text}; nothing was changed; copy one directory at a time") from None
    except PermissionDenied:
        if not dry_run:
            raise
        warn("this user may not make all of these changes")


def _write(client: Client, changes: Sequence[KeyChange], conditions: Sequence[Compare], note: str) -> int:
    try:
        revision = changeset.write(client, changes, note=note, conditions=conditions)
    except changeset.KeysChanged as error:
        cause = error if error.keys else "a key of the source has changed since the plan"
        raise Failure(f"{cause}; nothing was changed; run the command again") from None
    echo(f"{changeset.count_of(changes)} changes made")
    warn_of_lost_note(client, note)
    return revision


def _chosen(known: Sequence[bytes], names: Sequence[str], excluded: Sequence[str]) -> list[bytes]:
    """The keys that match `names` and not `excluded`.

    Raises Failure for a name that matches nothing: a misspelt --exclude would copy what it should keep.
    """

    def matching(patterns: Sequence[str]) -> set[bytes]:
        found: set[bytes] = set()
        for text in patterns:
            # Only * is special: names from .properties files have brackets.
            pattern = to_bytes(text).strip(b"/").replace(b"[", b"[[]").replace(b"?", b"[?]")
            matches = {name for name in known if fnmatchcase(name.lstrip(b"/") + b"/", pattern + b"/*")}
            if not matches:
                reason = "neither side has such a key or directory; expected a name without the prefix"
                raise Failure(f"{printable(to_bytes(text))}: {reason}", ARGUMENTS)
            found |= matches
        return found

    return sorted((matching(names) if names else set(known)) - matching(excluded))


def _to_copy(differing: Sequence[bytes], wanted: Keys, present: Keys, *, prune: bool) -> list[bytes]:
    """Says which differences stay."""
    leased = {name for keys in (wanted, present) for name in differing if name in keys and keys[name].lease}
    extra = set() if prune else set(differing) - wanted.keys() - leased
    if leased:
        warn(f"keys with a lease belong to running programs, and are left out: {some(sorted(leased))}")
    if extra:
        echo(f"Only in the target: {some(sorted(extra))}; --prune deletes them", err=True)
    return [name for name in differing if name not in leased and name not in extra]


def _refuse_foreign_keys(changes: Sequence[KeyChange], origin: Selection, destination: Selection) -> None:
    """Refuse to write keys that do not belong to the target.

    A source within the target, and internal keys, were not read as a part of the target.
    """
    inner = [origin.prefix] if origin.prefix.startswith(destination.prefix) else []
    foreign = (*inner, *destination.left_out)
    if keys := [each.key for each in changes if each.key.startswith(foreign)]:
        reason = "it is within the source, or an internal key; leave it out with --exclude"
        raise Failure(f"{printable(keys[0])} cannot be written: {reason}", ARGUMENTS)


def _check_secrets(copied: Mapping[bytes, KeyValue], secrets: Secrets, *, is_allowed: bool) -> None:
    """Check that copied secrets are also declared at their target.

    copied: the source of each key that is written. Raises Failure if a secret would lose its mask.
    """
    exposed = [
        key
        for key, kv in copied.items()
        if secrets.masked(key, kv.value) != MASK
        and not set(secrets.parts(kv.key, kv.value)) <= set(secrets.parts(key, kv.value))
    ]
    text = f"secrets of the source are not declared for {some(exposed)}, so they are not masked there"
    refuse_unmasked(exposed, text, is_allowed=is_allowed)
