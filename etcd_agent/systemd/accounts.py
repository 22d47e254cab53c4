"""Looks up the users and groups that units and templates name."""

from __future__ import annotations

import grp
import os
import pwd
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Account:
    """The user as which a unit's processes run, with their main group and all their groups."""

    user: pwd.struct_passwd
    gid: int
    groups: frozenset[int]

    @classmethod
    def of(cls, user: str, group: str, supplementary_groups: str) -> Account:
        """Return the account for ``User=``, ``Group=`` and ``SupplementaryGroups=``. Raises KeyError."""
        found = user_of(user)
        gid = gid_of(group) if group else found.pw_gid
        groups = {*os.getgrouplist(found.pw_name, gid), *map(gid_of, supplementary_groups.split())}
        return cls(found, gid, frozenset(groups))


def user_of(user: str) -> pwd.struct_passwd:
    """Return the user with this name or number. Raises KeyError."""
    return pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)


def gid_of(group: str) -> int:
    """Return the number of the group with this name or number. Raises KeyError."""
    return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
