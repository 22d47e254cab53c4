"""Lets the host's libpq log in, with all hosts and options at once, as an application does."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import json
import math
import os
import queue
import re
import socket
import threading
from ctypes import c_char_p, c_int, c_void_p
from functools import cache

from . import answers, host, postgresql
from .answers import CANNOT_BE_TRIED, FAILS, WORKS, Answer, Question

_SIGNATURES = {
    "PQconnectdbParams": (c_void_p, [c_void_p, c_void_p, c_int]),
    "PQstatus": (c_int, [c_void_p]),
    "PQerrorMessage": (c_char_p, [c_void_p]),
    "PQhost": (c_char_p, [c_void_p]),
    "PQport": (c_char_p, [c_void_p]),
    "PQexec": (c_void_p, [c_void_p, c_char_p]),
    "PQnfields": (c_int, [c_void_p]),
    "PQntuples": (c_int, [c_void_p]),
    "PQgetvalue": (c_char_p, [c_void_p, c_int, c_int]),
    "PQclear": (None, [c_void_p]),
    "PQfinish": (None, [c_void_p]),
}
_SHORTEST_TIMEOUT_S = 2
_STEPS_OF_THE_LIMIT = 20
_NO_LOGIN = "the server refuses the login"
# libpq has no code for a failed connection. Its own messages are English here; a server's may not be.
_MESSAGES = {
    "(?:password|SASL) authentication failed": Answer(FAILS, answers.WRONG_LOGIN, True),
    "database .* does not exist|no such database": Answer(FAILS, answers.NO_DATABASE, True),
    "permission denied for database": Answer(FAILS, answers.NO_ACCESS, True),
    "pg_hba.conf": Answer(FAILS, answers.NOT_FROM_HERE, True),
    ":  .*(?:parameter|command-line)": Answer(FAILS, postgresql.WRONG_OPTIONS, True),
    "database system is|too many|connection slots": Answer(FAILS, "the server is full, starts or stops"),
    r"\w:  ": Answer(FAILS, _NO_LOGIN, True),
    "no password supplied": answers.doubtful("the server asks for a password, and the keys have none"),
    "invalid .*value": answers.doubtful("libpq refuses the value of an option"),
    "GSS|authentication method .* not supported": answers.NO_METHOD,
    "does not support SSL": Answer(FAILS, answers.NO_TLS),
    "read-only|hot standby|writable": Answer(FAILS, answers.WRONG_ROLE),
    "could not translate host name": Answer(FAILS, answers.NO_NAME),
    "closed the connection|invalid response|expected authentication": Answer(FAILS, answers.OTHER_PROTOCOL),
}
_OWN_STEPS = {
    "group or world access": "libpq refuses a client key that others can read",
    "private key|certificate file": "libpq cannot use a file of its TLS settings",
    "invalid connection option": "this version of libpq does not know an option",
    "SSL": answers.NO_HANDSHAKE,
    "": "libpq does not connect with these options",
}


@cache
def load() -> ctypes.CDLL | None:
    return host.library("libpq.so.5", _SIGNATURES)


def ask(question: Question) -> Answer:
    """Log in, and ask for the server's role and for the user's rights."""
    parameters, limit_s = _parameters(question), question.timeout_s
    if re.fullmatch("[1-9][0-9]{0,8}", parameters.get("connect_timeout", "")):
        # Only with this option does libpq leave a silent host for the next.
        each_s = max(_SHORTEST_TIMEOUT_S, min(int(parameters["connect_timeout"]), math.ceil(limit_s)))
        parameters["connect_timeout"] = str(each_s)
        rounds = 2 if question.settings.get("role") == "prefer-standby" else 1
        limit_s += each_s * rounds * (len(question.addresses) - 1)
    found: queue.SimpleQueue[tuple[Answer, tuple[str, int] | None]] = queue.SimpleQueue()
    threading.Thread(target=lambda: found.put(_log_in(question, parameters)), daemon=True).start()
    # A pause of this process, as on a busy host, uses up only one step of the server's time.
    for _ in range(_STEPS_OF_THE_LIMIT):
        with contextlib.suppress(queue.Empty):
            answer, place = found.get(timeout=limit_s / _STEPS_OF_THE_LIMIT)
            break
    else:
        return answers.silence(question)._replace(is_of_client=len(question.addresses) > 1)
    if answer.result != WORKS or place is None or place not in question.places:
        return answer
    passed = zip(question.addresses, question.places[: question.places.index(place)], strict=False)
    dead = {address: cause for address, each in passed if each[1] and (cause := _why_dead(each, question))}
    return answer._replace(address=", ".join(dead), cause=", ".join(dict.fromkeys(dead.values())))


def _why_dead(place: tuple[str, int], question: Question) -> str:
    """Return why a host accepts no connection, or ""."""
    try:
        socket.create_connection(place, question.timeout_s).close()
    except OSError as error:
        return answers.failure_of(error, question).cause
    return ""


def _parameters(question: Question) -> dict[str, str]:
    login = question.login or {}
    places = [(name, str(port)) if port else name.rsplit("/.s.PGSQL.", 1) for name, port in question.places]
    return {
        "sslmode": question.settings["tls"],
        **json.loads(login.get("parameters", "{}")),
        "host": ",".join(name for name, _ in places),
        "port": ",".join(port for _, port in places),
        "user": login["user"],
        "password": login.get("password", ""),
        "dbname": login.get("database", ""),
        "application_name": answers.NOBODY,
    }


def _log_in(question: Question, parameters: dict[str, str]) -> tuple[Answer, tuple[str, int] | None]:
    """Return the answer, and the host and port that libpq has chosen. It may block for ever."""
    library, array = load(), c_char_p * (len(parameters) + 1)
    assert library is not None
    names, values = (array(*map(os.fsencode, texts)) for texts in (parameters, parameters.values()))
    connection = library.PQconnectdbParams(names, values, 0)

    def row(query: str) -> list[bool]:
        result = library.PQexec(connection, query.encode())
        cells = [library.PQgetvalue(result, 0, column) == b"t" for column in range(library.PQnfields(result))]
        library.PQclear(result)
        return cells

    def column(query: str) -> list[str] | None:
        result = library.PQexec(connection, query.encode())
        cells = [library.PQgetvalue(result, at, 0) for at in range(library.PQntuples(result))]
        has_failed = not library.PQnfields(result)
        library.PQclear(result)
        return None if has_failed else [cell.decode(errors="replace") for cell in cells]

    try:
        if library.PQstatus(connection) or not (state := row(postgresql.STATE)):
            return _failure(library.PQerrorMessage(connection).decode(errors="replace"), question), None
        place = library.PQhost(connection).decode(), int(library.PQport(connection))
        answer = postgresql.logged_in(question, state[1], row(postgresql.RIGHTS))
        return answers.with_rights(answer, column(postgresql.OBJECTS), is_read_only=state[1]), place
    finally:
        library.PQfinish(connection)


def _failure(message: str, question: Question) -> Answer:
    """Return the answer for libpq's message."""
    message = re.sub(r'"[^"\n]*"', '""', message)  # A name may contain any of the words.
    if re.search("(?:Peer|Ident) authentication failed", message) and not question.is_as_application:
        return Answer(CANNOT_BE_TRIED, "the server asks which user of the host connects")
    if "valid client certificate" in message and "certificate" not in question.settings:
        return answers.doubtful("the server asks for a client certificate, and the keys name none")
    if "no password supplied" in message and (unreadable := host.unreadable_file(question)):
        return unreadable  # libpq has gone on without the client certificate.
    for pattern, answer in _MESSAGES.items():
        if re.search(pattern, message):
            return answer
    if "file " in message and (unreadable := host.unreadable_file(question)):
        return unreadable
    if 'root certificate file "" does not exist' in message:
        cause = "the server is not trusted, because there is no root certificate; set sslrootcert"
        return answers.doubtful(cause)._replace(is_of_client=True)
    if re.search("verify failed|does not match host name|root certificate file", message):
        return answers.untrusted(question)._replace(is_of_client=True)
    if "timeout expired" in message:
        return answers.silence(question)
    for number in errno.errorcode:
        if f": {os.strerror(number)}\n" in message:
            return answers.of_errno(number)
    cause = next(cause for pattern, cause in _OWN_STEPS.items() if re.search(pattern, message))
    return answers.doubtful(cause)._replace(is_of_client=True)
