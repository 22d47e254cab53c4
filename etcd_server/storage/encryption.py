"""Encryption of the databases of a data directory, by SQLite3 Multiple Ciphers.

The PyPI package `apsw-sqlite3mc` has the same module `apsw` as the package `apsw`, with this extension. The
cipher is AEGIS-256, which also authenticates each page. So encrypted files need no checksums of pages.

A key belongs to a folder: `use_key` names it once, and every database file in that folder is opened with it.
Files in other folders are not encrypted. An archive can have a key of its own (`archive/cipher.py`).
"""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import apsw

from etcd_server.storage.errors import WrongKey, translate
from etcd_server.storage.extensions.checksums import vfs_or_checksums
from etcd_server.storage.extensions.rows import coalescing_vfs

KEY_BYTES = 32
_CIPHER = "aegis"
_VFS_PREFIX = "multipleciphers-"
"""The extension makes a VFS of this prefix and the name of any other VFS."""
_PLAIN_HEADER = b"SQLite format 3\0"
_RESERVED_BYTES = b"\x40"
"""For the nonce and the authentication tag of a page, 32 bytes each."""
_DIGITS = re.compile(r"[0-9a-fA-F]{64}")
_keys: dict[str, DataKey] = {}


class DataKey:
    """A key of 256 bits. Its text never shows the key."""

    __slots__ = ("_key",)

    def __init__(self, key: bytes) -> None:
        if len(key) != KEY_BYTES:
            raise ValueError(f"expected a key of {KEY_BYTES} bytes")
        self._key = key

    @classmethod
    def random(cls) -> DataKey:
        """A new key, for a file that exists only for a while."""
        return cls(os.urandom(KEY_BYTES))

    @classmethod
    def read(cls, path: str, *, sync: bool = True) -> DataKey:
        """Read the file of `--data-key-file`: 64 hexadecimal digits, which other users cannot read.

        The group may read it if root owns it, as for a credential of systemd. The file may have been written
        just now, so `sync` it before any use: data must not survive a power cut without their key.
        Raises WrongKey.
        """
        try:
            with open(path, "rb") as file:
                status = os.fstat(file.fileno())
                content = file.read(200)
                if sync:
                    _sync_key(file.fileno(), path)
        except OSError as error:
            raise WrongKey(f"{path}: the data key cannot be read: {error.strerror}") from error
        forbidden = 0o027 if status.st_uid == 0 else 0o077
        if stat.S_IMODE(status.st_mode) & forbidden:
            raise WrongKey(f"{path}: other users can read or change the data key; run: chmod 600 {path}")
        digits = content.decode("utf-8-sig", "replace").strip()
        if not _DIGITS.fullmatch(digits):
            raise WrongKey(
                f"{path}: expected a data key of 64 hexadecimal digits and nothing else; "
                f"make one: (umask 077; openssl rand -hex 32 > FILE)"
            )
        return cls(bytes.fromhex(digits))

    def to_hex(self) -> str:
        """The key itself, for another process or member."""
        return self._key.hex()

    @property
    def passphrase(self) -> str:
        """The key in the form that the extension uses without deriving another one from it."""
        return f"raw:{self._key.hex()}"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DataKey) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __repr__(self) -> str:
        return "DataKey(...)"


def _sync_key(descriptor: int, path: str) -> None:
    """Sync the open key file at `path`, and its name. Raises OSError."""
    _sync(descriptor)
    with suppress(PermissionError):  # The key can be readable in a directory that is not.
        folder = os.open(os.path.dirname(os.path.realpath(path)), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            _sync(folder)
        finally:
            os.close(folder)


def _sync(descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        # Pipes and read-only file systems have nothing to sync.
        if error.errno not in (errno.EINVAL, errno.EROFS):
            raise


def is_available() -> bool:
    """Whether this `apsw` can encrypt."""
    return hasattr(apsw, "mc_version")


def how_to_install() -> str:
    """The command that replaces this `apsw` by one that can encrypt."""
    folder = os.path.dirname(os.path.dirname(os.path.dirname(apsw.__file__)))
    pip = f"{sys.executable} -m pip install --no-deps"
    # Our packages have their modules in a folder of their own; see packaging/rpm/launch.py.
    if not os.path.exists(os.path.join(folder, "launch.py")):
        return f"{pip} --force-reinstall apsw-sqlite3mc"
    installer = "apt-get" if os.path.exists("/etc/debian_version") else "yum"
    return (
        f"{installer} install etcd-py-encryption; or, if that package is not available: "
        f"{pip} --upgrade --target {folder}/encryption apsw-sqlite3mc"
    )


def check_available() -> None:
    """Raises WrongKey if this `apsw` cannot encrypt."""
    if not is_available():
        raise WrongKey(
            f"encrypted data need the package apsw-sqlite3mc in the place of apsw; run: {how_to_install()}"
        )


def use_key(folders: Iterable[str], key: DataKey | None) -> None:
    """From now on open the database files in these folders with `key`; None: without encryption."""
    for folder in folders:
        if key is None:
            _keys.pop(folder, None)
        else:
            _keys[folder] = key


def key_of(path: str) -> DataKey | None:
    """The key for the file at `path`; None if it is not encrypted."""
    return _keys.get(os.path.dirname(path)) if _keys else None


def open_file(
    path: str,
    flags: int,
    *,
    key: DataKey | None,
    vfs: str | None = None,
    is_immutable: bool = False,
    **options: Any,
) -> apsw.Connection:
    """Open a database file.

    vfs: name of SQLite's VFS to use instead of the one with checksums. is_immutable: no process changes the
    file, so SQLite needs no lock and ignores the journal. Raises StorageError, apsw.Error.
    """
    if is_immutable:
        path = f"file:{quote(os.path.abspath(path))}?immutable=1"
        flags |= apsw.SQLITE_OPEN_URI
    if key is None:
        return apsw.Connection(path, flags=flags, vfs=vfs_or_checksums(vfs), **options)
    check_available()
    connection = apsw.Connection(path, flags=flags, vfs=_VFS_PREFIX + (vfs or coalescing_vfs()), **options)
    try:
        connection.pragma("cipher", _CIPHER)
        # The statement with the key is executed before anything could trace or log it.
        connection.pragma("key", key.passphrase)
    except BaseException:
        connection.close()
        raise
    return connection


def attach(connection: apsw.Connection, path: str, name: str, key: DataKey | None) -> None:
    """Attach the database file at `path`, which has its own key or none. Raises StorageError, apsw.Error.

    The connection must have been opened with SQLITE_OPEN_URI.
    """
    vfs = f"{_VFS_PREFIX}{coalescing_vfs()}&cipher={_CIPHER}" if key is not None else vfs_or_checksums(None)
    passphrase = "" if key is None else key.passphrase
    uri = f"file:{quote(os.path.abspath(path))}?vfs={vfs}"
    connection.execute(f"ATTACH ? AS {name} KEY ?", (uri, passphrase))


def is_encrypted(path: str) -> bool | None:
    """Whether the file at `path` is encrypted; None if it is missing, empty or damaged.

    Only for a file that this process does not have open: closing it would release SQLite's locks.
    The first 16 bytes of an encrypted file are random; byte 20 is the number of reserved bytes of a page.
    """
    try:
        with open(path, "rb") as file:
            header = file.read(24)
    except OSError:
        return None  # Opening the file with SQLite reports the problem.
    if header[:16] == _PLAIN_HEADER:
        return False
    return True if header[20:21] == _RESERVED_BYTES else None


def check_key(directory: str, paths: Iterable[str], key: DataKey | None) -> None:
    """Check that `key` belongs to the database files of a data directory, none of which is open.

    Raises WrongKey, whose text names the command that helps.
    """
    found = [path for path in paths if is_encrypted(path) is not None]
    encrypted = [path for path in found if is_encrypted(path)]
    if key is None:
        if encrypted:
            raise WrongKey(f"{directory}: the data are encrypted; give their key with --data-key-file FILE")
        return
    check_available()
    if len(encrypted) < len(found):
        raise WrongKey(
            f"{directory}: the data are not encrypted, so --data-key-file does not fit; "
            f"encrypt them: etcd-py rekey {directory} --new-data-key-file FILE"
        )
    # A single file that does not open is damaged; its name is reported when it is used.
    if found and not any(opens(path, key) for path in found):
        raise WrongKey(
            f"{directory}: the data are encrypted with another key than that of --data-key-file; "
            "give the file with the right one"
        )


def opens(path: str, key: DataKey) -> bool:
    """Whether this is the key of the encrypted file at `path`. Raises StorageError."""
    has_journal = os.path.exists(f"{path}-wal")
    flags = apsw.SQLITE_OPEN_READONLY
    connection = open_file(path, flags, key=key, is_immutable=not has_journal)
    try:
        connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()
    except apsw.NotADBError:
        return False
    except apsw.Error as error:
        raise translate(error, path) from error
    finally:
        connection.close()
    return True
