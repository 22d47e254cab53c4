"""The permissions that `invite` and `grant` add beside a prefix, and that end and return with it. Pure.

This is the inverse of `etcd_ctl/setup/permissions.py`. It concerns only the roles that those commands create.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from etcd_common.invited import GROUP_ROLE_PREFIX, own_role
from etcd_common.prefixes import PROPOSALS, STATEMENTS

Range = tuple[bytes, bytes]
"""The `key` and `range_end` of a permission."""
Held = Mapping[Range, str]
"""The permissions of a role: "read", "write" or "readwrite" for each range."""

_VERBS = ("read", "write")
_PROPOSALS, _STATEMENTS = PROPOSALS.encode(), tuple(top.encode() for top in STATEMENTS)
_REQUESTS_TO_ALL, _REQUESTS_TO_GROUPS = b"/_agents/plan/request", b"/_agents/plan/group"


class Consequences(NamedTuple):
    """What a grant or a revocation does to the implied permissions of its role."""

    changes: Mapping[Range, str]
    """The new kind of each permission that changes; "" revokes it."""
    lapsed: Held
    """The implied permissions that are to be remembered, because their prefix may return."""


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
    if not is_group and kind == "readwrite":
        implied += (_below(top + folder) for top in _STATEMENTS if held.get(_below(top + folder)) == kind)
    return implied


def consequences(role: str, held: Held, lapsed: Held, span: Range, kind: str) -> Consequences:
    """Return what follows if the role's permission for `span` gets this kind; "" revokes it.

    An implied permission whose prefix was revoked permits as much as the role may do with that prefix by now.
    It is forgotten when it is whole again, or someone grants or revokes it by name.
    """
    after = {each: own for each, own in {**held, span: kind}.items() if own}
    ending = {} if kind else {each: held[each] for each in implied_by(span, role, held)}
    changes, remembered = {}, {}
    for implied, former in sorted({**ending, **lapsed}.items()):
        if implied == span or (prefix := _prefix_beside(implied)) is None:
            continue
        present = after.pop(implied, "")
        wanted = "".join(verb for verb in _VERBS if verb in former and _may(verb, prefix, after))
        if wanted != former or prefix not in after:
            remembered[implied] = former
        if prefix not in after and all(_may(verb, implied, after) for verb in _VERBS if verb in wanted):
            wanted = ""  # A wider permission has it already.
        if wanted:
            after[implied] = wanted
        if wanted != present:
            changes[implied] = wanted
    folder = span[0][:-1]
    proposals = _below(_PROPOSALS + folder)
    is_narrowed = span == _below(folder) and "read" in kind and _may("read", proposals, remembered)
    if is_narrowed and not _may("read", proposals, after):
        changes[proposals] = "read"
    return Consequences(changes, remembered)


def range_from(key: bytes) -> Range:
    """Return the range of the implied permission that begins at `key`."""
    return _below(key[:-1]) if key.endswith(b"/") else (key, b"")


def _prefix_beside(implied: Range) -> Range | None:
    """Return the prefix with which a permission may have come; None if no prefix implies it."""
    key, end = implied
    if not end:
        return _below(key)
    if implied == _below(_REQUESTS_TO_GROUPS):
        return _below(_REQUESTS_TO_ALL)
    for top in _STATEMENTS:
        if key.startswith(top + b"/") and implied == _below(key[:-1]):
            return _below(key[len(top) : -1])
    return _below(key[len(_PROPOSALS) : -1]) if _is_of_proposals(implied) else None


def orphaned(role: str, held: Held) -> list[Range]:
    """Return a group's implied permissions for the proposals of folders that the group may not read."""
    if not _is_of_group(role, held):
        return []
    folders = [key[len(_PROPOSALS) : -1] for key, end in held if _is_of_proposals((key, end))]
    return [
        _below(_PROPOSALS + folder)
        for folder in folders
        if _has_implied_proposals(folder, held) and not _may("read", _below(folder), held)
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


def _may(verb: str, span: Range, held: Held) -> bool:
    """Whether a permission for a range lets the role read or write all of `span`."""
    low, high = span[0], span[1] or span[0] + b"\0"
    return any(
        verb in kind and key <= low and (end == b"\0" or high <= end) for (key, end), kind in held.items()
    )


def _below(folder: bytes) -> Range:
    return folder + b"/", folder + b"0"
