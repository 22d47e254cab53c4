"""Keeps each database's user out of the pool's other entries, which would lend it their rights. Pure.

The agent's lines in pgbouncer's ``auth_hba_file`` stand between two comments, and only reject. So the host's
own lines below them still say who is admitted, and how. Comments record which user belongs to which entry.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from etcd_agent import Resource

from .model import FALLBACK, POSTGRESQL, Database

SOURCE = "database:pgbouncer.hba.j2"
_BEGIN, _END = b"# BEGIN etcd-py-agent: changes up to END are overwritten\n", b"# END etcd-py-agent\n"
_BLOCK = re.compile(rb"^# BEGIN etcd-py-agent.*\n(?:.*\n)*?# END etcd-py-agent.*\n?", re.MULTILINE)
_PAIR = re.compile(rb'^# allowed: ("[^"]*") (".*")$', re.MULTILINE)
_USER = re.compile(rb'^[ \t]*("(?:[^"\n]|"")*")', re.MULTILINE)
_REJECTIONS = (b"local %s %s reject\n", b"host %s %s 0.0.0.0/0 reject\n", b"host %s %s ::/0 reject\n")


def dests(resource: Resource) -> list[str]:
    """Return the paths at which the resource writes pgbouncer's ``auth_hba_file``."""
    return [template.dest for template in resource.templates if template.src == SOURCE]


def pairs(databases: Iterable[Database]) -> str:
    """Return a comment line ``# allowed: "DATABASE" "USER"`` for each PostgreSQL database that has a user.

    ``merged`` makes the rules of pgbouncer's hba file from these lines.
    """
    named = (each for each in databases if each.engine == POSTGRESQL and each.name != FALLBACK)
    users = ((each.name, each.user.replace('"', '""')) for each in named if each.user)
    return "".join(f'# allowed: "{name}" "{user}"\n' for name, user in users)


def entries(content: bytes) -> frozenset[str]:
    """Return the names of the databases whose access the agent's block in a pgbouncer hba file restricts."""
    return frozenset(os.fsdecode(entry[1:-1]) for entry, _ in _PAIR.findall(content))


def merged(rendered: bytes, present: bytes, userlist: bytes) -> bytes:
    """Return pgbouncer's hba file ``present``, with rules that keep each database's user out of the other
    databases.

    ``rendered`` lists the allowed pairs of database and user. After a change of credentials, a database's
    former user stays allowed for as long as ``userlist`` has it.
    """
    allowed, listed = set(_PAIR.findall(rendered)), set(_USER.findall(userlist))
    names = {entry for entry, _ in allowed}
    allowed |= {(entry, user) for entry, user in _PAIR.findall(present) if entry in names and user in listed}
    users = {user for _, user in allowed}
    others = sorted({(entry, user) for entry in names for user in users} - allowed)
    lines = [b"# allowed: %s %s\n" % pair for pair in sorted(allowed)]
    lines += (form % pair for pair in others for form in _REJECTIONS)
    return _with_block(present, b"".join((_BEGIN, *lines, _END)))


def restored(saved: bytes, present: bytes) -> bytes:
    """Return the hba file ``present`` with the agent's block replaced by that of the ``saved`` file, for a
    rollback.
    """
    return _with_block(present, b"".join(_BLOCK.findall(saved)))


def _with_block(present: bytes, block: bytes) -> bytes:
    """Return the hba file with the agent's block replaced by ``block``.

    If the file has none yet, it goes to the top, because the first matching line counts.
    """
    content, count = _BLOCK.subn(lambda _: block, present, count=1)
    return content if count else block + present
