"""The permissions that `invite` and `grant` add beside a prefix, and that end with that prefix. Pure.

This is the inverse of `etcd_ctl/setup/permissions.py`. It concerns only the roles that those commands create.
"""

from __future__ import annotations

from collections.abc import Mapping

from etcd_common.invited import GROUP_ROLE_PREFIX, own_role
from etcd_common.prefixes import PROPOSALS

Range = tuple[bytes, bytes]
"""The `key` and `range_end` of a permission."""
Held = Mapping[Range, str]
"""The permissions of a role: "read", "write" or "readwrite" for each range."""

_PROPOSALS = PROPOSALS.encode()
_REQUESTS_TO_ALL, _REQUESTS_TO_GROUPS = b"/_agents/plan/request", b"/_agents/plan/group"


def has_managed_name(role: str) -> bool:
    """Whether the role has a name that `invite` gives."""
    return role.startswith((GROUP_ROLE_PREFIX, own_role("")))


def implied_by(prefix: Range, role: str, held: Held) -> list[Range]:
    """Return the role's permissions that came with its permission for `prefix`."""
    folder, kind = prefix[0][:-1], held.get(prefix)
    is_group = _is_of_group(role, held)
    if kind is None or prefix != _below(folder) or not (is_group or role.startswith(own_role(""))):
        return []
    if kind == "write":  # Of all options, only --plans grants that.
        is_of_plans = folder == _REQUESTS_TO_ALL and held.get(_below(_REQUESTS_TO_GROUPS)) == kind
        return [_below(_REQUESTS_TO_GROUPS)] if is_of_plans else []
    implied = []
    if held.get((folder, b"")) in ("read", kind):
        implied.append((folder, b""))
    if is_group and _has_implied_proposals(folder, held):
        implied.append(_below(_PROPOSALS + folder))
    return implied


def orphaned(role: str, held: Held) -> list[Range]:
    """Return a group's implied permissions for the proposals of folders that the group may not read."""
    if not _is_of_group(role, held):
        return []
    folders = [key[len(_PROPOSALS) : -1] for key, end in held if _is_of_proposals((key, end))]
    return [
        _below(_PROPOSALS + folder)
        for folder in folders
        if _has_implied_proposals(folder, held) and not _may_read(folder, held)
    ]


def _is_of_proposals(span: Range) -> bool:
    """Whether the range is that of a folder's proposals."""
    return span[0].startswith(_PROPOSALS + b"/") and span == _below(span[0][:-1])


def _is_of_group(role: str, held: Held) -> bool:
    """Whether the role is that of a group of agents. Its name alone may be a coincidence."""
    group = role.removeprefix(GROUP_ROLE_PREFIX)
    return group != role and _below(f"/_agents/rollout/{group}".encode()) in held


def _has_implied_proposals(folder: bytes, held: Held) -> bool:
    proposals = _PROPOSALS + folder
    # `grant --read /_proposals/FOLDER/` adds the key too, which marks a grant of its own.
    is_explicit = (proposals, b"") in held or folder.startswith(b"/_")
    return held.get(_below(proposals)) == "read" and not is_explicit


def _may_read(folder: bytes, held: Held) -> bool:
    low, high = _below(folder)
    return any(
        kind.startswith("read") and key <= low and (end == b"\0" or high <= end)
        for (key, end), kind in held.items()
    )


def _below(folder: bytes) -> Range:
    return folder + b"/", folder + b"0"
