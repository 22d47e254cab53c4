"""What a store can do beyond etcd's API.

The store is asked each time, and its version is not: a cluster can be upgraded while a client runs, and a
proxy need not pass every call on. However a store words that it lacks a call, `call` raises Unsupported.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import TypeVar

from etcd_client.client import Client
from etcd_client.errors import Unsupported
from etcd_client.types import Json

T = TypeVar("T")


class Capability(Enum):
    """The value is the path of its call. No version of etcd has one of them."""

    CHANGE_LOG = "/v3/history/changes"
    """Changes with their time, user and note; since etcd-py 0.2.0."""
    SECRETS = "/v3/history/secrets"
    """Every user may read the declarations of secrets; since etcd-py 0.2.0."""
    REVISION_TIMES = "/revisions"
    """Which revision a member had at a time."""


_PROBES: dict[Capability, tuple[Capability, Json]] = {
    # Both came with one release, and only the second needs no permission.
    Capability.CHANGE_LOG: (Capability.SECRETS, {}),
    Capability.SECRETS: (Capability.SECRETS, {}),
    Capability.REVISION_TIMES: (Capability.REVISION_TIMES, {"of": []}),
}


def call(
    client: Client,
    capability: Capability,
    body: Json,
    parse: Callable[[Json], T],
    endpoint: str | None = None,
) -> T:
    """All of these calls are reads. endpoint: the member that must answer. Raises Unsupported."""
    return client._call(capability.value, body, parse, repeatable=True, endpoint=endpoint)


def supports(client: Client, capability: Capability) -> bool:
    """Whether the store has this capability."""
    try:
        call(client, *_PROBES[capability], dict)
    except Unsupported:
        return False
    return True
