"""The commands `secret`, and the option that shows secrets."""

from __future__ import annotations

import json

import click

from etcd_client.client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.secrets import PREFIX, Secrets, key_of, read_secrets
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

SHOW_SECRETS = click.option(
    "--show-secrets", is_flag=True, help="Do not mask what `secret add` has declared."
)


def secrets_of(client: Client, show_secrets: bool) -> Secrets:
    """What to mask."""
    try:
        return Secrets() if show_secrets else read_secrets(client)
    except PermissionDenied:
        echo(f"Warning: nothing is masked: in etcd that needs the permission to read {PREFIX}", err=True)
        return Secrets()


@click.group()
def secret() -> None:
    """Keys and JSON fields that are masked on screens: add, list, remove.

    The console, log, history, diff, grep and plans mask them until asked. `get`, `export` and the API do not:
    only permissions keep a value from a user.

    \b
    Examples:
      etcd-pyctl secret add '/app/*/token'
      etcd-pyctl secret add /databases --field password
    """


@secret.command()
@click.argument("pattern")
@click.option("--field", "fields", multiple=True, help="Only this field of JSON values, at any depth.")
@with_settings
def add(settings: Settings, *, pattern: str, fields: tuple[str, ...]) -> None:
    """Declare the keys of PATTERN, and those below them, secret. * is any text without a slash.

    \b
    Example:
      etcd-pyctl secret add /databases --field password --field token
    """
    if not pattern.strip("/"):
        raise Failure("expected a pattern such as /app/*/token; * is every key", ARGUMENTS)
    with settings.client() as client:
        known = read_secrets(client).declared.get(f"/{pattern.strip('/')}")
        # It never unmasks: a whole value stays so, and earlier fields stay.
        names = sorted({*fields, *(known or ())}) if fields and known != [] else []
        client.put(key_of(pattern), json.dumps(names))
    echo(_line(pattern, names))


@secret.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List what is declared secret.

    \b
    Example:
      etcd-pyctl secret list
    """
    with settings.client() as client:
        declared = read_secrets(client).declared
    if settings.write_out == "json":
        write_json(declared)
    else:
        echo(*(_line(pattern, list(fields)) for pattern, fields in declared.items()))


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
