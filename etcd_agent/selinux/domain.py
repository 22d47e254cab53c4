"""What the policy allows to one service. A check of its configuration runs unconfined, and cannot tell."""

from __future__ import annotations

import logging
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from etcd_agent.model.access import ServiceAccess, Use
from etcd_agent.selinux import labels, policy
from etcd_agent.selinux.policy import Policy

logger = logging.getLogger(__name__)

_NEEDED = {
    Use.CONNECT: ("tcp_socket", ("name_connect",)),
    Use.BIND: ("tcp_socket", ("name_bind",)),
    Use.BIND_UDP: ("udp_socket", ("name_bind",)),
    Use.CONNECT_SOCKET: ("sock_file", ("write",)),
    Use.BIND_SOCKET: ("sock_file", ("create",)),
    Use.READ: ("file", ("open", "read")),
    Use.SERVE: ("file", ("open", "read")),
    Use.LOG: ("file", ("open", "append")),
    Use.PID_FILE: ("file", ("open", "write")),
    Use.STORE: ("dir", ("search",)),
    Use.SET_LIMITS: ("process", ("setrlimit",)),
}
"""The class and the permissions that the kernel asks for."""
_MODES = {"file": stat.S_IFREG, "dir": stat.S_IFDIR, "sock_file": stat.S_IFSOCK}
MADE_IF_MISSING = (Use.LOG, Use.PID_FILE, Use.STORE)


def mode_of(use: Use) -> int:
    return _MODES[_NEEDED[use][0]]


class Domain:
    """The service as systemd starts it. Paths are real paths. Raises OSError."""

    def __init__(self, host: Policy, program: str) -> None:
        self.host = host
        label = host.label(os.path.realpath(program))
        if label is None:
            raise FileNotFoundError(f"there is no program {program}")
        self.label = host.transition(host.init_domain(), label, "process")

    def may(self, use: Use, label: str) -> bool:
        """Whether it may use a port, file or folder with this label."""
        if not self.host.allows(self.label, label, *_NEEDED[use]):
            return False
        return use is not Use.STORE or self.creates(Use.PID_FILE, label) is not None

    def may_search(self, label: str) -> bool:
        return self.host.allows(self.label, label, "dir", ("search",))

    def creates(self, use: Use, folder_label: str, name: str = "") -> str | None:
        """The label of what it creates in a folder; None if it may not create it, or not use it then."""
        if not self.host.allows(self.label, folder_label, "dir", ("write", "add_name")):
            return None
        kind = _NEEDED[use][0]
        label = self.host.transition(self.label, folder_label, kind, name)
        return (
            label if self.host.allows(self.label, label, kind, ("create",)) and self.may(use, label) else None
        )

    def label_of(self, path: str, mode: int = stat.S_IFDIR) -> str:
        """The present label, or the one that the agent would give to a new file or folder."""
        return self.host.label(path) or labels.for_new(
            self.host, path, mode, self.label_of(os.path.dirname(path))
        )

    def label_for_new(self, use: Use, path: str) -> str:
        """The policy's label if it has a usable one for the path, or else the one the service would give."""
        folder, name = os.path.split(path)
        above = self.label_of(folder)
        default = labels.for_new(self.host, path, mode_of(use), above)
        if default != above and self.may(use, default):
            return default
        return self.creates(use, above, name) or default


@contextmanager
def labelling_new_files(service: Callable[[], ServiceAccess]) -> Iterator[None]:
    """Label the files that the block creates.

    It is used around a check that creates the service's missing pid file, logs and directories, as ``nginx
    -t`` does.

    They would keep the label of their directory, and the service could not start. ``service`` is called only
    on a host with SELinux.
    """
    host = policy.loaded()
    if host is None:
        yield
        return
    described = service()
    missing = {
        os.path.realpath(str(each.target)): each.use
        for each in described.accesses
        if each.use in MADE_IF_MISSING and not os.path.exists(str(each.target))
    }
    try:
        yield
    finally:
        for path in filter(os.path.exists, sorted(missing)):
            try:
                host.set_label(path, Domain(host, described.program).label_for_new(missing[path], path))
            except OSError as error:
                logger.warning("%s: cannot be given an SELinux label: %s", path, error.strerror or error)
