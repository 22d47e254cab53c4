"""Calls a function in worker processes, each call with limits of time and memory.

A template is a program, and so is a regular expression from a key: one that does not end cannot be stopped in
a thread. So it runs in a process that the kernel ends at the limit in any case (SIGALRM with its default
action, RLIMIT_AS), while the agent continues.

``Isolated`` forks a server once, when it is created. The server has a single thread and forks the workers, so
that they inherit neither locks held by other threads nor more memory than the agent had at its start. A
worker serves one call after another. All of them end with the agent, because their socket is then closed.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import pickle
import resource
import select
import signal
import socket
import struct
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, NoReturn

from etcd_agent.errors import AgentError, RenderError
from etcd_agent.model.settings import RenderLimits
from etcd_agent.process import workers
from etcd_client._background import never_resume

# After this time a call no longer counts as a working pass, so that another one can run.
_QUICK_S = 0.5
# How much later than the kernel the agent itself kills a worker.
_GRACE_S = 10.0
_MOST_IDLE = 4
# Extra memory for a worker to report that it exceeded its limit.
_LAST_WORDS_BYTES = 16 * 1024 * 1024
_LENGTH = struct.Struct("!Q")


class _Answer(NamedTuple):
    """What a worker process returns for one call.

    ``goes_on``: the worker takes further calls. ``logged``: names of loggers, levels and messages.
    """

    result: Any = None
    error: AgentError | None = None
    logged: Sequence[tuple[str, int, str]] = ()
    goes_on: bool = True


class Isolated:
    """Calls ``function`` in a worker process, with the same arguments and result. Safe from any thread.

    An AgentError that it raises is raised here unchanged, any other exception as a RenderError. Arguments and
    result are pickled. The agent does not see what the function changes. The function's log records are
    logged here, by the calling thread.
    """

    def __init__(self, function: Callable[..., Any], limits: RenderLimits) -> None:
        self._limits = limits
        self._serve = partial(_serve, function, limits)
        self._lock = threading.Lock()
        self._idle: list[socket.socket] = []
        self._closed = False
        self._server = _ForkServer(self._serve)

    def __call__(self, *arguments: Any) -> Any:
        """Raises RenderError also if a limit is exceeded."""
        request = pickle.dumps(arguments, pickle.HIGHEST_PROTOCOL)
        worker = self._take()
        started_s = time.monotonic()
        answer = self._ask(worker, request)
        if answer is None:
            worker.close()
            raise RenderError(self._reason(time.monotonic() - started_s))
        told: _Answer = pickle.loads(answer)
        if told.goes_on:
            self._give_back(worker)
        else:
            worker.close()
        for name, level, message in told.logged:
            logging.getLogger(name).log(level, "%s", message)
        if told.error is not None:
            raise told.error
        return told.result

    def close(self) -> None:
        """End all workers. Running and later calls raise RenderError."""
        with self._lock:
            self._closed = True
            self._server.end()

    def _ask(self, worker: socket.socket, request: bytes) -> bytearray | None:
        """The worker's answer; None if it has ended or exceeded the time limit."""
        try:
            _send(worker, request)
            if not _readable(worker, _QUICK_S):
                with workers.idle():
                    if not _readable(worker, self._limits.timeout_s + _GRACE_S):
                        return None
            return _receive(worker)
        except OSError:  # it ended before it read the whole request
            return None

    def _reason(self, took_s: float) -> str:
        if self._closed:
            return "rendering was cancelled, because the agent stops"
        if took_s >= self._limits.timeout_s:
            return f"rendering takes longer than {self._limits.timeout_s:g} s (render.timeout)"
        return "the rendering process ended: a plugin's function ended it, or the host ran out of memory"

    def _take(self) -> socket.socket:
        with self._lock:
            if self._closed:
                raise RenderError(self._reason(0.0))
            while self._idle:
                worker = self._idle.pop()
                if not _readable(worker, 0.0):
                    return worker
                worker.close()  # it has no request, so a readable socket means that it ended
            try:
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                    return self._server.worker()
                self._server = _ForkServer(self._serve)  # the previous one was killed
                return self._server.worker()
            except OSError as error:
                raise RenderError(f"no process can be started for rendering: {error.strerror}") from error

    def _give_back(self, worker: socket.socket) -> None:
        with self._lock:
            if len(self._idle) < _MOST_IDLE:
                self._idle.append(worker)
                return
        worker.close()


class _ForkServer:
    """A child process with one thread that forks a worker on request; the worker calls ``serve(socket)``."""

    def __init__(self, serve: Callable[[socket.socket], None]) -> None:
        self._control, theirs = socket.socketpair()
        pid = os.fork()
        if pid == 0:
            _child(theirs, partial(_fork_workers, theirs, serve))
        theirs.close()
        with contextlib.suppress(OSError):  # the child does the same; the order does not matter
            os.setpgid(pid, pid)
        self.end = weakref.finalize(self, _end, os.getpid(), pid, self._control)

    def worker(self) -> socket.socket:
        """A socket to a new worker. OSError if the server has ended."""
        ours, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(self._control, [b"\0"], [theirs.fileno()])
        return ours


def _end(owner: int, pid: int, control: socket.socket) -> None:
    """Kill the server and its workers, which are one process group."""
    if os.getpid() != owner:
        return  # a forked child must not end its parent's server
    control.close()
    for kill in (os.killpg, os.kill):
        with contextlib.suppress(ProcessLookupError):
            kill(pid, signal.SIGKILL)
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


# In the children.


def _child(kept: socket.socket, run: Callable[[], None]) -> NoReturn:
    """Runs a forked child process until it ends."""
    gc.freeze()  # never finalize what was inherited: a finalizer may wait for a thread that is not here
    never_resume()  # A plugin can have a LiveConfig.
    try:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)  # it ends when its socket is closed
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.set_wakeup_fd(-1)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        _let_go(kept.fileno())
        run()
    finally:
        os._exit(0)


def _let_go(kept: int) -> None:
    """Replace all inherited descriptors: locks, connections and outputs belong to the agent.

    They are not closed, because Python objects still own them and would later close whatever had got
    the same number.
    """
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor in _descriptors():
        if descriptor not in (kept, null):
            with contextlib.suppress(OSError):
                os.dup2(null, descriptor, inheritable=False)


def _descriptors() -> Iterable[int]:
    try:
        return [int(name) for name in os.listdir("/proc/self/fd")]
    except OSError:  # a chroot without /proc
        return range(1024)


def _fork_workers(control: socket.socket, serve: Callable[[socket.socket], None]) -> None:
    os.setpgid(0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the workers
    while True:
        _, descriptors, _, _ = socket.recv_fds(control, 1, 1)
        if not descriptors:
            return
        with socket.socket(fileno=descriptors[0]) as worker:
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                _child(worker, partial(serve, worker))


def _serve(function: Callable[..., Any], limits: RenderLimits, agent: socket.socket) -> None:
    """Answer calls until the agent closes the socket, or a call exceeds the memory limit."""
    most_bytes = _limit_memory(limits.memory_bytes)
    while (request := _receive(agent)) is not None:
        signal.setitimer(signal.ITIMER_REAL, limits.timeout_s)
        try:
            answer = _answer(function, request)
        except MemoryError:
            resource.prlimit(0, resource.RLIMIT_AS, (most_bytes, most_bytes))
            mebibytes = limits.memory_bytes // 2**20
            error = RenderError(f"rendering needs more than {mebibytes} MiB of memory (render.memory)")
            _send(agent, pickle.dumps(_Answer(error=error, goes_on=False)))
            return
        signal.setitimer(signal.ITIMER_REAL, 0)
        _send(agent, answer)


def _answer(function: Callable[..., Any], request: bytearray) -> bytes:
    """A pickled _Answer."""
    log = _Log()
    logging.getLogger().handlers = [log]
    try:
        answer = _Answer(function(*pickle.loads(request)), logged=log.lines)
        return pickle.dumps(answer, pickle.HIGHEST_PROTOCOL)
    except MemoryError:
        raise
    except AgentError as error:
        return pickle.dumps(_Answer(error=error, logged=log.lines))
    except BaseException as error:  # a plugin's function may raise anything
        told = RenderError(f"{type(error).__name__}: {error}")
        return pickle.dumps(_Answer(error=told, logged=log.lines))


class _Log(logging.Handler):
    """Collects the log records for the agent, which masks secrets in them."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[tuple[str, int, str]] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append((record.name, record.levelno, record.getMessage()))


def _limit_memory(memory_bytes: int) -> int:
    """Limit memory use beyond the present use. Returns the hard limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            used_bytes = int(file.read().split()[0]) * resource.getpagesize()
    except OSError:  # a chroot without /proc: the present use is unknown
        return hard
    soft = used_bytes + memory_bytes
    most = soft + _LAST_WORDS_BYTES
    if hard != resource.RLIM_INFINITY:
        soft, most = min(soft, hard), min(most, hard)
    # Not setrlimit(2), which the unit's SystemCallFilter refuses.
    resource.prlimit(0, resource.RLIMIT_AS, (soft, most))
    return most


# Both ends of a socket.


def _send(to: socket.socket, data: bytes) -> None:
    to.sendall(_LENGTH.pack(len(data)))
    to.sendall(data)


def _receive(source: socket.socket) -> bytearray | None:
    """One message; None at the end of the connection."""
    head = _exactly(source, _LENGTH.size)
    return None if head is None else _exactly(source, _LENGTH.unpack(head)[0])


def _exactly(source: socket.socket, size: int) -> bytearray | None:
    data = bytearray(size)
    rest = memoryview(data)
    while rest:
        got = source.recv_into(rest)
        if not got:
            return None
        rest = rest[got:]
    return data


def _readable(connection: socket.socket, limit_s: float) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(limit_s * 1000))
