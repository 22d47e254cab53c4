"""Changes of the options that an application's driver or framework reads from its URL."""

from tests.ordinary.changes.databases import MAIN, PG_ENV, PG_URI, mariadb, postgres
from tests.ordinary.model import Change, Setup
from tests.ordinary.setups import database

MARIADB_ENV = database("database.env", mariadb())


def adding(setup: Setup, name: str, options: str, present: str = "") -> Change:
    url = setup.keys[MAIN]
    new = f"{url}?{present}&{options}" if present else f"{url}?{options}"
    return Change(setup, name, {MAIN: new}, before={MAIN: f"{url}?{present}"} if present else {})


CHANGES = (
    adding(PG_ENV, "Prisma: name the schema", "schema=public"),
    adding(PG_ENV, "Prisma: limit the connections", "connection_limit=5", "schema=public"),
    adding(PG_ENV, "Prisma: go behind a pool", "pgbouncer=true&pool_timeout=20&statement_cache_size=0"),
    adding(PG_URI, "Prisma: limit the connections in a plain URI", "connection_limit=5", "schema=public"),
    adding(PG_ENV, "pgx: size the pool", "pool_max_conns=10&pool_max_conn_lifetime=1h"),
    adding(PG_ENV, "pgx: prepare no statements", "default_query_exec_mode=simple_protocol"),
    adding(PG_ENV, "pgx: set a setting of the server", "statement_timeout=60000&search_path=public"),
    adding(database("dsn", postgres(), "go.dsn"), "pgx: size the pool in a DSN", "pool_max_conns=10"),
    adding(PG_ENV, "Rails: size the pool", "pool=20&checkout_timeout=10"),
    adding(PG_ENV, "Rails: prepare no statements", "prepared_statements=false&advisory_locks=false"),
    adding(database("database.yml", postgres()), "Rails: size the pool in its file", "pool=20&encoding=utf8"),
    adding(database("db.py", postgres()), "Django: keep connections", "conn_max_age=60"),
    adding(PG_ENV, "Doctrine: name the version", "serverVersion=15&charset=utf8"),
    adding(PG_ENV, "an unknown driver: set an option", "retry_writes=3"),
    adding(MARIADB_ENV, "Prisma: limit the connections to MariaDB", "connection_limit=5&socket_timeout=30"),
    adding(MARIADB_ENV, "Rails: size the pool of MariaDB", "pool=20&reconnect=true&encoding=utf8mb4"),
)
