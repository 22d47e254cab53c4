"""Reads saved logins: the endpoints of a cluster, its CA, and a user. One private JSON file for each.

`etcd-pyctl join` writes them. A person's are in their home folder, and those of programs in PROGRAMS.
"""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from etcd_client.connection.endpoints import parse_endpoints
from etcd_client.errors import InputError

MEMBER = Path("/etc/etcd-py/profiles/member.json")
PROGRAMS = Path("/etc/etcd-py-client")
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
NAME_RULE = "a letter or digit, then at most 63 of these or of . _ @ -"


@dataclass(frozen=True, slots=True)
class Profile:
    """How to reach one cluster. With `follows_members`, the endpoints are updated from its members."""

    endpoints: tuple[str, ...]
    ca_file: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    cert_file: str | None = None
    key_file: str | None = None
    follows_members: bool = False

    @property
    def cert(self) -> tuple[str, str] | None:
        """The client's certificate and its key, if it has them."""
        return (self.cert_file, self.key_file) if self.cert_file and self.key_file else None

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a profile, whose relative paths start at its folder. Raises InputError."""
        content = _read_private(path)
        try:
            fields = json.loads(content)
            profile = cls(**fields | {"endpoints": parse_endpoints(fields["endpoints"])})
            if not all(isinstance(text, str | None) for text in (profile.user, profile.password)):
                raise TypeError
            return replace(
                profile,
                ca_file=_beside(path, profile.ca_file),
                cert_file=_beside(path, profile.cert_file),
                key_file=_beside(path, profile.key_file),
            )
        except (ValueError, TypeError, KeyError):
            raise InputError(f"{path} is damaged: remove it, and save the profile or join again") from None


def folder() -> Path:
    """Return the folder of this user's profiles."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "etcd-py/profiles")


def path_of(name: str) -> Path:
    """Return the file of a profile: the user's own, unless only a program has the name. Raises InputError."""
    if name == MEMBER.stem:
        return MEMBER
    if not NAME.fullmatch(name):
        raise InputError(f"name {name!r}: expected {NAME_RULE}")
    own, of_program = folder() / f"{name}.json", PROGRAMS / f"{name}.json"
    return of_program if os.path.exists(of_program) and not os.path.exists(own) else own


def _read_private(path: Path) -> bytes:
    """Return the content of a file to which other users have no access. Raises InputError."""
    try:
        with open(path, "rb") as file:
            status, content = os.fstat(file.fileno()), file.read()
    except OSError as error:
        if os.path.exists(path):
            raise InputError(
                f"{path} cannot be read: {error.strerror}; expected to run as its owner"
            ) from None
        raise InputError(
            f"there is no profile {path.stem} at {path}; `etcd-pyctl profile list` shows the profiles"
        ) from None
    # A group may read what root has given to it, as with a credential of systemd.
    if status.st_mode & (0o037 if status.st_uid == 0 else 0o077):
        raise InputError(f"{path} is open to other users: expected the mode 0600")
    return content


def _beside(path: Path, name: str | None) -> str | None:
    """Return the path of a file that the profile at `path` names. Raises TypeError unless that is text."""
    return None if name is None else os.path.join(path.absolute().parent, name)
