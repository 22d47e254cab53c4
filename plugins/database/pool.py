"""pgbouncer: its two files, the marker that proves that it has read them, and its admin console.

``RELOAD`` (and SIGHUP) succeed whatever the files contain: pgbouncer reads them up to the first error, logs
it and continues. So the last line of the file is an entry of ``[databases]`` whose ``dbname`` is a hash of
the whole content; once ``SHOW DATABASES`` lists it, everything above it has been read. The hash covers
passwords and is visible to pgbouncer's statistics users, so it is a slow one.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import statistics
import tempfile
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import lru_cache

from etcd_agent import ReloadError, RenderError, commands, idle, refuse_change, warn

from . import differences, libpq, pool_tls
from .model import FALLBACK, MARKER, POSTGRESQL, Database, Pool

PSQL = "/usr/bin/psql"
_MARKER_LINE = re.compile(rf"^{MARKER} = .* dbname=([0-9a-f]{{16}})\b", re.MULTILINE)
_AWAY = re.compile(r"Connection refused|No such file or directory")
_POLL_S = 0.05
_LOGIN_RETRY = "server_login_retry"
_QUICK_RETRY_S = 0.1
_HASH_ROUNDS = 20_000
# The fields of a database in the marker. One more would change the file on every host at an upgrade.
_HASHED = (
    "name", "engine", "hosts", "user", "password", "database", "options", "jdbc", "pgbouncer", "go", "dotnet",
    "rails",
)  # fmt: skip
# Further settings in a line of [databases] (pgbouncer.org/config.html, "Section [databases]").
DATABASE_SETTINGS = (
    "application_name", "auth_dbname", "auth_query", "auth_user", "client_encoding", "connect_query",
    "datestyle", "load_balance_hosts", "max_db_client_connections", "max_db_connections", "min_pool_size",
    "pool_mode", "pool_size", "reserve_pool", "reserve_pool_size", "server_lifetime", "timezone",
)  # fmt: skip
# The same for the entries of the sections [users] and [peers].
_SECTION_SETTINGS = {
    "users": (
        "client_idle_timeout", "idle_transaction_timeout", "max_user_client_connections",
        "max_user_connections", "pool_mode", "pool_size", "query_timeout", "query_wait_timeout",
        "reserve_pool_size", "transaction_timeout",
    ),
    "peers": ("host", "port", "pool_size"),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Console:
    """The access to the admin console: a connection string without a password, and the file
    with the password.
    """

    psql: str
    conninfo: str
    passfile: str


def ini(databases: Iterable[Database], pool: Pool, *, has_console: bool = False) -> str:
    """pgbouncer.ini; without settings only its ``[databases]``, to be included at the end of another file."""
    pooled = []
    for database in databases:
        if database.engine == POSTGRESQL:
            database.need_address("pgbouncer")
            pooled.append(_on_one_port(database.without_default_socket("pgbouncer")))
    _refuse_borrowed_passwords(pooled, pool)
    pool, comments = pool_tls.secured(pooled, pool, has_console=has_console)
    sections = {
        "pgbouncer": [f"{name} = {value}" for name, value in sorted(pool.settings.items())],
        "users": [_entry("users", name, each) for name, each in pool.users.items()],
        "peers": [_entry("peers", name, each) for name, each in pool.peers.items()],
    }
    lines: list[str] = []
    for section, entries in sections.items():
        if entries or pool.extra[section]:
            lines += [f"[{section}]", *entries, *pool.extra[section], ""]
    lines += [*comments, "[databases]"]
    for database in pooled:
        if database.name == MARKER:
            raise RenderError(f"the database name {MARKER} is taken by the marker")
        lines.append(f"{database.name} = {_connection(database)}")
    lines += pool.extra["databases"]
    lines.append(f"{MARKER} = host=127.0.0.1 port=1 dbname={_hash(_canonical(pooled, pool))} pool_size=1")
    return "\n".join(lines) + "\n"


def _refuse_borrowed_passwords(databases: Sequence[Database], pool: Pool) -> None:
    """Refuse the change if pgbouncer could send one database's sealed password to the server of another
    database.

    That can happen because pgbouncer takes the user's password from userlist.txt for an entry that has none.
    """
    for sealed in (each for each in databases if each.is_sealed and each.password and not pool.clients):
        for other in databases:
            users = (
                other.user or sealed.user,
                other.pgbouncer.get("auth_user"),
                pool.settings.get("auth_user"),
            )
            has_own_login = other.password is not None and other.pgbouncer.get("auth_user") != sealed.user
            if sealed.user in users and not has_own_login and not set(other.hosts) <= set(sealed.hosts):
                refuse_change(
                    f"/databases/{other.name}: pgbouncer could log in there with the sealed password of "
                    f"/databases/{sealed.name}; give it a user and a password of its own, or give the pool's "
                    "clients keys below /clients",
                    is_public=True,
                )


def _on_one_port(database: Database) -> Database:
    """The database with only those of Patroni's members that have the most common port."""
    ports = [port for _, port in database.hosts]
    if not database.may_be_standby or len(set(ports)) == 1:
        return database
    chosen = statistics.mode(ports)
    warn(
        f"/databases/{database.name}: pgbouncer knows one port for all hosts, so only the members on port "
        f"{chosen} are used"
    )
    return replace(database, hosts=tuple(server for server in database.hosts if server[1] == chosen))


def _entry(section: str, name: str, settings: Mapping[str, str]) -> str:
    where = f"/pgbouncer/{section}/{name}"
    _refuse_unknown(where, settings, _SECTION_SETTINGS[section])
    if section == "peers" and not (name.isdecimal() and "host" in settings):
        raise RenderError(f"{where}: expected the peer_id as the name, and a host")
    return f"{name} = {_pairs(settings)}"


def _refuse_unknown(where: str, settings: Iterable[str], known: Sequence[str]) -> None:
    for name in settings:
        if name not in known:
            raise RenderError(f"{where}: unknown setting {name!r}; known: {', '.join(known)}")


def _connection(database: Database) -> str:
    """The connection string of a database in pgbouncer.ini.

    Without ``dbname`` or ``user``, pgbouncer uses those of each client.
    """
    ports = {port for _, port in database.hosts}
    if len(ports) != 1:
        database.refuse("pgbouncer knows one port for all hosts")
    fields = {
        "host": database.host_list,
        "port": str(ports.pop()),
        **({"dbname": database.database} if database.database else {}),
        **({"user": database.user} if database.user else {}),
        **({} if database.password is None else {"password": database.password}),
    }
    left_out = pool_tls.left_out(database)
    own = {name: value for name, value in database.pgbouncer.items() if name not in left_out}
    _refuse_unknown(f"/databases/{database.name}: pgbouncer", own, DATABASE_SETTINGS)
    return _pairs({**fields, **own})


def _pairs(fields: Mapping[str, str]) -> str:
    """``name=value ...`` with pgbouncer's quoting: a quote is doubled, a backslash is literal."""
    return " ".join(f"{name}={_quoted(value)}" for name, value in fields.items())


def _quoted(text: str) -> str:
    return text if re.fullmatch(r"[A-Za-z0-9_./:,-]+", text) else "'" + text.replace("'", "''") + "'"


def userlist(databases: Iterable[Database], pool: Pool) -> str:
    """userlist.txt: ``/clients``, or the databases' own users if there are none."""
    users: dict[str, str] = dict(pool.clients)
    if not users:
        for database in databases:
            if database.engine != POSTGRESQL or database.password is None:
                continue
            if users.setdefault(database.user, database.password) != database.password:
                raise RenderError(
                    f"user {database.user!r} has two passwords; say under /clients who logs in to pgbouncer"
                )
    return "".join(f"{user_line(name, password)}\n" for name, password in sorted(users.items()))


def mixes_further_user(text: str, old_text: str) -> bool:
    """Whether a new pgbouncer.ini has several forced users, and more of them than the old file."""
    old, new = (
        {differences.fields(entry).get("user") for entry in differences.sections(each)["databases"].values()}
        - {None}
        for each in (old_text, text)
    )
    return len(new) > max(1, len(old))


def user_line(name: str, password: str) -> str:
    """A line of userlist.txt, without its end."""
    return " ".join('"' + text.replace('"', '""') + '"' for text in (name, password))


def _canonical(databases: Iterable[Database], pool: Pool) -> str:
    hashed = [{name: getattr(each, name) for name in _HASHED} for each in databases]
    return json.dumps([hashed, asdict(pool)], sort_keys=True)


@lru_cache(maxsize=64)
def _hash(text: str) -> str:
    return hashlib.pbkdf2_hmac("sha256", text.encode(), MARKER.encode(), _HASH_ROUNDS).hex()[:16]


@dataclass(frozen=True, slots=True)
class Files:
    """The content and the marker of pgbouncer's file on disk."""

    text: str
    marker: str
    path: str = ""


@dataclass(frozen=True, slots=True)
class Shown:
    """What the console shows: the marker ("" if none), and host, port, database and user of each database."""

    marker: str
    servers: Mapping[str, tuple[str, ...]]


def has_marker(content: bytes) -> bool:
    """Whether a file is pgbouncer configuration from the function ``ini``, judging by its marker line."""
    return MARKER.encode() in content and bool(_MARKER_LINE.search(os.fsdecode(content)))


def expected(files: Iterable[str]) -> Files | None:
    """The first of these files that has a marker."""
    for path in files:
        try:
            with open(path, encoding="utf-8", errors="replace") as file:
                text = file.read()
        except OSError:
            continue
        if found := _MARKER_LINE.search(text):
            return Files(text, found.group(1), path)
    return None


def address_in(paths: Iterable[str], name: str) -> str:
    """Return "HOSTS PORT" of a database in the agent's file for pgbouncer, or ""."""
    files = expected(paths)
    fields = differences.fields(differences.sections(files.text if files else "")["databases"].get(name, ""))
    return f"{fields['host']} {fields['port']}" if {"host", "port"} <= fields.keys() else ""


def _run(console: Console, sql: str, timeout_s: float) -> commands.Result:
    # Another program may reach a console that this process cannot, as in a container.
    session = libpq.session(console.conninfo, console.passfile) if console.psql == PSQL else None
    result = session.run(sql, timeout_s) if session else None
    if session and sql == "RELOAD":
        session.close()  # A new login shows whether the files have locked the agent out.
    return result or _run_psql(console, sql, timeout_s)


def _run_psql(console: Console, sql: str, timeout_s: float) -> commands.Result:
    environment = {"PGPASSFILE": console.passfile, "PGCONNECT_TIMEOUT": str(max(2, int(timeout_s)))}
    form = ("-X", "-w", "-q", "-A", "-P", "footer=off", "-F", "\t")
    # The agent keeps only the end of a command's output, and a table may be longer.
    with tempfile.NamedTemporaryFile("r", encoding="utf-8", errors="replace", prefix="pgbouncer-") as table:
        command = (console.psql, *form, "-o", table.name, "-d", console.conninfo, "-c", sql)
        result = commands.run(command, timeout_s=timeout_s, env=environment)
        return replace(result, output=table.read() + result.output)


def _asked(console: Console, sql: str, timeout_s: float) -> str:
    """The answer. ReloadError if pgbouncer refuses the command or cannot be reached."""
    result = _run(console, sql, timeout_s)
    if not result.ok:
        raise ReloadError(f"pgbouncer: {result.reason((console.psql, sql), timeout_s)}")
    return result.output


def held(console: Console, timeout_s: float) -> Shown | None:
    """The configuration that pgbouncer has read; None if it does not run.

    Other problems are a ReloadError.
    """
    result = _run(console, "SHOW DATABASES", timeout_s)
    if not result.ok:
        if _AWAY.search(result.output):
            return None
        raise ReloadError(f"pgbouncer: {result.reason((console.psql, 'SHOW DATABASES'), timeout_s)}")
    return shown(result.output)


def shown(table: str) -> Shown:
    """The rows of ``SHOW DATABASES``: name, host, port, database, force_user, ..."""
    rows = [line.split("\t") for line in table.splitlines()]
    servers = {row[0]: tuple(row[1:5]) for row in rows if len(row) > 4}
    marker = servers.pop(MARKER, ("", "", "", ""))[2]
    servers.pop("pgbouncer", None)
    return Shown(marker, servers)


def moved(before: Shown, text: str) -> list[str]:
    """The databases whose server connections a reload of this file would replace."""
    entries = differences.sections(text)["databases"]
    found: list[str] = []
    for database, server in before.servers.items():
        if (entry := entries.get(database, entries.get(FALLBACK))) is None:
            continue
        fields = {"dbname": database} | differences.fields(entry)
        if server != tuple(fields.get(name, "") for name in ("host", "port", "dbname", "user")):
            found.append(database)
    return found


def kept(console: Console, files: Files, timeout_s: float) -> str:
    """What a reload has not changed as the file says; "" for nothing. ReloadError as ``held``."""
    databases, users, config = (
        differences.rows(_asked(console, f"SHOW {each}", timeout_s))
        for each in ("DATABASES", "USERS", "CONFIG")
    )
    main = next((row["value"] for row in config if row["key"] == "conffile"), "")
    is_main = os.path.isabs(main) and os.path.realpath(main) == os.path.realpath(files.path)
    is_whole = is_main and "%include" not in files.text
    found = differences.between(files.text, databases, users, config, is_whole=is_whole)
    return ", ".join(found[:3]) + (f" and {len(found) - 3} more" if len(found) > 3 else "")


def has_clients(console: Console, user: str, timeout_s: float, *, in_doubt: bool) -> bool:
    """Whether a client is connected as this user."""
    result = _run(console, "SHOW CLIENTS", timeout_s)
    return any(row.get("user") == user for row in differences.rows(result.output)) if result.ok else in_doubt


def auth_type(console: Console, timeout_s: float) -> str:
    """Ask the running pgbouncer for its ``auth_type``; "" if its admin console is not set up or does not
    answer.
    """
    try:
        return _setting(console, "auth_type", timeout_s) if console.conninfo else ""
    except ReloadError:
        return ""


def settings_in_force(console: Console, timeout_s: float) -> dict[str, str]:
    """Ask the running pgbouncer for its settings; empty if its admin console cannot be asked."""
    try:
        table = _asked(console, "SHOW CONFIG", timeout_s) if console.conninfo else ""
    except ReloadError:
        return {}
    return {row["key"]: row["value"] for row in differences.rows(table)}


def weak_tls(console: Console, files: Files, timeout_s: float) -> str:
    """Why pgbouncer's TLS to the servers is less than the file expects, or "". ReloadError as ``held``."""
    if not (wanted := pool_tls.expected_mode(files.text)):
        return ""
    if pool_tls.suffices(_setting(console, pool_tls.MODE, timeout_s), wanted):
        return ""
    return f"the option 'sslmode' of a database needs a stricter {pool_tls.MODE} in pgbouncer's main file"


def _setting(console: Console, name: str, timeout_s: float) -> str:
    """The value of a setting in the running pgbouncer, or "". ReloadError as ``held``."""
    rows = differences.rows(_asked(console, "SHOW CONFIG", timeout_s))
    return next((row["value"] for row in rows if row["key"] == name), "")


def reload(console: Console, files: Files, before: Shown, settle_s: float, timeout_s: float) -> bool:
    """RELOAD, then wait for the marker; False if it does not appear. ReloadError as ``held``.

    If a database's address changes, pgbouncer aborts connections that are logging in to its server, counts
    them as failed logins, and rejects clients for a while (pgbouncer's #420 and #1536). PAUSE does the same.
    So new logins are prevented, and the reload waits until the current ones have ended.
    """
    deadline_s = time.monotonic() + timeout_s
    names = moved(before, files.text)
    try:
        if names and settle_s:
            _end_logins(console, names, min(settle_s, timeout_s), timeout_s)
    finally:
        _asked(console, "RELOAD", timeout_s)
    if not await_marker(console, files, deadline_s, timeout_s):
        return False
    # RELOAD has also ended the quick retries after an earlier move.
    if names or console in _quick_retries:
        with contextlib.suppress(ReloadError):  # The files are in force all the same.
            _retry_logins_quickly(console, timeout_s)
    return True


_quick_retries: dict[Console, threading.Timer] = {}
"""The timers that restore ``server_login_retry``. If the agent ends first, the next RELOAD does that."""


def _retry_logins_quickly(console: Console, timeout_s: float) -> None:
    """Lower ``server_login_retry`` until the failed logins to the former servers are older than its value.

    After a failed login, pgbouncer rejects a pool's clients for that time, even if the address has changed.
    """
    if earlier := _quick_retries.pop(console, None):
        earlier.cancel()
    usual_s = float(_setting(console, _LOGIN_RETRY, timeout_s) or 0)
    if usual_s <= _QUICK_RETRY_S:
        return

    def restore() -> None:
        _quick_retries.pop(console, None)
        with contextlib.suppress(ReloadError):  # A pgbouncer that has ended needs nothing.
            if float(_setting(console, _LOGIN_RETRY, timeout_s) or 0) == _QUICK_RETRY_S:
                _asked(console, f"SET {_LOGIN_RETRY} = '{usual_s:g}'", timeout_s)

    _asked(console, f"SET {_LOGIN_RETRY} = '{_QUICK_RETRY_S}'", timeout_s)
    timer = _quick_retries[console] = threading.Timer(usual_s, restore)
    timer.daemon = True
    timer.start()


def await_marker(console: Console, files: Files, deadline_s: float, timeout_s: float) -> bool:
    """Wait until pgbouncer runs and has read the file; False at the deadline. ReloadError as ``held``."""
    while (now := held(console, timeout_s)) is None or now.marker != files.marker:
        if time.monotonic() >= deadline_s:
            return False
        with idle():
            time.sleep(_POLL_S)
    return True


def tell(console: Console, timeout_s: float) -> None:
    """RELOAD without verification. ReloadError as ``held``."""
    _asked(console, "RELOAD", timeout_s)


def _end_logins(console: Console, names: Sequence[str], settle_s: float, timeout_s: float) -> None:
    """Prevent logins to servers that have a connection already, until the next RELOAD, which reads the limit
    from the file again. Then wait until none of these databases has a login, for at most ``settle_s``.
    """
    deadline_s = time.monotonic() + settle_s
    _asked(console, "SET max_db_connections = 1", timeout_s)
    while any(map(logins(_asked(console, "SHOW POOLS", timeout_s)).get, names)):
        if time.monotonic() >= deadline_s:
            return
        with idle():
            time.sleep(_POLL_S)


def logins(table: str) -> dict[str, int]:
    """From ``SHOW POOLS`` with its head: how many server connections of each database are logging in."""
    found: dict[str, int] = {}
    for row in differences.rows(table):
        found[row["database"]] = found.get(row["database"], 0) + int(row["sv_login"])
    return found
