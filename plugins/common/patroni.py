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

from etcd_agent import RenderError, Resource, View

from . import urgent
from .key_reader import host

ROLES = ("leader", "replicas", "synchronous", "all")
_PORT = 5432
_CHILDREN = (
    "leader", "members", "sync", "status", "history", "failover", "config", "initialize", "optime",
    "failsafe",
)  # fmt: skip


class NoServerError(ValueError):
    """No member has the role at present, which is no mistake in the keys that people write."""


def urgent_keys(resource: Resource, top: str) -> list[str]:
    """Return the absolute patterns of the watched keys that Patroni writes for the cluster at ``top``.

    They do not cover the whole folder, so that a mistyped ``top`` cannot make people's keys urgent.
    """
    return urgent.absolute(resource, (f"{glob.escape(top)}/{child}" for child in _CHILDREN))


def servers(view: View, top: str, role: str) -> list[tuple[str, int]]:
    """Host and port of the members with this role, by name. Members without a valid address are left out.

    The leader is the first of ``all``, and it replaces standbys if there are none. Raises NoServerError, or
    ValueError if the cluster is not watched.
    """
    if not view.resource.covers(f"{top}/leader") or not view.resource.covers(f"{top}/members"):
        raise ValueError(f"{top} is not among the resource's keys")
    members = {name: _object(view, f"{top}/members/{name}") for name in view.ls(f"{top}/members")}
    addresses = {name: server for name, member in members.items() if (server := _server(member))}
    leader = _text(view, f"{top}/leader")
    standbys = [name for name in addresses if name != leader and _takes_reads(members[name])]
    if role == "synchronous":
        listed = str(_object(view, f"{top}/sync").get("sync_standby") or "").lower().split(",")
        standbys = [name for name in standbys if name.lower() in map(str.strip, listed)]
    leaders = [leader] if leader in addresses else []
    names = {"leader": leaders, "all": leaders + standbys}.get(role, standbys or leaders)
    if not names:
        why = f"its leader {leader!r} has published no address" if leader else "it has no leader"
        if leader and members.get(leader, {}).get("conn_url"):
            why += " that is valid: expected a host name or an IP address, and a port"
        raise NoServerError(f"no server in the cluster {view.absolute(top)}: {why}")
    return [addresses[name] for name in names]


def _text(view: View, key: str) -> str:
    try:
        return view.getv(key, "")
    except RenderError:
        if not view.resource.covers(key):
            raise
        return ""  # The value is not UTF-8.


def _object(view: View, key: str) -> Mapping[str, Any]:
    try:
        value = json.loads(_text(view, key))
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
        name = url.hostname or ""
        host(f"[{name}]" if ":" in name else name, name)
        return name, url.port or _PORT
    except ValueError:
        return None
