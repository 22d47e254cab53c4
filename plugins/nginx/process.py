"""The running nginx: the master that uses a configuration, and its workers.

nginx does not answer a reload. Whether the master has accepted the new configuration is only visible in
/proc: new workers appear, and the titles of the old ones change to "shutting down".
"""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from etcd_agent import Activity, CheckError, Problem, ReloadError, ServiceState, engine, procfs, surroundings

from ..common import processes
from . import grammar
from .configuration import Configuration
from .invocation import MASTER, PROGRAMS, Invocation, built_prefix, built_with, option, trusted_program

DEFAULT_PID_FILE = "/run/nginx.pid"
_ERROR_LOG = re.compile(r"""^(?:[^#\n]*[;{}])?[ \t]*error_log\s+["']?([^\s;"']+)""", re.MULTILINE)
# Options with which nginx tests or signals, and does not start.
_NO_START = re.compile(r" -q?[tTsvV]")
# The start of a process is known to a clock tick, and the clocks are read at different moments.
_TOLERANCE_S = 1.0


@dataclass(frozen=True, slots=True)
class Worker:
    """A worker process. ``start``, in clock ticks since the boot, identifies it together with the pid."""

    pid: int
    start: int
    leaving: bool


class HiddenError(ReloadError):
    """A process has nginx's pid, but /proc does not show it (hidepid, systemd's ProtectProc)."""


@dataclass(frozen=True, slots=True)
class Nginx:
    """The nginx of a resource: its program, its main file, and the pid file of the settings."""

    binary: str
    conf: str
    pid_file: str

    def master(self) -> int | None:
        """The master process that uses the configuration, wherever its pid file is. Raises HiddenError."""
        if surroundings.is_container():
            container = surroundings.container()
            found = container.process(*PROGRAMS) if container else None
            return found if found and _is_master(found) else None
        named = master_pid(self.pid_file)
        if named is not None and (self.pid_file != DEFAULT_PID_FILE or self._may_use_conf(named)):
            return named
        masters = [pid for pid in self._processes() if _is_master(pid) and self._uses_conf(pid)]
        # A worker has the title of its master for a moment, and an upgrade of the binary has two masters.
        return max(masters, key=lambda pid: (bool(workers(pid)), procfs.start_ticks(pid)), default=None)

    def observe(
        self, files: Iterable[str], time_of: Callable[[str], float] = os.path.getctime
    ) -> ServiceState:
        """Return nginx's state. Workers older than one of ``files`` are outdated. Raises HiddenError."""
        master = self.master()
        if master is None:
            starting = (
                pid
                for pid in self._processes()
                if (_is_master(pid) or not procfs.title(pid).startswith("nginx: "))
                and not _NO_START.search(procfs.title(pid))
                and self._may_use_conf(pid)
            )
            return processes.not_running("nginx", starting, f"no master process uses {self.conf}")
        is_busy = procfs.is_busy_with(master, signal.SIGHUP)  # first: it is busy until the workers exist
        accepting = [worker for worker in workers(master) if not worker.leaving]
        if not procfs.is_alive(master):
            return self.observe(files, time_of)
        if not accepting:
            activity = Activity.STARTING if is_busy else Activity.FAILED
            return ServiceState("nginx", activity, master, detail="no worker accepts connections")
        # During an upgrade of the binary the old master keeps its configuration, even after SIGHUP.
        old = procfs.parent(master)
        of_old = [worker for worker in workers(old) if not worker.leaving] if _is_master(old) else []
        return ServiceState(
            "nginx",
            Activity.RUNNING,
            master,
            workers=frozenset(f"{worker.pid}@{worker.start}" for worker in (*accepting, *of_old)),
            detail=f"an upgrade of its binary is unfinished: end the old master, {old}" if of_old else "",
            outdated=_newer_file(files, min(worker.start for worker in accepting), time_of),
            is_reloading=is_busy,
            new_errors=self._new_errors(master),
        )

    def _new_errors(self, master: int) -> Callable[[], str]:
        if container := surroundings.container():
            return partial(
                engine.log_since, container, time.time(), re.compile(r"\[emerg\] (?:\d+#\d+: )?(.*)")
            )
        error = re.compile(rf"\[emerg\] (?:{master}#\d+: |(?!\d+#))(.*)")
        errors = processes.new_errors(master, self._logs(master), error)
        return lambda: _with_cure(errors())

    def prefix(self, master: int) -> str:
        """The folder that the master has got with ``-p``; "" if it has none."""
        found = self._resolved(master, ".") if option(master, "p") else None
        return os.path.normpath(found) if found else ""

    def invocation(self, master: int) -> Invocation:
        """Return how the master was started."""
        directives = option(master, "g") or ""
        return Invocation(
            self._binary_of(master),
            self.prefix(master),
            directives[: directives.rfind(";") + 1],  # a long title is cut off
            procfs.credentials(master),
        )

    def is_genuine(self, master: int, configured: Invocation) -> bool:
        """Whether the check may take its arguments and its user from this process.

        Any user can give a process the title of a master, but cannot write nginx's pid file.
        """
        user = procfs.credentials(master)
        if user is None or procfs.is_in_container(master):
            return False
        if user.uid in (0, os.geteuid()) and procfs.executable(master) == trusted_program(master):
            return True
        if master == processes.pid_in(self.pid_file):
            return True
        return master == processes.pid_in(self.pid_file_with(configured))

    def pid_file_with(self, invocation: Invocation) -> str:
        """Return the pid file that nginx writes if it is started in this way."""
        try:
            directives = [found for found in Configuration.shared(self.conf).directives() if not found.blocks]
        except CheckError:
            return self.pid_file
        for statement in (
            *grammar.statements(invocation.directives),
            *(found.statement for found in directives),
        ):
            if statement.name == "pid" and statement.arguments:
                return invocation.path(statement.arguments[0])
        return invocation.path(built_with(invocation.binary, "pid-path") or "logs/nginx.pid")

    def _binary_of(self, pid: int) -> str:
        return trusted_program(pid) or self.binary

    def running_confs(self) -> list[str]:
        """The main files of all masters on this host."""
        return sorted({conf for pid in self._processes() if _is_master(pid) and (conf := self._conf_of(pid))})

    def _processes(self) -> list[int]:
        if surroundings.is_container():
            container = surroundings.container()
            return list(filter(None, [container.process(*PROGRAMS)])) if container else []
        return processes.named(*PROGRAMS, os.path.basename(self.binary))

    def _uses_conf(self, pid: int) -> bool:
        if f" -c {self.conf} " in f"{procfs.title(pid)} ":  # also a path with spaces
            return True
        conf = self._conf_of(pid)
        return conf is not None and os.path.realpath(conf) == os.path.realpath(self.conf)

    def _may_use_conf(self, pid: int) -> bool:
        return self._uses_conf(pid) or not os.path.isfile(self._conf_of(pid) or "")

    def _conf_of(self, pid: int) -> str | None:
        """The main file by the command line and the defaults of the build; None if they do not tell."""
        conf = option(pid, "c") or built_with(self._binary_of(pid), "conf-path") or "conf/nginx.conf"
        return self._resolved(pid, conf)

    def _resolved(self, pid: int, path: str) -> str | None:
        """The absolute path that this process means.

        nginx takes a relative path from its prefix, and a relative prefix from its working directory.
        """
        if not os.path.isabs(path):
            prefix = option(pid, "p") or built_prefix(self._binary_of(pid))
            path = os.path.join(prefix, path)
        try:
            return (
                path if os.path.isabs(path) else os.path.join(os.readlink(f"{procfs.ROOT}/{pid}/cwd"), path)
            )
        except OSError:
            return None

    def _logs(self, master: int) -> list[str]:
        """The files in which the master may log. The agent's unit may not look at its descriptors."""
        try:
            with open(self.conf, encoding="utf-8", errors="surrogateescape") as file:
                named = _ERROR_LOG.findall(file.read())
        except OSError:
            named = []
        default = (
            option(master, "e") or built_with(self._binary_of(master), "error-log-path") or "logs/error.log"
        )
        return [path for each in (*named, default) if (path := self._resolved(master, each))]


def _with_cure(errors: str) -> str:
    """Return nginx's error output, with advice added if it says "Address already in use".

    nginx keeps its old sockets during a reload, so it may itself be blocking the port, and then needs a
    restart.
    """
    if "Address already in use" not in errors:
        return errors
    cure = (
        "if nginx itself has that port on another address, only a restart can load the change: take it back, "
        'set unit = "nginx" and action = "restart" in [reload] on each host, '
        "run `systemctl reload etcd-py-agent` there, and make the change again"
    )
    return str(Problem(f"{errors}; {cure}", public=f"nginx cannot listen on a port that is in use; {cure}"))


def master_pid(pid_file: str) -> int | None:
    """The pid in the file if a master of nginx runs under it, else None. Raises HiddenError."""
    pid = processes.pid_in(pid_file)
    if pid is None:
        return None
    if procfs.is_hidden(pid):
        raise HiddenError(
            f"nginx's pid {pid} is in use, but /proc does not show it (ProtectProc?), so its workers cannot "
            "be watched; let it be seen, or give the resource a [reload] and a marker"
        )
    return pid if _is_master(pid) else None


def _is_master(pid: int) -> bool:
    return procfs.title(pid).startswith(MASTER)


def workers(master: int) -> tuple[Worker, ...]:
    """The master's worker processes (not its cache helpers), also those that have not set their title yet."""
    found = []
    for pid in procfs.children(master):
        title = procfs.title(pid)
        if title.startswith("nginx: worker process") or (_is_master(pid) and not procfs.children(pid)):
            found.append(Worker(pid, procfs.start_ticks(pid), "shutting down" in title))
    return tuple(found)


def _newer_file(
    files: Iterable[str], start_ticks: int, time_of: Callable[[str], float] = os.path.getctime
) -> str:
    """Says so if a file was put there after that start of a process. A time in the future proves nothing.

    The time of the last write would not do: ``mv`` and ``cp -p`` keep an old one.
    """
    now_s = time.time()
    started_s = now_s - time.clock_gettime(time.CLOCK_BOOTTIME) + start_ticks / os.sysconf("SC_CLK_TCK")
    for path in files:
        try:
            if started_s + _TOLERANCE_S < time_of(path) <= now_s:
                return f"its workers are older than {path}"
        except OSError:
            continue
    return ""
