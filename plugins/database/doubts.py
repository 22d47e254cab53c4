"""Finds in the keys of a database what most applications fail with, even if a login works. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from etcd_agent import Resource, tables

from . import application, frameworks, postgresql_drivers
from .model import MYSQL, POSTGRESQL, REDIS, Database
from .option_names import MYSQL_OPTIONS, POSTGRESQL_OPTIONS

_NEARLY_EQUAL = 0.85
_FOREIGN = "libpq refuses the option "
_ON_LIBPQ = {
    "libpq": postgresql_drivers.LIBPQ,
    "django": postgresql_drivers.DJANGO,
    "php": postgresql_drivers.PDO,
    "sqlalchemy": postgresql_drivers.SQLALCHEMY[""],
}
"""The formats whose readers pass the options that they do not know on to libpq."""
# The spellings of Rails and Prisma.
_OF_MYSQL_URLS = ("sslca", "sslcapath", "sslcert", "sslcipher", "sslkey")


def about(database: Database, given: Mapping[str, str], resource: Resource) -> list[str]:
    """Return the doubts about a database. ``given`` has its options by their standard names."""
    found = [] if database.user or database.engine == REDIS else ["the keys name no user"]
    if database.engine == POSTGRESQL:
        found += _refused_by_libpq(database, given, resource)
    if database.engine == MYSQL:
        found += _misspelt_for_mysql(given)
    return found


def tolerated_after(doubts: Iterable[str]) -> list[str]:
    """Return ``Probe.tolerated``. An application that works with such an option does not use libpq."""
    return [_FOREIGN] if any(doubt.startswith(_FOREIGN) for doubt in doubts) else []


def _refused_by_libpq(database: Database, given: Mapping[str, str], resource: Resource) -> Iterator[str]:
    """Yield the misspelt options; and those of other drivers, if the files are known to be for libpq."""
    passed_on = _passed_to_libpq(database, resource)
    for name in given:
        if name in POSTGRESQL_OPTIONS or re.fullmatch(postgresql_drivers.LIBPQ.known_others, name):
            continue
        is_known = re.fullmatch(postgresql_drivers.ANY_URL.known_others, name)
        if not is_known and tables.nearest(name.lower(), POSTGRESQL_OPTIONS, _NEARLY_EQUAL):
            yield f"libpq does not know the option {name!r}"
        elif name in passed_on:
            yield f"{_FOREIGN}{name!r}"


def _passed_to_libpq(database: Database, resource: Resource) -> set[str]:
    """Return the options that no reader of the files takes for itself. Raises RenderError."""
    if application.reader_of(resource, database) != application.LIBRARY:
        return set()
    return {
        name
        for driver in map(_ON_LIBPQ.__getitem__, _ON_LIBPQ.keys() & application.formats_of(resource))
        for name in frameworks.for_format(database, driver.group, driver.title).options
        if database.own_options(driver.group).get(name) != "" and not re.fullmatch(driver.known_others, name)
    }


def _misspelt_for_mysql(given: Mapping[str, str]) -> Iterator[str]:
    """Yield the options that are nearly a standard one. MySQL's drivers have many of their own."""
    for name in given:
        near = tables.nearest(name.replace("_", "-"), MYSQL_OPTIONS, _NEARLY_EQUAL)
        is_known = name in MYSQL_OPTIONS or name in _OF_MYSQL_URLS
        if near and not is_known and name.islower():  # connectTimeout is a driver's own
            yield f"the option {name!r} looks like a misspelling of {near!r}"
