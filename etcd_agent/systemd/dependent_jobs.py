"""Does for a unit's dependents what systemctl does not: it waits for them, and starts them after a crash."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from etcd_agent.errors import ReloadError, StoppedError
from etcd_agent.model.results import Applied
from etcd_agent.model.service import Activity
from etcd_agent.process import workers
from etcd_agent.systemd import dependents
from etcd_agent.systemd.unit_state import UnitState

_POLL_S = 0.2


@dataclass(frozen=True, slots=True)
class DependentJobs:
    """The dependents of ``unit``, as they were before its reload.

    ``act`` calls systemctl with a verb for some units. It and ``read`` raise ReloadError.
    """

    unit: UnitState
    read: dependents.Read
    act: Callable[[str, Sequence[UnitState]], None]

    @contextlib.contextmanager
    def around_reload(self, applied: Applied, timeout_s: float) -> Iterator[None]:
        """Keep the rules for units for the dependents, while the unit is reloaded in this context."""
        ours = [
            each
            for each in self.unit.all_dependents
            if each.activity is Activity.RUNNING or each.name in applied.was_running
        ]
        has_failed = any(each.activity is Activity.FAILED for each in (self.unit, *ours))
        # Without a failure, only a person can have stopped one.
        owed = applied.was_running if has_failed or applied.rollback else ()
        began_s = time.monotonic()
        self._empty_start_counters(ours)
        try:
            yield
            self._await(ours, timeout_s)
        except StoppedError:
            self._bring_back(owed, began_s)  # systemd completes these starts without the agent
            raise
        self._bring_back(owed, began_s)

    def _empty_start_counters(self, states: Sequence[UnitState]) -> None:
        """Keep the next start of each unit from reaching its start limit."""
        if states:
            # polkit may allow the reload alone, and a unit that is not loaded has no counter.
            with contextlib.suppress(ReloadError):
                self.act("reset-failed", states)

    def _await(self, states: Sequence[UnitState], timeout_s: float) -> None:
        """Wait until systemd has no job for these units, or the time is over. Raises StoppedError."""
        ends_at_s = time.monotonic() + timeout_s
        for state in states:
            while self.read(state.name).has_job and time.monotonic() < ends_at_s:
                if workers.is_stopping():
                    raise StoppedError
                with workers.idle():
                    time.sleep(_POLL_S)

    def _bring_back(self, names: Sequence[str], began_s: float) -> None:
        """Start the dependents among ``names`` that are down, unless they have had a start since ``began_s``.

        A restart of the unit reaches only those that still run.
        """
        try:
            found = dependents.among(names, self.unit, self.read)
            down = [each for each in found if each.is_down and each.started_at_s < began_s]
            if not down or self.read(self.unit.name).is_down:  # their start would start it too
                return
        except ReloadError:  # a wrapper of systemctl may know only the verbs that act
            return
        self._empty_start_counters(down)
        self.act("start", down)
