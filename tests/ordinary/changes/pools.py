"""Changes of a pool's two files, and of an application beside which further databases appear."""

from dataclasses import replace

from tests.ordinary.changes.databases import MAIN, PG_ENV, postgres
from tests.ordinary.model import DELETED, Change, Setup
from tests.ordinary.setups import database

REPORTS = "/databases/reports"
READER, ON_STANDBY = postgres("reader"), postgres("reader", "<postgres_standby>")
_RESOURCE = """
[resource]
prefix = "/app"
keys   = ["/databases", "/clients"]
[probe]
[[template]]
src       = "database:pgbouncer.ini.j2"
dest      = "<files>/databases.ini"
mode      = "0640"
sensitive = true
[[template]]
src       = "database:userlist.txt.j2"
dest      = "<files>/userlist.txt"
mode      = "0640"
sensitive = true
[plugins.database]
keep_other_users = true
"""
POOL = Setup("/app", {MAIN: postgres()}, resource=_RESOURCE)
"""As `init --plugin pgbouncer` of 0.7.0 writes it, without the console."""
WITH_CLIENTS = replace(POOL, keys={**POOL.keys, "/clients/web": "web-secret"})

# fmt: off
CHANGES = (
    Change(POOL, "rotate to the other user", {MAIN: postgres("green")}),
    Change(WITH_CLIENTS, "rotate behind the clients", {MAIN: postgres("green")}),
    Change(WITH_CLIENTS, "give a client a new password", {"/clients/web": "next-secret"}),
    Change(POOL, "name the first client", {"/clients/blue": "blue-secret", "/clients/web": "web-secret"}),
    Change(POOL, "add a database on the standby", {REPORTS: ON_STANDBY}),
    Change(WITH_CLIENTS, "add a reader behind the clients", {REPORTS: ON_STANDBY}),
    Change(POOL, "add a second entry of the same user", {REPORTS: postgres(path="shop_next")}),
    Change(POOL, "move the reports to the standby", {REPORTS: ON_STANDBY}, before={REPORTS: READER}),
    Change(POOL, "remove the reports", {REPORTS: DELETED}, before={REPORTS: READER}),
    Change(POOL, "size the pool", {MAIN: {"url": postgres(), "pgbouncer": {"pool_size": 5}}}),
    Change(POOL, "share a URL with Prisma", {MAIN: postgres(path="shop?connection_limit=5")}),
    Change(PG_ENV, "rotate beside a second database", {MAIN: postgres("green"), REPORTS: READER}),
    Change(database("db.py", postgres()), "add a second database to Django", {REPORTS: READER}),
)
