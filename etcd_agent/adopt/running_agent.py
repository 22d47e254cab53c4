"""Tells a running agent of its new configuration, and finds out whether it may read the keys."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from etcd_agent.daemon.control_client import order
from etcd_agent.daemon.passes import limit_s
from etcd_agent.disk.locks import is_locked
from etcd_agent.errors import AgentError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_client import PermissionDenied, Unauthenticated


def is_denied(config: AgentConfig, resource: Resource) -> bool:
    """Whether the agent's user cannot log in or may not read the keys, which another may have written."""
    try:
        with closing(Store(config)) as store:
            store.read(resource.ranges)
    except AgentError as error:
        return isinstance(error.__cause__, PermissionDenied | Unauthenticated)
    return False


def tell(config: AgentConfig, resource: Resource) -> Mapping[str, Any] | None:
    """Let the running agent load its configuration again, and apply the resource if it still has that.

    Returns its answer, or None if no agent runs. Raises AgentError if it cannot be reached.
    """
    if not is_locked(config.state_dir):
        return None
    try:
        reloaded = order(config.state_dir, "/reload", {}, limit_s(resource))
        if "error" in reloaded:
            return reloaded
        return order(config.state_dir, "/apply", {"resource": resource.name}, limit_s(resource))
    except (AgentError, OSError) as error:
        raise AgentError(f"the running agent could not be told ({error}); restart it") from error
