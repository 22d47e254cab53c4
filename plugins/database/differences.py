"""Compares pgbouncer's file with the tables of its console. Pure.

RELOAD reads the whole file and still keeps a database's forced user, the pool mode of a user that has left
``[users]``, the databases of a removed ``*``, and every setting that needs a restart. The lines that this
module returns name what differs and never a value, because the file is sensitive.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from .model import FALLBACK, MARKER

_FIELD = re.compile(r"(\w+)\s*=\s*('(?:[^']|'')*'|\S*)")
_SECTION = re.compile(r"\[(.*)\]")
# Fields of [databases] that have a column, also where its name is another one.
_COLUMNS = {
    "host": "host", "port": "port", "dbname": "database", "user": "force_user", "pool_mode": "pool_mode",
    "pool_size": "pool_size", "min_pool_size": "min_pool_size", "max_db_connections": "max_connections",
}  # fmt: skip
# Without a line they have the default that the console shows; others may come from the command line.
_DEFAULTED = ("listen_addr", "listen_port", "listen_backlog", "pkt_buf", "so_reuseport", "disable_pqexec")

Row = Mapping[str, str]


def rows(table: str) -> list[Row]:
    """A table of the console with its head."""
    head, *lines = [line.split("\t") for line in table.splitlines()] or [[]]
    return [dict(zip(head, cells, strict=True)) for cells in lines if len(cells) == len(head)]


def sections(text: str) -> dict[str, dict[str, str]]:
    """The entries of each section. As in pgbouncer, a later one replaces an earlier one."""
    found: dict[str, dict[str, str]] = {"pgbouncer": {}, "users": {}, "databases": {}}
    entries: dict[str, str] = {}
    for line in map(str.strip, text.split("\n")):
        name, equals, value = line.partition("=")
        if section := _SECTION.fullmatch(line):
            entries = found.setdefault(section[1], {})
        elif equals and not line.startswith(("#", ";", "%")):
            entries[name.strip().strip('"')] = value.strip()
    return found


def fields(entry: str) -> dict[str, str]:
    """The ``name=value`` of a database or user, without their quotes."""
    return {
        name: value[1:-1].replace("''", "'") if value.startswith("'") else value
        for name, value in _FIELD.findall(entry)
    }


def between(
    text: str, databases: Sequence[Row], users: Sequence[Row], config: Sequence[Row], *, is_whole: bool
) -> list[str]:
    """What differs. ``is_whole``: pgbouncer has no other file, so it must have nothing in addition."""
    file = sections(text)
    return [
        *_databases(file["databases"], {row["name"]: row for row in databases}, is_whole),
        *_users(file["users"], users, is_whole),
        *_settings(file["pgbouncer"], config, is_whole),
    ]


def _databases(entries: Mapping[str, str], running: Mapping[str, Row], is_whole: bool) -> Iterator[str]:
    for name in sorted({*entries, *(running if is_whole else ())} - {FALLBACK, MARKER, "pgbouncer"}):
        entry = entries.get(name, entries.get(FALLBACK))
        if entry is None or name not in running:
            yield f"database {name}"
            continue
        wanted = {"host": "", "port": "5432", "dbname": name, "user": "", "pool_mode": ""} | fields(entry)
        for field, column in _COLUMNS.items():
            if field in wanted and not _same(wanted[field], running[name].get(column, wanted[field])):
                yield f"the {field} of database {name}"


def _users(entries: Mapping[str, str], running: Sequence[Row], is_whole: bool) -> Iterator[str]:
    for row in running:
        wanted = fields(entries.get(row["name"], "")).get("pool_mode", "")
        if (is_whole or row["name"] in entries) and not _same(wanted, row.get("pool_mode", wanted)):
            yield f"the pool_mode of user {row['name']}"


def _settings(entries: Mapping[str, str], running: Sequence[Row], is_whole: bool) -> Iterator[str]:
    """The settings that differ from the running ones; only those that need a restart: the marker shows that
    the others have been read.
    """
    for row in running:
        name = row["key"]
        wanted = entries.get(name, row.get("default") if is_whole and name in _DEFAULTED else None)
        if row.get("changeable") == "no" and wanted is not None and not _same(wanted, row["value"]):
            yield f"the setting {name}"


def _same(written: str, shown: str) -> bool:
    """Whether a written value equals the one that pgbouncer shows.

    The console shows numbers in decimal, a default for a negative one, and modes in small letters.
    """
    if re.fullmatch(r"0[0-7]+", written) and shown in (str(int(written, 8)), str(int(written))):
        return True
    if re.fullmatch(r"(?i)session|transaction|statement", written) and written.lower() == shown:
        return True
    return written == shown or bool(re.fullmatch(r"-[0-9]+", written))
