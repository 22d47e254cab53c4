"""Spells the options of my.cnf so that each program that reads its group ``[client]`` starts. Pure.

A program exits at an option that it does not know, unless the name begins with ``loose-``. The client library
skips unknown options, but also all with that prefix, and there is no group that only the library reads.
"""

from __future__ import annotations

from etcd_agent import warn

from .model import Database
from .option_names import is_about_security

READERS = PROGRAMS, LIBRARY = "programs", "library"
_OF_ALL_PROGRAMS = (
    "character-sets-dir",
    "default-auth",
    "host",
    "password",
    "plugin-dir",
    "port",
    "protocol",
    "socket",
    "user",
)
# An application that gives the file to its client library may not work without these.
_OF_APPLICATIONS = (
    "bind-address",
    "database",
    "default-character-set",
    "disable-local-infile",
    "enable-cleartext-plugin",
    "init-command",
    "interactive-timeout",
    "local-infile",
    "max-allowed-packet",
    "multi-queries",
    "multi-results",
    "multi-statements",
    "reconnect",
    "report-data-truncation",
    "restricted-auth",
    "return-found-rows",
    "server-public-key",
)


def spelling(database: Database, name: str, reader: str) -> str:
    """The name of an option in ``[client]``. ``reader`` is one of READERS, or "" if it is not known."""
    hyphenated = name.replace("_", "-")
    if reader == LIBRARY or hyphenated in _OF_ALL_PROGRAMS or hyphenated.startswith("loose-"):
        return name
    if is_about_security(name) and name != "tls-ciphersuites":  # which only MySQL's programs know
        return name  # A program that cannot enforce it must not log in.
    if reader != PROGRAMS and hyphenated in _OF_APPLICATIONS:
        warn(
            f"/databases/{database.name}: some programs, such as mariadb-dump or mariadb-binlog, exit at the "
            f'option {name!r} in my.cnf; set my_cnf_reader = "{PROGRAMS}", or "{LIBRARY}" if an application '
            "reads the file"
        )
        return name
    return f"loose-{name}"
