"""The commands `secret` that declare what is masked, and the option that shows secrets."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

import click

from etcd_client._tools.secrets import PREFIX, Secrets, key_of, read_secrets
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.types import KeyValue, to_bytes
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.data.selection import Selection
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

_PAGE_KEYS = 200
SHOW_SECRETS = click.option(
    "--show-secrets", is_flag=True, help="Do not mask private keys, passwords, tokens and other secrets."
)
ALLOW_UNMASKED = click.option(
    "--allow-unmasked", is_flag=True, help="Write secrets even to keys where they are not masked."
)
_NAME = re.compile(rb"[\w.-]+")
_OPTION_IN_LIST = re.compile(rb"[0-9]{1,9} --?[\w.-]+")


def secrets_of(client: Client, show_secrets: bool) -> Secrets:
    """Return what to mask, in every output format."""
    return Secrets() if show_secrets else declared_secrets(client).with_undeclared()


def declared_secrets(client: Client) -> Secrets:
    """Read from the store which keys are declared as secret, so that their values can be masked.

    If the user may not read the declarations, this prints a warning and returns none.
    """
    try:
        return read_secrets(client)
    except PermissionDenied:
        text = f"nothing is masked by declaration: in etcd that needs the permission to read {PREFIX}"
        echo(f"Warning: {text}", err=True)
        return Secrets()


def split_secrets(keys: Mapping[bytes, bytes], secrets: Secrets) -> list[bytes]:
    """The keys of a nested file that are not masked, although a neighbour's value names a secret field.

    These are the value of {name: DB_PASSWORD, value: x}, and the item after --password in a list.
    """
    found = set()
    for key, value in keys.items():
        folder, _, name = key.rpartition(b"/")
        if _NAME.fullmatch(value) and secrets.parts(key, value) and not secrets.parts(key, b"?"):
            if _OPTION_IN_LIST.fullmatch(b"%b %b" % (name, value)):
                found.add(b"%b/%d" % (folder, int(name) + 1))
            elif name.lower() in (b"name", b"key"):
                found |= {folder + b"/value", folder + b"/Value"}
    return sorted(key for key in found if keys.get(key) and not secrets.parts(key, keys[key]))


def refuse_unmasked(exposed: Sequence[bytes], text: str, *, is_allowed: bool) -> None:
    """Refuse to expose secrets, or warn if that is allowed.

    exposed: keys that would have a secret without a mask, as `text` says. Raises Failure.
    """
    if exposed and not is_allowed:
        advice = "declare them with `etcd-pyctl secret add`, leave them out, or give --allow-unmasked"
        raise Failure(f"{text}; nothing was changed; {advice}")
    if exposed:
        echo(f"Warning: {text}", err=True)


@click.group(short_help="Seal values, and declare what is masked.")
def secret() -> None:
    """Sealed values: keygen, seal, open, edit, rename, reseal. What is masked on screens: add, list, remove.

    log, history, diff, grep and plans mask secrets in every output format until asked; `get`, `export` and
    the API do not. Private keys, the passwords of URLs, and keys and fields that are named like a password,
    a secret or a token need no declaration.

    \b
    Examples:
      etcd-pyctl secret keygen /shop/ --output shop.key
      etcd-pyctl secret add '/app/*/token'
      etcd-pyctl secret add /databases --field password
    """


@secret.command()
@click.argument("pattern")
@click.option(
    "--field",
    "fields",
    multiple=True,
    help="Only fields and keys with this in their names, and the passwords of URLs.",
)
@with_settings
def add(settings: Settings, *, pattern: str, fields: tuple[str, ...]) -> None:
    """Declare the keys of PATTERN, and those below them, secret.

    * is any text without a slash, and /**/ any number of directories. It warns if nothing is masked by that.

    \b
    Example:
      etcd-pyctl secret add /databases --field password,token
    """
    if not pattern.strip("/"):
        raise Failure("expected a pattern such as /app/*/token; * is every key", ARGUMENTS)
    fields = tuple(name.strip() for each in fields for name in each.split(",") if name.strip())
    with settings.client() as client:
        known = read_secrets(client).declared.get(f"/{pattern.strip('/')}")
        # It never unmasks: a whole value stays so, and earlier fields stay.
        names = sorted({*fields, *(known or ())}) if fields and known != [] else []
        client.put(key_of(pattern), json.dumps(names))
        echo(_line(pattern, names))
        if doubt := _doubt(settings, client, pattern, names):
            echo(f"Warning: {doubt}", err=True)


def _doubt(settings: Settings, client: Client, pattern: str, fields: list[str]) -> str | None:
    """Why the declaration masks nothing now. That is no error: the keys may be put later."""
    declared, is_matched = Secrets({pattern: fields}), False
    start = pattern.strip("/").partition("*")[0].rstrip("/")
    # A pattern also matches keys that do not begin with a slash.
    for prefix in (f"/{start}", start) if start else ("",):
        for kv in _pages(settings, client, prefix):
            if declared.parts(kv.key, kv.value):
                return None
            is_matched = is_matched or declared.covers(kv.key)
    if is_matched:
        lack = f"has the field {' or '.join(fields)}" if fields else "has a value"
        return f"no key of {pattern} {lack}, so nothing is masked yet"
    return (
        f"{pattern} matches no key that you may read, so nothing is masked yet; a pattern matches whole "
        "names, in their letter case: * is any text without a slash, and /**/ any number of directories"
    )


def _pages(settings: Settings, client: Client, prefix: str) -> Iterator[KeyValue]:
    """The keys with a prefix that the user may read; none if there is no permission for any."""
    with suppress(PermissionDenied):
        for span in Selection(to_bytes(prefix), is_raw=True).readable_spans(settings, client):
            start, has_more = span.key, True
            while has_more:
                page = client.range(start, span.range_end, limit=_PAGE_KEYS)
                yield from page.kvs
                if has_more := page.more:
                    start = page.kvs[-1].key + b"\0"


@secret.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List what is declared secret, and without -w json the public keys.

    \b
    Example:
      etcd-pyctl secret list
    """
    from etcd_ctl.data.public_keys import published  # `cryptography` is slow to load.

    with settings.client() as client:
        declared, public_keys = read_secrets(client).declared, published(client)
    if settings.write_out == "json":
        write_json(declared)
    else:
        lines = [_line(pattern, list(fields)) for pattern, fields in declared.items()]
        echo(*lines, *(printable(b"%b: sealed with %b" % each) for each in public_keys.items()))


@secret.command()
@click.argument("pattern")
@with_settings
def remove(settings: Settings, *, pattern: str) -> None:
    """Remove the declaration of PATTERN.

    \b
    Example:
      etcd-pyctl secret remove /databases
    """
    with settings.client() as client:
        if not client.delete(key_of(pattern)).deleted:
            raise Failure(f"{pattern} is not declared; `etcd-pyctl secret list` shows what is")
    echo(f"{pattern} is no longer masked")


def _line(pattern: str, fields: list[str]) -> str:
    return f"{pattern}: {'fields ' + ', '.join(fields) if fields else 'whole values'}"
