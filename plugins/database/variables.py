"""The setting ``variables``: a login under the names that an application has chosen. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from etcd_agent import tables

from . import formats, jdbc
from .model import MYSQL, POSTGRESQL, Database

NAME = re.compile(r'[\w%][\w%.,/"\[\]-]*', re.ASCII)
"""The names that need no escape in a properties file."""
DOTENV_NAME = re.compile(r"[A-Za-z_][\w.]*", re.ASCII)
"""The names in an environment file. Unlike a shell, dotenv libraries allow dots."""
FIELDS: Mapping[str, Callable[[Database], str | None]] = {
    "url": partial(jdbc.written, formats.application_url),
    "jdbc_url": formats.jdbc_url,
    "jdbc_url_with_login": formats.jdbc_url_with_login,
    "host": lambda database: database.host_list,
    "port": lambda database: database.stated_port if database.has_service else database.port_list,
    "address": lambda database: ",".join(
        f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in database.hosts
    ),
    "database": lambda database: database.database,
    "user": lambda database: database.user,
    "password": lambda database: database.password,
}


@tables.accepts(type="array", items={"type": "string"})
def setting(value: Any) -> dict[str, str]:
    """Return the field of each variable. ValueError quotes nothing: a password may stand for a field."""
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise ValueError('expected a list such as ["DB_USER=user", "DB_PASSWORD=password"]')
    fields = {}
    for name, _, field in (each.partition("=") for each in value):
        if not NAME.fullmatch(name) or field not in FIELDS or name in fields:
            raise ValueError(f"expected NAME=FIELD once for each name, with one of {', '.join(FIELDS)}")
        fields[name] = field
    return fields


def values(database: Database, fields: Mapping[str, str]) -> dict[str, str]:
    """Return the value of each variable, except for a password that the keys lack. Raises RenderError."""
    return {name: value for name, field in fields.items() if (value := FIELDS[field](database)) is not None}


def for_java(database: Database, fields: Mapping[str, str]) -> dict[str, str]:
    """Return a database's settings under the application's variable names, for a Java properties file.

    It is like ``values``, but the field ``url`` stays a ``jdbc:`` URL if the database is stored as one.
    """
    is_kept = database.notation.is_of_jdbc and database.engine in (POSTGRESQL, MYSQL)
    url = "jdbc_url_with_login" if is_kept else "url"
    return values(database, {name: url if field == "url" else field for name, field in fields.items()})
