"""The process of one rehearsal: it isolates itself, starts the server, and sends the requests.

It reads its job from its input and prints its result, both as JSON; ``launch.py`` is the other side. It
starts as root, and imports only the standard library and this package.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import json
import os
import socket
import stat
import struct
import subprocess
import sys
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from etcd_agent.rehearsal import isolation, network
from etcd_agent.rehearsal.sites import NO_ANSWER, SAMPLE, Answer, Listener, Program, Request
from etcd_agent.rehearsal.stubs import HEADER, Stubs
from etcd_agent.rehearsal.visitor import Response, Visitor

_OUTPUT = "/dev/shm/output"
_RESOLVERS = "/etc/resolv.conf"
_MOST_OUTPUT_BYTES = 16_384
_POLL_S = 0.005
_SETTLING_S = 0.05
_REQUEST_S = 5.0
_RATE_LIMIT_S = 1.1
_HANGING_UP_S = 2.0
_MOST_ROUNDS = 5
_MAY_PASS = (NO_ANSWER, 429, 503)
# With a login, nginx opens the password file, and so shows whether its workers can.
_LOGIN = f"Authorization: Basic {base64.b64encode(b'etcd-py-agent:rehearsal').decode()}\r\n"
_USER = b"etcd-py-agent:{PLAIN}rehearsal\n"


def main() -> None:
    """Read a job from standard input, run the web server in isolation, and print the result as JSON.

    The result has ``answers`` if the requests were sent, ``status`` and ``output`` if the server was only
    checked or did not start, and ``obstacle`` if the isolation could not be set up.
    """
    job = json.load(sys.stdin)
    program = Program(**job["program"])
    try:
        isolation.enter(job["limit_s"])
        networks = None if job["requests"] is None else network.Network()
        resolvers = f"nameserver {network.GATEWAY}\n".encode() if networks else _present_resolvers()
        isolation.copy_files(job["hidden"], program.written)
        for path in job["removed"]:
            isolation.remove(path)
        for path, (content, *access) in job["files"].items():
            isolation.put(path, base64.b64decode(content), *access)
        for path, text in program.own_files.items():
            isolation.put(path, text.encode())
        for path in program.sample_files:
            folder, name = os.path.split(path)
            if name.startswith(SAMPLE) and os.path.isabs(folder) and os.path.isdir(folder):
                isolation.put(path, b"")
        isolation.put(_RESOLVERS, resolvers)
        isolation.limit_children()
        if networks is None:
            result = _ending(_start(program, program.check_command))
        else:
            result = asyncio.new_event_loop().run_until_complete(_rehearse(program, networks, job))
    except OSError as error:
        result = {"obstacle": error.strerror or type(error).__name__, "output": str(error)}
    print(json.dumps(result), flush=True)
    os._exit(0)


def _present_resolvers() -> bytes:
    """Return the content of the host's DNS resolver file; empty if there is none.

    It must be read early, because it may be a link into /run, which a rehearsal empties.
    """
    return Path(_RESOLVERS).read_bytes() if os.path.exists(_RESOLVERS) else b""


def _start(program: Program, command: Sequence[str]) -> subprocess.Popen[bytes]:
    uid, gid, *groups = program.user or (0, 0)
    with open(_OUTPUT, "ab") as output:
        os.chown(_OUTPUT, uid, gid)
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", **program.variables},
            user=uid,
            group=gid,
            extra_groups=groups,
            start_new_session=True,
        )


def _ending(process: subprocess.Popen[bytes]) -> dict[str, Any]:
    status = process.wait()
    return {"status": status, "output": os.fsdecode(Path(_OUTPUT).read_bytes()[-_MOST_OUTPUT_BYTES:])}


async def _rehearse(program: Program, networks: network.Network, job: Mapping[str, Any]) -> dict[str, Any]:
    stubs, listeners = Stubs(), {name: Listener(*each) for name, each in job["listeners"].items()}
    requests = [Request(Listener(*listener), host, path) for listener, host, path in job["requests"]]
    with networks.outside():
        stubs.resolve_names()
    stubs.resolve_names()
    for host in {each.listener.host for each in requests}:
        with contextlib.suppress(OSError):  # It is there already, or the server cannot listen on it either.
            for *_, place in await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM):
                network.own(str(place[0]))
    server = _start(program, program.command)
    while server.poll() is None and not (program.forks_when_ready and _has_forked(server)):
        await asyncio.sleep(_POLL_S)
    if server.returncode:
        return _ending(server)
    if program.control_commands:
        _control(program)
        await asyncio.sleep(_SETTLING_S)  # A health check that had begun finds no stub, and fails meanwhile.
        _control(program)
    with networks.outside():
        stubs.listen(program.backend_ports)
    stubs.listen(program.backend_ports)
    stubs.listen_at(program.backend_sockets)
    visitor = _VisitorOfStubs(stubs, program, listeners, {each.host for each in requests})
    deadline_s = time.monotonic() + job["asking_s"]
    answers = await _visit_all(visitor, requests, job["served"], deadline_s)
    await visitor.examine_logins(requests, answers, deadline_s + _HANGING_UP_S)
    return {"answers": answers}


def _has_forked(server: subprocess.Popen[bytes]) -> bool:
    return any(name.isdecimal() and int(name) not in (1, server.pid) for name in os.listdir("/proc"))


def _control(program: Program) -> None:
    for command in program.control_commands:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_REQUEST_S)
            connection.connect(program.control_socket)
            connection.sendall(os.fsencode(f"{command}\n"))
            while connection.recv(4096):
                continue


async def _visit_all(
    visitor: Visitor, requests: Sequence[Request], served: Collection[int], deadline_s: float
) -> list[Answer]:
    """Send the requests in order until ``deadline_s``, and return the answers received by then.

    ``served`` has the indexes of the requests that succeeded with the old files. Those are repeated if their
    answer may only come from a rate limit.
    """
    answers = []
    for request in requests:
        answers.append(await visitor.visit(request))
        if time.monotonic() > deadline_s:
            break
    doubtful = [at for at in served if at < len(answers)]
    for _ in range(_MOST_ROUNDS):
        failing = [at for at in doubtful if answers[at].end in _MAY_PASS and not answers[at].is_maintenance]
        if not failing or time.monotonic() > deadline_s:
            break
        await asyncio.sleep(_RATE_LIMIT_S)
        for at in itertools.takewhile(lambda _: time.monotonic() < deadline_s, failing):
            answers[at] = await visitor.visit(requests[at])
        doubtful = failing if any(answers[at].end not in _MAY_PASS for at in failing) else []
    return answers


class _VisitorOfStubs(Visitor):
    """The HTTP client of a rehearsal, in which stubs take the place of the web server's backends.

    It sends one request at a time, so whatever reaches a stub belongs to that request. Each request comes
    from a new address, so that no access rule trusts it and no rate limit has counted it.
    """

    def __init__(
        self, stubs: Stubs, program: Program, listeners: Mapping[str, Listener], hosts: Collection[str]
    ) -> None:
        super().__init__(self._from_new_address, listeners, hosts, _REQUEST_S)
        self._stubs = stubs
        self._program = program
        self._has_login = False
        self._numbers = itertools.cycle(range(1, 0xFFFF))

    def _from_new_address(self, family: socket.AddressFamily) -> socket.socket:
        connection = socket.socket(family)
        # After a reset, a proxy gives up the request that a stub leaves unanswered.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.bind((str(network.VISITORS[family][next(self._numbers)]), 0))
        return connection

    async def examine_logins(
        self, requests: Sequence[Request], answers: list[Answer], deadline_s: float
    ) -> None:
        """Repeat the requests that involve a login, and update ``answers`` in place with what is found.

        Requests that got 401 are repeated with a test user in the password files, to learn the status after a
        login. Requests that reached a stub which did not answer are repeated to see if that backend was only
        asked for permission; they then count as 401.

        Both steps change the server's later answers, so call this last. If the second step meets the
        deadline, the first answer that it has not examined is dropped, with all later ones.
        """
        self._has_login = True
        for path in filter(os.path.isfile, self._program.password_files):
            with contextlib.suppress(OSError):
                file = os.stat(path)
                isolation.put(path, _USER, stat.S_IMODE(file.st_mode), file.st_uid, file.st_gid)
        for at in (at for at, each in enumerate(answers) if each.end == 401):
            if time.monotonic() > deadline_s - _HANGING_UP_S:
                break
            page = await self.visit(requests[at])
            if not page.is_refused and page.end not in _MAY_PASS:
                answers[at] = answers[at]._replace(after_login=page.end)
        # If a backend hangs up, nginx answers 502 for a page, but 500 for a permission.
        self._stubs.hangs_up = True
        silent = set(self._stubs.silent if self._program.asks_for_logins else ())
        for at in (at for at, each in enumerate(answers) if each.backend in silent):
            if time.monotonic() > deadline_s:
                del answers[at:]
                break
            if (await self.visit(requests[at])).end == 500:
                status = answers[at].status if answers[at].end_origin else 401
                answers[at] = answers[at]._replace(status=status, end=401, backend="")

    async def send(self, request: Request, further_headers: str = _LOGIN) -> Response:
        """Send one request, and return the response together with the stub backend that has received it.

        If the server asked another backend for permission, the response is 401: a stub permits everything,
        but a real backend would refuse a visitor who has not logged in.
        """
        stubs, first = self._stubs, len(self._stubs.answered)
        stubs.has_silent.clear()
        sending = asyncio.create_task(super().send(request, further_headers))
        silence = asyncio.create_task(stubs.has_silent.wait())
        await asyncio.wait((sending, silence), return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait([sending], timeout=_POLL_S)  # The server may repeat an earlier request.
        if sending.done():
            response = sending.result()
        else:
            response = Response(200, backend=stubs.silent[-1], names_script=stubs.names_script)
        sending.cancel()
        silence.cancel()
        number = int(text) if (text := response.headers.get(HEADER, "")).isdecimal() else -1
        others = set(range(first, len(stubs.answered))) - {number}
        if others and self._program.asks_for_logins and not self._has_login:
            return Response(401)
        if 0 <= number < len(stubs.answered):
            return Response(response.status, response.headers, *stubs.answered[number])
        return response


if __name__ == "__main__":
    main()
