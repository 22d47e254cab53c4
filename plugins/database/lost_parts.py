"""Finds the parts of a file's URL that the key does not give: its options, its driver, its database. Pure.

The plan shows no diff of a file with a password, so nobody would see them go. No message has a value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from etcd_agent import Problem

from . import assignments, file_logins, shared_file, urls
from .entangled import place
from .model import Database

_SCHEME = re.compile(r"(?:jdbc:)?([a-z][\w+]*)://")
_OPTION = re.compile(r"[?&]([A-Za-z][\w.-]*)=")
_PARTS_OF_LOGIN = ("user", "password", "host", "port", "dbname", "database")


def problems(
    form: shared_file.Format,
    dest: str,
    own: bytes,
    present: bytes,
    fields: Mapping[str, str],
    stored: Database,
) -> Iterator[Problem]:
    """Yield what the lines ``own`` lack of the lines that they replace. ``fields``: by variable."""
    written = {each.name: each.value for each in assignments.read(form, own)}
    for each in assignments.read(form, present):
        if each.name not in written or each.document:
            continue
        field, reasons = fields[each.name], []
        if "url" in field:
            reasons += [_other_scheme(each, written[each.name]), _lost_options(each.value, written, stored)]
            reasons.append(_other_database(file_logins.facts_in(each.value).get("database", ""), stored))
        elif field == "database":
            reasons.append(_other_database(each.value, stored))
        for reason in filter(None, reasons):
            yield Problem(f"{each.name} {reason}", place(dest, present, each.offset))


def _other_scheme(old: assignments.Assignment, new: str) -> str:
    """Return why the application could no longer read the URL, or would load another driver; else ""."""
    before, after = _SCHEME.match(old.value), _SCHEME.match(new)
    if before is None or after is None:
        return ""
    if old.value.startswith("jdbc:") and not new.startswith("jdbc:"):
        return f"would no longer be a JDBC URL; name each variable, as in --variable {old.name}=jdbc_url"
    is_of_driver = (
        before[1] not in urls.ENGINES and file_logins.facts_in(f"{before[1]}://a")["engine"] in urls.ENGINES
    )
    if is_of_driver and before[1] != after[1]:
        return f"would lose its driver; write the key as a URL that begins with {before[1]}://"
    return ""


def _lost_options(old: str, written: Mapping[str, str], stored: Database) -> str:
    """Name the options of a URL that are in none of the agent's lines; "" if all are kept."""
    kept = {*_PARTS_OF_LOGIN, *(name.rpartition(".")[2] for name in written)}
    kept.update(*map(_OPTION.findall, written.values()))
    kept.update(stored.notation.parameters)  # a format may write them under other names
    lost = [name for name in _OPTION.findall(old.rpartition("@")[2]) if name not in kept]
    return f"would lose {', '.join(lost)}; write the key as a URL with these options" if lost else ""


def _other_database(old: str, stored: Database) -> str:
    """Return a warning if the database would change to its default, which is the name of the key."""
    if old and "$" not in old and old != stored.database and stored.database == stored.name:
        return f'would name another database, {stored.name}; give the key the field "database"'
    return ""
