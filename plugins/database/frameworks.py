"""Translates the options that a framework, and not its driver, reads from a URL. Pure."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from etcd_agent import warn

from .model import MYSQL, POSTGRESQL, Database

_SCHEMAS = ("currentSchema", "schema", "schema_search_path", "search_path")
# django-environ reads these in any case of letters, and puts them beside OPTIONS.
_OF_DJANGO = "(?i:conn_max_age|conn_health_checks|atomic_requests|disable_server_side_cursors)|AUTOCOMMIT"
_OF_RAILS = (
    "advisory_locks|checkout_timeout|idle_timeout|min_messages|pool|prepared_statements|reaping_frequency"
    "|statement_limit"
)
_OWNERS = {
    "Django": _OF_DJANGO,
    "Rails": _OF_RAILS,
    "Doctrine": "serverVersion",
    "Prisma": "connection_limit|pool_timeout|socket_timeout|pgbouncer",
}
OPTIONS = "|".join((*_SCHEMAS, "charset", "encoding", *_OWNERS.values()))
"""A pattern for all options that this module knows."""
# These log in despite an option that they do not know. "" is my.cnf.
_IGNORING = ((POSTGRESQL, "rails"), (MYSQL, "php"), (MYSQL, ""))


def for_format(database: Database, group: str, title: str) -> Database:
    """The database with its URL's options in the terms of the format whose field is ``group``.

    An option that this field names stays as it is. Raises RenderError for one that would fail each login.
    """
    engine = database.engine
    if engine not in (POSTGRESQL, MYSQL) or (engine, group) == (POSTGRESQL, ""):
        return database  # the framework itself may read libpq's URI
    if group == "sqlalchemy" and "+" in database.notation.scheme:
        return database  # the URL is in these terms already
    options, own = dict(database.options), dict(database.own_options(group))
    for name in [name for name in options if name in database.url_options and name not in own]:
        owner = _owner(name, options[name])
        if engine == POSTGRESQL and name in _SCHEMAS:
            _move_schema(name, group, options, own)
        elif name in ("charset", "encoding") and (engine, group) != (POSTGRESQL, "rails"):
            options.setdefault("charset" if engine == MYSQL else "client_encoding", options.pop(name))
        elif owner and owner.lower() == group:
            value = options.pop(name)
            own.setdefault(name.upper() if group == "django" else name, value)
        elif (engine, group) in _IGNORING and (owner or name in ("sql_mode", "collation")):
            warn(f"/databases/{database.name}: the option {name!r} has no effect for {title}")
        elif owner:
            database.refuse(
                f"the option {name!r} is for {owner}, and cannot be translated for {title}; set its "
                f"equivalent in the application, then give it an empty value under {group}"
            )
    fields: dict[str, Any] = {group: own} if group else {}
    return replace(database, options=options, **fields)


def _owner(name: str, value: str) -> str:
    """The framework that reads an option, or ""."""
    if name == "pool" and value.lower() in ("true", "false", "0"):
        return ""  # Django's switch; Rails has a size
    return next((owner for owner, names in _OWNERS.items() if re.fullmatch(names, name)), "")


def _move_schema(name: str, group: str, options: dict[str, str], own: dict[str, str]) -> None:
    """Replace the option ``name`` by the format's way to set PostgreSQL's search_path."""
    if (group, name) == ("go", "search_path") or not (path := options.pop(name)):
        return
    if name == "schema" and not re.fullmatch(r"[a-z_][a-z0-9_]*", path):
        path = '"' + path.replace('"', '""') + '"'  # Prisma's is one exact name, not a list in SQL
    if group == "rails":
        own.setdefault("schema_search_path", path)
        return
    setting = "-c search_path=" + re.sub(r"([\\ ])", r"\\\1", path)
    options["options"] = f"{setting} {own.pop('options', options.get('options', ''))}".rstrip()
