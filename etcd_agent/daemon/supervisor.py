"""``etcd-py-agent exec``: runs one child with keys as its environment, and tells it of changes.

One loop takes everything from its inbox: the events of the followers, signals, and the end of the child. The
child runs on with its last environment while the store is unreachable, or while its keys are refused. If
it fails soon after a restart for a change, it is started again with the variables that it had before. No
state is kept on disk, so any number of these can run beside the agent.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import queue
import random
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace

from etcd_agent.apply.files.plan import vanished
from etcd_agent.daemon.environment import variables
from etcd_agent.daemon.scheduler import Pacer
from etcd_agent.errors import AgentError, GuardError, StoreError
from etcd_agent.model.results import APPLIED, PassOutcome, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Wait
from etcd_agent.render.sealed import Opener
from etcd_agent.store import apis
from etcd_agent.store.follower import Store
from etcd_agent.store.permits import Permits
from etcd_agent.store.sources import Sources
from etcd_agent.store.watch_groups import GroupEvent

logger = logging.getLogger(__name__)

_STOPPING = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_FORWARDED = (*_STOPPING, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGALRM)
# A terminal sends these to its whole foreground process group.
_OF_TERMINAL = (signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH)
_LONGEST_WAIT_S = 1.0
_TRIAL_S = 10.0
"""A child that fails within this time of a restart for a change is taken to have failed of that change."""
_SHELLS = frozenset({"sh", "ash", "bash", "busybox", "dash", "ksh", "zsh"})


class StartError(AgentError):
    """The child cannot be started. The exit status is a shell's: 127 if it is not found, otherwise 126."""

    def __init__(self, program: str, error: OSError) -> None:
        super().__init__(f"{program}: cannot be started: {error.strerror}")
        self.exit_status = 127 if isinstance(error, FileNotFoundError) else 126


@dataclass(frozen=True, slots=True)
class Exec:
    """The options of ``exec``. ``on_change``: "restart", "stop", "none", or a signal."""

    command: tuple[str, ...]
    prefixes: tuple[str, ...]
    on_change: str | signal.Signals
    kill_signal: signal.Signals
    kill_timeout_s: float
    wait_s: float
    pristine: bool
    upcase: bool
    allowed: tuple[str, ...]


class Child:
    """A running command. Without a terminal it has its own process group, so that all of it can be ended."""

    def __init__(self, command: tuple[str, ...], environment: dict[bytes, bytes]) -> None:
        """Raises StartError."""
        self.has_terminal = _is_in_foreground()
        ignored = (signal.SIGPIPE, signal.SIGXFSZ)  # by Python, and the child would inherit that
        try:
            if self.has_terminal:
                self.pid = os.posix_spawnp(command[0], command, environment, setsigdef=ignored)
            else:
                self.pid = os.posix_spawnp(command[0], command, environment, setsigdef=ignored, setpgroup=0)
        except OSError as error:
            raise StartError(command[0], error) from error

    def send(self, number: signal.Signals, *, to_group: bool = False) -> None:
        try:
            os.kill(-self.pid if to_group and not self.has_terminal else self.pid, number)
        except ProcessLookupError:
            return
        except PermissionError as error:
            logger.error("%s cannot be sent to the child: %s", number.name, error.strerror)

    def status(self) -> int | None:
        """The child's exit status.

        None while it runs; 128 + N after signal N. Also reaps the orphans that a process 1 inherits.
        """
        while True:
            pid, status = os.waitpid(-1 if os.getpid() == 1 else self.pid, os.WNOHANG)
            if pid == 0:
                return None
            if pid == self.pid:
                code = os.waitstatus_to_exitcode(status)
                return code if code >= 0 else 128 - code

    def is_shell(self) -> bool:
        """Whether it is a shell, such as a start script that has not replaced itself with the program."""
        try:
            return os.path.basename(os.readlink(f"/proc/{self.pid}/exe")) in _SHELLS
        except OSError:
            return False

    def group_lives(self) -> bool:
        """Whether processes are left in the group of a child that has ended."""
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-self.pid, os.WNOHANG)[0]:
                continue
        try:
            os.killpg(self.pid, 0)
        except (ProcessLookupError, PermissionError):
            return False
        return True


def _is_in_foreground() -> bool:
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


class Supervisor:
    """``run()`` until the child ends by itself, or by a forwarded signal. For the main thread only."""

    def __init__(self, config: AgentConfig, options: Exec) -> None:
        wait = Wait(options.wait_s, 4 * options.wait_s)
        self._resource = Resource("exec", config.source, config.prefix, options.prefixes, (), wait=wait)
        self._config = replace(config, resources=(self._resource,), schema_prefix="")
        self._options = options
        self._inbox: queue.SimpleQueue[GroupEvent | signal.Signals] = queue.SimpleQueue()
        self._groups = Sources(self._inbox.put)
        self._pacer = Pacer(self._resource, config.backend.retry, math.inf, "retry", random.random)
        self._store = Store(config)
        self._opener = Opener(config)
        self._child: Child | None = None
        self._accepted: Snapshot | None = None
        self._values: dict[bytes, bytes] = {}
        self._running: dict[bytes, bytes] = {}  # the values of the present child
        self._good: dict[bytes, bytes] = {}  # those of the first child, or of the last that passed its trial
        self._trial_ends_at = 0.0
        self._goes_back = False
        self._kill_at: float | None = None  # set while the child's group is being ended
        self._forwarded: set[signal.Signals] = set()  # to the present child
        self._repeat_at: dict[signal.Signals, float] = {}  # stop signals that a shell may be holding back
        self._ended: int | None = None
        self._stopping = False
        self._refusal = ""

    def run(self) -> int:
        """Returns the child's exit status. Raises StoreError, GuardError or StartError if it cannot start."""
        give_up_at = time.monotonic() + self._config.start_grace_s
        with self._signals(), contextlib.closing(self._store):
            self._groups.follow(self._config, self._store)
            try:
                while (status := self._turn()) is None:
                    if self._child is None and self._groups.trouble and time.monotonic() > give_up_at:
                        raise StoreError(f"{self._groups.trouble}; the command was not started")
                return status
            finally:
                self._groups.stop()

    @contextlib.contextmanager
    def _signals(self) -> Iterator[None]:
        previous = {
            number: signal.signal(number, lambda number, frame: self._inbox.put(signal.Signals(number)))
            for number in (*_FORWARDED, signal.SIGCHLD)
        }
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def _turn(self) -> int | None:
        """Returns the exit status at the end."""
        due_in_s = self._pacer.due_at() - time.monotonic() if self._kill_at is None else 0.05
        with contextlib.suppress(queue.Empty):
            message = self._inbox.get(timeout=max(0.0, min(due_in_s, _LONGEST_WAIT_S)))
            if not isinstance(message, signal.Signals):
                if self._groups.take(message):
                    self._pacer.changed(time.monotonic())
            elif self._child is not None:
                self._forward(self._child, message)
            elif message in _STOPPING:
                return 128 + message
        now = time.monotonic()
        self._groups.relist_if_due(now, self._config.interval_s)
        self._groups.check_troubles(now)
        if self._child is not None and self._ended is None:
            self._ended = self._child.status()
        if self._child is not None and self._kill_at is None and not self._child.has_terminal:
            self._stop_rest_of_group(self._child, now)
        if self._child is not None and self._kill_at is None:
            self._judge_trial(self._child, now)
        if self._kill_at is not None:
            return self._replace_child(now)
        if self._ended is None and self._pacer.due_at() <= now:
            self._pass(now)
        return self._ended

    def _forward(self, child: Child, number: signal.Signals) -> None:
        # A child may survive SIGINT, so a signal only cancels a restart that is under way, and SIGTERM all.
        self._stopping |= number is signal.SIGTERM or (number in _STOPPING and self._kill_at is not None)
        has_it = child.has_terminal and number in _OF_TERMINAL
        if number not in (signal.SIGCHLD, signal.SIGWINCH):
            self._trial_ends_at = 0.0  # If the child ends now, the signal is the cause and not the change.
        if number is not signal.SIGCHLD and not has_it and self._ended is None:
            child.send(number)
            self._forwarded.add(number)
            if number in _STOPPING:
                self._repeat_at.setdefault(number, time.monotonic() + self._options.kill_timeout_s)

    def _stop_rest_of_group(self, child: Child, now: float) -> None:
        """Make a forwarded signal also end the program that a start script has started.

        Signals go to the child alone at first, because a server stops its workers in its own way.
        """
        if self._ended is None:
            # A shell runs a trap, and bash acts on SIGINT, only after the present command has ended.
            for number, repeat_at in list(self._repeat_at.items()):
                if now >= repeat_at:
                    del self._repeat_at[number]
                    if child.is_shell():
                        child.send(number, to_group=True)
        elif any(number in _STOPPING or self._ended == 128 + number for number in self._forwarded):
            child.send(self._options.kill_signal, to_group=True)
            self._stopping, self._kill_at = True, now + self._options.kill_timeout_s

    def _judge_trial(self, child: Child, now: float) -> None:
        """Arrange a restart with the previous environment if the child process has failed soon after a change
        of keys.

        If the trial period is over instead, its present environment is remembered as good.
        """
        if now >= self._trial_ends_at:
            self._good = self._running
        elif self._ended and self._running != self._good:
            logger.error(
                "the command has ended with status %d after a change of its keys; it is started with its "
                "former variables, until the keys change again",
                self._ended,
            )
            child.send(self._options.kill_signal, to_group=True)
            self._goes_back, self._kill_at = True, now + self._options.kill_timeout_s

    def _pass(self, now: float) -> None:
        """Read the keys, and act if the variables differ."""
        self._pacer.started(now)
        try:
            snapshot = self._groups.reader(self._resource, self._store)()
            if snapshot is None:
                return
            values = self._variables(snapshot)
        except AgentError as error:
            if self._child is None:
                raise
            if str(error) != self._refusal:
                logger.error("%s; the child keeps its environment", error)
            self._refusal = str(error)
            self._pacer.failed(now)
            return
        self._pacer.succeeded(now, PassOutcome(APPLIED, snapshot.revision), complete=True)
        is_changed = values != self._values
        self._accepted, self._values, self._refusal = snapshot, values, ""
        action = self._options.on_change
        if self._child is None:
            self._good = values
            self._start(values)
        elif action == "restart" and values == self._running:
            return  # The change that had failed was taken back.
        elif is_changed and action != "none" and not self._stopping:
            logger.info("keys changed at revision %d: %s", snapshot.revision, getattr(action, "name", action))
            if isinstance(action, signal.Signals):
                self._child.send(action)
            else:
                self._child.send(self._options.kill_signal, to_group=True)
                self._kill_at = now + self._options.kill_timeout_s

    def _variables(self, snapshot: Snapshot) -> dict[bytes, bytes]:
        """The child's variables for these keys.

        Raises GuardError; the guards of ``[safety]`` hold as they do for files.
        """
        before, safety, options = self._accepted, self._config.safety, self._options
        backend = self._config.backend
        if before is not None:
            is_accepted = safety.accept_cluster or apis.may_change_api(
                backend, snapshot, before.cluster_id, before.entries
            )
            if snapshot.cluster_id != before.cluster_id and not is_accepted:
                raise GuardError(f"another cluster answers: {snapshot.cluster_id:x}")
            lasting = {key: entry.mod_revision for key, entry in before.entries.items() if not entry.leased}
            permits = Permits(self._store.client)
            if reason := vanished(lasting, snapshot, safety.max_removed_ratio, permits.covered):
                raise GuardError(reason)
        for warning in apis.warnings(backend, snapshot):
            if before is None or warning not in apis.warnings(backend, before):
                logger.warning("%s", warning)
        prefixes = [self._config.prefix + prefix for prefix in options.prefixes]
        entries = self._opener.opened(snapshot).entries
        found = variables(entries, prefixes, upcase=options.upcase, allowed=options.allowed)
        for key in found.left_out:
            if before is None or key not in before.entries:
                logger.warning("key %r is left out: its variable could load code (see --allow)", key)
        return found.values

    def _replace_child(self, now: float) -> int | None:
        """Wait until the old child and its group have ended, then start the next one."""
        assert self._child is not None and self._kill_at is not None
        is_late = now >= self._kill_at
        if self._ended is None or self._child.group_lives():
            if is_late:
                self._child.send(signal.SIGKILL, to_group=True)
            if self._ended is None or not is_late:
                return None
        if self._stopping or self._options.on_change == "stop":
            return self._ended
        self._start(self._good if self._goes_back else self._values)
        return None

    def _start(self, values: dict[bytes, bytes]) -> None:
        inherited = {} if self._options.pristine else dict(os.environb)
        self._child = Child(self._options.command, inherited | values)
        self._running, self._trial_ends_at, self._goes_back = values, time.monotonic() + _TRIAL_S, False
        self._kill_at = self._ended = None
        self._forwarded, self._repeat_at = set(), {}
        logger.debug("started the child %d with %d variables from keys", self._child.pid, len(values))
