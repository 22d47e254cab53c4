"""One look at what fails with the files on disk. It runs in the background, because a dead server is slow."""

from __future__ import annotations

import contextvars
import logging
import math
import threading
import time
from collections.abc import Callable, Collection, Mapping

from etcd_agent.apply.rules.parts import names_of
from etcd_agent.apply.service.impatient import STEP_S
from etcd_agent.errors import StoppedError
from etcd_agent.masking.redact import concealed, current_secrets
from etcd_agent.process import workers

logger = logging.getLogger(__name__)

Question = Callable[[], Mapping[str, str]]
"""Gives the cause of each failure, by ``PLUGIN`` or ``PLUGIN:NAME``."""


class Survey:
    """Runs health checks and connects to targets, once and side by side. Safe from any thread.

    ``subject`` identifies the files and the targets. ``crashed`` are the names of crashed units.
    """

    def __init__(self, subject: object, crashed: Collection[str]) -> None:
        self.subject = subject
        self.crashed = crashed
        self.checks: Mapping[str, str] | None = None
        """The health checks that fail; None until the plugins have answered."""
        self.targets: Mapping[str, str] | None = None
        """Likewise the targets that accept no connection."""
        self._began_at = time.monotonic()
        self._ended_at = math.inf
        self._answered = threading.Condition()
        self._listener: Callable[[Collection[str]], None] | None = None

    @property
    def is_complete(self) -> bool:
        """Whether checks and targets have answered."""
        return self.checks is not None and self.targets is not None

    @property
    def duration_s(self) -> float:
        """How long the survey has taken, or has been running."""
        return min(self._ended_at, time.monotonic()) - self._began_at

    @property
    def age_s(self) -> float:
        """The time since the survey became complete."""
        return max(0.0, time.monotonic() - self._ended_at)

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all that is known to fail so far."""
        return (*names_of([*(self.checks or ()), *(self.targets or ())]), *self.crashed)

    def ask_checks(self, question: Question) -> None:
        """Start the health checks. If they are started twice, the first answer counts."""
        self._ask(question, is_for_checks=True)

    def ask_targets(self, question: Question) -> None:
        """Start the connections to the targets."""
        self._ask(question, is_for_checks=False)

    def wait(self, is_enough: Callable[[], bool], until_s: float = math.inf) -> None:
        """Wait for the answers, at most until ``until_s`` after the survey's start. Raises StoppedError."""
        while not self.is_complete and not is_enough() and (rest_s := until_s - self.duration_s) > 0:
            if workers.is_stopping():
                raise StoppedError
            with workers.idle(), self._answered:
                if not self.is_complete:
                    self._answered.wait(min(rest_s, STEP_S))

    def report_to(self, listener: Callable[[Collection[str]], None] | None) -> None:
        """Give the listener the names of what fails, now and after each later answer. None ends that."""
        with self._answered:
            self._listener = listener
            self._report()

    def _report(self) -> None:
        # An empty list says that the host works, which takes all answers.
        if self._listener is not None and (self.names or self.is_complete):
            self._listener(self.names)

    def _ask(self, question: Question, *, is_for_checks: bool) -> None:
        secrets = current_secrets()

        def run() -> None:
            answer: Mapping[str, str] = {}
            with concealed(secrets):
                try:
                    answer = question()
                except Exception as error:  # any error of a plugin: it is no evidence about the service
                    logger.debug("a plugin has failed with the files on disk: %s", type(error).__name__)
                finally:
                    self._take(answer, is_for_checks=is_for_checks)

        threading.Thread(
            target=contextvars.copy_context().run, args=(run,), name="check", daemon=True
        ).start()

    def _take(self, answer: Mapping[str, str], *, is_for_checks: bool) -> None:
        with self._answered:
            if not is_for_checks:
                self.targets = answer
            elif self.checks is None:
                self.checks = answer
            if self.is_complete:
                self._ended_at = min(self._ended_at, time.monotonic())
            self._answered.notify_all()
            self._report()
