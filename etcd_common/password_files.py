"""The users of a password file, such as ``.htpasswd``. Pure."""

from __future__ import annotations

import re

# A hash that names its scheme. One of DES looks like any other word, and so identifies no such file.
_LOGIN = re.compile(rb"(?m)^[^:\s]++:((?:\$[\w,=]++\$|\{[A-Z0-9]++\})\S++)")
_USER = re.compile(rb"(?m)^([^#:\s][^:\n]*):")
_OTHER_LINE = re.compile(rb"(?m)^(?!#|\s*$|[^:\s]+:\S)")


def hash_spans(content: bytes) -> list[tuple[int, int]]:
    """Return the start and the end of the hash in each line that has a login, even behind a #."""
    return [found.span(1) for found in _LOGIN.finditer(content)]


def count_removed_users(old: bytes, new: bytes) -> tuple[int, int]:
    """Return how many users of the file ``old`` are not in ``new``, and how many it has.

    Both are 0 if ``old`` is no password file.
    """
    if not _LOGIN.search(old) or _OTHER_LINE.search(old):
        return 0, 0
    users = set(_USER.findall(old))
    return len(users.difference(_USER.findall(new))), len(users)


def describe_removed_users(removed: int, total: int) -> str:
    """Return words such as "2 of its 5 users". They name nobody, because the file may be masked."""
    return f"{removed} of its {total} users" if total > 1 else "its only user"
