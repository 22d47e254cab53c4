"""Notices that a service has started, stopped or recovered since the last pass of its resource.

The end of a known process shows in /proc. Otherwise the plugins are asked, less often.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass

from etcd_agent.apply.service.observer import Observer, States
from etcd_agent.errors import AgentError
from etcd_agent.masking.redact import Secrets, concealed, current_secrets
from etcd_agent.model.results import Applied
from etcd_agent.model.settings import Resource
from etcd_agent.process import procfs

INTERVAL_S = 1.0
# Plugins may start a program to answer.
_ASK_NOT_RUNNING_S = 2.0
_ASK_RUNNING_S = 10.0


@dataclass(slots=True)
class _Seen:
    resource: Resource
    applied: Applied
    states: States
    needs_pass: Callable[[], bool] | None
    secrets: Secrets | None
    unasked_s: float = 0.0


class ServiceWatch:
    """The last observation of each resource that has a service. Safe from any thread."""

    def __init__(self, observer: Observer, is_alive: Callable[[int], bool] = procfs.is_alive) -> None:
        self._observer = observer
        self._is_alive = is_alive
        self._lock = threading.Lock()
        self._seen: dict[str, _Seen] = {}

    def note(
        self,
        resource: Resource,
        applied: Applied,
        states: States,
        needs_pass: Callable[[], bool] | None = None,
    ) -> None:
        """Record the observation on which the resource's status rests.

        ``needs_pass`` is asked about a service that is not healthy, and says when that has changed.
        """
        with self._lock:
            if states or needs_pass:
                self._seen[resource.name] = _Seen(resource, applied, states, needs_pass, current_secrets())
            else:
                self._seen.pop(resource.name, None)

    def changed(self) -> list[Resource]:
        """The resources that need a pass, each once for an observation. Call it every ``INTERVAL_S``."""
        with self._lock:
            every = list(self._seen.values())
        alive = set(filter(self._is_alive, {state.pid for each in every for state in each.states} - {0}))
        found = [each for each in every if self._has_changed(each, alive)]
        with self._lock:
            return [
                self._seen.pop(each.resource.name).resource
                for each in found
                if self._seen.get(each.resource.name) is each
            ]

    def _has_changed(self, seen: _Seen, alive: set[int]) -> bool:
        """Whether the resource needs a pass. While its processes are ``alive``, no plugin is asked."""
        is_quiet = all(state.is_running and (not state.pid or state.pid in alive) for state in seen.states)
        is_quiet = is_quiet and seen.needs_pass is None
        # A master outlives the workers that serve, as long as old connections last.
        if is_quiet and all(state.pid and state.workers is None for state in seen.states):
            return False
        seen.unasked_s += INTERVAL_S
        if seen.unasked_s < (_ASK_RUNNING_S if is_quiet else _ASK_NOT_RUNNING_S):
            return False
        seen.unasked_s = 0.0
        with concealed(seen.secrets):  # A plugin may log what it reads.
            return self._ask_plugins(seen)

    def _ask_plugins(self, seen: _Seen) -> bool:
        """Return whether the service has recovered, or is in another state."""
        if seen.needs_pass is not None and seen.needs_pass():
            return True
        try:
            now = self._observer.look(seen.resource, seen.applied)
        except AgentError:
            return True  # the pass reports it
        return _summary(now) != _summary(seen.states)


def _summary(states: States) -> list[tuple[object, ...]]:
    """Return what tells two looks apart. A unit that keeps crashing can be down at each look."""
    return [(state.activity, state.pid, state.restarts) for state in states]
