"""Shares pgbouncer's userlist.txt with the users that the host has by itself. Pure.

The agent's users stand between two comments. A user outside them outranks the keys, so that no key can lock
out a present client, or take the agent's login to the console.
"""

from __future__ import annotations

import os
import re

from etcd_agent import Resource

SOURCE = "database:userlist.txt.j2"
_BEGIN, _END = b";; BEGIN etcd-py-agent: changes up to END are overwritten\n", b";; END etcd-py-agent\n"
_BLOCK = re.compile(rb"^;; BEGIN etcd-py-agent.*\n((?:(?!;; BEGIN ).*\n)*?);; END etcd-py-agent.*\n?", re.M)
_USER = re.compile(rb'^[ \t]*("(?:[^"\n]|"")*").*\n?', re.M)


def dests(resource: Resource) -> list[str]:
    """Return the paths of the resource's lists of users."""
    return [template.dest for template in resource.templates if template.src == SOURCE]


def names(content: bytes) -> set[str]:
    """Return the names of all users in the content of a pgbouncer userlist.txt."""
    return {os.fsdecode(user[1:-1]).replace('""', '"') for user in _USER.findall(content)}


def merged(rendered: bytes, present: bytes) -> bytes:
    """Return the present file with the rendered users as the agent's."""
    others = _BLOCK.sub(b"", present)
    taken = set(_USER.findall(others))
    own = b"".join(line[0] for line in _USER.finditer(rendered) if line[1] not in taken)
    return _BEGIN + own + _END + others  # At the top, so that appending a user moves no line.


def taken_over(rendered: bytes, present: bytes) -> bytes:
    """Prepare an existing userlist.txt, ``present``, that the agent has not written, for being shared with
    the agent.

    If it has users that are not in ``rendered``, the result keeps only those and gets the agent's marker
    comments. Otherwise it is returned unchanged.
    """
    wanted = set(_USER.findall(rendered))
    others = _USER.sub(lambda line: b"" if line[1] in wanted else line[0], _BLOCK.sub(b"", present))
    return merged(b"", others) if _USER.search(others) else present


def is_shared(present: bytes) -> bool:
    """Whether a userlist.txt has the two comments that mark the agent's block among the host's own users."""
    return bool(_BLOCK.search(present))


def own(present: bytes) -> bytes:
    """Return the agent's users in a file."""
    return b"".join(_BLOCK.findall(present))


def restored(saved: bytes, present: bytes) -> bytes:
    """Return the present file with the agent's users of a saved file."""
    return merged(own(saved), present)
