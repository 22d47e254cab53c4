"""Reloads nginx or HAProxy in a container by a signal to its master process."""

from __future__ import annotations

from collections.abc import Collection

from etcd_agent.containers import privileged
from etcd_agent.containers.container import Container
from etcd_agent.process import commands, procfs

PROGRAMS = {"nginx": ("nginx", "openresty"), "haproxy": ("haproxy",)}
"""The names of the processes that reload, by plugin. The same signal would end most other programs."""
_SIGNALS = {"nginx": "HUP", "haproxy": "USR2"}


def reloader(container: Container, plugins: Collection[str]) -> tuple[int, str] | None:
    """Return the master process and its signal. Without its plugin, only the first process counts."""
    for plugin, programs in PROGRAMS.items():
        pid = container.process(*programs)
        if pid and (plugin in plugins or pid == container.pid) and procfs.children(pid):
            return pid, _SIGNALS[plugin]
    return None


def send(pid: int, signal: str, timeout_s: float) -> commands.Result:
    """Send a signal. After ``podman kill``, the restart policy would no longer hold."""
    script = 'kill -s "$0" "$1" || [ ! -e "/proc/$1" ]'
    return privileged.run(("sh", "-c", script, signal, str(pid)), timeout_s, is_logged=True)
