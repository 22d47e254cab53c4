"""The users of a password file, such as ``.htpasswd``. Pure."""

from __future__ import annotations

import re

# A hash that names its scheme. One of DES looks like any other word, and so identifies no such file.
_HASH = rb"((?:\$[\w,=]++\$|\{[A-Z0-9]++\})\S++)"
_LOGIN = re.compile(rb"(?m)^[^:\s]++:" + _HASH)
# In other files this would also match a directive such as `proxy_cache_key $scheme:$host$uri`.
_LOGIN_WITH_SPACES = re.compile(rb"(?m)^[^:\s][^:\n]*+:" + _HASH)
_USER = re.compile(rb"(?m)^([^#:\s][^:\n]*):")
_OTHER_LINE = re.compile(rb"(?m)^(?!#|[^\S\n]*+$|[^:\s][^:\n]*+:\S)")


def hash_spans(content: bytes) -> list[tuple[int, int]]:
    """Return the start and end offset of the hash in each ``user:hash`` line, even in a comment."""
    login = _LOGIN_WITH_SPACES if _is_password_file(content) else _LOGIN
    return [found.span(1) for found in login.finditer(content)]


def _is_password_file(content: bytes) -> bool:
    return bool(_LOGIN.search(content)) and not _OTHER_LINE.search(content)


def count_removed_users(old: bytes, new: bytes) -> tuple[int, int]:
    """Return how many users of the password file ``old`` are missing in ``new``, and how many ``old`` has.

    Both are 0 if ``old`` is not a password file.
    """
    if not _is_password_file(old):
        return 0, 0
    users = set(_USER.findall(old))
    return len(users.difference(_USER.findall(new))), len(users)


def describe_removed_users(removed: int, total: int) -> str:
    """Return a phrase such as "2 of its 5 users" for a message. It has no names, which may be secret."""
    return f"{removed} of its {total} users" if total > 1 else "its only user"
