"""What a client is asked, and what it can answer. Pure."""

from __future__ import annotations

import errno
import json
import os
import socket
import ssl
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

WORKS, FAILS, CANNOT_BE_TRIED = "works", "fails", "cannot be tried"
ACCOUNT, HOST = "account", "host"
NOBODY = "etcd-py-agent-probe"
"""The user of a test without a login: MySQL blocks a host that leaves many handshakes unfinished."""
WRONG_LOGIN = "the user or the password is wrong"
NO_DATABASE = "the database does not exist"
NO_ACCESS = "the user may not use the database"
NOT_FROM_HERE = "the server does not admit this user from this host"
NO_NAME = "the name does not resolve"
NO_TLS = "the server does not offer TLS"
NO_HANDSHAKE = "the handshake of TLS has failed"
UNTRUSTED = "the server's certificate is not trusted, or is for another name"
OTHER_PROTOCOL = "it does not answer as this kind of database, or lacks the required TLS"
WRONG_ROLE = "the server's role does not fit target_session_attrs"
READ_ONLY = "the server takes no writes"
NO_TABLE = "the user sees no table in it"
NO_INSERT, NO_UPDATE, NO_DELETE = NO_WRITES = tuple(
    f"the user may {verb} no table in it" for verb in ("insert into", "update", "delete from")
)
NO_KEY_READ, NO_KEY_WRITTEN = "the user may read no key", "the user may write no key"
MOST_OBJECTS = 1000
_LONGEST_ROW = 140
_NAME_MISMATCHES = (62, 64)  # OpenSSL's codes for a host name and for an address


class Question(NamedTuple):
    """A database to try. Without ``login``, a client only tests whether the server answers."""

    addresses: Sequence[str]
    settings: Mapping[str, str]
    login: Mapping[str, str] | None
    timeout_s: float
    is_as_application: bool = False
    """The helper runs as the user of the application's unit."""
    has_own_user: bool = False
    """That user is known, and is not root."""
    needs_tls: bool = False
    """Also without a login, a server that offers no TLS fails."""

    @property
    def places(self) -> list[tuple[str, int]]:
        """The host and the port of each address. A socket has its path, and the port 0."""
        parts = ((each, "", "0") if each.startswith("/") else each.rpartition(":") for each in self.addresses)
        return [(host.strip("[]"), int(port)) for host, _, port in parts]

    @property
    def protections(self) -> dict[str, str]:
        """The options about security that only a client library enforces."""
        return dict(json.loads(self.settings.get("protections", "{}")))


class Answer(NamedTuple):
    """The fields of the agent's ``Probe``. ``is_of_client``: another client may well log in."""

    result: str
    cause: str = ""
    is_rejected: bool = False
    doubts: tuple[str, ...] = ()
    counts_against: str = ""
    address: str = ""
    is_of_client: bool = False
    server_marks: tuple[str, ...] = ()
    is_locked: bool = False
    rights: tuple[tuple[str, str], ...] = ()
    ruled_out: tuple[str, ...] = ()
    minor_doubts: tuple[str, ...] = ()
    tolerated: tuple[str, ...] = ()


ANSWERS = Answer(CANNOT_BE_TRIED, "it answers, but no login was tried")
NO_METHOD = Answer(
    CANNOT_BE_TRIED, "the agent lacks the server's method of authentication", is_of_client=True
)


def logged_in(doubts: Mapping[str, bool], minor: Collection[str] = ()) -> Answer:
    """Return the answer after a query has worked, with those of the doubts that hold.

    ``minor``: the doubts about rights that an application may well do without.
    """
    found = tuple(doubt for doubt, holds in doubts.items() if holds)
    return Answer(WORKS, doubts=found, minor_doubts=tuple(doubt for doubt in found if doubt in minor))


def tolerating(answer: Answer, lacks: Mapping[str, bool], *, is_reader: bool) -> Answer:
    """Add what the next value may lack without a loss. ``lacks`` says which doubts hold, whatever the role.

    No write is lost with a user who may only read, or on a server that takes no writes.
    """
    found = [doubt for doubt, holds in lacks.items() if holds and doubt not in answer.doubts]
    if is_reader:
        found.append(READ_ONLY)
    if lacks[READ_ONLY]:
        found += (*NO_WRITES, NO_KEY_WRITTEN)
    return answer._replace(tolerated=tuple(dict.fromkeys(found)))


def with_rights(answer: Answer, rows: Sequence[str] | None, *, is_read_only: bool) -> Answer:
    """Add rows of the form ``LETTERS:OBJECT``. None: the server has not answered."""
    parts = (row[:_LONGEST_ROW].partition(":") for row in (rows or ())[:MOST_OBJECTS])
    rights = [(name, letters + "s" * is_read_only) for letters, _, name in parts]
    if rows is None or len(rows) > MOST_OBJECTS:
        rights.append(("", ""))
    return answer._replace(rights=tuple(rights))


def doubtful(cause: str) -> Answer:
    """Return the answer for a failed step that stops a change only if the value in force passes now."""
    return Answer(CANNOT_BE_TRIED, cause, doubts=(cause,))


def silence(question: Question) -> Answer:
    return Answer(FAILS, f"no answer in {question.timeout_s:g} s")


def untrusted(question: Question) -> Answer:
    """Return the answer for a refused certificate. The application may have a CA that the keys lack."""
    has_ca = "ca" in question.settings or "ca_folder" in question.settings
    return Answer(FAILS, UNTRUSTED) if has_ca else doubtful(UNTRUSTED)


def failure_of(error: BaseException, question: Question) -> Answer:
    """Return the answer for an error that is no message of the server, by the first error of its chain."""
    while (earlier := error.__cause__ or error.__context__) and not isinstance(error, OSError):
        error = earlier
    if isinstance(error, ImportError):
        return Answer(CANNOT_BE_TRIED, f"the module {error.name} is missing", is_of_client=True)
    if isinstance(error, ssl.SSLCertVerificationError):
        return untrusted(question)._replace(is_of_client=error.verify_code in _NAME_MISMATCHES)
    if isinstance(error, ssl.SSLError):
        return Answer(FAILS, NO_HANDSHAKE, is_of_client=True)
    if isinstance(error, TimeoutError):
        return silence(question)
    if isinstance(error, socket.gaierror):
        return Answer(FAILS, NO_NAME)
    if isinstance(error, OSError) and error.errno:
        return of_errno(error.errno)
    return Answer(FAILS, OTHER_PROTOCOL, is_of_client=True)


def of_errno(number: int) -> Answer:
    """Return the answer for a failed system call. A sandbox or a lack of resources is no evidence."""
    is_local = number in (errno.EACCES, errno.EPERM, errno.EAFNOSUPPORT, errno.EMFILE, errno.ENOMEM)
    return Answer(CANNOT_BE_TRIED if is_local else FAILS, os.strerror(number).lower())
