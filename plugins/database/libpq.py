"""Sends commands to pgbouncer's console through libpq, the library of psql.

A pass has about ten commands before its reload. Starting psql and logging in for each would delay a failover
by a second, so the commands share a connection. It lasts only some seconds, because a pgbouncer that shuts
down may wait for its clients.
"""

from __future__ import annotations

import ctypes
import select
import threading
import time
from ctypes import c_char_p, c_int, c_void_p
from functools import cache

from etcd_agent import commands, idle

_LIFETIME_S = 3.0
_CONNECTION_OK = 0
_COMMAND_OK, _TUPLES_OK = 1, 2
_SIGNATURES = {
    "PQconnectdbParams": (c_void_p, [c_void_p, c_void_p, c_int]),
    "PQstatus": (c_int, [c_void_p]),
    "PQsocket": (c_int, [c_void_p]),
    "PQfinish": (None, [c_void_p]),
    "PQsendQuery": (c_int, [c_void_p, c_char_p]),
    "PQconsumeInput": (c_int, [c_void_p]),
    "PQisBusy": (c_int, [c_void_p]),
    "PQgetResult": (c_void_p, [c_void_p]),
    "PQresultStatus": (c_int, [c_void_p]),
    "PQntuples": (c_int, [c_void_p]),
    "PQnfields": (c_int, [c_void_p]),
    "PQfname": (c_char_p, [c_void_p, c_int]),
    "PQgetvalue": (c_char_p, [c_void_p, c_int, c_int]),
    "PQclear": (None, [c_void_p]),
}
_TIMED_OUT = commands.Result(1, "", timed_out=True)


@cache
def session(conninfo: str, passfile: str) -> Session | None:
    """Return the session with this console; None if the host has no libpq."""
    try:
        library = ctypes.CDLL("libpq.so.5")
        for name, (result, arguments) in _SIGNATURES.items():
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
    except (OSError, AttributeError):
        return None
    return Session(library, conninfo, passfile)


class Session:
    """A connection that is opened when a command needs it. Safe from any thread."""

    def __init__(self, library: ctypes.CDLL, conninfo: str, passfile: str) -> None:
        self._library = library
        self._conninfo = conninfo
        self._passfile = passfile
        self._lock = threading.RLock()
        self._connection: int | None = None
        self._expiry: threading.Timer | None = None

    def run(self, sql: str, timeout_s: float) -> commands.Result | None:
        """Return the table as psql prints it; None after an error, which psql is then to report."""
        deadline_s = time.monotonic() + timeout_s
        with idle(), self._lock:
            is_connected = self._connection is not None or self._connect(timeout_s)
            table = self._ask(sql, deadline_s) if is_connected else None
            if table is not None:
                return commands.Result(0, table)
            self.close()
            return _TIMED_OUT if time.monotonic() >= deadline_s else None

    def close(self) -> None:
        """End the connection, so that the next command logs in again."""
        with self._lock:
            if self._expiry is not None:
                self._expiry.cancel()
            self._library.PQfinish(self._connection)  # It accepts NULL.
            self._connection = None

    def _connect(self, timeout_s: float) -> bool:
        # libpq expands dbname, whose settings replace those before it.
        settings = {
            "passfile": self._passfile,
            "connect_timeout": str(max(2, int(timeout_s) + 1)),
            "dbname": self._conninfo,
        }
        array = c_char_p * (len(settings) + 1)
        names, values = (array(*map(str.encode, texts)) for texts in (settings.keys(), settings.values()))
        self._connection = self._library.PQconnectdbParams(names, values, 1)
        self._expiry = threading.Timer(_LIFETIME_S, self.close)
        self._expiry.daemon = True
        self._expiry.start()
        return bool(self._library.PQstatus(self._connection) == _CONNECTION_OK)

    def _ask(self, sql: str, deadline_s: float) -> str | None:
        if not self._library.PQsendQuery(self._connection, sql.encode()):
            return None
        table = ""
        while self._await_result(deadline_s):
            result = self._library.PQgetResult(self._connection)
            if result is None:
                return table
            try:
                if self._library.PQresultStatus(result) not in (_COMMAND_OK, _TUPLES_OK):
                    return None
                table += self._table(result)
            finally:
                self._library.PQclear(result)
        return None

    def _await_result(self, deadline_s: float) -> bool:
        """Wait until PQgetResult would not block; False at the deadline, or if the connection has ended."""
        while self._library.PQisBusy(self._connection):
            poll = select.poll()
            poll.register(self._library.PQsocket(self._connection), select.POLLIN)
            rest_ms = 1000 * (deadline_s - time.monotonic())
            if rest_ms <= 0 or not poll.poll(rest_ms) or not self._library.PQconsumeInput(self._connection):
                return False
        return True

    def _table(self, result: int) -> str:
        """Return the head and the rows of a result, with tabs between the columns."""
        library = self._library
        columns = range(library.PQnfields(result))
        rows = [[library.PQfname(result, column) for column in columns]]
        for row in range(library.PQntuples(result)):
            rows.append([library.PQgetvalue(result, row, column) for column in columns])
        return b"".join(b"\t".join(cells) + b"\n" for cells in rows).decode(errors="replace")
