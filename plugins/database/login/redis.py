"""Logs in to Redis with redis-py, and finds out what the login can do."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

from . import answers, host
from .answers import ANSWERS, CANNOT_BE_TRIED, FAILS, NO_KEY_READ, NO_KEY_WRITTEN, Answer, Question


def ask(question: Question) -> Answer:
    """Log in at one address, select the database, and read and write a key that does not exist."""
    from redis import exceptions

    has_login = question.login is not None
    if question.settings["tls"] != "disable" and isinstance(context := host.tls_context(question), Answer):
        return context
    connection = _connection(question)
    try:
        connection.connect()
        _error_of(connection, "PING")
        return _logged_in(connection) if has_login else ANSWERS
    except exceptions.AuthenticationError:
        return Answer(FAILS, answers.WRONG_LOGIN, is_rejected=True) if has_login else ANSWERS
    except exceptions.BusyLoadingError:
        return Answer(FAILS, "the server is still loading its data")
    except exceptions.ResponseError:
        return Answer(FAILS, "the server refuses the login or the database", True) if has_login else ANSWERS
    except exceptions.ConnectionError as error:
        answer = answers.failure_of(error, question)
        if (
            answer.cause == answers.UNTRUSTED
            and answer.is_of_client
            and "checks_name" not in question.settings
        ):
            return Answer(CANNOT_BE_TRIED, "the certificate is for another name, which some clients refuse")
        return answer
    finally:
        connection.disconnect()


def _logged_in(connection: Any) -> Answer:
    key = f"{answers.NOBODY}:{os.urandom(16).hex()}"
    reading = _error_of(connection, "GET", key)
    writing = _error_of(connection, "SET", key, "", "XX")  # XX writes only a key that exists.
    role = _role(connection)
    # A refusal of this key says nothing about the application's keys. A refusal of the command does.
    lacks = {
        "the server has no keys, like a Sentinel": "unknown command" in reading,
        answers.READ_ONLY: role in (b"slave", b"replica") or "read only" in writing,
        NO_KEY_READ: "permissions to run" in reading,
        NO_KEY_WRITTEN: "permissions to run" in writing,
    }
    answer = answers.logged_in(lacks, minor=(NO_KEY_READ, NO_KEY_WRITTEN))
    answer = answers.tolerating(answer, lacks, is_reader=lacks[NO_KEY_WRITTEN] and not lacks[NO_KEY_READ])
    if role is None and writing and not answer.doubts:
        return answer._replace(cause="the server does not tell this user whether it takes writes")
    return answer


def _role(connection: Any) -> bytes | None:
    """Ask for the server's role. HELLO needs no permission, but servers before 6.0 have only ROLE."""
    from redis import RedisError

    no_answer = (RedisError, AttributeError, LookupError, TypeError, ValueError)
    with suppress(*no_answer):  # A proxy may answer anything, or hang up.
        connection.send_command("HELLO", "2")
        fields = connection.read_response()
        return bytes(fields[fields.index(b"role") + 1])
    with suppress(*no_answer):
        connection.send_command("ROLE")
        return bytes(connection.read_response()[0])
    return None


def _error_of(connection: Any, *command: str) -> str:
    """Run a command, and return the server's error, or ""."""
    from redis import exceptions

    try:
        connection.send_command(*command)
        connection.read_response()
    except exceptions.ResponseError as error:
        if str(error).startswith("DENIED"):  # The protected mode refuses the connection.
            raise
        return str(error)
    return ""


def _connection(question: Question) -> Any:
    import redis

    settings, given, ((name, port),) = question.settings, question.login or {}, question.places
    arguments: dict[str, Any] = {
        "username": given.get("user"),
        "password": given.get("password"),
        "db": int(given.get("database", 0)),
        "socket_timeout": question.timeout_s,
        "socket_connect_timeout": question.timeout_s,
        "protocol": 2,  # Servers before 6.0 have no other.
    }
    kinds: Any = redis  # Its classes of connections lack annotations.
    if not port:
        return kinds.UnixDomainSocketConnection(name, **arguments)
    if settings["tls"] == "disable":
        return kinds.Connection(name, port, **arguments)
    return kinds.SSLConnection(
        host=name,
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
