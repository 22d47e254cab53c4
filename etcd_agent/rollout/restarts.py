"""Tells a reload from a restart, because a policy can give a proxy's reload the shorter bake time.

Settings cannot tell: systemd restarts a unit that has no reload, and plugins choose by the change. So the
plugins are asked for the services' main processes, before the files are replaced and after their reload.
"""

from __future__ import annotations

import logging

from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Applied
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)

Processes = dict[str, int]
"""The id of the main process of each service."""


def main_processes(plugins: PluginSet, resource: Resource) -> Processes | None:
    """Return the processes of the resource's services; None if a reload gets the whole bake time."""
    if resource.has_full_bake or not resource.reload.observe or not _is_for_proxy(resource):
        return None
    files = tuple(template.dest for template in resource.templates)
    try:
        states = plugins.gather("agent_observe", resource=resource, applied=Applied(0, files, files))
    except Exception as error:  # any error of a plugin: the pass reports it, and the bake time stays long
        logger.debug("%s: its services cannot be observed: %s", resource.name, error)
        return None
    # A restart must not go unnoticed.
    are_known = all(state.is_running and (state.pid or state.keeps_process) for state in states)
    is_opaque_command = resource.reload.cmd is not None and not states
    return {state.name: state.pid for state in states} if are_known and not is_opaque_command else None


def _is_for_proxy(resource: Resource) -> bool:
    """Whether the resource configures only the proxies nginx, HAProxy or pgbouncer.

    A reload of these may get a shorter bake time, because they reject a bad file at once. An application may
    accept one, and fail much later.
    """
    return bool(resource.plugins) and all(
        name in ("nginx", "haproxy") or (name == "database" and settings.get("pgbouncer"))
        for name, settings in resource.plugins.items()
    )
