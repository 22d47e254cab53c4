"""Opens a file's folder step by step, so that no other user can decide which file is written or executed.

The agent often runs as root and writes into folders of other users. Such a user can replace a file or folder
by a symbolic link at any moment. So each part of a path is opened separately, without following links, and
the file is then accessed through its folder's descriptor. A link is followed only if no user except root and
the agent's own can have created it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Callable, Iterator
from functools import cache
from typing import NamedTuple

# The kernel's limit for links in one path.
_MOST_LINKS = 40
_FLAGS = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC


class Place(NamedTuple):
    """The location of a file: ``name`` in the open folder ``directory``; ``path`` is for messages.

    ``is_foreign_link``: the name is a link that another user may have created. It is not followed.
    """

    directory: int
    name: str
    path: str
    is_foreign_link: bool = False


def foreign(status: os.stat_result) -> str:
    """Why a user other than root and the agent's could change a file with this status; "" if none can.

    In a folder with the sticky bit, others can create names, but not replace those of root.
    """
    if status.st_uid not in (0, os.geteuid()):
        return f"belongs to uid {status.st_uid}, not to root"
    mode = stat.S_IMODE(status.st_mode)
    is_sticky = stat.S_ISDIR(status.st_mode) and mode & stat.S_ISVTX
    if mode & 0o022 and not is_sticky and not stat.S_ISLNK(status.st_mode):
        return f"is writable by group or others (mode {mode:04o})"
    return ""


@contextlib.contextmanager
def place(path: str, *, follow: bool = True, strict: bool = False) -> Iterator[Place]:
    """The location of ``path`` for the duration of the context; with ``follow``, that of a link's target.

    ``strict``: every folder and every link on the way must belong to root or to the agent's user. Raises
    OSError; its ``strerror`` names the part of the path at fault.
    """
    direct = None if strict else _direct(path)
    if direct is not None:
        try:
            yield direct
        finally:
            os.close(direct.directory)
        return
    with contextlib.ExitStack() as opened:

        def enter(name: str, within: int | None = None) -> int:
            descriptor = os.open(name, _FLAGS, dir_fd=within)
            opened.callback(os.close, descriptor)
            return descriptor

        rest = _parts(os.path.join(os.getcwd(), path))
        directory, at, links = enter("/"), "/", 0
        while True:
            name = rest.pop()
            here = os.path.join(at, name)
            reason = foreign(os.fstat(directory))
            if strict and reason:
                raise PermissionError(errno.EPERM, f"{at} {reason}")
            entry = None
            with contextlib.nullcontext() if rest else contextlib.suppress(FileNotFoundError):
                entry = enter(name, directory)
            status = None if entry is None else os.fstat(entry)
            is_link = status is not None and stat.S_ISLNK(status.st_mode)
            if entry is None or status is None or not (rest or (is_link and follow)):
                break
            if not is_link:
                directory, at = entry, os.path.normpath(here)
                continue
            reason = f"is in a directory that {reason}" if reason else foreign(status)
            if reason and (rest or strict):
                raise PermissionError(errno.EPERM, f"the link {here} {reason}: it is not followed")
            if reason:
                yield Place(directory, name, here, is_foreign_link=True)
                return
            links += 1
            if links > _MOST_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            target = os.readlink("", dir_fd=entry)
            if target.startswith("/"):
                directory, at = enter("/"), "/"
            rest += _parts(target)
        yield Place(directory, name, here)


def _direct(path: str) -> Place | None:
    """The location of a path without links, which is the usual case, at a tenth of the cost.

    The kernel knows the path of an open folder: if it equals the requested one, no link was followed.
    """
    above, _, name = path.rpartition("/")
    if name in ("", ".", ".."):
        return None
    try:
        directory = os.open(above, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        is_direct = os.readlink(f"/proc/self/fd/{directory}") == above
        with contextlib.suppress(FileNotFoundError):
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            is_direct = is_direct and not stat.S_ISLNK(status.st_mode)
    except OSError:  # no /proc
        is_direct = False
    if is_direct:
        return Place(directory, name, path)
    os.close(directory)
    return None


def _parts(path: str) -> list[str]:
    """The names in a path, the last one first; a path to a folder ends with ``.``."""
    return [name for name in reversed(path.split("/")) if name not in ("", ".")] or ["."]


def real(path: str) -> str:
    """The path of the file that a write to ``path`` changes, whether it exists or not.

    Unlike ``os.path.realpath``, it does not follow another user's link.
    """
    above, name = os.path.split(path)
    if not above or os.path.lexists(above):  # Finding that out step by step is slow.
        with contextlib.suppress(OSError), place(path) as found:
            return os.path.normpath(found.path)
    return path if above == path else os.path.join(real(above), name)


def real_paths() -> Callable[[str], str]:
    """Return a short-lived ``os.path.realpath`` that resolves each folder once, however many files it has."""
    of_folder = cache(os.path.realpath)

    @cache
    def real(path: str) -> str:
        folder, _, name = path.rpartition("/")
        is_plain = folder and name not in ("", ".", "..") and not os.path.islink(path)
        return f"{of_folder(folder).rstrip('/')}/{name}" if is_plain else os.path.realpath(path)

    return real


def changeable(path: str) -> str:
    """Why it is not safe to execute code from ``path``; "" if it is safe.

    It is not if a user other than root and the agent's could change the file or folder, a folder above it, or
    a link that leads to it.
    """
    try:
        with place(path, strict=True) as found:
            status = os.stat(found.name, dir_fd=found.directory, follow_symlinks=False)
    except OSError as error:
        return error.strerror or str(error)
    reason = foreign(status)
    return f"{found.path} {reason}" if reason else ""
