"""The two releases, their stores, and the servers that the tables name as `<fixture>`.

All listen on loopback. Each starts when the first case names it, and no case changes a server.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests import mariadb as mariadb_servers
from tests import postgres as postgres_servers
from tests.ordinary import stores
from tests.ordinary.release import Release
from tests.servers import free_ports
from tests.service_support import running
from tests.tls import Issuer
from tests.waiting import wait_until
from tests.web_origin import Origin

shared = pytest.fixture(scope="session")

IFF_MULTICAST = 0x1000
POSTGRES_USERS = (
    *(f"CREATE ROLE {name} LOGIN PASSWORD '{name}-secret'" for name in ("blue", "green", "narrow", "owner")),
    *(f"CREATE ROLE {name} LOGIN PASSWORD '{name}-secret'" for name in ("reader", "viewer")),
    "CREATE ROLE odd LOGIN PASSWORD 'p@ss:w/rd #1%'",
    "CREATE DATABASE shop OWNER owner",
    "CREATE DATABASE shop_next OWNER owner",
)
POSTGRES_TABLES = (
    "SET ROLE owner",
    "CREATE TABLE orders (id serial)",
    "CREATE TABLE events (id int)",
    "GRANT ALL ON orders, orders_id_seq, events TO blue, green, odd",
    "GRANT SELECT, INSERT ON events TO narrow",
    "GRANT SELECT ON orders, events TO reader, viewer",
)
MARIADB_USERS = """
CREATE DATABASE shop; CREATE TABLE shop.orders (id INT); CREATE TABLE shop.events (id INT);
CREATE DATABASE shop_next; CREATE TABLE shop_next.orders (id INT); CREATE TABLE shop_next.events (id INT);
CREATE USER blue IDENTIFIED BY 'blue-secret', green IDENTIFIED BY 'green-secret',
    narrow IDENTIFIED BY 'narrow-secret', writer IDENTIFIED BY 'writer-secret',
    odd IDENTIFIED BY 'p@ss:w/rd #1%';
GRANT ALL ON shop.* TO blue, green, odd; GRANT ALL ON shop_next.* TO blue;
GRANT SELECT, INSERT, UPDATE, DELETE ON shop.* TO writer;
GRANT SELECT, INSERT ON shop.events TO narrow;
GRANT SELECT ON shop.* TO reader IDENTIFIED BY 'reader-secret';
"""
REDIS_USERS = """
requirepass default-secret
user blue on >blue-secret ~* &* +@all
user green on >green-secret ~* &* +@all
user careful on >careful-secret ~* &* +@all -@dangerous
user narrow on >narrow-secret ~cache:* +@read +@write +@connection
user reader on >reader-secret ~* +@read +@connection
"""


# --- releases and stores ------------------------------------------------------------------------------------


@shared
def old(tmp_path_factory) -> Iterator[Release]:
    with closing(Release(Path(os.environ["ORDINARY_OLD"]), tmp_path_factory.mktemp("old"))) as release:
        yield release


@shared
def new(tmp_path_factory) -> Iterator[Release]:
    with closing(Release(Path(os.environ["ORDINARY_NEW"]), tmp_path_factory.mktemp("new"))) as release:
        yield release


@shared
def store(new: Release, tmp_path_factory) -> Iterator[stores.Store]:
    """It is of the newer release, because the members are upgraded before the agents."""
    with stores.open_store(new, tmp_path_factory.mktemp("store")) as started:
        yield started


@shared
def older_store_with_users(old: Release, tmp_path_factory) -> Iterator[stores.Store]:
    with stores.secured_store(old, tmp_path_factory.mktemp("store")) as started:
        yield started


@shared
def newer_store_with_users(new: Release, tmp_path_factory) -> Iterator[stores.Store]:
    with stores.secured_store(new, tmp_path_factory.mktemp("store")) as started:
        yield started


# --- ports and web servers ----------------------------------------------------------------------------------


@pytest.fixture
def port() -> int:
    """A port on which only the host's service may listen."""
    return free_ports(1)[0]


@pytest.fixture
def port2() -> int:
    """Another such port."""
    return free_ports(1)[0]


@shared
def origins() -> Iterator[list[Origin]]:
    """Instances of one application; `web1` to `web3` are their addresses."""
    servers = [Origin(f"web{number}") for number in (1, 2, 3)]
    yield servers
    for server in servers:
        server.close()


@shared
def web1(origins: list[Origin]) -> str:
    return origins[0].address


@shared
def web2(origins: list[Origin]) -> str:
    return origins[1].address


@shared
def web3(origins: list[Origin]) -> str:
    return origins[2].address


@shared
def interface() -> str:
    """An interface with multicast, which keepalived's check demands. keepalived itself is never started."""
    paths = sorted(Path("/sys/class/net").glob("*/flags"))
    return next(path.parent.name for path in paths if int(path.read_text(), 16) & IFF_MULTICAST)


# --- databases; each gives its port -------------------------------------------------------------------------


@shared
def issuer(tmp_path_factory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("issuer"))


@shared
def database_ca(issuer: Issuer) -> str:
    """The file of the CA that has signed the certificates of all databases."""
    return issuer.ca


@contextmanager
def _postgres(issuer: Issuer, *, is_standby: bool = False) -> Iterator[int]:
    # The server's user cannot enter the folders of pytest.
    with tempfile.TemporaryDirectory(prefix="etcd-py-postgres-") as folder:
        postgres_servers.give(Path(folder))
        cluster = postgres_servers.Cluster(Path(folder), "data")
        for path in issuer.issue("server"):
            postgres_servers.give(shutil.copy(path, cluster.data))
        (cluster.data / "postgresql.auto.conf").write_text("ssl = on\n")
        try:
            cluster.start()
            cluster.execute(*POSTGRES_USERS)
            for database in ("shop", "shop_next"):
                cluster.execute(*POSTGRES_TABLES, dbname=database)
            if is_standby:
                cluster.stop()
                cluster.make_standby()
                cluster.start()
            yield cluster.port
        finally:
            cluster.stop()


@contextmanager
def _mariadb(issuer: Issuer, folder: Path, *flags: str) -> Iterator[int]:
    certificate, key = issuer.issue(folder.name)
    server = mariadb_servers.MariaDB(folder / "data")
    try:
        server.start(f"--ssl-cert={certificate}", f"--ssl-key={key}", *flags)
        server.execute(MARIADB_USERS)
        yield server.port
    finally:
        server.stop()


@contextmanager
def _redis(folder: Path, more: str = "") -> Iterator[int]:
    (number,), log = free_ports(1), folder / "log"
    log.touch()
    settings = f"bind 127.0.0.1\nport {number}\ndir {folder}\nlogfile {log}\n{REDIS_USERS}{more}"
    (folder / "conf").write_text(settings)
    with running("redis-server", folder / "conf"):
        wait_until(lambda: "Ready to accept" in log.read_text(), log.read_text)
        yield number


@shared
def postgres(issuer: Issuer) -> Iterator[int]:
    with _postgres(issuer) as number:
        yield number


@shared
def postgres2(issuer: Issuer) -> Iterator[int]:
    with _postgres(issuer) as number:
        yield number


@shared
def mariadb(issuer: Issuer, tmp_path_factory) -> Iterator[int]:
    with _mariadb(issuer, tmp_path_factory.mktemp("mariadb")) as number:
        yield number


@shared
def mariadb2(issuer: Issuer, tmp_path_factory) -> Iterator[int]:
    with _mariadb(issuer, tmp_path_factory.mktemp("mariadb")) as number:
        yield number


@shared
def redis(tmp_path_factory) -> Iterator[int]:
    with _redis(tmp_path_factory.mktemp("redis")) as number:
        yield number


@shared
def redis2(tmp_path_factory) -> Iterator[int]:
    with _redis(tmp_path_factory.mktemp("redis")) as number:
        yield number


@shared
def postgres_standby(issuer: Issuer) -> Iterator[int]:
    with _postgres(issuer, is_standby=True) as number:
        yield number


@shared
def mariadb_replica(issuer: Issuer, tmp_path_factory) -> Iterator[int]:
    with _mariadb(issuer, tmp_path_factory.mktemp("mariadb"), "--read-only") as number:
        yield number


@shared
def redis_replica(redis: int, tmp_path_factory) -> Iterator[int]:
    more = f"replicaof 127.0.0.1 {redis}\nmasterauth default-secret\nrepl-diskless-load swapdb\n"
    with _redis(tmp_path_factory.mktemp("redis"), more) as number:
        yield number
