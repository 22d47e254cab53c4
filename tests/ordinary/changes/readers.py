"""Changes for applications that only read. The users `reader` and `viewer` may only select."""

from tests.ordinary.changes.databases import MAIN, mariadb, postgres, redis
from tests.ordinary.model import Change, Leased
from tests.ordinary.setups import database, initialised

ON_PRIMARY, ON_STANDBY = postgres("reader"), postgres("reader", "<postgres_standby>")
ON_REPLICA = mariadb("reader", "<mariadb_replica>")
BOTH = "<postgres_standby>,127.0.0.1:<postgres>"
ENV, MY_CNF = database("database.env", ON_PRIMARY), database("my.cnf", mariadb("reader"))
REDIS = database("dsn", redis("reader"), "redis.url")


def with_options(url: str, options: str) -> dict[str, str]:
    return {MAIN: f"{url}?{options}"}


def of_role(role: str) -> dict[str, dict[str, str]]:
    login = {"user": "reader", "password": "reader-secret", "database": "shop"}
    return {MAIN: {"patroni": "/main", "role": role, **login}}


def member(port: str, role: str) -> Leased:
    return Leased({"conn_url": f"postgres://127.0.0.1:{port}/postgres", "state": "running", "role": role})


CLUSTER = {
    "/main/leader": Leased("pg1"),
    "/main/members/pg1": member("<postgres>", "primary"),
    "/main/members/pg2": member("<postgres_standby>", "replica"),
}
PATRONI = initialised(
    "database",
    "database.env",
    "/service",
    CLUSTER | of_role("leader"),
    "--patroni /service/main --database main",
)

# fmt: off
CHANGES = (
    Change(ENV, "PostgreSQL: move to the standby", {MAIN: ON_STANDBY}),
    Change(ENV, "PostgreSQL: return to the primary", {MAIN: ON_PRIMARY}, before={MAIN: ON_STANDBY}),
    Change(ENV, "PostgreSQL: rotate on the standby", {MAIN: postgres("viewer", "<postgres_standby>")},
           before={MAIN: ON_STANDBY}),
    Change(ENV, "PostgreSQL: rotate and move to the standby",
           {MAIN: postgres("viewer", "<postgres_standby>")}),
    Change(ENV, "PostgreSQL: stop using a writer on the standby", {MAIN: ON_STANDBY},
           before={MAIN: postgres(port="<postgres_standby>")}),
    Change(ENV, "PostgreSQL: name the standby first", {MAIN: postgres("reader", BOTH)}),
    Change(ENV, "PostgreSQL: prefer the standby",
           with_options(postgres("reader", BOTH), "target_session_attrs=prefer-standby")),
    Change(ENV, "PostgreSQL: stop asking for a standby", {MAIN: ON_PRIMARY},
           before=with_options(ON_STANDBY, "target_session_attrs=standby")),
    Change(ENV, "PostgreSQL: make each transaction read-only",
           with_options(ON_PRIMARY, "options=-c%20default_transaction_read_only%3Don")),
    Change(database("jdbc.properties", ON_PRIMARY), "PostgreSQL: move JDBC to the standby",
           {MAIN: ON_STANDBY}),
    Change(database("db.py", ON_PRIMARY), "PostgreSQL: move Django to the standby", {MAIN: ON_STANDBY}),
    Change(PATRONI, "Patroni: move to the replicas", of_role("replicas")),
    Change(PATRONI, "Patroni: return to the leader", of_role("leader"), before=of_role("replicas")),

    Change(MY_CNF, "MariaDB: move to the replica", {MAIN: ON_REPLICA}),
    Change(MY_CNF, "MariaDB: return to the primary", {MAIN: mariadb("reader")}, before={MAIN: ON_REPLICA}),
    Change(MY_CNF, "MariaDB: stop using a writer on the replica", {MAIN: ON_REPLICA},
           before={MAIN: mariadb("writer", "<mariadb_replica>")}),

    Change(REDIS, "Redis: move to the replica", {MAIN: redis("reader", "<redis_replica>")}),
    Change(REDIS, "Redis: stop using a writer on the replica", {MAIN: redis("reader", "<redis_replica>")},
           before={MAIN: redis(port="<redis_replica>")}),
)
