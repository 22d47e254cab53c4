"""Keeps a database's former user in pgbouncer's userlist.txt, whose clients may still log in as that user.

As without a pool, the old login then works until the database refuses it. A comment at the end of its line
names the database, so the file itself is the record.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from . import differences, pool

_QUOTED = r'"((?:[^"\n]|"")*)"'
_LINE = re.compile(rf"^{_QUOTED} {_QUOTED}(?: ;; former user of (\S+))?$", re.MULTILINE)
_HASH = re.compile(r"md5[0-9a-f]{32}|SCRAM-SHA-256\$.*")
_ASK_AGAIN_S = 60.0


@dataclass(frozen=True, slots=True, order=True)
class Former:
    """A login that the entry ``database`` has had."""

    database: str
    user: str
    password: str = field(repr=False)

    @property
    def line(self) -> str:
        return f"{pool.user_line(self.user, self.password)} ;; former user of {self.database}\n"


_verdicts: dict[tuple[str, Former], tuple[float, bool]] = {}


def replaced(users: str, old_users: str, ini: str, old_ini: str) -> list[Former]:
    """Return the users that the new list lacks, although their databases are still there."""
    listed = {user for user, _, _ in _lines(users)}
    entries, old_entries = (differences.sections(text)["databases"] for text in (ini, old_ini))
    logins = {name: differences.fields(old_entries[name]) for name in entries if name in old_entries}
    # With the password, because a client of the same name is no user of a database.
    database_of = {(each.get("user"), each.get("password")): name for name, each in logins.items()}
    found = (
        Former(database or database_of.get((user, password), ""), user, password)
        for user, password, database in _lines(old_users)
    )
    return sorted(each for each in found if each.database in entries and each.user not in listed)


def locked_out(users: str, old_users: str, is_connected: Callable[[str], bool], *, is_foreign: bool) -> bool:
    """Whether replacing pgbouncer's userlist.txt would lock clients out, by changing a user's password.

    ``users`` and ``old_users`` are the new and the old text; the file allows one password per user. A
    database's former user counts only while it is connected. With ``is_foreign``, the agent has not written
    the old file, and a hashed password there is ignored because it may match the new one.
    """
    new = {user: password for user, password, _ in _lines(users)}
    return any(
        not (is_foreign and _HASH.fullmatch(password)) and (not database or is_connected(user))
        for user, password, database in _lines(old_users)
        if new.get(user, password) != password
    )


def has_ended(dest: str, former: Former, ask: Callable[[Former], bool]) -> bool:
    """Return the answer of ``ask``, which logs in, and so is called at most once a minute."""
    now_s = time.monotonic()
    for subject, (asked_s, _) in list(_verdicts.items()):
        if now_s - asked_s >= _ASK_AGAIN_S:
            _verdicts.pop(subject, None)
    _, verdict = _verdicts[dest, former] = _verdicts.get((dest, former)) or (now_s, ask(former))
    return verdict


def _lines(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield user and password of each line, and its database if it is that of a former user."""
    for user, password, database in _LINE.findall(text):
        yield user.replace('""', '"'), password.replace('""', '"'), database
