"""Chooses the clients for each database, and combines their answers.

The input is JSON with ``path``, ``timeout_s``, ``user`` and ``targets``. The last line of the output is JSON
with an ``Answer`` for each target.
"""

from __future__ import annotations

import errno
import importlib
import json
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from . import host, libmysql, libpq, mysql, postgresql, redis
from .answers import (
    CANNOT_BE_TRIED,
    FAILS,
    WORKS,
    WRONG_ROLE,
    Answer,
    Question,
    doubtful,
    failure_of,
    of_errno,
)

_MOST_THREADS = 8
_ONLY_FOR_ROOT = "only root can read a file of its TLS settings"
_DRIVERS = {"postgresql": postgresql.ask, "mysql": mysql.ask, "redis": redis.ask}
_MODULES = {"postgresql": "pg8000.native", "mysql": "pymysql", "redis": "redis"}
_Client = Callable[[Question], Answer]


def main() -> None:
    """Try all targets of the request at the same time."""
    request = json.load(sys.stdin)
    sys.path[:] = request["path"]
    user, engines = request["user"], {target["settings"]["engine"] for target in request["targets"]}
    for engine in engines if user else ():  # That user may not be able to read the agent's modules.
        with suppress(ImportError):  # The driver reports it.
            importlib.import_module(_MODULES[engine])
            if engine == "redis":  # It looks its version up for each connection, which imports more.
                importlib.import_module("importlib.metadata").version("redis")
    is_as_application = bool(user) and host.become(user)
    host.set_environment(user["home"] if is_as_application else "")
    if "mysql" in engines:
        libmysql.load()  # Its initialization is not safe among threads.
    questions = [
        Question(
            **target,
            timeout_s=request["timeout_s"],
            is_as_application=is_as_application,
            has_own_user=bool(user and user["uid"]),
        )
        for target in request["targets"]
    ]
    with ThreadPoolExecutor(_MOST_THREADS) as pool:
        print("\n" + json.dumps([answer._asdict() for answer in pool.map(_answer, questions)]), flush=True)
    os._exit(0)  # A thread may still wait inside libpq.


def _answer(question: Question) -> Answer:
    """Log in if that is possible with all the protection that the keys ask for."""
    if any(host.is_hidden(each) for each in question.addresses if each.startswith("/")):
        return Answer(CANNOT_BE_TRIED, "the agent's sandbox hides its socket")
    if question.login is None:
        return _ask_driver(question)
    if host.lacks_files(question):
        return _without_login(question, "the agent cannot see a file of its TLS settings")
    if not (clients := list(_clients(question))):
        return _without_login(question, "the agent has no client that enforces its options about security")
    answer = clients[0](question)
    if answer.is_of_client and len(clients) > 1 and not _is_final(answer, question):
        answer = _combined(answer, clients[1](question))
    if _is_socket_denied(answer, question):
        return doubtful("the unit's user may not open its socket")
    if answer.result == FAILS and not host.unreadable_file(question):
        return answer._replace(ruled_out=host.DOUBTS_ABOUT_FILES)
    if answer.result == WORKS and not question.is_as_application and host.has_file_only_for_root(question):
        if question.has_own_user:
            return answer._replace(doubts=(*answer.doubts, _ONLY_FOR_ROOT))
        return answer._replace(cause=answer.cause or _ONLY_FOR_ROOT)
    return answer


def _is_final(answer: Answer, question: Question) -> bool:
    """Whether the library that reads the application's file has refused the server."""
    has_refused = answer.is_rejected and (answer.result == FAILS or bool(answer.doubts))
    # Under "require", the probe has MariaDB's library verify more than the application does.
    return (
        has_refused and question.settings["tls"] != "require" and question.settings.get("reader") == "library"
    )


def _is_socket_denied(answer: Answer, question: Question) -> bool:
    """Whether the application would be denied too. As root, it may have capabilities that the agent lacks."""
    is_denied = answer.cause == of_errno(errno.EACCES).cause
    has_socket = any(each.startswith("/") for each in question.addresses)
    return is_denied and has_socket and question.is_as_application and question.has_own_user


def _without_login(question: Question, reason: str) -> Answer:
    """Test only whether the server answers, and offers the TLS that the keys require."""
    settings = {"engine": question.settings["engine"], "tls": question.settings["tls"]}
    if settings["tls"].startswith("verify"):
        settings["tls"] = "require"
    # A socket, and libpq's encryption by GSSAPI, take the place of TLS.
    is_by_tcp = all(port for _, port in question.places)
    needs_tls = settings["tls"] == "require" and is_by_tcp and "gssencmode" not in question.protections
    answer = _ask_driver(question._replace(login=None, settings=settings, needs_tls=needs_tls))
    return answer if answer.result == FAILS and not answer.is_of_client else Answer(CANNOT_BE_TRIED, reason)


def _clients(question: Question) -> Iterator[_Client]:
    """Yield the clients that can protect this login. The first is most like the application's."""
    engine, reader = question.settings["engine"], question.settings.get("reader", "other")
    drivers = [] if question.protections else [_ask_driver]
    if reader == "other":
        yield from drivers
    # A target that release 0.5.0 has saved lacks libpq's parameters.
    if engine == "postgresql" and "parameters" in (question.login or {}) and libpq.load():
        yield libpq.ask
        if reader == "library":
            return
    if engine == "mysql" and libmysql.can_protect(question):
        yield partial(_in_order, libmysql.ask)
    if reader != "other":
        yield from drivers


def _combined(first: Answer, second: Answer) -> Answer:
    """Return the answer if a second client has tried what the first could not. A disagreement warns."""
    if second.result == WORKS and (first.result == FAILS or first.doubts):
        return second._replace(cause=f"only some clients log in: {first.cause}")
    is_decisive = second.result == WORKS or (second.result == FAILS and not second.is_of_client)
    return second if is_decisive else first


def _ask_driver(question: Question) -> Answer:
    """Ask the engine's driver in Python."""
    return _in_order(_DRIVERS[question.settings["engine"]], question)


def _in_order(client: _Client, question: Question) -> Answer:
    """Give a client one address after the other, until an address works or has seen the login."""
    failed: dict[str, Answer] = {}
    for address in question.addresses:
        try:
            answer = client(question._replace(addresses=[address]))
        except Exception as error:  # A server of another protocol can make a driver raise anything.
            answer = failure_of(error, question)
        if answer.result == CANNOT_BE_TRIED or answer.is_rejected or answer.counts_against:
            return answer._replace(address=address)
        if answer.result == WORKS:
            # A standby among several hosts is as intended.
            failed = {name: each for name, each in failed.items() if each.cause != WRONG_ROLE}
            break
        failed[address] = answer
    causes = dict.fromkeys(each.cause for each in (*failed.values(), answer) if each.cause)
    return answer._replace(address=", ".join(failed), cause=", ".join(causes))


if __name__ == "__main__":
    main()
