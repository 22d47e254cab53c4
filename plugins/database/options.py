"""Translates the options of a database into a driver's parameters, or refuses them by name. Pure.

The standard options are those of libpq and of MySQL's option files. Many drivers ignore a name that they do
not know, and would log in without TLS. So a standard option reaches a driver only through its table, and
another name that is about TLS only if the driver is known to read it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NoReturn

from etcd_agent import refuse_change, tables, warn

from . import frameworks
from .model import MYSQL, POSTGRESQL, Database
from .option_names import MYSQL_OPTIONS, POSTGRESQL_OPTIONS, is_about_security, standard_name

Translation = Callable[[str], Mapping[str, str] | None]
"""A driver's parameters for the value of an option; None if it has none."""

MYSQL_MODES = DISABLED, PREFERRED, REQUIRED, VERIFY_CA, VERIFY_IDENTITY = (
    "DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY",
)  # fmt: skip
CA_ONLY = "implied by ssl-ca"
"""MySQL's mode if there is a CA and no ``ssl-mode``. It means VERIFY_CA."""
POSTGRESQL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_AS_POSTGRESQL = dict(zip(MYSQL_MODES, ("disable", *POSTGRESQL_MODES[2:]), strict=True))
_AS_MYSQL = {theirs: ours for ours, theirs in _AS_POSTGRESQL.items()} | {"trust": REQUIRED}
_FLAGS = {"true": True, "1": True, "on": True, "false": False, "0": False, "off": False}

# MariaDB's client library goes on without TLS if the server offers none, unless it verifies the server. This
# statement then fails the login. Each kind of server runs only its own comment.
TLS_CHECK = (
    "SET SESSION sql_mode = IF((SELECT VARIABLE_VALUE FROM /*M! information_schema.SESSION_STATUS */ "
    "/*!50708 performance_schema.session_status */ WHERE VARIABLE_NAME = 'Ssl_cipher') <> '', "
    "@@SESSION.sql_mode, 'TLS is required but not in use')"
)
_ASSIGNMENTS = re.compile(r"\s*SET\s+((?:NAMES\s|(?:SESSION\s+)?[@\w.]+\s*=).*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Driver:
    """What one driver makes of the options of one engine."""

    title: str
    group: str = ""
    """The field of a database that has options in this driver's own terms."""
    table: Mapping[str, Translation] = field(default_factory=dict)
    takes_standard: bool = False
    """Whether it reads the standard options that are not in the table under their own names."""
    takes_others: bool = True
    """Whether options that are not standard are passed to it."""
    known_others: str = ".*"
    """A pattern for those of them that it is known to read, if it fails on any other."""
    knows_all_others: bool = False
    """Whether one library reads the file, so that an option outside that pattern fails each login."""
    own_tls: str = ""
    """A pattern for its own options about TLS."""
    checked_modes: tuple[str, ...] = ()
    """MySQL's modes that it may not enforce, and that get ``TLS_CHECK`` as ``init-command``."""
    takes_statements: bool = False
    """Whether its ``init-command`` can have several statements."""
    modes_with_ca: tuple[str, ...] = ()
    """MySQL's modes that it can enforce only with ``ssl-ca``."""
    can_prefer_tls: bool = True
    """Whether it has MySQL's mode PREFERRED. If not, that mode is refused: no login would use TLS."""
    ignores_unknown: bool = False
    """Whether it logs in despite an option that it lacks. That is a warning unless TLS depends on it."""


def renamed(name: str, unit: str = "") -> Translation:
    return lambda value: {name: value + unit}


def by_value(name: str, values: Mapping[str, str]) -> Translation:
    return lambda value: {name: values[value]} if value in values else None


def switch(name: str, on: str = "true", off: str = "false") -> Translation:
    return lambda value: None if (is_on := flag(value)) is None else {name: on if is_on else off}


def refused(_: str) -> None:
    return None


def flag(value: str) -> bool | None:
    """The meaning of a value that switches something on or off; None for any other."""
    return _FLAGS.get(value.lower())


def translated(database: Database, driver: Driver) -> dict[str, str]:
    """The driver's parameters, followed by those of its own field. Raises RenderError.

    In that field, the name of an option replaces the option's value, and an empty value leaves it out.
    """
    database = frameworks.for_format(database, driver.group, driver.title)
    own = dict(database.own_options(driver.group))
    given = {name: own.get(name, value) for name, value in database.options.items()}
    given |= {name: value for name, value in own.items() if "-" in name and name in MYSQL_OPTIONS}
    left_out = {standard_name(database.engine, name) for name, value in own.items() if not value}
    options = standard(database, given, left_out)
    if options.get("ssl-mode") == PREFERRED and not driver.can_prefer_tls:
        refuse_change(
            f"/databases/{database.name}: {driver.title} has no mode {PREFERRED}, and would log in without "
            f"TLS; set ssl-mode to {REQUIRED} or {DISABLED} under {driver.group}"
        )
        options, own = _without_standard_tls(options), _without_standard_tls(own)
    _warn_of_plus(database, driver, given)
    _warn_of_new_role(database, driver, options)
    found: dict[str, str] = {}
    for name, value in _with_tls_check(database, driver, options).items():
        parameters = _parameters(database.engine, driver, name, value)
        if parameters is not None:
            found |= parameters
            if name not in own and name not in driver.table and not is_standard(database.engine, name):
                _object_if_unknown(database, driver, name)
            own.pop(name, None)
        elif name not in own and driver.ignores_unknown and not _may_require_tls(name, options):
            warn(
                f"/databases/{database.name}: the option {name!r} has no effect for {driver.title}; "
                f"give it an empty value under {driver.group}"
            )
        elif name not in own or (is_standard(database.engine, name) and is_about_security(name)):
            _refuse(database, driver, "ssl-ca" if value == CA_ONLY else name)
    if options.get("ssl-mode") in driver.modes_with_ca and not {"ssl-ca", "ssl-capath"} & options.keys():
        database.refuse(f"{driver.title} cannot verify the server without the option 'ssl-ca'")
    own = {name: value for name, value in own.items() if value}
    for name, value in own.items():
        if TLS_CHECK in found.get(name, ""):
            own[name] = _after_tls_check(database, driver, value)
    return found | own


def _without_standard_tls(options: Mapping[str, str]) -> dict[str, str]:
    return {
        name: value
        for name, value in options.items()
        if not (name in MYSQL_OPTIONS and is_about_security(name))
    }


def _may_require_tls(name: str, options: Mapping[str, str]) -> bool:
    """Whether a login without this option may be less secure than the options ask for."""
    if name in ("tls-version", "tls-ciphersuites"):
        return any(other.startswith("ssl") for other in options)
    is_switched_off = flag(options[name]) is False and not re.search(
        "skip|disable|trust", name, re.IGNORECASE
    )
    return is_about_security(name) and not is_switched_off


def standard(database: Database, given: Mapping[str, str], left_out: set[str]) -> dict[str, str]:
    """The options with each standard one under its standard name, and with a valid TLS mode."""
    options: dict[str, str] = {}
    for spelling, value in given.items():
        name = standard_name(database.engine, spelling)
        if (database.engine, name) == (POSTGRESQL, "ssl") and value in POSTGRESQL_MODES:
            name = name if name in left_out else "sslmode"  # asyncpg's spelling
        if name not in left_out and options.setdefault(name, value) != value:
            database.refuse(f"the option {name!r} is there twice, in two spellings")
    if database.engine == MYSQL:
        return _with_mysql_mode(database, options, is_implied="ssl-mode" not in left_out)
    if database.engine == POSTGRESQL and "sslmode" in options:
        options["sslmode"] = _AS_POSTGRESQL.get(options["sslmode"].upper(), options["sslmode"])
        if options["sslmode"] not in (*POSTGRESQL_MODES, "no-verify"):  # node-postgres has one more
            database.refuse(f"the option 'sslmode' must be one of {', '.join(POSTGRESQL_MODES)}")
    return options


def _with_mysql_mode(database: Database, options: dict[str, str], *, is_implied: bool) -> dict[str, str]:
    """MariaDB's switches ``ssl`` and ``ssl-verify-server-cert`` become a part of ``ssl-mode``."""
    modes = []
    if "ssl-mode" in options:
        given = options.pop("ssl-mode")
        modes.append(_AS_MYSQL.get(given.lower(), given.upper().replace("-", "_")))
        if modes[0] not in MYSQL_MODES:
            database.refuse(f"the option 'ssl-mode' must be one of {', '.join(MYSQL_MODES)}")
    for name, on, off in (("ssl", REQUIRED, DISABLED), ("ssl-verify-server-cert", VERIFY_IDENTITY, "")):
        if name in options:
            if (is_on := flag(options[name])) is None:
                database.refuse(f"the option {name!r} must be true or false")
            if mode := on if is_on else off:
                modes.append(mode)
                del options[name]
    if DISABLED in modes:
        if len(set(modes)) > 1:
            database.refuse("the options switch TLS both on and off")
        # The files of certificates would switch it on again.
        return {"ssl-mode": DISABLED} | {n: v for n, v in options.items() if not is_about_security(n)}
    if modes:
        return {"ssl-mode": max(modes, key=MYSQL_MODES.index)} | options
    has_ca = is_implied and bool({"ssl-ca", "ssl-capath"} & options.keys())
    return ({"ssl-mode": CA_ONLY} if has_ca else {}) | options


def _with_tls_check(database: Database, driver: Driver, options: Mapping[str, str]) -> Mapping[str, str]:
    if options.get("ssl-mode") not in driver.checked_modes:
        return options
    return {**options, "init-command": _after_tls_check(database, driver, options.get("init-command", ""))}


def _after_tls_check(database: Database, driver: Driver, command: str) -> str:
    if not command:
        return TLS_CHECK
    if assignments := _ASSIGNMENTS.fullmatch(command):
        return f"{TLS_CHECK}, {assignments[1]}"
    if not driver.takes_statements:
        database.refuse(
            f"with TLS, {driver.title} needs the option 'init-command' to check for it; "
            "expected none, or one of the form SET name = value"
        )
    return f"{TLS_CHECK}; {command}"


def is_standard(engine: str, name: str) -> bool:
    if engine == MYSQL:
        return name in MYSQL_OPTIONS or "-" in name  # only option files have names with hyphens
    return engine == POSTGRESQL and name in POSTGRESQL_OPTIONS


def _parameters(engine: str, driver: Driver, name: str, value: str) -> Mapping[str, str] | None:
    if name in driver.table:
        return driver.table[name](value)
    if is_standard(engine, name):
        return {name: value} if driver.takes_standard else None
    is_known = not is_about_security(name) or re.fullmatch(driver.own_tls, name)
    return {name: value} if driver.takes_others and is_known else None


def _warn_of_plus(database: Database, driver: Driver, given: Mapping[str, str]) -> None:
    """Warn of a "+" that is read by libpq's rule, where the URL may come from a framework with another."""
    if not (driver.group and database.notation.is_of_libpq):
        return
    for name, value, _ in database.notation.with_plus:
        if given.get(name, "").endswith(value):
            warn(
                f"/databases/{database.name}: {driver.title} gets the + in the option {name!r} as a plus "
                "sign; in the URL, write %20 for a space or %2B for a plus sign"
            )


def _warn_of_new_role(database: Database, driver: Driver, options: Mapping[str, str]) -> None:
    """Warn of a server's role that was written for JDBC, and that the libpq of EL 8 and 9 refuses."""
    role = options.get("target_session_attrs", "any")
    is_from_jdbc = "targetServerType" in database.own_options("jdbc")
    if driver.takes_standard and is_from_jdbc and role not in ("any", "read-write"):
        warn(
            f"/databases/{database.name}: targetServerType becomes target_session_attrs={role}, which libpq "
            "refuses before version 14; if yours is newer, write that option in the URL instead"
        )


def _object_if_unknown(database: Database, driver: Driver, name: str) -> None:
    """Refuse the change if a database has an option that the driver is not known to support.

    It only warns if the driver's list of options is not complete, as when any driver may read the file. An
    option of a newer driver version can be put into the database's field for that driver.
    """
    if not re.fullmatch(driver.known_others, name):
        near = tables.nearest(
            name, list(POSTGRESQL_OPTIONS if database.engine == POSTGRESQL else MYSQL_OPTIONS)
        )
        cure = (
            f"give it an empty value under {driver.group}, and put the driver's own option there"
            if driver.group
            else "if libpq reads this file, replace the option by libpq's own"
        )
        report = refuse_change if driver.knows_all_others else warn
        report(
            f"/databases/{database.name}: the option {name!r} is not known to {driver.title}, so every "
            f"login may fail; {f'did you mean {near!r}?' if near else cure}"
        )


def _refuse(database: Database, driver: Driver, name: str) -> NoReturn:
    what = "this value of the option" if name in driver.table else "the option"
    cure = f"; give it an empty value under {driver.group}, and put the driver's own option there"
    database.refuse(f"for {driver.title}, {what} {name!r} cannot be translated{cure if driver.group else ''}")
