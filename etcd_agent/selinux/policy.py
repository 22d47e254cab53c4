"""Questions to the policy that the kernel has loaded, through libselinux and libsepol.

Each host with SELinux has these libraries, while ``semanage`` and its modules are optional. The answers
include booleans, local modules and permissive domains. On other hosts nothing is loaded.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any

LABEL = "security.selinux"
SELINUXFS = "/sys/fs/selinux"

_PERMISSIVE_DOMAIN = 1  # SELINUX_AVD_FLAGS_PERMISSIVE
_FILE_CONTEXTS = 0  # SELABEL_CTX_FILE


@dataclass(frozen=True, slots=True)
class PortRule:
    protocol: str
    low: int
    high: int
    label: str


def type_of(label: str) -> str:
    """The type of a label. A label is ``USER:ROLE:TYPE`` or ``USER:ROLE:TYPE:LEVEL``."""
    return label.split(":")[2]


def with_type(label: str, name: str) -> str:
    user, role, _, *level = label.split(":")
    return ":".join((user, role, name, *level))


@cache
def loaded() -> Policy | None:
    """The policy that is in force. None if SELinux is disabled or hidden, as in a container."""
    return Policy() if os.path.exists(f"{SELINUXFS}/enforce") else None


class Policy:
    """Each method raises OSError if the host does not answer. ``kind`` is a class of SELinux, like "dir"."""

    def __init__(self) -> None:
        import ctypes

        self._c = ctypes
        self._lock = threading.Lock()
        self._contexts = ctypes.c_void_p()
        self._contexts_version: list[int] = []

    @cached_property
    def _library(self) -> Any:
        library = self._c.CDLL("libselinux.so.1", use_errno=True)
        library.selabel_open.restype = self._c.c_void_p
        library.selinux_file_context_path.restype = self._c.c_char_p
        library.string_to_security_class.restype = self._c.c_ushort
        library.string_to_av_perm.restype = self._c.c_uint
        return library

    def _error(self, function: str) -> OSError:
        number = self._c.get_errno()
        return OSError(number, f"{function}: {os.strerror(number)}")

    def _taken(self, text: Any) -> str:
        """A label that the library has allocated."""
        label = os.fsdecode(text.value)
        self._library.freecon(text)
        return label

    # --- processes

    def is_enforcing(self) -> bool:
        return Path(SELINUXFS, "enforce").read_bytes().strip() != b"0"

    def init_domain(self) -> str:
        """The label of systemd."""
        return Path("/proc/1/attr/current").read_text().rstrip("\0\n")

    def boolean(self, name: str) -> bool | None:
        """The value of a boolean. None if this policy has no such boolean."""
        value = self._library.security_get_boolean_active(name.encode())
        return None if value < 0 else bool(value)

    def allows(self, domain: str, label: str, kind: str, permissions: Sequence[str]) -> bool:
        """Whether the domain has these permissions on the label.

        False also for a label that this policy does not have.
        """
        number = self._library.string_to_security_class(kind.encode())
        wanted = sum(self._library.string_to_av_perm(number, each.encode()) for each in permissions)
        decision = (self._c.c_uint * 6)()  # struct av_decision
        if self._library.security_compute_av_flags_raw(
            domain.encode(), os.fsencode(label), number, wanted, decision
        ):
            if self._c.get_errno() == errno.EINVAL:
                return False
            raise self._error("security_compute_av")
        allowed, *_, flags = decision
        return bool(allowed & wanted == wanted or flags & _PERMISSIVE_DOMAIN)

    def transition(self, domain: str, label: str, kind: str, name: str = "") -> str:
        """The label of what ``domain`` creates in a folder, or of a "process" started from a file."""
        number, found = self._library.string_to_security_class(kind.encode()), self._c.c_char_p()
        if self._library.security_compute_create_name_raw(
            domain.encode(), os.fsencode(label), number, os.fsencode(name) or None, self._c.byref(found)
        ):
            raise self._error("security_compute_create")
        return self._taken(found)

    # --- files

    def label(self, file: int | str) -> str | None:
        """The label of an open file or of a path, without following a link. None if there is no such file."""
        try:
            value = os.getxattr(file, LABEL, follow_symlinks=isinstance(file, int))
        except (FileNotFoundError, NotADirectoryError):
            return None
        return os.fsdecode(value.rstrip(b"\0"))

    def set_label(self, file: int | str, label: str) -> None:
        os.setxattr(file, LABEL, os.fsencode(label) + b"\0", follow_symlinks=isinstance(file, int))

    def default_label(self, path: str, mode: int) -> str | None:
        """What ``matchpathcon`` says. None where the policy leaves labels alone, as in /tmp."""
        found = self._c.c_char_p()
        with self._lock:
            self._open_contexts()
            if self._library.selabel_lookup_raw(
                self._contexts, self._c.byref(found), os.fsencode(path), mode
            ):
                if self._c.get_errno() == errno.ENOENT:
                    return None
                raise self._error("selabel_lookup")
        return self._taken(found)

    def _open_contexts(self) -> None:
        """Open the table of default labels; again after each ``semanage fcontext``, because the agent runs
        for months.
        """
        version = [each.stat().st_mtime_ns for each in self._context_files("", ".local", ".subs")]
        if self._contexts and version == self._contexts_version:
            return
        if self._contexts:
            self._library.selabel_close(self._contexts)
        self._contexts = self._c.c_void_p(self._library.selabel_open(_FILE_CONTEXTS, None, 0))
        self._contexts_version = version
        if not self._contexts:
            raise self._error("selabel_open")

    def _context_files(self, *suffixes: str) -> list[Path]:
        main = os.fsdecode(self._library.selinux_file_context_path())
        return [path for suffix in suffixes if (path := Path(main + suffix)).exists()]

    def is_customizable(self, label: str) -> bool:
        """Whether ``restorecon`` leaves this label alone, like that of a container's volume."""
        return bool(self._library.is_context_customizable(os.fsencode(label)) > 0)

    def equivalences(self) -> dict[str, str]:
        """The folders that are labelled by the rules of another one, such as /run by those of /var/run."""
        texts = (path.read_text() for path in self._context_files(".subs_dist", ".subs"))
        pairs = (line.split() for text in texts for line in text.splitlines() if line.startswith("/"))
        return {pair[0]: pair[1] for pair in pairs if len(pair) == 2}

    # --- ports

    def automatic_ports(self) -> range:
        """The ports that the kernel hands out itself. SELinux lets each process bind them."""
        low, high = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
        return range(max(int(low), 1024), int(high) + 1)

    def ports(self) -> list[PortRule]:
        """The first rule that matches a port gives its label."""
        c, image = self._c, Path(SELINUXFS, "policy").read_bytes()
        sepol = self._sepol()
        handle, file, database = c.c_void_p(sepol.sepol_handle_create()), c.c_void_p(), c.c_void_p()
        rules: list[PortRule] = []

        def add(address: int, _: object) -> int:
            port, text = c.c_void_p(address), c.c_char_p()
            if sepol.sepol_context_to_string(
                handle, c.c_void_p(sepol.sepol_port_get_con(port)), c.byref(text)
            ):
                return -1
            protocol = sepol.sepol_port_get_proto_str(sepol.sepol_port_get_proto(port)).decode()
            low, high = sepol.sepol_port_get_low(port), sepol.sepol_port_get_high(port)
            rules.append(PortRule(protocol, low, high, self._taken(text)))
            return 0

        with contextlib.ExitStack() as stack:
            stack.callback(sepol.sepol_handle_destroy, handle)
            if sepol.sepol_policy_file_create(c.byref(file)) or sepol.sepol_policydb_create(
                c.byref(database)
            ):
                raise MemoryError
            stack.callback(sepol.sepol_policy_file_free, file)
            stack.callback(sepol.sepol_policydb_free, database)
            sepol.sepol_policy_file_set_mem(file, image, c.c_size_t(len(image)))
            each = c.CFUNCTYPE(c.c_int, c.c_void_p, c.c_void_p)(add)
            if sepol.sepol_policydb_read(database, file) or sepol.sepol_port_iterate(
                handle, database, each, None
            ):
                raise OSError(errno.EINVAL, "libsepol cannot read the loaded policy")
        return rules

    def _sepol(self) -> Any:
        try:
            library = self._c.CDLL("libsepol.so.2")
        except OSError:
            library = self._c.CDLL("libsepol.so.1")  # EL 8
        library.sepol_handle_create.restype = library.sepol_port_get_con.restype = self._c.c_void_p
        library.sepol_port_get_proto_str.restype = self._c.c_char_p
        return library
