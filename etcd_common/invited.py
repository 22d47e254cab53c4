"""What the server must know of invited users: their names, and the form of their passwords."""

from __future__ import annotations

import re
import secrets

HOST_PREFIX = "agent-"
"""Begins the name of each invited host's user."""
GROUP_ROLE_PREFIX = "group-"
"""Begins the name of the role that the agents of a group share."""

_PASSWORD_BYTES = 24
_PASSWORD = re.compile(rb"[0-9a-f]{%d}" % (2 * _PASSWORD_BYTES))


def new_password() -> str:
    """Generate a password of 192 random bits."""
    return secrets.token_hex(_PASSWORD_BYTES)


def has_generated_form(password: bytes) -> bool:
    """Whether `new_password` can have returned this password."""
    return _PASSWORD.fullmatch(password) is not None


def own_role(user: str) -> str:
    """The role that an invited user has alone. It is created before the user."""
    return f"invited-{user}"
