"""What a resource tells about its application: the client that reads its files, and the user of its unit."""

from __future__ import annotations

import grp
import os
import pwd
from typing import Any

from etcd_agent import ReloadError, Resource, units

from .model import GROUPS, PLUGIN, POSTGRESQL, Database

LIBRARY, ANY, OTHER = "library", "any", "other"
"""Who reads a file: the database's client library, possibly that library, or another driver."""
_OF_LIBRARIES = {"libpq", "pgpass", "my", "django", "rails"}
_DRIVERS_ON_LIBRARIES = ("", "psycopg", "psycopg_async", "psycopg2", "psycopg2cffi", "mysqldb")
_ASK_LIMIT_S = 10.0


def may_write_database(resource: Resource, source: str) -> bool:
    """Whether the template ``source`` may put database settings into its file.

    It is false only for a template of the plugin "files" in a resource that excludes ``/databases``.
    """
    excluded = (resource.settings("files") or {}).get("exclude")
    return not (source.startswith("files:") and isinstance(excluded, list) and "/databases" in excluded)


def sources_of(resource: Resource) -> list[str]:
    """Return the ``src`` of each of the resource's templates that may put database settings into its file."""
    return [template.src for template in resource.templates if may_write_database(resource, template.src)]


def formats_of(resource: Resource) -> set[str]:
    """Return the first word of each template's name, such as "django"; "" for a template of the user."""
    sources = (source.partition(":") for source in sources_of(resource))
    return {file.partition(".")[0] if plugin == PLUGIN else "" for plugin, _, file in sources} or {""}


def option_groups(resource: Resource) -> list[str]:
    """Return the fields of a database whose options may reach the resource's files, besides "options"."""
    formats = {{"spring": "jdbc", "env": "", "json": ""}.get(name, name) for name in formats_of(resource)}
    return [group for group in GROUPS if group != "options" and formats & {group, ""}]


def reader_of(resource: Resource, database: Database) -> str:
    """Return LIBRARY, ANY or OTHER."""
    formats, is_postgresql = formats_of(resource), database.engine == POSTGRESQL
    if formats & _OF_LIBRARIES or ("php" in formats and is_postgresql):
        return LIBRARY
    if "sqlalchemy" in formats:
        chosen = (resource.settings(PLUGIN) or {}).get("driver", "")
        driver = (chosen or database.notation.scheme).partition("+")[2]
        if driver in _DRIVERS_ON_LIBRARIES and (is_postgresql or chosen or driver):
            return LIBRARY
    return ANY if is_postgresql and formats & {"env", "json", ""} else OTHER


def user_of(resource: Resource) -> dict[str, Any] | None:
    """Return uid, gid, groups and home of the unit that the resource reloads; None if they are not known."""
    if not resource.reload.unit:
        return None
    unit = units.full_name(resource.reload.unit)
    properties = ("User", "Group", "SupplementaryGroups", "LoadState")
    try:
        shown = units.show("systemctl", unit, properties, _ASK_LIMIT_S)
        name, group, others, state = (shown.get(each, "") for each in properties)
        if not name and state == "loaded" and unit.endswith(".service"):
            name = "0"
        user = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
        gid = _gid_of(group) if group else user.pw_gid
        groups = [*os.getgrouplist(user.pw_name, gid), *map(_gid_of, others.split())]
    except (ReloadError, KeyError):  # no systemd, no such unit, or a dynamic user
        return None
    return {"uid": user.pw_uid, "gid": gid, "groups": groups, "home": user.pw_dir}


def _gid_of(group: str) -> int:
    return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
