"""The commands `role`: add, delete, get, list, grant-permission, revoke-permission."""

from __future__ import annotations

import click

from etcd_client.types import base64_text, prefix_range_end, to_bytes
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.output import show_answer
from etcd_ctl.settings import Settings, with_settings

_OPEN_END = b"\0"
_ROLE = click.argument("name", metavar="ROLE")
_PREFIX = click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
_FROM_KEY = click.option("--from-key", is_flag=True, help="All keys from KEY on.")


@click.group(short_help="Manage roles and their permissions.")
def role() -> None:
    """Roles: add, delete, get, list, grant-permission, revoke-permission.

    \b
    Examples:
      etcd-pyctl --user root role add reader
      etcd-pyctl --user root role grant-permission reader read --prefix /app/
    """


@role.command()
@_ROLE
@with_settings
def add(settings: Settings, *, name: str) -> None:
    """Add a role.

    \b
    Example:
      etcd-pyctl --user root role add reader
    """
    show_answer(settings, "RoleAdd", {"name": name}, role=name)


@role.command()
@_ROLE
@with_settings
def delete(settings: Settings, *, name: str) -> None:
    """Delete a role, and take it from its users.

    \b
    Example:
      etcd-pyctl --user root role delete reader
    """
    show_answer(settings, "RoleDelete", {"role": name}, role=name)


@role.command()
@_ROLE
@with_settings
def get(settings: Settings, *, name: str) -> None:
    """Show the permissions of a role.

    \b
    Example:
      etcd-pyctl --user root role get reader
    """
    show_answer(settings, "RoleGet", {"role": name}, role=name)


@role.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List all roles.

    \b
    Example:
      etcd-pyctl --user root role list
    """
    show_answer(settings, "RoleList")


@role.command("grant-permission", short_help="Grant a permission on a key, range or prefix.")
@_ROLE
@click.argument("kind", metavar="read|write|readwrite")
@click.argument("key")
@click.argument("range_end", required=False)
@_PREFIX
@_FROM_KEY
@with_settings
def grant_permission(
    settings: Settings, *, name: str, kind: str, key: str, range_end: str | None, prefix: bool, from_key: bool
) -> None:
    """Grant a permission on KEY, on the range from KEY to RANGE_END (exclusive), or on a prefix.

    \b
    Examples:
      etcd-pyctl --user root role grant-permission reader read --prefix /app/
      etcd-pyctl --user root role grant-permission writer readwrite /motd
    """
    if kind.upper() not in ("READ", "WRITE", "READWRITE"):
        raise Failure(f"invalid permission type {kind!r}: expected read, write or readwrite", ARGUMENTS)
    start, end = _span(key, range_end, prefix=prefix, from_key=from_key)
    permission = {"permType": kind.upper(), "key": base64_text(start), "range_end": base64_text(end)}
    show_answer(settings, "RoleGrantPermission", {"name": name, "perm": permission}, role=name)


@role.command("revoke-permission")
@_ROLE
@click.argument("key")
@click.argument("range_end", required=False)
@_PREFIX
@_FROM_KEY
@with_settings
def revoke_permission(
    settings: Settings, *, name: str, key: str, range_end: str | None, prefix: bool, from_key: bool
) -> None:
    """Revoke a permission. The keys must be given as they were granted.

    With a prefix, a role of `invite` also loses what was granted beside that prefix: its key and proposals.
    They return if the prefix is granted again.

    \b
    Example:
      etcd-pyctl --user root role revoke-permission reader --prefix /app/
    """
    start, end = _span(key, range_end, prefix=prefix, from_key=from_key)
    request = {"role": name, "key": base64_text(start), "range_end": base64_text(end)}
    show_answer(settings, "RoleRevokePermission", request, role=name, key=to_bytes(key), range_end=end)


def _span(key: str, range_end: str | None, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the end of the range, b"" for one key. Raises Failure for two ends."""
    if [range_end is not None, prefix, from_key].count(True) > 1:
        raise Failure("RANGE_END, --prefix and --from-key exclude each other", ARGUMENTS)
    start = to_bytes(key)
    if prefix and start:
        return start, prefix_range_end(start)
    return start or b"\0", _OPEN_END if prefix or from_key else to_bytes(range_end or "")
