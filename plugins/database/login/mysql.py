"""Logs in to MySQL or MariaDB with PyMySQL, and has their errors and the queries for a login's rights."""

from __future__ import annotations

import hashlib
import re
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

from . import answers, host
from .answers import ACCOUNT, CANNOT_BE_TRIED, FAILS, HOST, Answer, Question

CLIENT_ERRORS = range(2000, 3000)
TLS_ERROR, NO_PLUGIN, PLUGIN_ERROR = 2026, 2059, 2061
_DENIED, _DENIED_BY_SOCKET = 1045, 1698
_UNLOCK = "run `ALTER USER NAME ACCOUNT UNLOCK`"
_BY_FAILURES = "the account is locked after failed logins; stop the programs that send an old password"
_LOCKS = {
    **dict.fromkeys((3118, 4151), f"the account is locked; {_UNLOCK}"),
    3955: f"{_BY_FAILURES}, {_UNLOCK}",
    4150: f"{_BY_FAILURES}, run `FLUSH PRIVILEGES`",  # MariaDB's max_password_errors
}
_OFFERS_TLS = 1 << 11
_FULL = (1040, 1203, 1226)
_CAUSES = {
    _DENIED: answers.WRONG_LOGIN, _DENIED_BY_SOCKET: answers.WRONG_LOGIN, 1049: answers.NO_DATABASE,
    1044: answers.NO_ACCESS, 1130: answers.NOT_FROM_HERE, 1129: "the server has blocked this host",
    3159: "the server requires TLS", **_LOCKS,
    **dict.fromkeys((1820, 1862), "the password has expired"),
}  # fmt: skip
# Unlike the tables of privileges, this column has the rights that come from roles.
_ANY_COLUMN = (
    "SELECT EXISTS (SELECT 1 FROM information_schema.columns "
    "WHERE table_schema = DATABASE() AND privileges LIKE '%{}%')"
)
_HAS_TABLE = "SELECT EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE())"
_TABLES = (
    "SELECT CONCAT(IF(MAX(privileges LIKE '%select%'), 'r', ''), "
    "IF(MAX(privileges LIKE '%insert%'), 'a', ''), "
    "IF(MAX(privileges LIKE '%update%'), 'w', ''), ':', table_name) FROM information_schema.columns "
    "WHERE table_schema = DATABASE() GROUP BY table_name "
    f"ORDER BY table_name LIMIT {answers.MOST_OBJECTS + 1}"
)
_GRANT = re.compile(r'GRANT (.+?) ON (?:\*|[`"](.+?)[`"])\.(?:\*|[`"](.+?)[`"]) TO ')
_LETTERS = {"ALL PRIVILEGES": "do", "DELETE": "d", "CREATE": "o", "ALTER": "o", "DROP": "o"}
_WILDCARDS = {"%": "*", "_": "?"}
_VALUE = r"(?:[\w.+-]+|'[^'\\]*'|\"[^\"\\]*\")"
_SETTING = rf"(?:NAMES {_VALUE}(?: COLLATE {_VALUE})?|(?:SESSION |@)?(?!password\b)\w+ *= *{_VALUE})"
_ONLY_FOR_SESSION = re.compile(rf"SET {_SETTING}(?: *, *{_SETTING})*;?", re.IGNORECASE)
Query = Callable[[str], Sequence[str] | None]
"""Gives the first column of a statement's rows, or None after an error."""


def logged_in(question: Question, query: Query) -> Answer:
    """Ask for the server's role and for the user's rights. A proxy may know neither."""
    if query("SELECT 1") is None:
        return Answer(FAILS, "the server refuses a query, as it does if the password has expired", True)
    command = (question.login or {}).get("init_command", "")
    is_harmless = _ONLY_FOR_SESSION.fullmatch(command)
    if is_harmless and query(command) is None:
        return Answer(FAILS, "the server refuses the option 'init-command'", True)
    lacks = [query(_ANY_COLUMN.format(right)) == ["0"] for right in ("select", "insert", "update")]
    grants = query("SHOW GRANTS")
    lacks.append(grants is not None and not re.search(r"\b(?:DELETE|ALL PRIVILEGES)\b", " ".join(grants)))
    is_read_only = query("SELECT @@global.read_only") not in (None, ["0"], ["OFF"])
    doubts = dict(zip((answers.NO_TABLE, *answers.NO_WRITES), lacks, strict=True))
    sees_nothing = doubts[answers.NO_TABLE] and query(_HAS_TABLE) == ["0"]
    minor = (answers.NO_DELETE,) if sees_nothing else tuple(doubts)
    doubts = {answers.READ_ONLY: is_read_only, **doubts}
    # A procedure writes with the rights of its definer.
    is_reader = lacks == [False, True, True, True] and not re.search(r"\bEXECUTE\b", " ".join(grants or ()))
    answer = answers.tolerating(answers.logged_in(doubts, minor), doubts, is_reader=is_reader)
    database, tables = (question.login or {}).get("database", ""), query(_TABLES)
    rows = grants and tables and _with_grants(tables, grants, database)
    answer = answers.with_rights(answer, rows, is_read_only=is_read_only)
    if command and not is_harmless:
        return answer._replace(cause="the option 'init-command' was not tried, because it may change data")
    return answer


def _with_grants(rows: Sequence[str], grants: Sequence[str], database: str) -> list[str]:
    """Add to the rows of ``_TABLES`` what no column shows: DELETE, and the rights of an owner."""
    letters: dict[str | None, str] = {}
    for grant in filter(None, map(_GRANT.match, grants)):
        privileges, schema, table = grant.groups()
        pattern = re.sub(r"\\?.", lambda part: _WILDCARDS.get(part[0], part[0][-1]), schema or "%")
        if fnmatchcase(database.lower(), pattern.lower()):
            added = "".join(_LETTERS.get(each, "") for each in privileges.split(", "))
            letters[table] = "".join(sorted({*letters.get(table, ""), *added}))
    return [letters.get(None, "") + letters.get(row.partition(":")[2], "") + row for row in rows]


def refusal(code: int, question: Question) -> Answer:
    """Return the answer for an error of the server."""
    if question.login is None:
        return answers.ANSWERS
    is_local = question.addresses[0].startswith(("/", "localhost:"))
    is_denied = code in (_DENIED, _DENIED_BY_SOCKET)
    if is_denied and is_local and "password" not in question.login and not question.is_as_application:
        return Answer(CANNOT_BE_TRIED, "the server may ask which user of the host connects", True)
    cause = _CAUSES.get(code, f"the server answers with error {code}")
    return Answer(
        FAILS, cause, code not in _FULL, counts_against=ACCOUNT if is_denied else "", is_locked=code in _LOCKS
    )


def broken_off(answer: Answer, question: Question) -> Answer:
    """Return the answer for a login that has ended after the server's greeting, and before its verdict."""
    if answer == answers.silence(question):  # A server may delay its answer to a wrong password.
        return answer._replace(counts_against=ACCOUNT)
    return answer._replace(is_rejected=True, counts_against=HOST)


class _NoSignature:
    """Ends a handshake of ed25519 in good order. MariaDB may ask an unknown user for that method."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def authenticate(self, _: object) -> Any:
        self._connection.write_packet(bytes(64))
        return self._connection._read_packet()


def _marks(connection: Any) -> tuple[str, ...]:
    """Return digests of the server's version and certificate. MySQL Router shows its own."""
    version = re.match(r"(?:5\.5\.5-)?([\d.]+)", connection.server_version)
    channel = connection._sock
    certificate = b""
    if isinstance(channel, ssl.SSLSocket):
        with suppress(OSError, ValueError):  # The server may have hung up.
            certificate = channel.getpeercert(binary_form=True) or b""
    if "router" in connection.server_version or b"MySQL_Router" in certificate:
        return ()
    shown = (version[1].encode() if version else b"", certificate)
    return tuple(hashlib.sha256(each).hexdigest()[:12] if each else "" for each in shown)


def ask(question: Question) -> Answer:
    """Log in at one address."""
    import pymysql

    settings, ((name, port),) = question.settings, question.places
    options: dict[str, Any] = {"host": name, "port": port} if port else {"unix_socket": name}
    if settings["tls"] == "disable" or not port:
        options["ssl_disabled"] = True
    elif question.login and (settings["tls"] != "prefer" or "certificate" in settings):
        options["ssl"] = context = host.tls_context(question)
        if isinstance(context, Answer):
            return context
    given = question.login or {"user": answers.NOBODY}
    options |= dict.fromkeys(("connect_timeout", "read_timeout", "write_timeout"), question.timeout_s)
    connection = pymysql.connect(
        user=given["user"],
        password=given.get("password", "").encode(),
        database=given.get("database"),
        auth_plugin_map={} if question.login else {"client_ed25519": _NoSignature},
        defer_connect=True,
        **options,
    )

    def query(statement: str) -> list[str] | None:
        try:
            cursor = connection.cursor()
            cursor.execute(statement)
        except pymysql.MySQLError:
            return None
        return [str(row[0]) for row in cursor.fetchall()]

    marks: tuple[str, ...] = ()
    driver: Any = connection
    write_packet = driver.write_packet

    def note_marks_and_write(payload: bytes) -> None:
        nonlocal marks
        marks = _marks(connection)
        write_packet(payload)

    if question.login is None:  # The driver closes its socket before it reports a refusal.
        driver.write_packet = note_marks_and_write
    try:
        connection.connect()
    except Exception as error:  # A server of another protocol can make the driver raise anything.
        code = error.args[0] if isinstance(error, pymysql.MySQLError) and error.args else None
        if isinstance(code, int) and code not in CLIENT_ERRORS:
            if (
                question.needs_tls
                and not getattr(connection, "server_capabilities", _OFFERS_TLS) & _OFFERS_TLS
            ):
                return Answer(FAILS, answers.NO_TLS)
            return refusal(code, question)._replace(server_marks=marks)
        answer = answers.failure_of(error, question)
        if code in (NO_PLUGIN, PLUGIN_ERROR) or isinstance(error, RuntimeError):
            answer = answers.NO_METHOD
        elif code == TLS_ERROR:
            answer = Answer(FAILS, answers.NO_TLS, is_of_client=settings["tls"] == "prefer")
        return broken_off(answer, question) if hasattr(connection, "salt") else answer
    with connection:
        answer = (
            logged_in(question, query) if question.login else answers.ANSWERS._replace(server_marks=marks)
        )
    if name == "localhost" and "localhost_is_socket" in settings and not answer.cause:
        return answer._replace(
            cause="localhost was tried by TCP, but the application takes its default socket"
        )
    return answer
