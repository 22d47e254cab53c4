"""Refuses a change that lets the user of one database into another entry of a pool.

An entry with a user lends that user's rights to each client that pgbouncer admits, and only
``auth_type = hba`` admits a client to some entries but not to others. In a pool that is open already, an
entry may still move to another server with the same user and database, because that is how a person
fails over.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache

from etcd_agent import Resource, refuse_change

from . import differences, other_users, pool, pool_hba

_WITH_HBA = (
    f"to keep them apart, give pgbouncer auth_type = hba, and the template {pool_hba.SOURCE} for its "
    "auth_hba_file (see pgbouncer in the README of the plugin database)"
)
_WITH_KEYS = "to keep them apart, give each database with a user a key of its own below /databases, not *"


@dataclass(frozen=True, slots=True)
class _Access:
    """Which database users can get into which of pgbouncer's database entries.

    ``users`` has the user of each entry that has one, and ``databases`` the database that it logs in to.
    ``admitted`` has the entries whose user can log in to pgbouncer, and ``separated`` those that an hba file
    closes to each other's users.
    """

    users: Mapping[str, str]
    databases: Mapping[str, str]
    admitted: frozenset[str]
    separated: frozenset[str]

    def is_open(self, own: str, other: str) -> bool:
        """Whether the user of pgbouncer's database entry ``own`` can connect to ``other``, and act as another
        user there.
        """
        is_other_user = own in self.admitted and self.users.get(other, self.users[own]) != self.users[own]
        return is_other_user and not {own, other} <= self.separated

    def open_pairs(self) -> Iterator[tuple[str, str]]:
        if len(set(self.users.values())) > 1 and not self.users.keys() <= self.separated:
            pairs = ((own, other) for own in sorted(self.admitted) for other in self.users)
            yield from (pair for pair in pairs if self.is_open(*pair))

    def lent(self, own: str, other: str) -> tuple[str, str, str] | None:
        """Describe what the user of pgbouncer's database entry ``own`` gains through the entry ``other``.

        Returns that user, the user as whom it can act there, and the database; None if it gains no rights.
        """
        if not self.is_open(own, other):
            return None
        return self.users[own], self.users[other], self.databases[other]


def judge(
    resource: Resource,
    files: Mapping[str, bytes],
    previous: Mapping[str, bytes],
    running_auth_type: Callable[[], str],
) -> list[str]:
    """Refuse a change that gives one database's user new rights through another database's entry.

    Returns warnings about such access if the ``previous`` files already allowed it. ``running_auth_type``
    asks pgbouncer for its ``auth_type``, and returns "" if it cannot.
    """
    ask, warnings = cache(running_auth_type), []
    for dest in filter(lambda dest: pool.has_marker(files[dest]), files):
        new = _access(resource, dest, files, ask)
        if (first := next(new.open_pairs(), None)) is None:
            continue
        old = _access(resource, dest, previous, ask)
        pairs = () if old == new else new.open_pairs()
        opened = next((pair for pair in pairs if old.lent(*pair) != new.lent(*pair)), None)
        own, other = opened or first
        line = (
            f"the user of /databases/{own} can use the entry {other} of the pool, with the rights of that "
            f"entry's user; {_WITH_KEYS if new.separated else _WITH_HBA}"
        )
        if opened:
            refuse_change(line, is_public=True)
        else:
            warnings.append(line)
    return warnings


def _access(resource: Resource, dest: str, files: Mapping[str, bytes], ask: Callable[[], str]) -> _Access:
    """Work out which users can get into which database entries, from pgbouncer's file ``dest`` and the other
    ``files``.

    ``ask`` returns the ``auth_type`` of the running pgbouncer.
    """
    sections = differences.sections(os.fsdecode(files.get(dest, b"")))
    entries = {name: differences.fields(entry) for name, entry in sections["databases"].items()}
    users = {name: fields["user"] for name, fields in entries.items() if "user" in fields}
    databases = {name: entries[name].get("dbname", name) for name in users}
    if len(set(users.values())) < 2:
        return _Access(users, databases, frozenset(), frozenset())

    settings, hba_files = sections["pgbouncer"], pool_hba.dests(resource)
    if settings:
        auth_type = settings.get("auth_type", "md5")
    else:  # The main file is the host's. A pgbouncer that is not running yet is taken to use the agent's hba.
        auth_type = ask() or ("hba" if hba_files else "")
    if auth_type != "hba":
        separated = frozenset[str]()
    elif hba_files:
        separated = pool_hba.entries(b"".join(files.get(each, b"") for each in hba_files))
    else:  # The administrator's own hba file says who may use which entry.
        separated = frozenset(users)

    lists = [files[each] for each in other_users.dests(resource) if each in files]
    looks_users_up = any("auth_user" in each for each in (settings, *entries.values()))
    if not lists or looks_users_up or auth_type == "any":
        return _Access(users, databases, frozenset(users), separated)
    listed = other_users.names(b"".join(lists))
    admitted = frozenset(name for name, user in users.items() if user in listed)
    return _Access(users, databases, admitted, separated)
