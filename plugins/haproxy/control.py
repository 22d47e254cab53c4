"""The running HAProxy: its admin socket and its master.

A reload (SIGUSR2, or ``reload`` on the master's socket) does not report its result: with an invalid
configuration the master keeps its old workers. The result shows in which process answers on the admin socket.
"""

from __future__ import annotations

import re
import signal
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass

from etcd_agent import ReloadError, idle, procfs

from ..common import processes
from . import runtime

ALERT = re.compile(r"\[ALERT\]\s+(?:\d+/\d+ )?\(\d+\) : (?:config : )?(.*)")
_ASK_TIMEOUT_S = 5.0
_MAX_ANSWER_BYTES = 64 * 1024 * 1024
_ACCEPTS_CONNECTIONS = "00010000"  # the flags of a listening socket in /proc/net/unix
_FAILED = re.compile(r"\[failed: (\d+)\]")
_PID = re.compile(r"^Pid: (\d+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Process:
    """The worker that answers now. ``structure`` is the value of the resource's variable in it."""

    pid: int
    structure: str
    servers: runtime.Servers


def ask(path: str, command: str, timeout_s: float = _ASK_TIMEOUT_S) -> str:
    """Send one command and return the complete answer. OSError if there is no answer in time."""
    deadline_s = time.monotonic() + timeout_s
    with idle(), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.sendall(command.encode() + b"\n")
        connection.shutdown(socket.SHUT_WR)
        answer = bytearray()
        while part := connection.recv(65_536):
            answer += part
            if len(answer) > _MAX_ANSWER_BYTES or time.monotonic() > deadline_s:
                raise TimeoutError(f"{path}: the answer to {command.split()[0]} does not end")
    return answer.decode("utf-8", "replace")


def look(path: str, variable: str) -> Process | None:
    """The process that answers on the socket; None without an answer.

    ReloadError for an unexpected answer.
    """
    try:
        pid = _PID.search(ask(path, "show info"))
        held = ask(path, f"show env {variable}").strip()
        servers = runtime.running(ask(path, "show servers state"))
    except OSError:
        return None
    except ValueError as error:
        raise ReloadError(f"{path}: {error}") from error
    name, _, structure = held.partition("=")
    return Process(int(pid.group(1)) if pid else 0, structure if name == variable else "", servers)


def change(path: str, commands: list[str]) -> None:
    """Change servers, with one connection for each command. The caller checks the result."""
    for command in commands:
        ask(path, command)


def master_pid(pid_file: str, worker: int = 0) -> int | None:
    """The master of that worker, wherever its pid file is; otherwise the haproxy that the file names."""
    if worker and procfs.name(worker).startswith("haproxy"):
        parent = procfs.parent(worker)
        if procfs.name(parent).startswith("haproxy") and not procfs.is_in_container(parent):
            return parent
    return processes.running(pid_file, "haproxy")


def reload(master_socket: str, pid_file: str, worker: int = 0) -> None:
    """Make the master read its files again. ReloadError if it cannot be reached."""
    if master_socket:
        try:
            ask(master_socket, "reload")
        except OSError as error:
            raise ReloadError(f"the master cannot be asked to reload: {error}") from error
        return
    pid = master_pid(pid_file, worker)
    if pid is None:
        raise ReloadError(f"no master of haproxy runs under the pid in {pid_file}")
    if pid == worker:
        raise ReloadError("haproxy has no master that could reload it: start it with -W, or set [reload]")
    processes.send(pid, signal.SIGUSR2, "haproxy's master")


def listeners(path: str) -> int:
    """How many processes listen on a stats socket of this name. One that stops has closed its own.

    HAProxy binds a socket to a temporary name and renames it; the kernel keeps showing that name.
    """
    listening = re.compile(rf" {_ACCEPTS_CONNECTIONS} .* {re.escape(path)}\.\d+\.tmp$", re.MULTILINE)
    try:
        with open(f"{procfs.ROOT}/net/unix", encoding="utf-8", errors="replace") as file:
            return len(set(listening.findall(file.read())))
    except OSError:
        return 0


def new_errors(master_socket: str, master: int) -> Callable[[], str]:
    """A function for the alerts of the next reload. The master keeps them since HAProxy 2.7."""
    logged = processes.new_errors(master, (), ALERT)

    def errors() -> str:
        if not reload_failed(master_socket):
            return logged()
        try:
            kept = ALERT.findall(ask(master_socket, "show startup-logs"))
        except OSError:
            kept = []
        return " | ".join(kept) or logged() or "its master reports a failed reload"

    return errors


def reload_failed(master_socket: str) -> bool:
    """Whether the master reports that its last reload failed; False if it cannot be reached."""
    if not master_socket:
        return False
    try:
        found = _FAILED.search(ask(master_socket, "show proc"))
    except OSError:
        return False
    return found is not None and int(found.group(1)) > 0
