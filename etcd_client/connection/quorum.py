"""Says why a member that accepts connections does not serve: it has no leader, and these members are missing.

Without a leader no user can log in, and a member that has just started answers no call. So the facts come
from pages that need neither: `/metrics`, and `/v2/members` where the server has it. This module is imported
when a call has failed.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Collection, Sequence

from etcd_client.types import Json, Member

Fetch = Callable[[str, Json | None], Awaitable[bytes]]
"""`fetch(path, body)`: a page of one member, by GET if there is no body; empty if it is not served."""

_NO_LEADER = re.compile(rb"^etcd_server_has_leader 0(?:\.0)?$", re.MULTILINE)
_OWN_ID = re.compile(rb'^etcd_server_id\{server_id="([0-9a-f]+)"\} 1', re.MULTILINE)
_ACTIVE = re.compile(rb'^etcd_network_active_peers\{[^}]*Remote="([0-9a-f]+)"[^}]*\} 1', re.MULTILINE)
_IF_LOST = "run `etcd-py recover` on a survivor (without the packages: one start with --force-new-cluster)"


async def diagnose(fetch: Fetch) -> str:
    """The cause and the way out, in one line; empty unless the member says that it has no leader."""
    metrics = await fetch("/metrics", None)
    if not _NO_LEADER.search(metrics):
        return ""
    connected = {int(found, 16) for found in (*_OWN_ID.findall(metrics), *_ACTIVE.findall(metrics))}
    return describe(await _members(fetch), connected)


async def _members(fetch: Fetch) -> list[Member]:
    """The members, as one of them lists them.

    Empty if the member does not tell them. Only the list of v3 marks learners.
    """
    try:
        listed = json.loads(await fetch("/v3/cluster/member/list", {}))["members"]
        return [Member.from_json(each) for each in listed]
    except (ValueError, KeyError, TypeError, AttributeError):
        return _members_of_v2(await fetch("/v2/members", None))


def _members_of_v2(content: bytes) -> list[Member]:
    try:
        listed = json.loads(content)["members"]
        return [Member.from_json({**each, "ID": int(each["id"], 16)}) for each in listed]
    except (ValueError, KeyError, TypeError, AttributeError):
        return []


def describe(members: Sequence[Member], connected: Collection[int]) -> str:
    """Say why the cluster has no leader, and what to do.

    connected: the IDs of the member that was asked, and of those to which it has a link.
    """
    voters = [member for member in members if not member.is_learner]
    missing = [member for member in voters if member.member_id not in connected]
    if not voters or not connected:
        return (
            "the cluster has no leader, which needs a majority of its members: start those that are down, "
            f"or, if they are permanently lost, {_IF_LOST}"
        )
    present, majority = len(voters) - len(missing), len(voters) // 2 + 1
    text = f"the cluster has no leader: {present} of {len(voters)} members connected, {majority} needed"
    if missing:
        text += f"; missing: {', '.join(map(_named, missing))}"
    if present >= majority:
        return f"{text}; an election is running: try again, and read the members' logs if it does not end"
    them = "it" if len(missing) == 1 else "them"
    if all(not member.name for member in missing):
        return f"{text}; start {them} with --initial-cluster-state existing, or, to do without, {_IF_LOST}"
    return f"{text}; start or reconnect {them}, or, if the majority is permanently lost, {_IF_LOST}"


def _named(member: Member) -> str:
    """A member's name and address, for a message. A member has no name until its first start."""
    place = f"{member.member_id:x} at {' '.join(member.peer_urls)}"
    return f"{member.name} ({place})" if member.name else f"{place} (added, never started)"
