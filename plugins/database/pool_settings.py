"""Refuses settings of pgbouncer that a reload would not report, or only after they are written.

A fault that the present file has too does not count, so it stops no other change.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterator, Mapping

from etcd_agent import refuse_change, surroundings

from . import differences

_TLS_FILES = ("ca_file", "cert_file", "key_file")


def of(content: bytes) -> dict[str, str]:
    """Return the settings in the section ``[pgbouncer]`` of a configuration file's content, by name."""
    return differences.sections(os.fsdecode(content))["pgbouncer"]


def refuse_missing_files(new: Mapping[str, str], old: Mapping[str, str], written: Collection[str]) -> None:
    """Refuse the change if pgbouncer's ``new`` settings name a missing file that the ``old`` ones did not.

    The files at the paths ``written`` come with the change, and count as present. A reload would not reveal
    the mistake: pgbouncer keeps its users, and fails only at its next start.
    """
    coming = set(map(os.path.realpath, written))
    for name, path in sorted(set(_read_files(new)) - set(_read_files(old))):
        if os.path.realpath(path) not in coming and _is_missing(path):
            refuse_change(
                f"pgbouncer's {name} names no file on this host: correct it, or create the file first",
                is_public=True,
            )


def refuse_unknown(
    new: Mapping[str, str], old: Mapping[str, str], ask: Callable[[], Collection[str]]
) -> None:
    """Refuse the change if ``new`` has a setting that ``old`` lacks and the running pgbouncer does not know.

    ``ask`` returns the names of the settings that pgbouncer knows. If it returns none, nothing is refused.
    """
    if (added := new.keys() - old.keys()) and (known := ask()):
        for name in sorted(added.difference(known)):
            refuse_change(f"/pgbouncer/{name}: the running pgbouncer has no such setting")


def _read_files(settings: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each setting whose file pgbouncer reads."""
    names = ["auth_file"]
    if settings.get("auth_type") == "hba":
        names += ("auth_hba_file", "auth_ident_file")
    for side, default in (("client", "disable"), ("server", "prefer")):
        if settings.get(f"{side}_tls_sslmode", default) != "disable":
            names += (f"{side}_tls_{each}" for each in _TLS_FILES)
    return ((name, settings[name]) for name in names if name in settings)


def _is_missing(path: str) -> bool:
    """Whether ``path`` is known not to be a file, because nothing or a directory is there.

    It is false if the agent cannot tell: for a relative path, or one that the agent may not see.
    """
    if not os.path.isabs(path) or surroundings.is_hidden(path):
        return False
    try:
        return stat.S_ISDIR(os.stat(path).st_mode)
    except OSError as error:
        return not isinstance(error, PermissionError)
