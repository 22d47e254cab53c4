"""Writes a ``Database`` in the format of each driver and tool, with the quoting rules of that one. Pure.

Each function names the parser that it writes for. A value that the parser could not read back is refused with
a RenderError. Messages name the database, never its password.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from etcd_agent import RenderError, warn

from ..common import envfile
from . import mysql_drivers, option_file, postgresql_drivers
from .model import (
    DEFAULT_SOCKET,
    MARIADB,
    MONGODB,
    MONGODB_SRV,
    MYSQL,
    POSTGRESQL,
    REDIS,
    Database,
    default_among,
)
from .option_names import POSTGRESQL_OPTIONS, REPEATABLE, is_about_security, standard_name
from .options import CA_ONLY, VERIFY_CA, Driver, flag, is_standard, refused, standard, translated
from .urls import Notation

_DJANGO = {POSTGRESQL: "django.db.backends.postgresql", MYSQL: "django.db.backends.mysql"}
_GEODJANGO = "django.contrib.gis.db.backends.postgis"
_DRIVERS = {POSTGRESQL: "postgresql+psycopg", MYSQL: "mysql+pymysql"}
_DRIVER = re.compile(r"[a-z0-9_]+(?:\+[a-z0-9_]+)?")
_PDO_ATTRIBUTE = re.compile(r"(?:[A-Z]+_)?ATTR_[A-Z0-9_]+")
_LITERAL = re.compile(r"0|[1-9][0-9]{0,17}|true|false")
_DJANGO_TEXTS = re.compile(r"ssl\..*|password|assume_role")
_TLS_VARIABLES = {
    "sslmode": "SSL_MODE", "sslrootcert": "SSL_CA", "sslcert": "SSL_CERT", "sslkey": "SSL_KEY",
    "ssl-mode": "SSL_MODE", "ssl-ca": "SSL_CA", "ssl-cert": "SSL_CERT", "ssl-key": "SSL_KEY",
    "ssl": "SSL", "tls": "SSL",
}  # fmt: skip
_REDIS = Driver("Redis", own_tls=r"ssl|ssl_\w+")
# MongoDB, "Connection String Options". Its drivers ignore other names.
_MONGODB_FILES = ("tlscafile", "tlscertificatekeyfile", "tlscertificatekeyfilepassword", "tlscrlfile")
_MONGODB_TLS = "(?i:ssl|tls|tlsInsecure|tlsAllowInvalid\\w+|tlsDisable\\w+|" + "|".join(_MONGODB_FILES) + ")"
_DEFAULT_SOCKET_FOLDERS = ("/tmp", "/run/postgresql", "/var/run/postgresql")


def encoded(text: str) -> str:
    """The text, percent-encoded, for any part of a URL."""
    return quote(text, safe="")


def query(pairs: Iterable[tuple[str, str]]) -> str:
    """``?name=value&...``; "" without pairs."""
    text = "&".join(f"{encoded(name)}={encoded(value)}" for name, value in pairs)
    return f"?{text}" if text else ""


def _credentials(database: Database) -> str:
    password = "" if database.password is None else f":{encoded(database.password)}"
    return f"{encoded(database.user)}{password}@" if database.user or password else ""


def bracketed(host: str) -> str:
    """An IPv6 address in brackets; any other host as it is."""
    return f"[{host}]" if ":" in host and not host.startswith("/") else host


def stated(fields: Mapping[str, str]) -> dict[str, str]:
    """The fields that have a value. An empty one would hide that of libpq's environment or service file."""
    return {name: value for name, value in fields.items() if value}


def _with_port(database: Database, host: str, port: int) -> str:
    return f"{host}:{port}" if database.stated_port else host


def _libpq_address(database: Database) -> dict[str, str]:
    return stated(
        {"host": database.host_list, "port": database.stated_port, "dbname": database.stated_database}
    )


def libpq_uri(database: Database, driver: Driver = postgresql_drivers.LIBPQ, scheme: str = POSTGRESQL) -> str:
    """``postgresql://...`` for libpq and everything built on it (PostgreSQL, "Connection URIs")."""
    database.need("libpq_uri", POSTGRESQL)
    hosts, parameters = _libpq_hosts(database)
    parameters += translated(database, driver).items()
    return (
        f"{scheme}://{_credentials(database)}{hosts}/{encoded(database.stated_database)}{query(parameters)}"
    )


def _libpq_hosts(database: Database) -> tuple[str, list[tuple[str, str]]]:
    """The hosts of a URI: what stands before the path, and the parameters.

    libpq reads them in both places, but SQLAlchemy takes a socket only as a parameter.
    """
    port = [("port", database.stated_port)] if database.stated_port else []
    if database.host_list == DEFAULT_SOCKET:
        return "", port
    if database.notation.host_parameter:
        placeholder, parameters = _url_host(database.notation.first_host), [("host", database.host_list)]
        if placeholder and len(database.hosts) == 1:
            return _with_port(database, placeholder, database.hosts[0][1]), parameters
        return "", parameters + port
    return ",".join(_with_port(database, _url_host(host), number) for host, number in database.hosts), []


def _url_host(host: str) -> str:
    return encoded(host) if host.startswith("/") else bracketed(quote(host, safe=":"))


def libpq_dsn(database: Database, driver: Driver = postgresql_drivers.LIBPQ) -> str:
    """``host='...' port='...'`` (PostgreSQL, "Keyword/Value Connection Strings")."""
    database.need("libpq_dsn", POSTGRESQL)
    fields = {
        **_libpq_address(database),
        **({"user": database.user} if database.user else {}),
        **({} if database.password is None else {"password": database.password}),
        **translated(database, driver),
    }
    return " ".join(f"{name}='{_escaped(value, chr(92) + chr(39))}'" for name, value in fields.items())


def _escaped(text: str, special: str) -> str:
    """A backslash before each of the special characters."""
    return "".join(f"\\{each}" if each in special else each for each in text)


def pgpass(databases: Iterable[Database]) -> str:
    """``host:port:database:user:password`` for each host (PostgreSQL, "The Password File")."""
    lines: list[str] = []
    for database in databases:
        if database.engine != POSTGRESQL or database.password is None or database.is_pool_only:
            continue
        database.need_address("the password file")
        for host, port in database.hosts:
            # libpq uses "localhost" for its default folder, which depends on how it was built.
            names = [host, "localhost"] if host in _DEFAULT_SOCKET_FOLDERS else [host or "localhost"]
            for name in names:
                fields = (name, str(port), database.database, database.user, database.password)
                lines.append(":".join(_escaped(text, "\\:") for text in fields) + "\n")
    return "".join(dict.fromkeys(lines))


def sqlalchemy_url(database: Database, driver: str = "") -> str:
    """The URL for ``sqlalchemy.create_engine``; ``driver`` as ``postgresql+asyncpg``."""
    database.need("sqlalchemy_url", POSTGRESQL, MYSQL)
    driver = driver or _sqlalchemy_driver(database)
    if not _DRIVER.fullmatch(driver):
        raise RenderError(f"sqlalchemy_url: expected a driver such as postgresql+psycopg, not {driver!r}")
    tables = mysql_drivers if database.engine == MYSQL else postgresql_drivers
    table = tables.SQLALCHEMY.get(driver.partition("+")[2], tables.OTHER_SQLALCHEMY)
    if table is tables.OTHER_SQLALCHEMY and driver == database.notation.scheme:
        # Without a table for this driver, its own URL is the best guide. No driver's names have a hyphen.
        names = [name for name in database.notation.parameters if "-" not in name]
    else:
        names = []
    pairs = list(_translated_except(database, table, names).items())
    path = database.stated_database
    if encoded(path) != path:
        # SQLAlchemy's versions differ in whether they decode the path. Parameters go to the driver.
        pairs.insert(0, ("dbname" if table.takes_standard else "database", path))
        path = ""
    first, port = database.hosts[0]
    where = _with_port(database, bracketed(first), port)
    if database.host_list == DEFAULT_SOCKET:
        where, pairs[:0] = _libpq_hosts(database)
    elif first.startswith("/") and len(database.hosts) == 1:
        where = ""
        if database.engine == MYSQL:
            pairs.insert(0, ("unix_socket", first))
        else:
            pairs[:0] = stated({"host": first, "port": database.stated_port}).items()
    elif len(database.hosts) > 1:
        if database.engine != POSTGRESQL or any(host.startswith("/") for host, _ in database.hosts):
            database.only_host("sqlalchemy_url")
        where = ""
        pairs[:0] = [
            ("host", _with_port(database, bracketed(host), number)) for host, number in database.hosts
        ]
    return f"{driver}://{_credentials(database)}{where}/{path}{query(pairs)}"


def _sqlalchemy_driver(database: Database) -> str:
    """The dialect and the driver that the database's URL names, or the default."""
    scheme = database.notation.scheme
    if "+" in scheme:
        return scheme
    return "mariadb+pymysql" if scheme == MARIADB else _DRIVERS[database.engine]


def _translated_except(database: Database, driver: Driver, names: Collection[str]) -> dict[str, str]:
    """As ``translated``, but the options with these names are in the driver's terms already."""
    own = database.own_options(driver.group)
    kept = {name: value for name, value in database.options.items() if name in names and name not in own}
    others = {name: value for name, value in database.options.items() if name not in kept}
    return kept | translated(replace(database, options=others), driver)


def _jdbc_options(database: Database, driver: Driver) -> dict[str, str]:
    """The driver's parameters, with those about TLS that a JDBC URL has had, such as ``useSSL``."""
    written = database.notation.parameters if database.notation.is_of_jdbc else ()
    engine = database.engine
    names = [name for name in written if not is_standard(engine, standard_name(engine, name))]
    return _translated_except(database, driver, names)


def jdbc_url(database: Database) -> str:
    """``jdbc:postgresql://...``, and the like for mysql and mariadb, without user and password."""
    database.need("jdbc_url", POSTGRESQL, MYSQL)
    database = database.without_default_socket("JDBC")
    if any(host.startswith("/") for host, _ in database.hosts):
        database.refuse("JDBC knows no Unix sockets")
    hosts = ",".join(f"{bracketed(host)}:{port}" for host, port in database.hosts)
    if database.variant == MARIADB:
        return f"jdbc:mariadb://{hosts}/{_for_mariadb_j(database)}"
    if database.engine == MYSQL:
        options = _jdbc_options(database, mysql_drivers.CONNECTOR_J)
    else:
        options = _jdbc_options(postgresql_drivers.with_implied_mode(database), postgresql_drivers.PGJDBC)
    return f"jdbc:{database.engine}://{hosts}/{encoded(database.database)}{query(sorted(options.items()))}"


def jdbc_url_with_login(database: Database) -> str:
    """As ``jdbc_url``, with user and password as parameters."""
    return jdbc_url(replace(database, jdbc={**database.jdbc, **_jdbc_login(database)}))


def _for_mariadb_j(database: Database) -> str:
    """The database and the options of a URL for MariaDB's driver, which decodes nothing."""
    options = sorted(_jdbc_options(database, mysql_drivers.MARIADB_J).items())
    for name, value in options:
        if "&" in value:
            database.refuse(f"MariaDB's JDBC driver cannot read an ampersand in its option {name!r}")
    if "?" in database.database:
        database.refuse("MariaDB's JDBC driver cannot read a question mark in the name of the database")
    return database.database + "?" * bool(options) + "&".join(f"{name}={value}" for name, value in options)


def jdbc_properties(database: Database) -> str:
    """``url``, ``user`` and ``password`` for java.util.Properties."""
    return java_properties({"url": jdbc_url(database), **_jdbc_login(database)})


def _jdbc_login(database: Database) -> dict[str, str]:
    fields = {"user": database.user} if database.user else {}
    if database.password is not None:
        fields["password"] = database.password
    return fields


def java_properties(fields: Mapping[str, str]) -> str:
    return "".join(f"{name}={_java(value)}\n" for name, value in fields.items())


def _java(text: str) -> str:
    return "".join(
        f"\\{each}"
        if each in "\\=:#! "
        else each
        if " " <= each <= "~"
        else "".join(f"\\u{unit:04x}" for unit in _utf16(each))
        for each in text
    )


def _utf16(character: str) -> list[int]:
    data = character.encode("utf-16-be")
    return [int.from_bytes(data[at : at + 2], "big") for at in range(0, len(data), 2)]


def my_cnf(database: Database, reader: str = "") -> str:
    """``[client]`` of an option file (MySQL, "Using Option Files"); see ``option_file`` for ``reader``."""
    database.need("my_cnf", MYSQL)
    host, _ = database.only_host("my_cnf")
    where = {"socket": host} if host.startswith("/") else stated({"host": host, "port": database.stated_port})
    options = translated(database, mysql_drivers.OPTION_FILE)
    of_mariadb = _taken(options, "mariadb.")
    if command := standard(database, database.options, set()).get("init-command"):
        options["init-command"] = command
    options = {option_file.spelling(database, name, reader): value for name, value in options.items()}
    client = {**where, "user": database.user, **options}
    if database.password is not None:
        client["password"] = database.password
    # "database" is known to mysql, not to every program that reads [client].
    groups = {"client": client, "client-mariadb": of_mariadb, "mysql": {"database": database.database}}
    return "".join(f"[{name}]\n{_my_lines(fields)}" for name, fields in groups.items() if fields)


def _taken(options: dict[str, Any], prefix: str) -> dict[str, Any]:
    """Remove the options whose names have this prefix, and return them without it."""
    return {name.removeprefix(prefix): options.pop(name) for name in list(options) if name.startswith(prefix)}


def _my_lines(fields: Mapping[str, str]) -> str:
    return "".join(f'{name}="{_escaped(value, chr(92) + chr(34))}"\n' for name, value in fields.items())


def django_databases(databases: Iterable[Database], default: str = "", in_use: Collection[str] = ()) -> str:
    """A Python module with ``DATABASES``; ``default`` names the database for Django's "default".

    Without that name, a single database is there under its own name and as "default". ``in_use`` are
    the aliases of the current file: none of them is left out while its database has keys.
    """
    found: dict[str, dict[str, object]] = {}
    for database in _for_django(list(databases), default, in_use):
        options = _django_options(database)
        alias = "default" if database.name == default else database.name
        entry: dict[str, object] = {
            "ENGINE": _GEODJANGO if database.notation.scheme == "postgis" else _DJANGO[database.engine],
            "NAME": database.database,
            "USER": database.user,
            "HOST": database.host_list,
            "PORT": database.stated_port,
        }
        if database.engine == MYSQL:
            database.only_host("django_databases")
        if database.password is not None:
            entry["PASSWORD"] = database.password
        entry |= {name: options.pop(name) for name in list(options) if name.isupper()}
        if options:
            entry["OPTIONS"] = options
        if alias not in found or database.name == default:  # another database may be called "default"
            found[alias] = entry
    if not default and "default" not in found and (only := default_among(found, "Django's default")):
        found["default"] = found[only]
    if "default" not in found:
        known = ", ".join(found) or "none"
        problem = f'Django needs a database "default"; choose it with the setting name (known: {known})'
        if "default" in in_use:
            raise RenderError(problem)
        warn(problem)
    return f"DATABASES = {_python(found)}\n"


def _for_django(databases: Collection[Database], default: str, in_use: Collection[str]) -> list[Database]:
    """The databases that Django can log in to. Raises RenderError if it needs one of the others."""
    usable = [database for database in databases if database.engine in _DJANGO and not database.is_pool_only]
    for database in databases:
        alias = "default" if database.name == default else database.name
        is_replaced = database.name == "default" and default not in ("", "default")
        if database in usable or is_replaced:
            continue
        if alias in in_use or (database.is_pool_only and not usable and (in_use or database.notation.scheme)):
            database.need("django_databases", *_DJANGO)
            missing = "database" if database.user else "user"
            database.refuse(f"the field {missing!r} is missing; only pgbouncer needs none")
    return usable


def _django_options(database: Database) -> dict[str, Any]:
    """The keyword arguments of the driver, with Python's types."""
    driver = mysql_drivers.DJANGO if database.engine == MYSQL else postgresql_drivers.DJANGO
    options: dict[str, Any] = {}
    for name, value in translated(database, driver).items():
        if not all(part.isidentifier() for part in name.split(".")):
            database.refuse(f"for Django, the option {name!r} is no name of an argument")
        is_text = name in POSTGRESQL_OPTIONS and database.engine == POSTGRESQL
        is_literal = not is_text and _LITERAL.fullmatch(value.lower()) and not _DJANGO_TEXTS.fullmatch(name)
        options[name] = json.loads(value.lower()) if is_literal else value
    if options.get("CONN_MAX_AGE") == "None":
        options["CONN_MAX_AGE"] = None
    if (
        options.get("autocommit") is False
        and "autocommit" in database.url_options
        and "AUTOCOMMIT" not in options
    ):
        warn(
            f"/databases/{database.name}: Django overrides the option 'autocommit'; under django, set "
            "AUTOCOMMIT to false if django-environ has read the URL, else to true"
        )
    for outer in {name.partition(".")[0]: None for name in options if "." in name}:
        options[outer] = _taken(options, f"{outer}.")
    return options


def _python(value: object, depth: int = 0) -> str:
    """A literal, one entry a line, ASCII only."""
    if not isinstance(value, Mapping):
        return ascii(value)
    inside = "".join(
        f"{'    ' * (depth + 1)}{name!a}: {_python(item, depth + 1)},\n" for name, item in value.items()
    )
    return "{\n" + inside + "    " * depth + "}"


def php_array(database: Database) -> str:
    """A PHP file that returns the arguments of ``new PDO``: dsn, username, password and options."""
    database.need("php_array", POSTGRESQL, MYSQL)
    options = translated(database, mysql_drivers.PDO if database.engine == MYSQL else postgresql_drivers.PDO)
    attributes = {name: options.pop(name) for name in list(options) if _PDO_ATTRIBUTE.fullmatch(name)}
    fields = {"dsn": _pdo(database, options), "username": database.user or None}
    if database.password is not None:
        fields["password"] = database.password
    lines = [f"    {_php(name)} => {_php(value)},\n" for name, value in fields.items()]
    if attributes:
        lines.append("    // PDO uses TLS only if it gets these as its fourth argument.\n")
        lines.append("    'options' => [\n")
        for name, value in attributes.items():
            lines.append(f"        PDO::{name} => {value if _LITERAL.fullmatch(value) else _php(value)},\n")
        lines.append("    ],\n")
    return "<?php\n\nreturn [\n" + "".join(lines) + "];\n"


def _php(text: str | None) -> str:
    return "null" if text is None else "'" + _escaped(text, "\\'") + "'"


def _pdo(database: Database, options: Mapping[str, str]) -> str:
    """PDO's drivers split at semicolons first, so no value may contain one."""
    if database.engine == POSTGRESQL:
        fields = {**_libpq_address(database), **options}
        parts = [f"{name}='{_escaped(value, chr(92) + chr(39))}'" for name, value in fields.items()]
    else:
        host, _ = database.only_host("php_array")
        fields = (
            {"unix_socket": host}
            if host.startswith("/")
            else stated({"host": bracketed(host), "port": database.stated_port})
        )
        fields = {**fields, "dbname": database.database, **options}
        parts = [f"{name}={value}" for name, value in fields.items()]
    if any(";" in part for part in parts):
        database.refuse("a PDO data source name cannot hold a semicolon")
    return f"{'pgsql' if database.engine == POSTGRESQL else 'mysql'}:" + ";".join(parts)


def database_env(database: Database, prefix: str = "DATABASE_", *, reader: str = "shell") -> str:
    """``DATABASE_URL``, ``DATABASE_HOST``, ... for a shell, systemd and dotenv (see ``envfile``)."""
    fields = {
        "URL": application_url(database),
        "HOST": database.host_list,
        "PORT": database.stated_port if database.has_service else database.port_list,
        "NAME": database.database,
        "USER": database.user,
    }
    if database.password is not None:
        fields["PASSWORD"] = database.password
    for name, value in _standard_of_url(database).items():
        if name in _TLS_VARIABLES:  # for programs that read the single variables instead of the URL
            fields[_TLS_VARIABLES[name]] = VERIFY_CA if value == CA_ONLY else value
    variables = {f"{prefix}{name}": value for name, value in fields.items()}
    return envfile.lines(variables, variables, reader)


def application_url(database: Database) -> str:
    """The value of ``DATABASE_URL``."""
    return _with_given_plus(_url_in_notation(database), database.notation)


def _standard_of_url(database: Database) -> dict[str, str]:
    """The checked options of a URL for any application. Node's drivers take a JSON object as ``ssl``."""
    is_object = database.engine == MYSQL and database.options.get("ssl", "").startswith("{")
    return standard(database, {**database.options, **({"ssl": "true"} if is_object else {})}, set())


def _with_given_plus(url: str, notation: Notation) -> str:
    """Restore each bare "+" of an unchanged option, so that any application reads it as before."""
    given = {f"{name}={encoded(value)}": f"{name}={text}" for name, value, text in notation.with_plus}
    start, mark, parameters = url.partition("?")
    return start + mark + "&".join(given.get(pair, pair) for pair in parameters.split("&"))


def _url_in_notation(database: Database) -> str:
    """The URL for an unknown application: in the notation in which it was given, else in the engine's own."""
    notation = database.notation
    if database.engine == REDIS:
        return redis_url(database)
    if database.engine == MONGODB:
        return mongodb_url(database)
    if "+" in notation.scheme or notation.parameters.count("host") > 1:
        return sqlalchemy_url(database, notation.scheme)
    if database.engine == MYSQL:
        return mysql_url(database, notation.scheme or MYSQL)
    return libpq_uri(database, postgresql_drivers.ANY_URL, notation.scheme or POSTGRESQL)


def libpq_env(database: Database, *, reader: str = "shell") -> str:
    """``PGHOST``, ``PGPASSWORD`` and the others that libpq itself reads."""
    database.need("libpq_env", POSTGRESQL)
    fields = {
        "PGHOST": database.host_list,
        "PGPORT": database.stated_port,
        "PGDATABASE": database.stated_database,
        "PGUSER": database.user,
    }
    fields = stated(fields)
    if database.has_service and fields:
        warn(f"/databases/{database.name}: what the service file sets overrides {', '.join(fields)}")
    if database.password is not None:
        fields["PGPASSWORD"] = database.password
    fields |= translated(database, postgresql_drivers.ENVIRONMENT)
    return envfile.lines(fields, fields, reader)


def mysql_url(database: Database, scheme: str = MYSQL) -> str:
    """``mysql://...`` (MySQL, "Connecting to the Server Using URI-Like Strings")."""
    database.need("mysql_url", MYSQL)
    host, port = database.only_host("mysql_url")
    # Each program that reads such a URL has its own names, so the options are checked and stay as they are.
    _standard_of_url(database)
    notation = database.notation if database.notation.scheme == scheme else Notation()
    parameters = list(database.options.items())
    if not host.startswith("/"):
        where = _with_port(database, bracketed(host), port)
    elif notation.first_host.startswith("/"):
        where = encoded(host)
    else:
        where = "localhost"
        parameters.insert(0, (notation.host_parameter or "socket", host))
    return f"{scheme}://{_credentials(database)}{where}/{encoded(database.database)}{query(parameters)}"


def redis_url(database: Database, group: str = "") -> str:
    """``redis://...``; ``rediss://...`` with the option ``ssl``; ``unix://...`` for a socket."""
    database.need("redis_url", REDIS)
    host, port = database.only_host("redis_url")
    options = translated(database, replace(_REDIS, group=group))
    if (uses_tls := flag(options.pop("ssl", "false"))) is None:
        database.refuse("option 'ssl': expected true or false")
    if (
        not uses_tls
        and "ssl" not in database.options
        and (name := next(filter(is_about_security, options), ""))
    ):
        database.refuse(f"the option {name!r} has no effect without the option 'ssl'")
    if uses_tls and host.startswith("/"):
        database.refuse("the option 'ssl' cannot be translated for a Unix socket of Redis")
    scheme = "rediss" if uses_tls else "redis"
    if database.notation.scheme.endswith(("+sentinel", "+cluster")):
        scheme += "+" + database.notation.scheme.rpartition("+")[2]
    if host.startswith("/"):
        return f"unix://{_credentials(database)}{host}{query([('db', database.database), *options.items()])}"
    where = f"{bracketed(host)}:{port}/{database.database}"
    return f"{scheme}://{_credentials(database)}{where}{query(options.items())}"


def mongodb_url(database: Database, group: str = "") -> str:
    """``mongodb://...`` or ``mongodb+srv://...``; ``group`` names the field of a language's own options."""
    database.need("mongodb_url", MONGODB)
    # The drivers for Java and .NET take certificates only from their code.
    files = [name for name in database.options if name.lower() in _MONGODB_FILES]
    table = dict.fromkeys(files if group in ("jdbc", "dotnet") else (), refused)
    options = translated(database, Driver("this driver of MongoDB", group, table, own_tls=_MONGODB_TLS))
    names = {name.lower() for name in (*database.options, *options)}
    if any(map(is_about_security, names)) and not names & {"ssl", "tls"}:
        options["tls"] = "true"  # only some drivers conclude this
    hosts = ",".join(
        encoded(host)
        if host.startswith("/") or database.variant == MONGODB_SRV
        else f"{bracketed(host)}:{port}"
        for host, port in database.hosts
    )
    # Lists and pairs, as in "dc:east,rack:1", are split before they are decoded.
    pairs = [
        (name, each)
        for name, value in options.items()
        for each in (value.split(";") if name.lower() == REPEATABLE else [value])
    ]
    parameters = query(pairs).replace("%2C", ",").replace("%3A", ":")
    scheme = database.variant or MONGODB
    return f"{scheme}://{_credentials(database)}{hosts}/{encoded(database.database)}{parameters}"


def as_json(database: Database) -> str:
    """All fields as one JSON object, for programs without a format of their own."""
    knows_port = database.stated_port or not database.has_service
    fields: dict[str, object] = {
        "engine": database.variant or database.engine,
        "hosts": [{"host": host, "port": port if knows_port else None} for host, port in database.hosts],
        "user": database.user,
        "database": database.database,
        "options": dict(database.options),
    }
    if database.password is not None:
        fields["password"] = database.password
    return json.dumps(fields, indent=2, ensure_ascii=False, sort_keys=True) + "\n"
