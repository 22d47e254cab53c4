"""The folder of a host's private keys. Each file whose name ends with ``.key`` may have several."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from etcd_client.errors import InputError
from etcd_client.sealing import Keyring, PrivateKey, read_key_file
from etcd_fleet.setup import files


def key_files(folder: Path) -> dict[Path, list[PrivateKey]]:
    """Return the keys of each file; none for a file that is damaged, or closed to this user."""
    found: dict[Path, list[PrivateKey]] = {}
    with suppress(OSError):
        for path in sorted(folder.glob("*.key")):
            found[path] = []
            with suppress(InputError):
                found[path] = read_key_file(path)
    return found


def add_keys(folder: Path, keys: Iterable[PrivateKey], state_dir: str, *, without: str = "") -> list[str]:
    """Save each key in a private file, and return the IDs of the new keys. Raises OSError.

    If root does that for an agent of another user, the files get the owner of the state directory.
    ``without``: the ID of a key pair that the written files must not keep.
    """
    owner = None
    if os.geteuid() == 0 and os.path.isdir(state_dir) and (status := os.stat(state_dir)).st_uid:
        owner = status.st_uid, status.st_gid
        folder.mkdir(mode=0o700, exist_ok=True)
        os.chown(folder, *owner, follow_symlinks=False)
    present, added = key_files(folder), []
    for key in keys:
        path = folder / f"{key.public.id}.key"
        # Someone may have appended further keys to this file.
        kept = {each.public.id: each for each in (key, *present.get(path, ())) if each.public.id != without}
        if files.write(path, "".join(each.file_text() for each in kept.values()), owner=owner):
            added.append(key.public.id)
    return added


class HostKeyring(Keyring):
    """The keys of the folder, which may be missing or empty."""

    def _read(self) -> list[PrivateKey]:
        return [key for keys in key_files(self._path).values() for key in keys]

    def _cure(self) -> str:
        if os.path.exists(self._path) and not os.access(self._path, os.R_OK | os.X_OK):
            return f"this user may not read {self._path}"
        return "this host lacks it; run `etcd-py-agent secret add <KEY-FILE` there"
