"""Compares what two logins to a database may do with each table and sequence. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from etcd_agent.model.probe import Target

_PRIVILEGES = {"r": "SELECT", "a": "INSERT", "w": "UPDATE", "d": "DELETE", "U": "USAGE"}
_OWNER = "o"
_READ_ONLY = "s"
_INCOMPLETE = ""


def is_same_account(old: Target, new: Target) -> bool:
    """Whether both logins are known to have one user. PostgreSQL's ``options`` can set a role."""
    return _agree(old, new, "user", "options")


def is_same_database(old: Target, new: Target) -> bool:
    return set(old.addresses) == set(new.addresses) and _agree(old, new, "database")


def _agree(old: Target, new: Target, *fields: str) -> bool:
    if old.login is None or new.login is None:
        return False
    return all(old.login.get(name) == new.login.get(name) for name in fields)


def granted(rights: Mapping[str, str]) -> dict[str, str]:
    """Return the usable rights that somebody has chosen. An owner has all rights, needed or not."""
    chosen = {name: held for name, held in rights.items() if name != _INCOMPLETE and _OWNER not in held}
    return {name: "r" * ("r" in held) if _READ_ONLY in held else held for name, held in chosen.items()}


def losses(old: Mapping[str, str], new: Mapping[str, str], target: Target) -> Iterator[str]:
    """Yield a cause for each old right that the target lacks."""
    # MySQL hides a table from a user who has no right to it.
    may_be_hidden = target.settings.get("engine") == "mysql" and _INCOMPLETE not in new
    for name in sorted(old):
        if name in new or may_be_hidden:
            shown = "".join(filter(str.isprintable, name))
            for letter, privilege in _PRIVILEGES.items():
                if letter in old[name] and letter not in new.get(name, ""):
                    yield f"unlike the old login, the user lacks {privilege} on {shown}"


def is_incomplete(rights: Mapping[str, str]) -> bool:
    return _INCOMPLETE in rights
