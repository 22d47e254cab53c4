"""Saved connections: the endpoints of a cluster, its CA, and a login. One private JSON file for each."""

from __future__ import annotations

import json
import os
import re
from dataclasses import asdict, dataclass, field
from pathlib import Path

from etcd_client.client import Client
from etcd_client.connection.session import parse_endpoints
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.places import MEMBER_PROFILE

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_TIMEOUT_S = 15.0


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

    def client(self) -> Client:
        """Return a client that logs in. Raises SetupError if a file cannot be used."""
        try:
            return Client(
                self.endpoints,
                ca_file=self.ca_file,
                cert=(self.cert_file, self.key_file) if self.cert_file and self.key_file else None,
                user=self.user,
                password=self.password or "",
                timeout_s=_TIMEOUT_S,
            )
        except ValueError as error:
            raise SetupError(str(error)) from None

    def save(self, path: Path) -> None:
        from etcd_fleet.setup import files  # Most commands only read.

        files.write(path, json.dumps(asdict(self), indent=2) + "\n")


def checked_name(name: str) -> str:
    """Return a name that is safe in paths, keys and settings. Raises SetupError."""
    if not _NAME.fullmatch(name):
        raise SetupError(f"name {name!r}: expected a letter or digit, then at most 63 of these or of . _ @ -")
    return name


def load(path: Path) -> Profile:
    """Read a profile. Raises SetupError, also if other users have access to it."""
    if not os.path.exists(path):
        raise SetupError(f"there is no profile {path.stem}; `etcd-pyctl profile list` shows the profiles")
    if path.stat().st_mode & 0o077:
        raise SetupError(f"{path} is open to other users: expected the mode 0600")
    try:
        fields = json.loads(path.read_bytes())
        profile = Profile(**fields | {"endpoints": parse_endpoints(fields["endpoints"])})
        texts = (profile.ca_file, profile.user, profile.password, profile.cert_file, profile.key_file)
        if not all(isinstance(text, str | None) for text in texts):
            raise TypeError
    except (ValueError, TypeError, KeyError):
        raise SetupError(f"{path} is damaged: remove it, and save the profile or join again") from None
    return profile


def folder() -> Path:
    """Return the folder of this user's profiles."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "etcd-py/profiles")


def path_of(name: str) -> Path:
    return MEMBER_PROFILE if name == MEMBER_PROFILE.stem else folder() / f"{checked_name(name)}.json"


def names() -> list[str]:
    paths = [*folder().glob("*.json"), MEMBER_PROFILE]
    return sorted(path.stem for path in paths if os.access(path, os.R_OK))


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
    if current() == name:
        (folder() / "current").unlink()
    path_of(name).unlink()
    path_of(name).with_suffix(".crt").unlink(missing_ok=True)
