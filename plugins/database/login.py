"""A program that logs in to databases and runs a trivial query. ``probe.py`` starts it; nothing imports it.

So the drivers never stay in the agent's memory. Its input is JSON with ``path``, ``timeout_s`` and
``targets``. Its last line is JSON: result, address, cause, ``is_rejected`` and doubts for each target. A
cause never quotes a server or a driver, whose messages repeat parts of the login.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket
import ssl
import stat
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

WORKS, FAILS, CANNOT_BE_TRIED = "works", "fails", "cannot be tried"
_NOBODY = "etcd-py-agent-probe"
"""The user of a test without a login: MySQL blocks a host that leaves many handshakes unfinished."""
_MOST_THREADS = 8
_WRONG_LOGIN = "the user or the password is wrong"
_NO_DATABASE = "the database does not exist"
_NO_ACCESS = "the user may not use the database"
_NOT_FROM_HERE = "the server does not admit this user from this host"
_READ_ONLY = "the server takes no writes"
_NO_TABLE = "the user sees no table in it"
_NO_WRITABLE_TABLE = "the user may write no table in it"
_ONLY_FOR_ROOT = "only root can read a file of its TLS settings"
# PostgreSQL's own objects have lower numbers.
_ANY_TABLE = "EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v') AND {})"
_POSTGRESQL_TABLES = "SELECT {}, {}".format(
    _ANY_TABLE.format("pg_table_is_visible(oid) AND has_table_privilege(oid, 'SELECT, INSERT')"),
    _ANY_TABLE.format("has_table_privilege(oid, 'INSERT, UPDATE')"),
)
_MYSQL_STATE = (
    "SELECT @@global.read_only, "
    "EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE())"
)
_POSTGRESQL_CAUSES = {
    "28P01": _WRONG_LOGIN,
    "28000": _NOT_FROM_HERE,
    "3D000": _NO_DATABASE,
    "42501": _NO_ACCESS,
    **dict.fromkeys(("22023", "42601", "42704"), "the server refuses what the option 'options' sets"),
}
_MYSQL_CAUSES = {
    1045: _WRONG_LOGIN, 1698: _WRONG_LOGIN, 1049: _NO_DATABASE, 1044: _NO_ACCESS, 1130: _NOT_FROM_HERE,
    2026: "the server does not offer TLS",
}  # fmt: skip
_MYSQL_CLIENT_ERRORS = range(2000, 3000)
_MYSQL_NO_PLUGIN = 2059
_MYSQL_TOO_MANY = 1040

Text = Mapping[str, str]


class Answer(NamedTuple):
    """The result of one address."""

    result: str
    cause: str = ""
    is_rejected: bool = False
    doubts: tuple[str, ...] = ()


_ANSWERS = Answer(CANNOT_BE_TRIED, "it answers, but no login was tried")


def main() -> None:
    """Try all targets of the request at the same time."""
    request = json.load(sys.stdin)
    sys.path[:] = request["path"]
    with ThreadPoolExecutor(_MOST_THREADS) as pool:
        answers = list(pool.map(lambda target: _try_target(target, request["timeout_s"]), request["targets"]))
    print("\n" + json.dumps(answers))


def _try_target(target: Mapping[str, Any], timeout_s: float) -> tuple[str, str, str, bool, tuple[str, ...]]:
    """Try the addresses in order, as libpq does: until one works, or has rejected the login."""
    failed: dict[str, Answer] = {}
    for address in target["addresses"]:
        answer = _try_address(address, target["settings"], target["login"], timeout_s)
        if answer.result == CANNOT_BE_TRIED or answer.is_rejected:
            return answer.result, address, answer.cause, answer.is_rejected, answer.doubts
        if answer.result == WORKS:
            # A standby among several hosts is as intended.
            dead = {name: each for name, each in failed.items() if each is not _WRONG_ROLE}
            return WORKS, ", ".join(dead), _causes(dead), False, answer.doubts
        failed[address] = answer
    return FAILS, ", ".join(failed), _causes(failed), False, ()


def _causes(answers: Mapping[str, Answer]) -> str:
    """Return each different cause once."""
    return ", ".join(dict.fromkeys(answer.cause for answer in answers.values()))


def _try_address(address: str, settings: Text, login: Text | None, timeout_s: float) -> Answer:
    """Connect to ``HOST:PORT`` or a socket's path, and let the engine's driver go on."""
    driver = {"postgresql": _postgresql, "mysql": _mysql, "redis": _redis}[settings["engine"]]
    try:
        return driver(address, settings, login, timeout_s)
    except _LocalFileError as error:
        return error.answer
    except ImportError as error:
        return Answer(CANNOT_BE_TRIED, f"the module {error.name} is missing")
    except Exception as error:  # A server of another protocol can make a driver raise anything.
        return _failure_of(error, settings, timeout_s)


def _failure_of(error: BaseException, settings: Text, timeout_s: float) -> Answer:
    """Return the answer for an error that is no message of the server, by the first error of its chain."""
    while (earlier := error.__cause__ or error.__context__) and not isinstance(error, OSError):
        error = earlier
    # MySQL counts a handshake that the client has broken off.
    is_counted = settings["engine"] == "mysql"
    if isinstance(error, ssl.SSLCertVerificationError):
        # Without a CA in the keys, the application may have its own.
        result = FAILS if "ca" in settings or "ca_folder" in settings else CANNOT_BE_TRIED
        cause = "the server's certificate is not trusted, or is for another name"
        return Answer(result, cause, is_counted, doubts=(cause,))
    if isinstance(error, ssl.SSLError):
        return Answer(FAILS, "the handshake of TLS has failed", is_counted)
    if isinstance(error, TimeoutError):
        return Answer(FAILS, f"no answer in {timeout_s:g} s")
    if isinstance(error, socket.gaierror):
        return Answer(FAILS, "the name does not resolve")
    if isinstance(error, OSError) and error.errno:
        result = CANNOT_BE_TRIED if error.errno in (errno.EACCES, errno.EPERM) else FAILS
        return Answer(result, os.strerror(error.errno).lower())
    return Answer(FAILS, "it does not answer as this kind of database, or lacks the required TLS")


class _LocalFileError(Exception):
    """A file of TLS cannot be used."""

    def __init__(self, error: OSError) -> None:
        is_missing = isinstance(error, FileNotFoundError)
        self.answer = (
            Answer(FAILS, "a file of its TLS settings does not exist")
            if is_missing
            else Answer(CANNOT_BE_TRIED, "the agent cannot read a file of its TLS settings")
        )


def _tls_context(settings: Text, login: Text) -> ssl.SSLContext:
    """Return the context for the setting ``tls``, which has the names of libpq's modes."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = settings["tls"] == "verify-full"
    try:
        if not settings["tls"].startswith("verify"):
            context.verify_mode = ssl.CERT_NONE
        elif settings.get("ca", "system") != "system" or "ca_folder" in settings:
            context.load_verify_locations(settings.get("ca"), settings.get("ca_folder"))
        else:
            context.load_default_certs()
        if "certificate" in settings:
            context.load_cert_chain(
                settings["certificate"], settings.get("key"), login.get("key_password", "")
            )
    except OSError as error:
        raise _LocalFileError(error) from None
    return context


def _split(address: str) -> tuple[str, int]:
    """Return host and port."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


_WRONG_ROLE = Answer(FAILS, "the server's role does not fit target_session_attrs")


def _postgresql(address: str, settings: Text, login: Text | None, timeout_s: float) -> Answer:
    """Log in to PostgreSQL, and ask for the server's role and for the user's tables."""
    from pg8000.exceptions import DatabaseError
    from pg8000.native import Connection

    is_socket = address.startswith("/")
    place: dict[str, Any] = {"unix_sock": address}
    if not is_socket:
        place = dict(zip(("host", "port"), _split(address), strict=True))
    tls: ssl.SSLContext | bool | None = None  # With None, pg8000 uses TLS if the server offers it.
    if is_socket or settings["tls"] == "disable":
        tls = False
    elif login and (settings["tls"] != "prefer" or "certificate" in settings):
        tls = _tls_context(settings, login)
    given = login or {"user": _NOBODY}
    try:
        with Connection(
            given["user"],
            password=given.get("password", ""),
            database=given.get("database"),
            ssl_context=tls,
            timeout=timeout_s,
            application_name=_NOBODY,
            startup_params={"options": given["options"]} if "options" in given else None,
            **place,
        ) as connection:
            query = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only') = 'on'"
            ((is_standby, is_read_only),) = connection.run(query)
            can_read = can_write = True
            with contextlib.suppress(DatabaseError):  # Other servers of this protocol may lack the catalog.
                ((can_read, can_write),) = connection.run(_POSTGRESQL_TABLES)
    except DatabaseError as error:
        code = str(error.args[0].get("C", ""))[:5]
        if login is None:
            return _ANSWERS
        if code == "28000" and is_socket:  # The method peer admits only the application's own account.
            return Answer(CANNOT_BE_TRIED, _NOT_FROM_HERE)
        # Classes 53 and 57: the server is full, starts or stops. That is not held against the user.
        is_rejected = not code.startswith(("53", "57"))
        return Answer(
            FAILS, _POSTGRESQL_CAUSES.get(code, f"the server answers with error {code}"), is_rejected
        )
    fits = {"read-write": not is_read_only, "read-only": is_read_only, "primary": not is_standby}
    if not {**fits, "standby": is_standby}.get(settings.get("role", ""), True):
        return _WRONG_ROLE
    must_write = "role" not in settings
    doubts = {
        _READ_ONLY: must_write and is_read_only,
        _NO_TABLE: not can_read,
        _NO_WRITABLE_TABLE: must_write and not can_write,
    }
    return _logged_in(settings, login, doubts)


def _logged_in(settings: Text, login: Text | None, doubts: Mapping[str, bool]) -> Answer:
    """Return the answer after a query has worked, with those of the doubts that hold."""
    if login is None:
        return _ANSWERS
    files = (settings[name] for name in ("ca", "certificate", "key") if name in settings)
    doubts = {**doubts, _ONLY_FOR_ROOT: any(map(_is_only_for_root, files))}
    return Answer(WORKS, doubts=tuple(doubt for doubt, holds in doubts.items() if holds))


def _is_only_for_root(path: str) -> bool:
    """Whether a file's owner, group and mode keep an application out that has a user of its own."""
    try:
        status = os.stat(path)
    except OSError:  # The login did not need it.
        return False
    is_for_a_group = status.st_gid != 0 and status.st_mode & stat.S_IRGRP
    return status.st_uid == 0 and not is_for_a_group and not status.st_mode & stat.S_IROTH


def _mysql(address: str, settings: Text, login: Text | None, timeout_s: float) -> Answer:
    """Log in to MySQL or MariaDB, and ask for the server's role and for the user's tables."""
    import pymysql

    place: dict[str, Any] = {"unix_socket": address}
    if not address.startswith("/"):
        place = dict(zip(("host", "port"), _split(address), strict=True))
    if login is None or settings["tls"] == "disable" or address.startswith("/"):
        place["ssl_disabled"] = True
    elif settings["tls"] != "prefer" or "certificate" in settings:
        place["ssl"] = _tls_context(settings, login)
    given = login or {"user": _NOBODY}
    try:
        with pymysql.connect(
            user=given["user"],
            password=given.get("password", "").encode(),
            database=given.get("database"),
            connect_timeout=timeout_s,
            read_timeout=timeout_s,
            write_timeout=timeout_s,
            **place,
        ) as connection:
            cursor, read_only, has_table = connection.cursor(), 0, True
            cursor.execute("SELECT 1")
            with contextlib.suppress(pymysql.MySQLError):  # A proxy may not know the variable.
                cursor.execute(_MYSQL_STATE)
                read_only, has_table = cursor.fetchone()
    except pymysql.MySQLError as error:
        code = error.args[0] if error.args else None
        if code == _MYSQL_NO_PLUGIN:
            return Answer(CANNOT_BE_TRIED, "the agent lacks the server's method of authentication")
        if not isinstance(code, int) or (code in _MYSQL_CLIENT_ERRORS and code not in _MYSQL_CAUSES):
            raise
        if login is None:
            return _ANSWERS
        cause = _MYSQL_CAUSES.get(code, f"the server answers with error {code}")
        return Answer(FAILS, cause, is_rejected=code != _MYSQL_TOO_MANY)
    return _logged_in(settings, login, {_READ_ONLY: read_only not in (0, "OFF"), _NO_TABLE: not has_table})


def _redis(address: str, settings: Text, login: Text | None, timeout_s: float) -> Answer:
    """Log in to Redis, select the database, send PING, and ask for the server's role."""
    import redis
    from redis import exceptions

    given = login or {}
    arguments: dict[str, Any] = {
        "username": given.get("user"),
        "password": given.get("password"),
        "db": int(given.get("database", 0)),
        "socket_timeout": timeout_s,
        "socket_connect_timeout": timeout_s,
        "protocol": 2,  # Servers before 6.0 have no other.
    }
    kinds: Any = redis  # Its classes of connections lack annotations.
    if address.startswith("/"):
        connection = kinds.UnixDomainSocketConnection(address, **arguments)
    elif settings["tls"] == "disable":
        connection = kinds.Connection(*_split(address), **arguments)
    else:
        _tls_context(settings, given)  # It reports the files that cannot be used.
        host, port = _split(address)
        connection = kinds.SSLConnection(
            host=host,
            port=port,
            ssl_cert_reqs="required" if settings["tls"].startswith("verify") else "none",
            ssl_check_hostname=settings["tls"] == "verify-full",
            ssl_ca_certs=settings.get("ca"),
            ssl_ca_path=settings.get("ca_folder"),
            ssl_certfile=settings.get("certificate"),
            ssl_keyfile=settings.get("key"),
            ssl_password=given.get("key_password", ""),
            **arguments,
        )
    try:
        connection.send_command("PING")
        connection.read_response()
        is_replica = False
        with contextlib.suppress(exceptions.RedisError):  # The user or a proxy may lack the command.
            connection.send_command("ROLE")
            is_replica = connection.read_response()[0] == b"slave"
    except exceptions.NoPermissionError:  # The login has worked, and the user may do little.
        return Answer(WORKS) if login else _ANSWERS
    except exceptions.AuthenticationError:
        return Answer(FAILS, _WRONG_LOGIN, is_rejected=True) if login else _ANSWERS
    except exceptions.BusyLoadingError:
        return Answer(FAILS, "the server is still loading its data")
    except exceptions.ResponseError:
        return Answer(FAILS, "the server refuses the login or the database", True) if login else _ANSWERS
    finally:
        connection.disconnect()
    return _logged_in(settings, login, {_READ_ONLY: is_replica})


if __name__ == "__main__":
    main()
