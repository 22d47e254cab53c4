"""Saves, lists and chooses profiles. The library reads them: `etcd_client/connection/profiles.py`."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from pathlib import Path

from etcd_client.client import Client
from etcd_client.connection import profiles as saved
from etcd_client.connection.profiles import folder as folder
from etcd_client.connection.profiles import path_of as path_of
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.places import MEMBER_PROFILE

_TIMEOUT_S = 15.0


class Profile(saved.Profile):
    """A profile as the commands use it."""

    __slots__ = ()

    def client(self) -> Client:
        """Return a client that logs in. Raises SetupError if a file cannot be used."""
        try:
            return Client(
                self.endpoints,
                ca_file=self.ca_file,
                cert=self.cert,
                user=self.user,
                password=self.password or "",
                timeout_s=_TIMEOUT_S,
            )
        except ValueError as error:
            raise SetupError(str(error)) from None

    def to_text(self) -> str:
        """Return the content of its file."""
        return json.dumps(asdict(self), indent=2) + "\n"

    def save(self, path: Path) -> None:
        """Write the profile, for this user alone. Raises OSError."""
        from etcd_fleet.setup import files  # Most commands only read.

        files.write(path, self.to_text())


def checked_name(name: str) -> str:
    """Return a name that is safe in paths, keys and settings. Raises SetupError."""
    if not saved.NAME.fullmatch(name):
        raise SetupError(f"name {name!r}: expected {saved.NAME_RULE}")
    return name


def load(path: Path) -> Profile:
    """Read a profile. Raises InputError, also if other users have access to it."""
    return Profile.read(path)


def save_endpoints(path: Path, endpoints: tuple[str, ...]) -> None:
    """Change the endpoints of a profile. Its owner stays, as root may use a program's. Raises OSError."""
    from etcd_fleet.setup import files

    status, fields = path.stat(), json.loads(path.read_bytes()) | {"endpoints": endpoints}
    text = json.dumps(fields, indent=2) + "\n"
    files.write(path, text, mode=status.st_mode & 0o777, owner=(status.st_uid, status.st_gid))


def names() -> list[str]:
    """Return the names of the profiles that this user can read."""
    paths = [*folder().glob("*.json"), *saved.PROGRAMS.glob("*.json"), MEMBER_PROFILE]
    return sorted({path.stem for path in paths if os.access(path, os.R_OK)})


def current() -> str | None:
    """Return the name of the profile that commands use: the chosen one, or else that of the host's member."""
    choice = folder() / "current"
    if os.access(choice, os.R_OK):
        return choice.read_text(encoding="utf-8-sig", errors="replace").strip()
    return MEMBER_PROFILE.stem if os.access(MEMBER_PROFILE, os.R_OK) else None


def choose(name: str) -> None:
    from etcd_fleet.setup import files

    files.write(folder() / "current", f"{name}\n")


def remove(name: str) -> None:
    """Delete a profile with the files that `join` has written beside it."""
    path = path_of(name)
    if current() == name:
        (folder() / "current").unlink()
    path.unlink()
    for suffix in (".crt", ".env"):
        path.with_suffix(suffix).unlink(missing_ok=True)
