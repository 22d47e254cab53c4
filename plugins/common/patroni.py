"""Finds the PostgreSQL servers of a Patroni cluster in the keys that Patroni writes. Pure.

Below ``/NAMESPACE/SCOPE``, in the v3 and the v2 tree alike: ``leader`` is the name of the member that holds
the lock, ``members/NAME`` is a JSON object with ``conn_url``, ``state``, ``role`` and ``tags``, and ``sync``
names the synchronous standbys (Patroni's ``patroni/dcs/__init__.py``). Like Patroni, this module treats a
value that is no JSON object as an empty one, so that one damaged member does not hide the others.
"""

from __future__ import annotations

import glob
import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from etcd_agent import Resource, View

from . import urgent

ROLES = ("leader", "replicas", "synchronous", "all")
_PORT = 5432
_CHILDREN = (
    "leader", "members", "sync", "status", "history", "failover", "config", "initialize", "optime",
    "failsafe",
)  # fmt: skip


def urgent_keys(resource: Resource, top: str) -> list[str]:
    """Return the absolute patterns of the watched keys that Patroni writes for the cluster at ``top``.

    They do not cover the whole folder, so that a mistyped ``top`` cannot make people's keys urgent.
    """
    return urgent.absolute(resource, (f"{glob.escape(top)}/{child}" for child in _CHILDREN))


def servers(view: View, top: str, role: str) -> list[tuple[str, int]]:
    """Host and port of the members with this role, by name. The hosts are not checked.

    The leader is the first of ``all``, and it replaces standbys if there are none. Raises ValueError if the
    role has no member.
    """
    if not view.resource.covers(f"{top}/leader") or not view.resource.covers(f"{top}/members"):
        raise ValueError(f"{top} is not among the resource's keys")
    members = {name: _object(view, f"{top}/members/{name}") for name in view.ls(f"{top}/members")}
    leader = view.getv(f"{top}/leader", "")
    standbys = [name for name, member in members.items() if name != leader and _takes_reads(member)]
    if role == "synchronous":
        listed = str(_object(view, f"{top}/sync").get("sync_standby") or "").lower().split(",")
        standbys = [name for name in standbys if name.lower() in map(str.strip, listed)]
    leaders = [leader] if leader in members else []
    names = {"leader": leaders, "all": leaders + standbys}.get(role, standbys or leaders)
    found = [server for name in names if (server := _server(members[name]))]
    if not found:
        why = f"its leader {leader!r} has published no address" if leader else "it has no leader"
        raise ValueError(f"no server in the cluster {view.absolute(top)}: {why}")
    return found


def _object(view: View, key: str) -> Mapping[str, Any]:
    try:
        value = json.loads(view.getv(key, ""))
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def _takes_reads(member: Mapping[str, Any]) -> bool:
    """Whether a member serves reads, by the condition of Patroni's own page ``/replica``."""
    tags = member.get("tags")
    excluded = isinstance(tags, dict) and tags.get("noloadbalance")
    return member.get("state") == "running" and member.get("role") == "replica" and not excluded


def _server(member: Mapping[str, Any]) -> tuple[str, int] | None:
    try:
        url = urlsplit(str(member.get("conn_url", "")))
        return (url.hostname, url.port or _PORT) if url.hostname else None
    except ValueError:
        return None
