"""Logs in to PostgreSQL with pg8000, and has the queries that tell what a login can do."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Sequence
from typing import Any

from . import answers, host
from .answers import CANNOT_BE_TRIED, FAILS, NOBODY, Answer, Question

STATE = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only') = 'on'"
# PostgreSQL's own objects have lower numbers.
_ANY_TABLE = "EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v') AND {})"
# A user without a right to write may have been granted a function that writes with the rights of its owner.
_WRITING_FUNCTION = """EXISTS (SELECT FROM pg_proc WHERE oid >= 16384 AND prosecdef AND provolatile = 'v'
    AND has_function_privilege(oid, 'EXECUTE') AND NOT has_function_privilege('public', oid, 'EXECUTE'))"""
RIGHTS = "SELECT {}, {}, {}, {}, {}, {} AND NOT {}".format(
    _ANY_TABLE.format("pg_table_is_visible(oid) AND has_any_column_privilege(oid, 'SELECT')"),
    _ANY_TABLE.format("has_any_column_privilege(oid, 'INSERT')"),
    _ANY_TABLE.format("has_any_column_privilege(oid, 'UPDATE')"),
    _ANY_TABLE.format("has_table_privilege(oid, 'DELETE')"),
    _ANY_TABLE.format("pg_table_is_visible(oid) AND has_any_column_privilege(oid, 'INSERT')"),
    _ANY_TABLE.format("has_any_column_privilege(oid, 'SELECT')"),
    _WRITING_FUNCTION,
)
# A partition is used through its parent, and the sequence of an identity column needs no right.
OBJECTS = f"""SELECT concat(
    CASE WHEN pg_has_role(relowner, 'USAGE') THEN 'o' END,
    CASE WHEN NOT has_schema_privilege(relnamespace, 'USAGE') THEN ''
    WHEN relkind = 'S' THEN CASE WHEN has_sequence_privilege(id, 'USAGE, UPDATE') THEN 'U' END
    ELSE concat(
        CASE WHEN has_any_column_privilege(id, 'SELECT') THEN 'r' END,
        CASE WHEN relkind <> 'm' AND has_any_column_privilege(id, 'INSERT') THEN 'a' END,
        CASE WHEN relkind <> 'm' AND has_any_column_privilege(id, 'UPDATE') THEN 'w' END,
        CASE WHEN relkind <> 'm' AND has_table_privilege(id, 'DELETE') THEN 'd' END
    ) END, ':', relnamespace::regnamespace, '.', relname)
FROM (
    SELECT oid AS id, relowner, relnamespace, relkind, relname FROM pg_class c
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'
    AND NOT relispartition AND NOT EXISTS (
        SELECT FROM pg_depend
        WHERE relkind = 'S' AND classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'i')
    ORDER BY oid LIMIT {answers.MOST_OBJECTS + 1}) objects"""
WRONG_OPTIONS = "the server refuses what the option 'options' sets"
_CAUSES = {
    "28P01": answers.WRONG_LOGIN,
    "28000": answers.NOT_FROM_HERE,
    "3D000": answers.NO_DATABASE,
    "42501": answers.NO_ACCESS,
    **dict.fromkeys(("22023", "42601", "42704"), WRONG_OPTIONS),
}


def logged_in(question: Question, is_read_only: bool, rights: Sequence[bool]) -> Answer:
    """Return the answer for the row of ``RIGHTS``. Other servers of this protocol may give no row."""
    reads, inserts, updates, deletes, inserts_into_visible, may_be_reader = rights or (True,) * 6
    # An application may only append, and need not read. But few work with no table, or write nothing.
    minor = [answers.NO_DELETE, answers.NO_TABLE] if inserts_into_visible else [answers.NO_DELETE]
    if inserts or updates or "role" in question.settings:
        minor += answers.NO_WRITES
    lacks = {
        answers.READ_ONLY: is_read_only,
        answers.NO_TABLE: not reads,
        answers.NO_INSERT: not inserts,
        answers.NO_UPDATE: not updates,
        answers.NO_DELETE: not deletes,
    }
    needs_writes = question.settings.get("role", "primary") in ("primary", "read-write")
    answer = answers.logged_in(lacks if needs_writes else {answers.NO_TABLE: not reads}, minor)
    return answers.tolerating(answer, lacks, is_reader=may_be_reader and not (inserts or updates or deletes))


def ask(question: Question) -> Answer:
    """Log in at one address, and ask for the server's role and for the user's rights."""
    from pg8000.exceptions import DatabaseError, InterfaceError
    from pg8000.native import Connection

    settings, ((name, port),) = question.settings, question.places
    place: dict[str, Any] = {"host": name, "port": port} if port else {"unix_sock": name}
    tls: ssl.SSLContext | Answer | bool | None = None  # With None, pg8000 uses TLS if the server offers it.
    if not port or settings["tls"] == "disable":
        tls = False
    elif question.needs_tls or (
        question.login and (settings["tls"] != "prefer" or "certificate" in settings)
    ):
        tls = host.tls_context(question)
    if isinstance(tls, Answer):
        return tls
    given, rights, objects = question.login or {"user": NOBODY}, (), None
    try:
        with Connection(
            given["user"],
            password=given.get("password", ""),
            database=given.get("database"),
            ssl_context=tls,
            timeout=question.timeout_s,
            application_name=NOBODY,
            startup_params={"options": given["options"]} if "options" in given else None,
            **place,
        ) as connection:
            ((is_standby, is_read_only),) = connection.run(STATE)
            with contextlib.suppress(DatabaseError):
                (rights,) = connection.run(RIGHTS)
                objects = [row[0] for row in connection.run(OBJECTS)]
    except DatabaseError as error:
        return _refusal(str(error.args[0].get("C", ""))[:5], question)
    except Exception as error:
        # scramp refuses passwords that libpq takes as they are.
        is_of_scram = type(error).__module__.startswith("scramp")
        if is_of_scram or (isinstance(error, InterfaceError) and "Authentication method" in str(error)):
            return answers.NO_METHOD
        if isinstance(error, InterfaceError) and "refuses SSL" in str(error) and question.needs_tls:
            return Answer(FAILS, answers.NO_TLS)
        raise
    fits = {"read-write": not is_read_only, "read-only": is_read_only, "primary": not is_standby}
    if not {**fits, "standby": is_standby}.get(settings.get("role", ""), True):
        return Answer(FAILS, answers.WRONG_ROLE)
    answer = answers.with_rights(
        logged_in(question, is_read_only, rights), objects, is_read_only=is_read_only
    )
    return answer if question.login else answers.ANSWERS


def _refusal(code: str, question: Question) -> Answer:
    """Return the answer for the server's SQLSTATE."""
    if question.login is None:
        return answers.ANSWERS
    is_by_rule = code == "28000"  # pg_hba.conf may admit another user of the host, or another use of TLS.
    if is_by_rule and question.addresses[0].startswith("/") and not question.is_as_application:
        return Answer(CANNOT_BE_TRIED, answers.NOT_FROM_HERE)
    # Classes 53 and 57: the server is full, starts or stops. That is not held against the user.
    is_rejected = not code.startswith(("53", "57"))
    cause = _CAUSES.get(code, f"the server answers with error {code}")
    return Answer(FAILS, cause, is_rejected, is_of_client=is_by_rule and question.settings["tls"] == "prefer")
