"""Ends HAProxy's connections to a server that no longer leads its Patroni cluster.

Neither a new address nor a reload ends a connection, and a client would wait for a dead primary for minutes.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Sequence
from itertools import pairwise

from etcd_agent import procfs

from . import clusters, control, runtime

_SESSION = re.compile(r"^(0x[0-9a-f]+): .* be=(\S+) srv=(\S+) ", re.MULTILINE)

_Server = tuple[str, str]


def disconnect(marked: Sequence[runtime.Wanted], socket: str, master_socket: str) -> None:
    """Take each leader out that the files replace. The reload must follow. Raises ReloadError."""
    leaders = {
        backend: (name, state.address)
        for want in marked
        for (backend, name), state in want.servers.items()
        if name.startswith(clusters.LEADER)
    }
    if not leaders or (process := control.look(socket, marked[0].variable)) is None:
        return
    replaced = [
        (backend, name)
        for (backend, name), state in process.servers.items()
        if backend in leaders
        and name.startswith(clusters.LEADER)
        and leaders[backend] not in ((name, state.address), (name, None))
    ]
    if replaced:
        _take_out(replaced, socket, master_socket, process.pid)


def _take_out(servers: Collection[_Server], socket: str, master_socket: str, worker: int) -> None:
    """Put the servers into maintenance, and end their connections in all workers."""
    with contextlib.suppress(OSError):  # The reload reports an HAProxy that does not answer.
        for server in map("/".join, servers):
            control.change(socket, [f"set server {server} state maint", f"shutdown sessions server {server}"])
    master = procfs.parent(worker)
    path = master_socket or dict(pairwise(procfs.title(master).split())).get("-S", "").partition(",")[0]
    for pid in set(procfs.children(master)) - {worker} if path.startswith("/") else ():
        with contextlib.suppress(OSError):  # A worker ends with its last connection.
            _disconnect_earlier_worker(servers, path, pid)


def _disconnect_earlier_worker(servers: Collection[_Server], master_socket: str, pid: int) -> None:
    """End the connections from before a reload. Their worker refuses all commands that name a server."""
    for session, backend, name in _SESSION.findall(control.ask(master_socket, f"@!{pid} show sess")):
        if (backend, name) in servers:
            control.ask(master_socket, f"@!{pid} shutdown session {session}")
