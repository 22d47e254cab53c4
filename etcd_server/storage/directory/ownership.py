"""Explains "Permission denied": who owns the file, who this process is, and the command that mends it.

The usual cause is a restore, or one start of the member, as root. The files are then root's and private, and
the service's user must not take them for damaged.
"""

from __future__ import annotations

import errno
import os
import pwd
import shlex
import stat
from collections.abc import Iterable
from pathlib import Path

from etcd_server.storage.errors import DiskFailed


def explained(error: OSError, path: str | os.PathLike[str], *, within: Path | None = None) -> str:
    """The reason for an error about `path`, with the cure if it is one of permissions.

    within: a directory that is all this program's, so that one `chown -R` mends every file in it.
    """
    reason = error.strerror or str(error)
    if error.errno != errno.EACCES:
        return reason
    wanted, within = Path(os.path.abspath(path)), within and Path(os.path.abspath(within))
    # The deepest part of the path that this process can see is the one that keeps it out.
    obstacle = next(each for each in (wanted, *wanted.parents) if os.path.exists(each))
    try:
        status = obstacle.stat()
    except OSError:
        return reason
    owner, user, mode = _name(status.st_uid), _name(os.geteuid()), stat.S_IMODE(status.st_mode)
    if status.st_uid == os.geteuid():
        return f"{reason}: {obstacle} has mode {mode:04o}, and belongs to this process's user {user}"
    facts = f"{reason}: {obstacle} belongs to {owner} (mode {mode:04o}), and this process runs as {user}"
    is_within = within is not None and obstacle.is_relative_to(within)
    if not is_within and obstacle != wanted:
        return f"{facts}; let {user} enter that directory, and create {within or wanted} for this user"
    # `USER:` also sets the user's group, which a number without an account does not have.
    recipient = user if user.isdigit() else f"{user}:"
    target = f"-R {recipient} {_quoted(within)}" if within and is_within else f"{recipient} {_quoted(wanted)}"
    as_owner = "" if status.st_uid == 0 else f"run it as {owner}, or "
    return f"{facts}; {as_owner}if {user} is the member's user, run as root: chown {target}"


def require_access(folder: Path, names: Iterable[str], *, writes: bool) -> None:
    """Raises DiskFailed if the folder, or one of these files in it, exists and is closed to this process."""
    for path in (folder, *(folder / name for name in names)):
        needed = os.R_OK | (os.X_OK if os.path.isdir(path) else 0)
        # A file system that is mounted read-only has an error of its own.
        if writes and os.path.exists(path) and not os.statvfs(path).f_flag & os.ST_RDONLY:
            needed |= os.W_OK
        if os.path.exists(path) and _is_denied(path, needed):
            denied = OSError(errno.EACCES, os.strerror(errno.EACCES))
            raise DiskFailed(f"{path}: {explained(denied, path, within=folder)}")


def _is_denied(path: Path, needed: int) -> bool:
    if os.access(path, needed):
        return False
    # access(2) ignores capabilities such as CAP_DAC_OVERRIDE, so only an attempt is certain.
    try:
        os.close(os.open(path, os.O_RDWR if needed & os.W_OK and not path.is_dir() else os.O_RDONLY))
    except OSError as error:
        return error.errno == errno.EACCES
    return False


def _quoted(path: Path) -> str:
    """`chown -R` does not follow a link."""
    return shlex.quote(os.path.realpath(path))


def _name(user_id: int) -> str:
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return str(user_id)
