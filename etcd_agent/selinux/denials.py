"""What SELinux would deny to a service, and the commands that allow it.

The loaded policy decides what is denied. The tables here only propose remedies, and a proposal is dropped
unless that policy has the boolean, or allows the access with the label. So they can hold the names of both
Red Hat's and Debian's policy.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import shutil
import stat
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import PurePath

from etcd_agent.errors import AgentError, printable
from etcd_agent.model.access import Access, ServiceAccess, Use
from etcd_agent.selinux import policy
from etcd_agent.selinux.domain import MADE_IF_MISSING, Domain, mode_of
from etcd_agent.selinux.policy import Policy, PortRule, type_of, with_type

_BOOLEANS: dict[tuple[str, Use | str], str] = {
    ("httpd_t", Use.CONNECT): "httpd_can_network_connect",
    ("httpd_t", Use.SET_LIMITS): "httpd_setrlimit",
    ("httpd_t", "nfs_t"): "httpd_use_nfs",
    ("httpd_t", "cifs_t"): "httpd_use_cifs",
    ("httpd_t", "fusefs_t"): "httpd_use_fusefs",
    ("httpd_t", "user_home_dir_t"): "httpd_enable_homedirs",
    ("haproxy_t", Use.CONNECT): "haproxy_connect_any",
    ("haproxy_t", Use.BIND): "haproxy_connect_any",
}
"""By the service's domain, and by the use or by the type of a file that must not be relabelled."""
_RUNTIME = ("httpd_var_run_t", "httpd_runtime_t", "haproxy_var_run_t")
_TYPES = {
    Use.BIND: ("http_port_t",),
    Use.BIND_UDP: ("http_port_t",),
    Use.CONNECT_SOCKET: _RUNTIME,
    Use.BIND_SOCKET: _RUNTIME,
    Use.PID_FILE: _RUNTIME,
    Use.READ: ("httpd_config_t", "etc_t"),
    Use.SERVE: ("httpd_sys_content_t",),
    Use.LOG: ("httpd_log_t",),
    Use.STORE: ("httpd_cache_t", "haproxy_var_lib_t"),
}
_NO_REMEDY = "# no boolean or label is known to allow this; audit2allow can make a policy module"
_ROTATED = re.compile(r"(?<=\.log)[.-]\d.*")
_SERVED_FILES = 200
"""How many entries below a served folder are looked at."""

Commands = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Denial:
    """An access that SELinux would deny, and how to allow it.

    ``commands`` are lines for root's shell. Advice that is no command is a comment.
    """

    message: str
    commands: Commands = ()

    def masked(self, mask: Callable[[str], str]) -> Denial:
        """The denial without secrets. A port or a path may come from a secret."""
        return Denial(mask(self.message), tuple(map(mask, self.commands)))


def denials(services: Callable[[], Iterable[ServiceAccess]]) -> list[Denial]:
    """One for each remedy. ``services`` is called only where SELinux enforces."""
    host = policy.loaded()
    if host is None:
        return []
    messages: dict[Commands, list[str]] = {}
    try:
        for service in services() if host.is_enforcing() else ():
            # Without its program the service runs elsewhere, as in a container.
            for denial in _Review(host, service).denials() if os.path.exists(service.program) else ():
                messages.setdefault(denial.commands, []).append(denial.message)
    except (OSError, AgentError) as error:
        messages[()] = [f"not everything could be checked: {error}"]
    found = [
        Denial(first + (f", and {len(others)} more" if others else ""), commands)
        for commands, (first, *others) in messages.items()
    ]
    return [_with_semanage(each) for each in found]


def _with_semanage(denial: Denial) -> Denial:
    is_needed = any(each.startswith("semanage ") for each in denial.commands)
    if not is_needed or shutil.which("semanage", path=f"{os.defpath}:/usr/sbin"):
        return denial
    installer = "apt-get" if shutil.which("apt-get") else "dnf"
    return Denial(denial.message, (f"{installer} install policycoreutils-python-utils", *denial.commands))


class _Review:
    """The accesses of one service."""

    def __init__(self, host: Policy, service: ServiceAccess) -> None:
        self._host = host
        self._service = service
        self._domain = Domain(host, service.program)
        self._closed_above: dict[str, str | None] = {}

    def denials(self) -> Iterator[Denial]:
        first: dict[tuple[Use, int | str], Access] = {}
        for access in self._service.accesses:
            first.setdefault((access.use, access.target), access)
        name = os.path.basename(self._service.program)
        # The last rule of semanage that matches a path counts, so inner paths come last.
        for access in sorted(first.values(), key=lambda each: str(each.target).count("/")):
            if commands := self._remedy(access.use, access.target):
                where = f" ({access.where})" if access.where else ""
                yield Denial(f"{name} may not {access.use.value} {access.target}{where}", commands)

    def _remedy(self, use: Use, target: int | str) -> Commands:
        """The commands that would allow an access. Empty if the access is allowed."""
        if isinstance(target, int):
            return self._for_port(use, target)
        if use is Use.SET_LIMITS:
            return () if self._domain.may(use, self._domain.label) else self._boolean(use) or (_NO_REMEDY,)
        try:
            return self._for_path(use, os.path.realpath(target))
        except PermissionError:
            return ("# this is not certain: only root can read its label",)

    def _boolean(self, reason: Use | str) -> Commands:
        name = _BOOLEANS.get((type_of(self._domain.label), reason))
        return (f"setsebool -P {name} 1",) if name and self._host.boolean(name) is False else ()

    def _type(self, use: Use, label: str, is_usable: Callable[[str], object]) -> str | None:
        return next((each for each in _TYPES.get(use, ()) if is_usable(with_type(label, each))), None)

    # --- ports

    @cached_property
    def _ports(self) -> list[PortRule]:
        return self._host.ports()

    def _for_port(self, use: Use, port: int) -> Commands:
        if use is not Use.CONNECT and port in self._host.automatic_ports():
            return ()
        protocol = "udp" if use is Use.BIND_UDP else "tcp"
        rules = [each for each in self._ports if each.protocol == protocol and each.low <= port <= each.high]
        # The kernel's label for a port without a rule.
        label = rules[0].label if rules else with_type(self._ports[0].label, "port_t")
        if self._domain.may(use, label):
            return ()
        if boolean := self._boolean(use):
            return boolean
        name = self._type(use, label, partial(self._domain.may, use))
        if name is None:
            return (_NO_REMEDY,)
        if any(each.low == each.high for each in rules):  # semanage refuses to add it again
            return (f"semanage port -m -t {name} -p {protocol} {port}  # it is {type_of(label)} now",)
        return (f"semanage port -a -t {name} -p {protocol} {port}",)

    # --- files

    def _for_path(self, use: Use, path: str) -> Commands:
        domain, (folder, name) = self._domain, os.path.split(path)
        if use in (Use.SERVE, Use.CONNECT_SOCKET) and not os.path.exists(path):
            # The program that makes it decides its label.
            return ()
        remedy: list[str] = []
        if closed := self._first_closed(folder):
            kind = Use.SERVE if use is Use.SERVE else Use.READ
            remedy += self._relabel(kind, closed, stat.S_IFDIR, domain.may_search, scope=None)
        if use in (Use.PID_FILE, Use.BIND_SOCKET) and not domain.creates(use, domain.label_of(folder), name):
            # The service makes these anew at each start.
            if folder not in self._own_folders:
                return (f"# move it from {printable(folder)} to a directory of its own, and label that",)
            can_create = partial(domain.creates, use, name=name)
            return (*remedy, *self._relabel(use, folder, stat.S_IFDIR, can_create, scope=folder))
        if use is Use.SERVE:
            return (*remedy, *self._for_served(path))
        is_made = use in MADE_IF_MISSING and not os.path.exists(path)
        label = domain.label_for_new(use, path) if is_made else domain.label_of(path, mode_of(use))
        if use is not Use.BIND_SOCKET and not domain.may(use, label):
            scope = folder if folder in self._own_folders else path if use is Use.STORE else None
            remedy += self._relabel(use, path, mode_of(use), partial(domain.may, use), scope=scope)
        return tuple(remedy)

    def _for_served(self, top: str) -> Commands:
        may_read = partial(self._domain.may, Use.SERVE)
        below = (
            os.path.join(folder, name) for folder, folders, names in os.walk(top) for name in names + folders
        )
        paths = [top, *itertools.islice(below, _SERVED_FILES)]
        scope = top if os.path.isdir(top) else None
        for path in (each for each in paths if not os.path.islink(each)):
            is_folder = os.path.isdir(path)
            # The files that an empty folder will get inherit its label.
            is_usable = self._domain.may_search if is_folder and len(paths) > 1 else may_read
            if not is_usable(self._domain.label_of(path)):
                mode = stat.S_IFDIR if is_folder else stat.S_IFREG
                return self._relabel(Use.SERVE, path, mode, may_read, scope=scope)
        return ()

    def _first_closed(self, folder: str) -> str | None:
        """The outermost folder on the way to this one that the service may not enter."""
        if folder not in self._closed_above:
            above = None if folder == "/" else self._first_closed(os.path.dirname(folder))
            is_open = above is not None or self._domain.may_search(self._domain.label_of(folder))
            self._closed_above[folder] = above if is_open else folder
        return self._closed_above[folder]

    @cached_property
    def _own_folders(self) -> set[str]:
        """The folders that hold nothing but paths of one use, and rotated logs.

        Others must keep their label.
        """
        named: dict[str, dict[str, Use]] = {}
        for each in self._service.accesses:
            if isinstance(each.target, str) and each.use is not Use.SET_LIMITS:
                folder, name = os.path.split(os.path.realpath(each.target))
                named.setdefault(folder, {})[name] = each.use
        found = set()
        for folder, uses in named.items():
            with contextlib.suppress(PermissionError):
                names = os.listdir(folder) if os.path.isdir(folder) else []
                is_known = all(_ROTATED.sub("", name) in uses for name in names)
                if is_known and len(set(uses.values())) == 1 and not _is_system_folder(folder):
                    found.add(folder)
        return found

    def _relabel(
        self, use: Use, path: str, mode: int, is_usable: Callable[[str], object], *, scope: str | None
    ) -> Commands:
        """Give ``path`` a usable label. ``scope``: the folder that is relabelled with all its contents."""
        present, top = self._domain.label_of(path, mode), scope or path
        if boolean := self._boolean(type_of(present)):
            return boolean
        default = self._host.default_label(path, mode)
        options = "R" * bool(scope) + "F" * self._host.is_customizable(present)
        # -i: what does not exist yet gets its label when it is made.
        restore = f"restorecon -{options}{'i' * (not os.path.exists(top))}v {shlex.quote(top)}"
        if default and is_usable(default):
            return (restore,)
        if _is_system_folder(top):
            return (f"# {printable(top)} must keep its label: use another directory",)
        name = self._type(use, default or present, is_usable)
        if name is None:
            return (_NO_REMEDY,)
        pattern = re.sub(r"[][\\.^$*+?(){}|]", r"\\\g<0>", self._in_rules(top)) + "(/.*)?" * bool(scope)
        pattern = pattern.replace(" ", r"\s")  # semanage refuses a space
        return (f"semanage fcontext -a -t {name} {shlex.quote(pattern)}", restore)

    def _in_rules(self, path: str) -> str:
        """The path as a rule must name it; semanage refuses one below an equivalence."""
        for alias, original in reversed(self._host.equivalences().items()):
            if PurePath(path).is_relative_to(alias):
                return original + path.removeprefix(alias)
        return path


def _is_system_folder(path: str) -> bool:
    return os.path.dirname(path) in ("/", "/home", "/usr", "/var")
