"""The settings of a compose service that a container's description shows in a form that compose takes."""

from __future__ import annotations

from typing import Any

from etcd_agent.containers.container import Container

_OF_HOST_CONFIG = {
    "extra_hosts": "ExtraHosts",
    "dns": "Dns",
    "dns_search": "DnsSearch",
    "privileged": "Privileged",
    "read_only": "ReadonlyRootfs",
}
_SIZES = {
    "shm_size": "ShmSize",
    "mem_limit": "Memory",
    "mem_reservation": "MemoryReservation",
    "deploy.resources.limits.memory": "Memory",
    "deploy.resources.reservations.memory": "MemoryReservation",
}


def plain_settings(container: Container) -> dict[str, Any]:
    """Return the settings by their paths, such as ``deploy.resources.limits.memory``."""
    host = container.get("HostConfig") or {}
    found = {path: host[field] for path, field in _OF_HOST_CONFIG.items() if host.get(field) is not None}
    found |= {path: str(host[field]) for path, field in _SIZES.items() if host.get(field)}
    if host.get("NanoCpus"):
        found |= dict.fromkeys(("cpus", "deploy.resources.limits.cpus"), str(host["NanoCpus"] / 1e9))
    if policy := host.get("RestartPolicy"):
        retries = f":{policy['MaximumRetryCount']}" if policy.get("MaximumRetryCount") else ""
        found["restart"] = (policy["Name"] or "no") + retries
    if hostname := container.get("Config", "Hostname"):
        found["hostname"] = hostname
    return found
