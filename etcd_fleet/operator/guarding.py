"""Reads what the guard of writes needs from the store, and raises its refusals.

Most writes need no request here. A rule whose keys the caller may not read is skipped.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_client import Client, PermissionDenied, changeset, internal_keys
from etcd_client._tools.deletion_permits import permits_for
from etcd_client._tools.guard import (
    FEW_DELETIONS,
    OVERRIDES,
    Code,
    Refusal,
    Stored,
    Write,
    is_mass_deletion,
    refusals,
)
from etcd_client._tools.proposal_format import folder_of
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client._tools.secrets import read_public_keys
from etcd_client.changeset import KeyChange
from etcd_client.errors import InputError
from etcd_client.types import to_bytes
from etcd_common.display import printable
from etcd_common.display.sizes import counted
from etcd_common.overrides import TRAILER, Override
from etcd_common.whole_files import has_pem_private_key
from etcd_fleet.operator.errors import FleetError
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.protocol.reports import HostReports, roots_read

Prefixes = Mapping[bytes, Collection[bytes]]

_REPORT_S = 1.0
"""An agent that has just got its key needs a moment to report that."""


class Refused(FleetError):
    """The safety checks have refused a write.

    The message has the first refusal of each rule, and the options that override those rules.
    """

    def __init__(self, found: Sequence[Refusal], *, is_of_commit: bool = False) -> None:
        self.refusals = found
        by_code: dict[Code, list[Refusal]] = {}
        for each in found:
            by_code.setdefault(each.code, []).append(each)
        causes = [
            first.cause + (f" (and {counted(len(others), 'other key')})" if others else "")
            for first, *others in by_code.values()
        ]
        overrides = dict.fromkeys(OVERRIDES[code] for code in by_code)
        advice = f"If you mean it, give {' '.join(overrides)}"
        if is_of_commit and Override.OLDER_COMMIT not in overrides:
            advice += f", or commit with the line `{TRAILER}: {' '.join(overrides)}` in the message"
        super().__init__(f"{'; '.join(causes)}; nothing was written. {advice}")


class NotPermitted(FleetError):
    """The user may not write the permit key, which tells the hosts that a large deletion is intended."""

    def __init__(self, folder: bytes) -> None:
        grant = ["etcd-pyctl", "role", "grant-permission", "ROLE", "readwrite", printable(folder), "--prefix"]
        super().__init__(
            f"this user may not write {printable(folder)}, which tells the hosts that the deletion is meant; "
            f"nothing was written. An administrator permits it with `{shlex.join(grant)}`"
        )


def guard(
    client: Client,
    report_prefix: str,
    write: Write,
    *,
    read_prefixes: Callable[[], Prefixes] | None = None,
    commits: Mapping[bytes, Sequence[str]] | None = None,
) -> None:
    """Run the safety checks on a write, such as against mass deletion, and raise Refused if any objects.

    ``read_prefixes`` returns the stored keys by prefix, for a command that works on a prefix. ``commits`` has
    the IDs of the git commits that were already applied to each prefix. Also raises EtcdError.
    """
    deleted = [each.key for each in write.changes if each.value is None]
    values = [each.value for each in write.changes if each.value and each.value != each.old_value]
    stored = Stored(commits=commits or {})
    if len(deleted) > FEW_DELETIONS and not write.is_restore:
        with suppress(PermissionDenied):
            prefixes = read_prefixes() if read_prefixes else _top_folders(client, deleted)
            stored = replace(stored, prefixes=prefixes)
    has_sealed = any(map(has_sealed_text, values))
    if has_sealed or any(map(has_pem_private_key, values)):
        stored = replace(stored, key_pairs=_key_pairs(client))
    if has_sealed:
        stored = replace(stored, hosts=_hosts(client, report_prefix))
    found = refusals(write, stored)
    if any(each.code is Code.MISSING_PAIR for each in found):
        time.sleep(_REPORT_S)
        found = refusals(write, replace(stored, hosts=_hosts(client, report_prefix)))
    if found:
        raise Refused(found, is_of_commit=bool(write.commit))


def permits(client: Client, report_prefix: str, write: Write, undone_group: str = "") -> list[KeyChange]:
    """Return the marker keys ("permits") that tell the hosts that the deletions in ``write`` are intended.

    The markers must be written in the same transaction. Raises NotPermitted if the user may not write them.

    If ``write`` only restores earlier values and no host would refuse its deletions, such a user gets an
    empty list instead of the error. The hosts' status reports below ``report_prefix`` tell that. Hosts of the
    group ``undone_group`` are ignored, because an undo takes them back to these values anyway.
    """
    found = permits_for(write.changes) if write.permits_deletions else []
    try:
        for each in found:
            changeset.check(client, [each])
    except PermissionDenied:
        if write.is_restore and not _may_hosts_refuse(client, report_prefix, write.changes, undone_group):
            return []
        raise NotPermitted(folder_of([each.key for each in found])) from None
    return found


def _may_hosts_refuse(
    client: Client, report_prefix: str, changes: Sequence[KeyChange], undone_group: str
) -> bool:
    """Whether some host might refuse the changes because they delete most keys of one of its resources.

    The status reports below ``report_prefix`` tell which keys each resource reads. Hosts of the group
    ``undone_group`` are ignored. If there are no reports, the common prefix of the deleted keys is treated as
    one resource.
    """
    deleted = [each.key for each in changes if each.value is None]
    hosts = _hosts(client, report_prefix)
    others = (host for host in hosts if not undone_group or host.group != undone_group)
    reports = (each for host in others for each in host.resources.values())
    resources = {tuple(to_bytes(f"{root}/") for root in roots_read(each)) for each in reports}
    for folders in resources if hosts else {(folder_of(deleted),)}:
        if (lost := sum((key + b"/").startswith(folders) for key in deleted)) > FEW_DELETIONS:
            total = 0
            for folder in folders:
                with suppress(PermissionDenied):
                    total += sum(not kv.lease for kv in client.get_prefix(folder).kvs)
            if is_mass_deletion(lost, total):
                return True
    return False


def _top_folders(client: Client, deleted: Iterable[bytes]) -> Prefixes:
    """Read the stored keys below each top-level prefix, such as /shop/, in which many keys are to
    be ``deleted``.

    Returns a map from each prefix to its keys without a lease. The check against mass deletion compares the
    deletions with these, if the command names no prefix itself.

    If the user may not read a top-level prefix, the shortest readable prefix of its deleted keys is used.
    With the longest, removing any one subtree would look like deleting everything.
    """
    by_top: dict[bytes, list[bytes]] = {}
    for key in deleted:
        if not key.startswith(internal_keys.RECORDS):
            by_top.setdefault(key[: key.find(b"/", 1) + 1], []).append(key)
    found = {}
    for keys in (each for top, each in by_top.items() if top and len(each) > FEW_DELETIONS):
        narrowest = folder_of(keys)
        for folder in (narrowest[: at + 1] for at in range(1, len(narrowest)) if narrowest[at] == ord("/")):
            with suppress(PermissionDenied):
                found[folder] = [kv.key for kv in client.get_prefix(folder).kvs if not kv.lease]
                break
    return found


def _key_pairs(client: Client) -> dict[bytes, str]:
    from etcd_client.sealing import PublicKey  # `cryptography` is slow to load.

    found = {}
    with suppress(PermissionDenied):
        for prefix, text in read_public_keys(client).items():
            with suppress(InputError):  # Sealing reports a damaged key.
                found[prefix] = PublicKey.parse(text, "").id
    return found


def _hosts(client: Client, report_prefix: str) -> Sequence[HostReports]:
    with suppress(PermissionDenied):
        return read_hosts(client, report_prefix)
    return ()
