"""HAProxy in a container: its check, and its workers. Neither needs the stats socket."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from functools import partial

from etcd_agent import (
    Activity,
    Container,
    Problem,
    Resource,
    ServiceState,
    Staged,
    engine,
    option_values,
    procfs,
    twin,
)

from ..common import web_service
from . import control
from .fields import PLUGIN


def validate(container: Container, resource: Resource, staged: Staged) -> Problem | None:
    """Run the container's ``haproxy -c`` with the files of its command line."""
    words = container.command_of(PLUGIN)
    binary = next((word for word in words if os.path.basename(word) == PLUGIN), PLUGIN)
    command = (binary, "-c", *(word for path in option_values(words, "-f") for word in ("-f", path)))
    result = twin.check(container, command, resource, staged)
    if result.ok:
        return None
    reason = web_service.complaint(control.ALERT, result, command, resource.check.timeout_s)
    return Problem(f"haproxy -c in the container {container.name}: {reason}")


def observe(container: Container) -> ServiceState | None:
    """Return the master with its newest worker; older workers only finish their connections."""
    master = container.process(PLUGIN)
    return state_of(master, partial(engine.log_since, container, time.time(), control.ALERT))


def state_of(master: int | None, new_errors: Callable[[], str]) -> ServiceState | None:
    """Return the state that the processes show; None without a master that has a worker."""
    if master is None or not (children := procfs.children(master)):
        return None
    return ServiceState(
        PLUGIN,
        Activity.RUNNING,
        master,
        workers=frozenset({str(max(children, key=procfs.start_ticks))}),
        is_reloading=procfs.is_busy_with(master, signal.SIGUSR2),
        new_errors=new_errors,
    )
