"""Writes a ``Database`` for Go, .NET and Rails. Pure.

``mysql_drivers`` and ``postgresql_drivers`` have their names for the options.
"""

from __future__ import annotations

import json
import math
import re

from . import formats, mysql_drivers, postgresql_drivers
from .model import MONGODB, MYSQL, POSTGRESQL, REDIS, Database
from .options import VERIFY_CA, VERIFY_IDENTITY, translated

_YAML_PLAIN = re.compile(r"0|[1-9][0-9]*|true|false")
# mysql2 only warns of a mode that its client library lacks, and then trusts every server. Rails runs the
# Ruby code in a comment too.
_MYSQL2_CHECK = (
    "# <% require 'mysql2'; Mysql2::Client::SSL_MODE_{0}.zero? and "
    "raise 'this build of mysql2 ignores ssl_mode {0}; see the manual of the database plugin' %>\n"
)


def go_dsn(database: Database) -> str:
    """The connection string for pgx and lib/pq, go-sql-driver/mysql (its README, "DSN"), go-redis, or
    MongoDB's driver.
    """
    if database.engine == POSTGRESQL:
        return formats.libpq_dsn(database, postgresql_drivers.GO)
    if database.engine == REDIS:
        return formats.redis_url(database, "go")
    if database.engine == MONGODB:
        return formats.mongodb_url(database, "go")
    if ":" in database.user:
        database.refuse("Go's MySQL driver cannot read a user with a colon")
    host, port = database.only_host("go_dsn")
    where = f"unix({host})" if host.startswith("/") else f"tcp({formats.bracketed(host)}:{port})"
    # The driver splits at the last "/" and the last "@" before it, and does not decode user and password.
    password = "" if database.password is None else f":{database.password}"
    options = translated(database, mysql_drivers.GO)
    query = formats.query(options.items()).replace("%2C", ",")  # lists are not decoded either
    return f"{database.user}{password}@{where}/{formats.encoded(database.database)}{query}"


def dotnet_string(database: Database) -> str:
    """The connection string for Npgsql or MySqlConnector, quoted for ADO.NET's ``DbConnectionStringBuilder``;
    MongoDB's URL.
    """
    if database.engine == MONGODB:
        return formats.mongodb_url(database, "dotnet")
    database.need("dotnet_string", POSTGRESQL, MYSQL)
    if database.engine == POSTGRESQL:
        database = database.without_default_socket("Npgsql")
        options = translated(postgresql_drivers.with_implied_mode(database), postgresql_drivers.NPGSQL)
        host, port = database.hosts[0]
        every = ",".join(f"{formats.bracketed(name)}:{number}" for name, number in database.hosts)
        fields = {"Host": every} if len(database.hosts) > 1 else {"Host": host, "Port": str(port)}
    else:
        options = translated(database, mysql_drivers.DOTNET)
        host, port = database.only_host("dotnet_string")
        how = {"Protocol": "Unix"} if host.startswith("/") else {"Port": str(port)}
        fields = {"Server": host, **how}
    fields["Database"] = database.database
    if database.user:
        fields["Username"] = database.user
    if database.password is not None:
        fields["Password"] = database.password
    fields |= options
    return ";".join(f"{name}={_ado(value)}" for name, value in fields.items())


def _ado(text: str) -> str:
    return text if re.fullmatch(r"[A-Za-z0-9_./:,-]+", text) else '"' + text.replace('"', '""') + '"'


def dotnet_settings(database: Database) -> str:
    """A file like appsettings.json, for ``GetConnectionString(NAME)``."""
    return json.dumps({"ConnectionStrings": {database.name: dotnet_string(database)}}, indent=2) + "\n"


def rails_yaml(database: Database, environment: str) -> str:
    """config/database.yml with one environment (Rails, "Configuring a Database")."""
    database.need("rails_yaml", POSTGRESQL, MYSQL)
    if database.engine == POSTGRESQL:
        adapter = "postgis" if database.notation.scheme == "postgis" else "postgresql"
        fields = {"adapter": adapter, "host": database.host_list, "port": database.stated_port}
    else:
        host, _ = database.only_host("rails_yaml")
        where = {"socket": host} if host.startswith("/") else {"host": host, "port": database.stated_port}
        fields = {"adapter": "mysql2", **where}
    fields = formats.stated(fields)
    texts = formats.stated({"database": database.database, "username": database.user})
    if database.password is not None:
        texts["password"] = database.password
    driver = mysql_drivers.RAILS if database.engine == MYSQL else postgresql_drivers.RAILS
    fields |= texts | translated(database, driver)
    mode = fields.get("ssl_mode", "").upper()
    verifies = "ssl_mode" not in database.rails and mode in (VERIFY_CA, VERIFY_IDENTITY)
    check = _MYSQL2_CHECK.format(mode) if verifies and fields["adapter"] == "mysql2" else ""
    lines = [
        f"  {name}: {value if name not in texts and _YAML_PLAIN.fullmatch(value) else yaml_text(value)}\n"
        for name, value in fields.items()
    ]
    return f"{check}{yaml_text(environment)}:\n" + "".join(lines)


def yaml_text(text: str) -> str:
    """Quote a text for database.yml.

    Rails runs the file through ERB first, where ``<%`` starts Ruby code. So ``<`` is escaped.
    """
    import yaml  # slow to import

    return yaml.safe_dump(text, default_style='"', width=math.inf).strip().replace("<", "\\x3C")
