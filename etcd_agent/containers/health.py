"""A container's own health check, and the wait for one replica before the next is stopped."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from etcd_agent.containers import engine, privileged
from etcd_agent.containers.container import Container
from etcd_agent.errors import ReloadError, StoppedError
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers

_TIMEOUT_S = 30.0  # the engines' default
_EARLY_EXIT_S = 2.0
"""Without a health check, a replica counts as started when it has run so long."""
_LEAST_PAUSE_S = 0.1


def problem(container: Container, resource: Resource) -> str:
    """Run the container's own check, as the engine's verdict is minutes late. Returns "" if it passes."""
    if not container.pid:
        return "it is not running"
    if not container.health_command:
        return ""
    timeout_s = (container.get("Config", "Healthcheck", "Timeout") or 0) / 1e9 or _TIMEOUT_S
    timeout_s += resource.health.timeout_s
    result = privileged.run((container.engine, "exec", container.id, *container.health_command), timeout_s)
    result = replace(result, output="") if resource.sensitive else result
    return "" if result.ok else f"its health check fails: {result.ending(timeout_s)}"


def await_start(started: Container, resource: Resource, is_worth_waiting: Callable[[], bool]) -> None:
    """Wait until a container that was just started works. Raises ReloadError if it does not.

    ``is_worth_waiting`` tells whether the next step would stop something that works.
    """
    health, began_s = resource.health, time.monotonic()
    limit_s = started.start_timeout_s if health.waits_for_start else health.retries * health.interval_s
    while is_worth_waiting():
        with workers.idle():
            time.sleep(max(health.interval_s, _LEAST_PAUSE_S))
        if workers.is_stopping():
            raise StoppedError
        (now,) = engine.inspect(started.engine, started.id)
        has_crashed = not now.pid or now.pid != started.pid
        failure = "it has crashed" if has_crashed else problem(now, resource)
        waited_s = time.monotonic() - began_s
        if not failure and (now.health_command or waited_s >= _EARLY_EXIT_S):
            return
        if failure and (has_crashed or now.has_failed_to_start or waited_s >= limit_s):
            logged = "" if resource.sensitive else engine.log_since(now, started.time_s("StartedAt"))
            raise ReloadError("; ".join(filter(None, (f"container {now.name}: {failure}", logged))))
