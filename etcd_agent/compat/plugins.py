"""`etcd_agent.plugins` is now `etcd_agent.hooks.loader`."""

from etcd_agent.disk import paths
from etcd_agent.hooks.loader import *  # noqa: F403


def unsafe(path: str) -> str | None:
    """Why code at ``path`` is not run; None if it is."""
    return paths.changeable(path) or None
