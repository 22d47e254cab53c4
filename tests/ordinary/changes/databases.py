"""Changes of DSNs in the formats of common drivers. The probe logs in to real servers.

`fixtures.py` has the users: `blue`, `green` and `odd` have the same rights, and the others have fewer.
"""

from dataclasses import replace

from tests.ordinary.model import Change, Setup
from tests.ordinary.setups import database, in_a_group

MAIN, ODD_PASSWORD = "/databases/main", "p@ss:w/rd #1%"


def postgres(user: str = "blue", port: str = "<postgres>", path: str = "shop") -> str:
    return f"postgresql://{user}:{user}-secret@127.0.0.1:{port}/{path}"


def mariadb(user: str = "blue", port: str = "<mariadb>", path: str = "shop") -> str:
    return f"mysql://{user}:{user}-secret@127.0.0.1:{port}/{path}"


def redis(user: str = "blue", port: str = "<redis>", path: str = "0") -> str:
    return f"redis://{user}:{user}-secret@127.0.0.1:{port}/{path}"


def with_plain_probe(template: str, url: str) -> Setup:
    """A resource with `[probe]` alone, with which releases before 0.8.0 compare no rights."""
    resource = f"""
[resource]
prefix = "/app"
keys   = ["/databases"]
[probe]
[[template]]
src       = "database:{template}.j2"
dest      = "<files>/dsn"
mode      = "0640"
sensitive = true
[plugins.database]
"""
    return Setup("/app", {MAIN: url}, resource=resource)


PG_ENV, PG_URI = database("database.env", postgres()), database("dsn", postgres(), "libpq.uri")
PG_SHARED_ENV = replace(
    PG_ENV, files={"files/database.env": "LOG_LEVEL=info\nDATABASE_URL=postgres://old/\n"}
)
PG_PLAIN, MARIADB_PLAIN = with_plain_probe("libpq.uri", postgres()), with_plain_probe("my.cnf", mariadb())
REDIS_PLAIN, REDIS_URL = with_plain_probe("redis.url", redis()), database("dsn", redis(), "redis.url")
PGBOUNCER = database("databases.ini", postgres(), "pgbouncer.ini")
MY_CNF = database("my.cnf", mariadb())
TWO_HOSTS = "<postgres>,127.0.0.1:<postgres2>"

# fmt: off
CHANGES = (
    Change(PG_ENV, "PostgreSQL: rotate to the other user", {MAIN: postgres("green")}),
    Change(PG_ENV, "PostgreSQL: move to another server", {MAIN: postgres(port="<postgres2>")}),
    Change(PG_ENV, "PostgreSQL: use the next database", {MAIN: postgres(path="shop_next")}),
    Change(PG_ENV, "PostgreSQL: write fields instead of a URL",
           {MAIN: {"host": "127.0.0.1", "port": "<postgres>", "database": "shop", "user": "green",
                   "password": "green-secret"}}),
    Change(PG_SHARED_ENV, "PostgreSQL: rotate in a file with other lines", {MAIN: postgres("green")}),
    Change(in_a_group(PG_ENV), "PostgreSQL: rotate in a group", {MAIN: postgres("green")}),
    Change(PG_URI, "PostgreSQL: use a password with special characters",
           {MAIN: {"url": postgres("odd"), "password": ODD_PASSWORD}}),
    Change(PG_URI, "PostgreSQL: require TLS", {MAIN: postgres(path="shop?sslmode=require")}),
    Change(PG_URI, "PostgreSQL: verify the server",
           {MAIN: postgres(path="shop?sslmode=verify-full&sslrootcert=<database_ca>")}),
    Change(PG_URI, "PostgreSQL: switch TLS off", {MAIN: postgres(path="shop?sslmode=disable")}),
    Change(PG_URI, "PostgreSQL: name two servers",
           {MAIN: postgres(port=TWO_HOSTS, path="shop?target_session_attrs=read-write")}),
    Change(PG_URI, "PostgreSQL: set a statement timeout",
           {MAIN: postgres(path="shop?application_name=shop&options=-c%20statement_timeout%3D60s")}),
    Change(PG_PLAIN, "PostgreSQL: use a user with fewer rights", {MAIN: postgres("narrow")}),
    Change(PG_PLAIN, "PostgreSQL: use a user with more rights", {MAIN: postgres()},
           before={MAIN: postgres("narrow")}),
    Change(PG_PLAIN, "PostgreSQL: stop using the owner", {MAIN: postgres()},
           before={MAIN: postgres("owner")}),
    Change(database("env", postgres(), "libpq.env"), "PostgreSQL: rotate PGUSER", {MAIN: postgres("green")}),
    Change(database("dsn", postgres(), "sqlalchemy.url"), "PostgreSQL: choose a driver of SQLAlchemy",
           {MAIN: postgres().replace("postgresql", "postgresql+asyncpg")}),
    Change(database("db.py", postgres()), "PostgreSQL: keep connections in Django",
           {MAIN: {"url": postgres(), "django": {"CONN_MAX_AGE": 60}}}),
    Change(database("database.yml", postgres()), "PostgreSQL: enlarge the pool of Rails",
           {MAIN: {"url": postgres(), "rails": {"pool": 20}}}),
    Change(database("jdbc.properties", postgres()), "PostgreSQL: write a URL of JDBC",
           {MAIN: "jdbc:" + postgres("green", path="shop?sslmode=require")}),
    Change(database("application.yaml", postgres()), "PostgreSQL: move Spring",
           {MAIN: postgres(port="<postgres2>")}),
    Change(database("appsettings.json", postgres()), "PostgreSQL: rotate for Npgsql",
           {MAIN: postgres("green")}),
    Change(database("dsn", postgres(), "go.dsn"), "PostgreSQL: rotate for pgx", {MAIN: postgres("green")}),
    Change(PGBOUNCER, "PostgreSQL: add a database to pgbouncer",
           {"/databases/next": postgres(path="shop_next")}),

    Change(MY_CNF, "MariaDB: rotate to the other user", {MAIN: mariadb("green")}),
    Change(MY_CNF, "MariaDB: move to another server", {MAIN: mariadb(port="<mariadb2>")}),
    Change(MY_CNF, "MariaDB: use a password with special characters",
           {MAIN: {"url": mariadb("odd"), "password": ODD_PASSWORD}}),
    Change(MY_CNF, "MariaDB: verify the server",
           {MAIN: {"url": mariadb(), "options": {"ssl-mode": "VERIFY_IDENTITY", "ssl-ca": "<database_ca>"}}}),
    Change(MARIADB_PLAIN, "MariaDB: use a user with fewer rights", {MAIN: mariadb("narrow")}),
    Change(MARIADB_PLAIN, "MariaDB: use a user who cannot alter tables", {MAIN: mariadb("writer")}),
    Change(database("db.php", mariadb()), "MariaDB: use the next database in PDO",
           {MAIN: mariadb(path="shop_next")}),
    Change(database("dsn", mariadb(), "go.dsn"), "MariaDB: parse times in Go",
           {MAIN: {"url": mariadb(), "go": {"parseTime": True}}}),
    Change(database("dsn", mariadb(), "sqlalchemy.url"), "MariaDB: set the character set of PyMySQL",
           {MAIN: {"url": mariadb(), "options": {"default-character-set": "utf8mb4"}}}),
    Change(database("application.properties", mariadb()), "MariaDB: choose its own driver in Spring",
           {MAIN: mariadb().replace("mysql", "mariadb")}),
    Change(database("db.py", mariadb()), "MariaDB: rotate for Django", {MAIN: mariadb("green")}),
    Change(database("database.env", mariadb()), "MariaDB: migrate to PostgreSQL", {MAIN: postgres()}),

    Change(REDIS_URL, "Redis: rotate to the other user", {MAIN: redis("green")}),
    Change(REDIS_URL, "Redis: move to another server", {MAIN: redis(port="<redis2>")}),
    Change(REDIS_URL, "Redis: use another number", {MAIN: redis(path="3")}),
    Change(REDIS_URL, "Redis: leave the default user", {MAIN: redis()},
           before={MAIN: "redis://:default-secret@127.0.0.1:<redis>/0"}),
    Change(REDIS_PLAIN, "Redis: use a user without dangerous commands", {MAIN: redis("careful")}),
    Change(REDIS_PLAIN, "Redis: use a user with fewer rights", {MAIN: redis("narrow")}),
    Change(database("dsn", "mongodb://127.0.0.1:<port>/shop", "mongodb.url"), "MongoDB: name a replica set",
           {MAIN: "mongodb://127.0.0.1:<port>,127.0.0.1:<port2>/shop?replicaSet=main"}),
)
