"""The system calls of a rehearsal that Python 3.11 lacks. Each raises OSError."""

from __future__ import annotations

import ctypes
import os

NEW_MOUNTS, NEW_HOST_NAME, NEW_IPC, NEW_PIDS, NEW_NETWORK = 0x20000, 1 << 26, 1 << 27, 1 << 29, 1 << 30
READ_ONLY, NO_SETUID, NO_DEVICES, BIND, RECURSIVE, PRIVATE = 1, 2, 4, 1 << 12, 1 << 14, 1 << 18
DETACH = 2
SIGNAL_AT_PARENTS_DEATH, DROP_CAPABILITY, NO_NEW_PRIVILEGES = 1, 24, 38

_libc = ctypes.CDLL(None, use_errno=True)


def call(name: str, *arguments: int | str) -> None:
    """Call a function of the C library that returns -1 for an error."""
    passed = (os.fsencode(each) if isinstance(each, str) else ctypes.c_ulong(each) for each in arguments)
    if getattr(_libc, name)(*passed) == -1:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    call("mount", source, target, kind, flags, options)


def set_option(option: int, value: int) -> None:
    call("prctl", option, value, 0, 0, 0)
