"""The files and the network of the service for which a hook is running: the host's, or a container's.

The loader of plugins names the resource around each hook. A plugin's own thread needs ``carried``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from typing import Any, ParamSpec, TypeVar

from etcd_agent.containers import engine, privileged
from etcd_agent.containers.container import Container
from etcd_agent.containers.files import ContainerFiles, HostFiles
from etcd_agent.containers.network import ContainerNetwork, HostNetwork
from etcd_agent.errors import CheckError, ReloadError
from etcd_agent.model.settings import Resource
from etcd_agent.process import commands, procfs
from etcd_agent.systemd import hidden_paths

_P = ParamSpec("_P")
_T = TypeVar("_T")
_name: ContextVar[str | None] = ContextVar("container", default=None)
_ONLY_READING = (
    "ProtectSystem=strict",
    "ProtectHome=read-only",
    "ProtectKernelTunables=yes",
    "ProtectControlGroups=yes",
    "PrivateDevices=yes",
    "NoNewPrivileges=yes",
    "CapabilityBoundingSet=CAP_DAC_OVERRIDE CAP_SETUID CAP_SETGID",
)


@contextmanager
def of(resource: Resource | None) -> Iterator[None]:
    """Let the other functions answer for this resource's service."""
    token = _name.set(resource.reload.container if isinstance(resource, Resource) else None)
    try:
        yield
    finally:
        _name.reset(token)


def carried(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Return a function for other threads that has the surroundings of this thread."""
    context = copy_context()
    return lambda *arguments, **named: context.copy().run(function, *arguments, **named)


def is_container() -> bool:
    return _name.get() is not None


def involves_container(resource: Resource | None) -> bool:
    """Whether the present service or this resource's service is in a container. Else ``of`` is needless."""
    return is_container() or (isinstance(resource, Resource) and bool(resource.reload.container))


def container() -> Container | None:
    """Return the container, or its last description; None if none was ever seen. Raises ReloadError."""
    name = _name.get()
    return engine.latest(name) if name else None


def files() -> HostFiles:
    """Return the service's files. Raises CheckError without its container, or ReloadError."""
    if not is_container():
        return HostFiles()
    if (found := container()) is None:
        raise CheckError(f"there is no container {_name.get()}")
    return ContainerFiles(found)


def network() -> HostNetwork:
    """Return the service's network."""
    if (name := _name.get()) is None:
        return HostNetwork()
    known = engine.remembered(name)
    if known is None or not procfs.is_alive(known.pid):
        with suppress(ReloadError):  # The check reports an engine that does not answer.
            known = engine.latest(name)
    if known and procfs.is_alive(known.pid):
        return ContainerNetwork(known)
    return HostNetwork() if known and known.has_host_network else ContainerNetwork(None)


def is_hidden(path: str) -> bool:
    """Whether a path is in a home or a temporary folder that the agent's sandbox hides."""
    return hidden_paths.is_in_hidden_folder(path)


def run_with_hidden_files(words: Sequence[str], timeout_s: float, **options: Any) -> commands.Result:
    """Run a program as ``commands.run`` does, but let it read paths that the agent's own sandbox hides.

    It runs in a read-only sandbox instead.
    """
    return privileged.run(words, timeout_s, properties=_ONLY_READING, **options)
