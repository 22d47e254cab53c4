"""Compares the users and roles of a cluster with those of its copy, which has them from a snapshot.

They cannot be copied: no call returns a password or its hash. A changed password shows only in the revision
of users and roles, which each change of them increases.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import InputError, Unsupported

_REVISION = re.compile(rb"^etcd_debugging_auth_revision (\S+)$", re.MULTILINE)
_NAMED = 5


@dataclass(frozen=True, slots=True)
class Access:
    """The users and roles of a cluster.

    enabled, revision: None if the server does not tell. entries: "user NAME" and "role NAME", with their
    roles and permissions.
    """

    enabled: bool | None
    revision: int | None
    entries: dict[str, frozenset[object]]


def read_access(client: Client, known: Access | None = None) -> Access:
    """Read the users and roles of a cluster.

    known: an earlier result, which is returned if nothing has changed. Raises PermissionDenied.
    """
    users = Users(client)
    enabled, revision = _status(client)
    if known is not None and revision is not None and (enabled, revision) == (known.enabled, known.revision):
        return known
    entries: dict[str, frozenset[object]] = {}
    entries |= {f"user {name!r}": frozenset(users.roles_of(name)) for name in users.users()}
    entries |= {f"role {name!r}": frozenset(users.permissions_of(name)) for name in users.roles()}
    return Access(enabled, revision, entries)


def _status(client: Client) -> tuple[bool | None, int | None]:
    with suppress(Unsupported):
        status = Users(client).status()
        return status.enabled, status.auth_revision
    # etcd 3.4 has the revision among its metrics. Before the first change it can be 0 instead of 1.
    found = _REVISION.search(client.pages().fetch("GET", "/metrics").content)
    return None, max(int(float(found[1])), 1) if found else None


def compare_access(source: Access, copy: Access, on_notice: Callable[[str], object]) -> None:
    """Compare the users and roles of source and copy.

    Raises InputError if the copy lacks changes of the source. Tells what else differs, or may differ.
    """
    found = _differences(source, copy)
    listed = ", ".join(found[:_NAMED]) + (f" and {len(found) - _NAMED} more" if len(found) > _NAMED else "")
    if source.revision is None or copy.revision is None:
        if source.entries != copy.entries:
            raise changed_access(listed)
        if source.entries:
            on_notice("passwords cannot be compared: one that was changed after the snapshot is not moved")
    elif source.revision > copy.revision:
        raise changed_access(listed or "a password, or a change that was undone")
    elif source.revision == copy.revision and (source.entries != copy.entries or _is_opened(source, copy)):
        raise changed_access(listed)
    elif found or source.revision < copy.revision:
        on_notice(
            f"users and roles were changed at the destination ({listed or 'perhaps a password'}); changes of "
            "them at the source after the snapshot are not moved"
        )


def changed_access(what: str) -> InputError:
    return InputError(
        f"users or roles of the source were changed after the snapshot ({what}), and cannot be copied: make "
        "the same changes at the destination and run this command again, or restore it from a new snapshot"
    )


def _is_opened(source: Access, copy: Access) -> bool:
    """Whether authentication is on at the source, but off at the copy.

    Enabling authentication does not increase the revision.
    """
    return source.enabled is True and copy.enabled is False


def _differences(source: Access, copy: Access) -> list[str]:
    found = []
    if None not in (source.enabled, copy.enabled) and source.enabled != copy.enabled:
        found.append(f"authentication is enabled only at the {'source' if source.enabled else 'destination'}")
    for name in sorted(source.entries.keys() | copy.entries.keys()):
        if name not in source.entries or name not in copy.entries:
            found.append(f"{name} exists only at the {'source' if name in source.entries else 'destination'}")
        elif source.entries[name] != copy.entries[name]:
            found.append(f"{name} has other {'roles' if name.startswith('user') else 'permissions'}")
    return found
