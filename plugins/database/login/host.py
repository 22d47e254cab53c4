"""What a login needs of this host: the application's user, the files of TLS, and client libraries."""

from __future__ import annotations

import ctypes
import os
import ssl
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from .answers import CANNOT_BE_TRIED, Answer, Question, doubtful

_LISTS = ("sslcrl", "sslcrldir", "ssl-crl", "ssl-crlpath")
_NO_FILE = "a file of its TLS settings does not exist"
_NO_FILE_FOR_USER = f"{_NO_FILE}, or the unit's user cannot read it"
DOUBTS_ABOUT_FILES = (_NO_FILE, _NO_FILE_FOR_USER)
_UNREADABLE = Answer(CANNOT_BE_TRIED, "the agent cannot read a file of its TLS settings")


def become(user: Mapping[str, Any]) -> bool:
    """Take the user and the groups of the application. Returns False if the agent's unit forbids that."""
    with suppress(OSError):
        os.setgroups(user["groups"])
        os.setgid(user["gid"])
        os.setuid(user["uid"])
    return bool(os.geteuid() == user["uid"])


def set_environment(home: str) -> None:
    """Keep the agent's own variables and files from the clients. ``home`` is the application's, or ""."""
    for name in [name for name in os.environ if name.startswith("PG") or name == "MYSQL_PWD"]:
        del os.environ[name]
    if home and os.access(home, os.X_OK):
        os.environ["HOME"] = home
    else:
        names = ("PGPASSFILE", "PGSSLCERT", "PGSSLKEY", "PGSSLROOTCERT", "PGSSLCRL")
        os.environ.update(dict.fromkeys(names, "/dev/null/none"))


def library(name: str, signatures: Mapping[str, tuple[Any, Any]]) -> ctypes.CDLL | None:
    """Load a shared library, and declare its functions. Returns None if the host lacks the library."""
    try:
        loaded = ctypes.CDLL(name)
        for symbol, (result, arguments) in signatures.items():
            function = getattr(loaded, symbol)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError):
        return None
    return loaded


def is_hidden(path: str) -> bool:
    """Whether the application may see a file here that the agent cannot: see ProtectHome and PrivateTmp."""
    if not os.path.isabs(path):
        return True
    if os.path.exists(path):
        return False
    folders = [folder for folder in Path(path).parents if os.path.exists(folder)]
    with suppress(OSError):
        mounts = (line.split() for line in Path("/proc/self/mountinfo").read_text("latin-1").splitlines())
        if any("systemd-private-" in fields[3] and Path(fields[4]) in folders for fields in mounts):
            return True
    return not stat.S_IMODE(folders[0].stat().st_mode)


def lacks_files(question: Question) -> bool:
    """Whether a file of TLS is out of sight, so that a login would have less protection than it asks for."""
    lists = (path for name, path in question.protections.items() if name in _LISTS)
    return any(map(is_hidden, _files(question))) or not all(map(os.path.exists, lists))


def _files(question: Question) -> list[str]:
    paths = (question.settings.get(name) for name in ("ca", "ca_folder", "certificate", "key"))
    return [path for path in paths if path and path != "system" and question.settings["tls"] != "disable"]


def unreadable_file(question: Question) -> Answer | None:
    """Return the answer if a file of TLS cannot be opened."""
    if all(os.access(path, os.R_OK) for path in _files(question)):
        return None
    if question.is_as_application:
        return doubtful(_NO_FILE_FOR_USER)
    if all(map(os.path.exists, _files(question))):
        return _UNREADABLE
    return doubtful(_NO_FILE)


def has_file_only_for_root(question: Question) -> bool:
    """Whether the owner, group and mode of a file of TLS keep out an application with a user of its own."""
    states = (os.stat(path) for path in _files(question) if os.path.exists(path))
    return any(
        each.st_uid == 0 and not each.st_mode & (stat.S_IROTH | (stat.S_IRGRP if each.st_gid else 0))
        for each in states
    )


def tls_context(question: Question) -> ssl.SSLContext | Answer:
    """Return the context for the setting ``tls``, which has libpq's modes, or why there is no context."""
    settings, context = question.settings, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = settings["tls"] == "verify-full"
    try:
        if not settings["tls"].startswith("verify"):
            context.verify_mode = ssl.CERT_NONE
        elif settings.get("ca", "system") != "system" or "ca_folder" in settings:
            context.load_verify_locations(settings.get("ca"), settings.get("ca_folder"))
        else:
            context.load_default_certs()
        if "certificate" in settings:
            password = (question.login or {}).get("key_password", "")
            context.load_cert_chain(settings["certificate"], settings.get("key"), password)
    except OSError:
        return unreadable_file(question) or _UNREADABLE
    return context
