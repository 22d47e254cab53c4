"""Takes a host out of its load balancers before a restart, and puts it back once the service is healthy.

A file in the resource's state folder says that the host is out, so that the agent's next run puts it back.
"""

from __future__ import annotations

import enum
import itertools
import logging
import threading
import time
from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.apply.service.drains import Drains, Refusal
from etcd_agent.apply.service.inspector import Inspector
from etcd_agent.apply.service.memory import Memory
from etcd_agent.apply.service.observer import Reloading
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, Message, fit_for_all
from etcd_agent.hooks.builtin import environment
from etcd_agent.masking.redact import Secrets, concealed, current_secrets
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S
from etcd_agent.model.settings import Command, Resource, ServiceConfig
from etcd_agent.process import commands, workers
from etcd_agent.store.follower import with_remedy
from etcd_client import EtcdError

logger = logging.getLogger(__name__)

FOLLOW_S = 8.0
"""How long proxies get to follow a drain, and running requests to end. Proxies confirm nothing: they need no
right to write, and an agent may not read the reports of other hosts."""
_STEP_S = 0.25
_ASK_AGAIN_S, _QUICK_ATTEMPTS, _ASK_LATER_S = 1.0, 90, 5.0


class Leaving(enum.Enum):
    """How a host leaves its load balancers before a reload."""

    NOT = "a failover or a repair must not even wait for the store"
    AT_ONCE = "an undo drains the instance, and does not wait for the proxies"
    IN_TIME = "the reload waits until no more requests arrive"


class Traffic:
    """Takes a resource's service out of its load balancers for a restart, and puts it back afterwards.

    It serves one pass. ``warnings`` collects what has not worked.
    """

    def __init__(
        self,
        resource: Resource,
        state: StateFolder,
        *,
        drains: Drains | None,
        inspector: Inspector,
        memory: Memory,
    ) -> None:
        self._resource = resource
        self._state = state
        self._drains = drains
        self._inspector = inspector
        self._memory = memory
        self.warnings: list[str] = []

    @property
    def is_managed(self) -> bool:
        """Whether the resource may have a load balancer that the agent can reach."""
        return bool(self._drains or self._resource.reload.before or self._resource.reload.after)

    # Before the restart.

    def take_out(self, reloading: Reloading, *, is_restart: bool) -> None:
        """Take the host out of its load balancers before a reload or restart.

        It drains the registered instances if ``is_restart``, runs the ``reload.before`` command, and waits
        for the proxies to follow. A failure does not stop the change, and a new write to an urgent key cuts
        each wait short.
        """
        states, reload = reloading.before, self._resource.reload
        folders = self._drains.served_by(self._resource, states) if self._drains and is_restart else []
        if not folders and not reload.before and not reload.after:
            return
        self._note_out(folders)
        start_s = max((state.start_timeout_s for state in states), default=0.0) or DEFAULT_START_TIMEOUT_S
        # Another host may need one start for the new files, and one for its rollback.
        drains = (self._drain(folder, longest_s=FOLLOW_S + 2 * start_s) for folder in folders)
        drained_at = [at for at in drains if at is not None]
        self._run("before", reload.before)
        if drained_at:
            self._wait(max(drained_at) + FOLLOW_S - time.monotonic())

    def drain_without_waiting(self, reloading: Reloading) -> None:
        """Mark the instances as drained for the restart of an undo, without waiting for the proxies to
        follow.

        Without the drain, nginx would count the restart as failures, and still avoid this instance when the
        next host restarts.
        """
        if folders := self._drains.served_by(self._resource, reloading.before) if self._drains else []:
            self._note_out(folders)
            for folder in folders:
                self._drain(folder, longest_s=0.0)

    def _note_out(self, folders: Sequence[Sequence[ServiceConfig]]) -> None:
        """Save on disk that these instances are about to be drained, and cancel a running attempt to put the
        host back.
        """
        with self._memory.traffic_lock:
            self._memory.returning = None
            keys = {service.key for folder in folders for service in folder}
            self._state.save_drained(keys.union(self._state.drained() or ()))

    def _drain(self, services: Sequence[ServiceConfig], *, longest_s: float) -> float | None:
        """Drain these instances, and return the monotonic time since which they are drained; None if they
        were not.

        While all other instances are drained for their own restarts, it waits up to ``longest_s`` seconds.
        """
        assert self._drains is not None
        name, keys = self._resource.name, ", ".join(service.key for service in services)
        ends_at = time.monotonic() + longest_s
        try:
            for attempt in itertools.count():
                with workers.idle():
                    answer = self._drains.drain(name, services)
                may_wait = answer is Refusal.OTHERS_RESTART and time.monotonic() < ends_at
                if may_wait and not attempt:
                    logger.info("%s: the restart waits, because %s", name, Refusal.OTHERS_RESTART.value)
                if not (may_wait and self._wait(_ASK_AGAIN_S)):
                    break
        except EtcdError as error:
            self._warn(fit_for_all(f"{keys} was not drained for the restart: {with_remedy(error)}"))
            return None
        if isinstance(answer, Refusal):
            if answer is not Refusal.NOT_SERVING:
                self._warn(fit_for_all(f"{keys} was restarted in the traffic: {answer.value}"))
            return None
        logger.info("%s: %s is drained for the restart", name, keys)
        return answer

    def _wait(self, seconds: float) -> bool:
        """Sleep for ``seconds`` and return True. Return False early if an urgent key changes meanwhile."""
        while seconds > 0 and not self._inspector.is_outdated():
            self._inspector.pause(min(seconds, _STEP_S))
            seconds -= _STEP_S
        return seconds <= 0

    # After it.

    def put_back(self, *, is_healthy: bool = False) -> None:
        """Put the host back into its load balancers, if the agent has taken it out.

        If that is not possible yet, a background thread keeps trying. ``is_healthy`` says that the service
        has just passed its health check.
        """
        if not self.is_managed or self._state.drained() is None:
            return
        with self._memory.traffic_lock:
            is_under_way = self._memory.returning is not None and not is_healthy
            if is_under_way or self._try_to_put_back(is_healthy=is_healthy or self._is_healthy()):
                return
            self._memory.returning = thread = threading.Thread(
                target=self._keep_trying, args=(current_secrets(),), name="undrain", daemon=True
            )
            thread.start()

    def _keep_trying(self, secrets: Secrets | None) -> None:
        """Keep trying to put the host back into its load balancers, until that works or a later pass takes
        over.
        """
        for attempt in itertools.count():
            time.sleep(_ASK_AGAIN_S if attempt < _QUICK_ATTEMPTS else _ASK_LATER_S)
            with concealed(secrets):
                is_healthy = self._is_healthy()  # without the lock, because a check may hang
                with self._memory.traffic_lock:
                    if self._memory.returning is not threading.current_thread():
                        return
                    if self._try_to_put_back(is_healthy=is_healthy):
                        return

    def _try_to_put_back(self, *, is_healthy: bool) -> bool:
        """Make one attempt to put the host back into its load balancers. Returns whether nothing is left to
        do.

        If the service is healthy, this ends the drain and runs the ``reload.after`` command. The caller must
        hold ``traffic_lock``.
        """
        keys = self._state.drained()  # None if the pass of a newer configuration has done it
        if keys and self._drains and not is_healthy and self._has_failed and self._drains.are_gone(keys):
            # No restart is under way, so no other host must wait for it. Its own check keeps it out.
            self._drains.undrain(self._resource.name, keys)
            self._state.save_drained(())
        if keys is not None and not (is_healthy and (not self._drains or self._drains.are_back(keys))):
            return False
        if self._drains:
            self._drains.undrain(self._resource.name, keys or ())
        if keys:
            logger.info(
                "%s: the restart of %s is over, so the agent no longer drains it",
                self._resource.name,
                ", ".join(keys),
            )
            self._state.save_drained(())
        if keys is not None and not self._run("after", self._resource.reload.after):
            return False
        self._state.forget_drained()
        self._memory.returning = None
        return True

    @property
    def _has_failed(self) -> bool:
        """Whether the service has failed with the files on disk, and no rollback has cured that."""
        return self._memory.old_files_fail or self._memory.is_service_lost

    def _is_healthy(self) -> bool:
        """Whether the services run, and fail no health check that they have passed before the change."""
        try:
            content, baseline = self._state.stored_manifest().on_disk, self._state.record().baseline
            states = self._inspector.states(content)
            if states and not baseline.are_back(states):
                return False
            return not baseline.new_failures(self._inspector.failing(content))
        except AgentError:  # a pass reports it
            return False

    def _run(self, setting: str, command: Command | None) -> bool:
        """Run the command of ``reload.before`` or ``reload.after``, if any. If it fails, warn and return
        False.
        """
        if command is None:
            return True
        timeout_s = self._resource.reload.timeout_s
        variables = environment(self._resource, self._state.stored_manifest().on_disk.revision)
        result = commands.run(command, timeout_s=timeout_s, env=variables)
        if not result.ok:
            shown = replace(result, output="") if self._resource.sensitive else result
            self._warn(
                Message(
                    f"reload.{setting}: {shown.reason(command, timeout_s)}", f"reload.{setting} has failed"
                )
            )
        return result.ok

    def _warn(self, warning: str) -> None:
        if warning not in self.warnings:
            self.warnings.append(warning)
            logger.warning("%s: %s", self._resource.name, warning)
