"""The network as a service sees it. In a container, ``db`` and 127.0.0.1 mean other things than on the host.

Only the host's programs run in that network, with the container's hosts and resolv.conf.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import Any

from etcd_agent.containers import network_helper, privileged
from etcd_agent.containers.container import Container
from etcd_agent.model.probe import NO_CONTAINER
from etcd_agent.process import commands

# As `ip netns exec`. The host's caches and resolved would answer for the host's network.
_WITH_ITS_NAMES = """set -e
over() { [ ! -f "$1" ] || [ ! -e "$2" ] || mount --bind "$1" "$2"; }
over "$1" /etc/hosts; over "$2" /etc/resolv.conf; shift 2
order=$(mktemp); echo 'hosts: files dns' >"$order"; over "$order" /etc/nsswitch.conf; rm "$order"
[ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd
exec "$@"
"""
_HELPER_LIFE_S = 60.0
"""The helper keeps the network of a removed container in existence, so it does not stay for long."""


class HostNetwork:
    """The network of a service on the host. The methods raise OSError."""

    def run(self, words: Sequence[str], timeout_s: float, **options: Any) -> commands.Result:
        """Run the command ``words`` in the host's own network. ``options`` are those of ``commands.run``."""
        return commands.run(tuple(words), timeout_s=timeout_s, **options)

    def path(self, path: str) -> str:
        """Return the host's path of a Unix socket or a certificate that the service names."""
        return path

    def look_up(self, host: str, port: int | None, flags: int = 0) -> Sequence[Any]:
        """As ``socket.getaddrinfo`` for TCP."""
        # Bytes, because Python's codec for names refuses some that the resolver accepts.
        return socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM, flags=flags)

    def new_socket(self, family: int) -> socket.socket:
        return socket.socket(family)

    def connect(self, host: str, port: int, timeout_s: float | None) -> socket.socket:
        """As ``socket.create_connection``."""
        return socket.create_connection((host, port), timeout_s)


class ContainerNetwork(HostNetwork):
    """The network of a container. While that cannot be entered, the methods raise PermissionError."""

    def __init__(self, container: Container | None) -> None:
        self._container = container

    def _running(self) -> Container:
        if self._container is None:
            raise PermissionError(errno.EPERM, NO_CONTAINER)
        return self._container

    def run(self, words: Sequence[str], timeout_s: float, **options: Any) -> commands.Result:
        return privileged.run(self.entering(words), timeout_s, **options)

    def entering(self, words: Sequence[str]) -> tuple[str, ...]:
        """Return the command line that runs the host's program ``words`` in the container's network
        namespace.

        The program sees the container's /etc/hosts and /etc/resolv.conf. The command needs full root
        privileges.
        """
        container = self._running()
        names = (
            container.on_host(path) or container.get(field) or "/"
            for path, field in (("/etc/hosts", "HostsPath"), ("/etc/resolv.conf", "ResolvConfPath"))
        )
        entering = ("nsenter", f"--net=/proc/{container.pid}/ns/net", "unshare", "--mount")
        return (*entering, "sh", "-c", _WITH_ITS_NAMES, "sh", *names, *words)

    def path(self, path: str) -> str:
        container = self._running()
        on_host = container.as_mounted(path) or container.as_mounted(path.replace("/var/run/", "/run/", 1))
        if on_host is None:
            raise PermissionError(errno.EPERM, f"{path} is not mounted from the host")
        return on_host

    def look_up(self, host: str, port: int | None, flags: int = 0) -> Sequence[Any]:
        answer, _ = _ask(self, {"host": host, "port": port, "flags": flags})
        if "error" in answer:
            raise socket.gaierror(*answer["error"])
        return [(*entry[:-1], tuple(entry[-1])) for entry in answer["found"]]

    def new_socket(self, family: int) -> socket.socket:
        answer, descriptors = _ask(self, {"family": family})
        if "error" in answer:
            raise OSError(*answer["error"])
        os.set_inheritable(descriptors[0], False)
        return socket.socket(fileno=descriptors[0])

    def connect(self, host: str, port: int, timeout_s: float | None) -> socket.socket:
        *others, last = self.look_up(host, port)
        for family, *_, place in others:
            with contextlib.suppress(OSError):
                return self._connected(family, place, timeout_s)
        return self._connected(last[0], last[-1], timeout_s)

    def _connected(self, family: int, place: Any, timeout_s: float | None) -> socket.socket:
        with contextlib.ExitStack() as on_failure:
            connection = on_failure.enter_context(self.new_socket(family))
            connection.settimeout(timeout_s)
            connection.connect(place)
            on_failure.pop_all()
        return connection


_lock = threading.Lock()
_helpers: dict[tuple[str, ...], socket.socket] = {}


def _ask(network: ContainerNetwork, request: dict[str, Any]) -> tuple[dict[str, Any], list[int]]:
    """Return the answer of the network's helper, which is started if necessary. Raises PermissionError."""
    command = network.entering((sys.executable, "-I", "-S", "-B", network_helper.__file__))
    for _ in range(2):  # The helper may just have reached the end of its life.
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with contextlib.suppress(OSError), ours:
            with _lock, theirs:
                if command not in _helpers:
                    _helpers[command] = _start_helper(command)
                socket.send_fds(_helpers[command], [json.dumps(request).encode()], [theirs.fileno()])
            ours.settimeout(privileged.ASK_LIMIT_S)
            answer, descriptors = socket.recv_fds(ours, network_helper.MOST_BYTES, 1)[:2]
            if answer:
                return json.loads(answer), descriptors
    raise PermissionError(errno.EPERM, "the container's network cannot be entered")


def _start_helper(command: tuple[str, ...]) -> socket.socket:
    process, ours = privileged.start_connected(command, None, socket.SOCK_SEQPACKET)

    def end() -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_HELPER_LIFE_S)
        with _lock:
            _helpers.pop(command).close()
        process.wait()

    threading.Thread(target=end, name="network helper", daemon=True).start()
    return ours
