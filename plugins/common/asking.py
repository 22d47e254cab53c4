"""Asks many servers at the same time, in one thread: each further thread would cost address space."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import os
import re
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator, Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from etcd_agent import idle, surroundings

from .answers import OWN_RESOLVER, Answer, Grade, Question, Request, graded, is_plain_head

_MOST_CONNECTIONS = 256
_MOST_LOOKUPS = 8
_MOST_REDIRECTS = 20  # as in browsers
_MOST_BYTES = 16_384  # as much as a check of HAProxy reads
_MOST_LINES = 500  # more than a plain head has
_GREETING_S = 0.25
_STEPS_OF_A_LIMIT = 20
_STATUS = re.compile(rb"HTTP/1\.[01] ([1-9][0-9][0-9])\b")
_URL_CHARACTERS = "/?&=%:@+,;[]*!$'()"
# The agent's sandbox or its own limits, which say nothing about the server.
_OWN_FAULTS = (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.EAFNOSUPPORT)
# MySQL's HandshakeResponse41 without a password: the flags PROTOCOL_41 and SECURE_CONNECTION, the longest
# packet, a character set, and a user that no server has.
_MYSQL_LOGIN = struct.pack("<IIB23x", 0x8200, 1 << 16, 33) + b"etcd-py-agent-probe\0\0"
_MYSQL_VERSION = b"\x0a"


def ask(
    questions: Collection[Question], timeout_s: float, connect_s: float | None = None
) -> dict[Question, Answer]:
    """Return all answers. A connection may take ``connect_s``, and a response ``timeout_s``."""
    if not questions:
        return {}
    with idle(), contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.set_default_executor(ThreadPoolExecutor(_MOST_LOOKUPS, thread_name_prefix="probe"))
        return loop.run_until_complete(_ask_all(set(questions), timeout_s, connect_s or timeout_s))


async def _ask_all(questions: set[Question], timeout_s: float, connect_s: float) -> dict[Question, Answer]:
    answers, queue = {}, iter(questions)

    async def work() -> None:
        for question in queue:
            answers[question] = await _final_answer(question, timeout_s, connect_s)

    await asyncio.gather(*(work() for _ in range(min(len(questions), _MOST_CONNECTIONS))))
    return answers


@contextlib.asynccontextmanager
async def _time_limit(limit_s: float) -> AsyncIterator[None]:
    """Raise TimeoutError after the limit. A pause of the agent uses up only one step of the limit.

    With a plain deadline, a busy host would blame a server for the time in which the agent did not run.
    """
    loop, step_s = asyncio.get_running_loop(), limit_s / _STEPS_OF_A_LIMIT
    timer: asyncio.TimerHandle

    def count_down(steps: int) -> None:
        nonlocal timer
        if steps:
            timer = loop.call_later(step_s, count_down, steps - 1)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(step_s, count_down, _STEPS_OF_A_LIMIT - 1)
        try:
            yield
        finally:
            timer.cancel()


async def _final_answer(question: Question, timeout_s: float, connect_s: float) -> Answer:
    """Follow redirects within the site, on the same server.

    A missing page does not count if the proxy may pass its path to another upstream.
    """
    first = answer = await _answer(question, timeout_s, connect_s)
    request = question.request
    if request is None or not question.follows_redirects:
        return first
    if request.is_sent_to_loopback(first.location):
        return Answer(Grade.BAD_REDIRECT, f"redirects {request} to a loopback address", first.status)
    visited, has_cookie, deadline = {request.path}, False, time.monotonic() + timeout_s
    while (path := request.path_after(answer.location)) and time.monotonic() < deadline:
        has_cookie |= answer.sets_cookie
        if path in visited or len(visited) > _MOST_REDIRECTS:
            loop = Answer(Grade.BAD_REDIRECT, f"redirects {question.request} in a loop", first.status)
            return first if has_cookie else loop
        visited.add(path)
        request = replace(request, path=path)
        answer = await _answer(replace(question, request=request), timeout_s, connect_s)
        first = replace(first, unusual_path=first.unusual_path or answer.unusual_path)
        if answer.grade is Grade.ERROR or (answer.status == 404 and request.is_whole_site):
            text = f"redirects {question.request} to a page that answers {answer.status}"
            return Answer(Grade.BAD_REDIRECT, text, answer.status)
    return first


async def _answer(question: Question, timeout_s: float, connect_s: float) -> Answer:
    try:
        connection = await _connected(question.address.removeprefix(OWN_RESOLVER), connect_s)
    except (ValueError, OverflowError):
        return Answer(Grade.UNTRIED, "it is no plain address")
    except TimeoutError:
        return Answer(Grade.NO_CONNECTION, f"no answer in {connect_s:g} s")
    except socket.gaierror:
        if question.address.startswith(OWN_RESOLVER):
            return Answer(Grade.UNTRIED, "only the proxy's own resolvers may know the name")
        return Answer(Grade.NO_CONNECTION, "the name does not resolve")
    except OSError as error:
        if error.errno == errno.EPERM and "container" in (error.strerror or ""):
            return Answer(Grade.UNTRIED, str(error.strerror))
        grade = Grade.UNTRIED if error.errno in _OWN_FAULTS else Grade.NO_CONNECTION
        return Answer(grade, os.strerror(error.errno or errno.EINVAL).lower())
    if question.request is None:
        with connection:
            if question.may_be_mysql:
                await _finish_handshake_of_mysql(connection)
        return Answer(Grade.GOOD)
    try:
        async with _time_limit(timeout_s):
            return await _exchange(connection, question, question.request)
    except TimeoutError:
        return Answer(Grade.NO_HTTP, f"no answer to {question.request} in {timeout_s:g} s")
    except (OSError, ValueError):
        return Answer(Grade.NO_HTTP, f"does not speak {'HTTPS' if question.is_tls else 'plain HTTP'}")


async def _connected(address: str, timeout_s: float) -> socket.socket:
    """Return a new connection. Raises ValueError for an address of another form."""
    if address.startswith("unix:"):
        return await _connected_to(
            socket.AF_UNIX, surroundings.network().path(address.removeprefix("unix:")), timeout_s
        )
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or set(host) & set("@$"):
        raise ValueError(address)
    look_up = functools.partial(surroundings.network().look_up, host.strip("[]"), int(port))
    is_numeric = re.fullmatch(r"[0-9.]+|.*:.*", host)
    *others, last = look_up() if is_numeric else await asyncio.to_thread(look_up)
    for family, *_, place in others:
        with contextlib.suppress(OSError):
            return await _connected_to(family, place, timeout_s)
    return await _connected_to(last[0], last[-1], timeout_s)


async def _connected_to(family: int, place: Any, timeout_s: float) -> socket.socket:
    connection = surroundings.network().new_socket(family)
    try:
        connection.setblocking(False)
        async with _time_limit(timeout_s):
            await asyncio.get_running_loop().sock_connect(connection, place)
    except BaseException:
        connection.close()
        raise
    return connection


async def _exchange(connection: socket.socket, question: Question, request: Request) -> Answer:
    """Send the request, and close the connection. Raises OSError or ValueError if no HTTP comes back."""
    tls: dict[str, Any] = {"ssl": _tls(), "server_hostname": question.tls_name} if question.is_tls else {}
    reader, writer = await asyncio.open_connection(sock=connection, **tls)
    try:
        client = "127.0.0.1" if connection.family == socket.AF_UNIX else connection.getsockname()[0]
        writer.write(_encoded(request, client))
        status, headers, is_plain = await _head(reader)
        while status < 200:  # such as Early Hints
            status, headers, is_plain = await _head(reader)
        body, text = b"", request.text.encode(errors="replace")
        while text not in body and len(body) < _MOST_BYTES and (part := await reader.read(_MOST_BYTES)):
            body += part
        location = headers.get(b"location", b"").decode(errors="replace") if 300 <= status < 400 else ""
        answer = graded(request, status, has_text=text in body)
        return replace(
            answer,
            location=location,
            sets_cookie=b"set-cookie" in headers,
            unusual_path="" if is_plain else request.path,
        )
    finally:
        writer.transport.abort()


async def _head(reader: asyncio.StreamReader) -> tuple[int, dict[bytes, bytes], bool]:
    """Read the head of a response. Returns its status, some headers, and whether it is plain."""
    lines = [await reader.readline()]
    found = _STATUS.match(lines[0])
    if found is None:
        raise ValueError("no HTTP")
    headers = {}
    while (line := await reader.readline()).strip():
        if len(lines) < _MOST_LINES:
            lines.append(line)
        name, _, value = line.strip().partition(b":")
        if name.lower() in (b"location", b"set-cookie"):
            headers[name.lower()] = value.strip()
    return int(found[1]), headers, is_plain_head(lines)


def _encoded(request: Request, client: str) -> bytes:
    method, path, host = (
        quote(each, _URL_CHARACTERS, errors="replace")
        for each in (request.method, request.path, request.host)
    )
    lines = [f"{method} {path} HTTP/1.1", f"Host: {host}"] if host else [f"{method} {path} HTTP/1.0"]
    if not request.statuses:
        lines += (f"X-Forwarded-Proto: {request.scheme}", f"X-Forwarded-Host: {host}")
        lines += (f"{name}: {client}" for name in ("X-Forwarded-For", "X-Real-IP"))
    return "\r\n".join([*lines, "User-Agent: etcd-py-agent", "Connection: close", "", ""]).encode()


@functools.cache
def _tls() -> ssl.SSLContext:
    """Return a context that verifies nothing: the request has no secret, and only its status is used."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _finish_handshake_of_mysql(connection: socket.socket) -> None:
    """Answer the greeting if it is MySQL's, which blocks a host after ``max_connect_errors`` without one."""
    loop = asyncio.get_running_loop()

    async def receive() -> bytes:
        async with _time_limit(_GREETING_S):
            return await loop.sock_recv(connection, 1024)

    with contextlib.suppress(OSError):  # Most servers wait for the client to begin.
        if (await receive())[3:5] != b"\0" + _MYSQL_VERSION:
            return
        await loop.sock_sendall(connection, _packet(1, _MYSQL_LOGIN))
        if (await receive())[4:5] == b"\xfe":  # It asks again, with another method.
            await loop.sock_sendall(connection, _packet(3, b""))
            await receive()


def _packet(number: int, payload: bytes) -> bytes:
    """Return a packet of MySQL's protocol."""
    return len(payload).to_bytes(3, "little") + bytes([number]) + payload
