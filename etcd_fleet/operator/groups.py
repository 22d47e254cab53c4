"""Finds the rollout groups without reading their records. Each `put` loads this, so it imports little."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import unquote

from etcd_client.admin.permissions import Span
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.ops import prefix_of
from etcd_client.types import to_bytes
from etcd_fleet.operator.errors import needing
from etcd_fleet.protocol.paths import Paths


def readable_groups(client: Client, prefix: str, user: str | None) -> list[Paths]:
    """Return the groups that the user may read. Raises PermissionDenied if there can be none."""
    with needing(f"read {prefix}/"):
        return groups_in(client, prefix, Users(client).readable(user, Span(*prefix_of(f"{prefix}/"))))


def groups_in(client: Client, prefix: str, spans: Iterable[Span]) -> list[Paths]:
    """Return the groups whose keys lie wholly in one of the spans. It reads one key of each."""
    groups, folder = [], to_bytes(f"{prefix}/")
    for span in spans:
        start = span.key
        while start < span.range_end and (
            found := client.range(start, span.range_end, keys_only=True, limit=1).kvs
        ):
            name, slash, _ = found[0].key.removeprefix(folder).partition(b"/")
            top, end = prefix_of(folder + name + b"/")
            if slash and span.key <= top and end <= span.range_end:
                groups.append(Paths(prefix, unquote(name)))
            start = end if slash else found[0].key + b"\0"
    return groups
