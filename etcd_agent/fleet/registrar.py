"""Registers this host's services in the store while they are healthy: ``services.d/*.toml``.

Each file is one ``[service]`` with its ``[check]``. While the check passes, ``host:port`` and metadata are
stored under a key with a lease. The key is deleted when the check fails or the agent stops; when the host
dies, the lease expires. `HealthState` decides, purely, from the sequence of results. A thread for each
service runs the check and acts on it through `etcd_client.registry.Registration`, which survives lost leases
and an unreachable store.
"""

from __future__ import annotations

import logging
import random
import socket
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcd_agent.hooks.builtin import http_problem
from etcd_agent.model.settings import ServiceCheck, ServiceConfig
from etcd_agent.process import commands
from etcd_client import Client
from etcd_client.registry import Registration

logger = logging.getLogger(__name__)

NOT_CHECKED = "not checked yet"


# --- checking ---------------------------------------------------------------------------------------------


@dataclass(slots=True)
class HealthState:
    """Whether a service is healthy, after each result.

    At first it is not, until ``rise`` checks have passed.
    """

    rise: int
    fall: int
    well: bool = False
    _row: int = 0

    def observe(self, passed: bool) -> bool:
        """Add one result. Returns whether the service is healthy now."""
        if passed == self.well:
            self._row = 0
            return self.well
        self._row += 1
        if self._row >= (self.rise if passed else self.fall):
            self.well, self._row = passed, 0
        return self.well


def problem(check: ServiceCheck) -> str | None:
    """Run the configured checks, each with its time limit.

    Returns why the service is not healthy, or None.
    """
    if check.tcp is not None:
        host, _, port = check.tcp.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), check.timeout_s).close()
        except OSError as error:
            return f"{check.tcp}: {error.strerror or error}"
    if check.http is not None:
        reason = http_problem(check.http, check.expect, check.timeout_s)
        if reason is not None:
            return f"{check.http}: {reason}"
    if check.cmd is not None:
        result = commands.run(check.cmd, timeout_s=check.timeout_s)
        if not result.ok:
            return result.reason(check.cmd, check.timeout_s)
    return None


class Watcher(threading.Thread):
    """Checks one service and keeps it registered while it is healthy, until ``stop``."""

    def __init__(
        self,
        service: ServiceConfig,
        client: Client,
        *,
        well: bool = False,
        run_check: Callable[[ServiceCheck], str | None] = problem,
    ) -> None:
        super().__init__(name=f"service {service.name}", daemon=True)
        self.service = service
        self.reason: str | None = NOT_CHECKED
        self._client = client
        self._run_check = run_check
        self._health = HealthState(
            service.check.rise if service.check.configured else 1, service.check.fall, well=well
        )
        self._stopping = threading.Event()
        self._registration: Registration | None = None

    @property
    def registered(self) -> bool:
        registration = self._registration
        return registration is not None and registration.registered

    @property
    def state(self) -> str:
        """Either "registered", or why it is not."""
        return "registered" if self.registered else (self.reason or "registering")

    def document(self) -> dict[str, object]:
        """For the host's report. It omits the reason of a failed check, which can have a URL with a password,
        or the output of a command."""
        service, reason = self.service, self.reason
        checks = {"tcp": service.check.tcp, "http": service.check.http, "cmd": service.check.cmd}
        return {
            "name": service.name,
            "key": service.key,
            "address": service.address,
            "checks": [kind for kind, check in checks.items() if check is not None],
            "passing": None if reason is NOT_CHECKED else reason is None,
        }

    def run(self) -> None:
        check = self.service.check
        # Spread the checks of hosts that were started at the same time.
        pause_s = 0.0
        while not self._stopping.wait(pause_s):
            self.reason = self._checked(check)
            self._act(self._health.observe(self.reason is None))
            pause_s = check.interval_s * (0.95 + 0.1 * random.random())
        self._act(False)

    def _checked(self, check: ServiceCheck) -> str | None:
        try:
            return self._run_check(check)
        except Exception as error:  # a bug must not keep a failed service registered
            logger.exception("service %s: unexpected", self.service.name)
            return f"{type(error).__name__}: {error}"

    def _act(self, well: bool) -> None:
        service = self.service
        if well and self._registration is None:
            logger.info("service %s: healthy; registering %s", service.name, service.key)
            self._registration = Registration(
                self._client, service.key, service.address, service.metadata, ttl_s=service.ttl_s
            )
            self._registration.start()
        elif not well and self._registration is not None:
            if self._stopping.is_set():
                logger.info("service %s: no longer configured; removing %s", service.name, service.key)
            else:
                logger.warning("service %s: %s; removing %s", service.name, self.reason, service.key)
            registration, self._registration = self._registration, None
            registration.stop()

    def stop(self) -> None:
        """Make the thread end and remove the service from the store; ``join`` waits for that."""
        self._stopping.set()


class Registrar:
    """All services of a configuration. ``set_services`` may be called again; unchanged ones continue."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._watchers: dict[str, Watcher] = {}
        self._well: frozenset[str] = frozenset()

    def adopt(self, other: Registrar) -> None:
        """Take over the services of ``other`` as they are; call it before ``set_services``.

        If the clients differ, only the results of the checks are taken over. ``other`` is then closed.
        """
        if other._client is self._client:
            self._watchers, other._watchers = other._watchers, self._watchers
        else:
            self._well = frozenset(key for key, watcher in other._watchers.items() if watcher.registered)

    def set_services(self, services: Sequence[ServiceConfig]) -> None:
        wanted = {service.key: service for service in services}
        ended = [
            self._watchers.pop(key)
            for key, watcher in list(self._watchers.items())
            if wanted.get(key) != watcher.service
        ]
        self._end(ended)
        for key, service in wanted.items():
            if key not in self._watchers:
                watcher = self._watchers[key] = Watcher(service, self._client, well=key in self._well)
                watcher.start()
        self._well = frozenset()

    def states(self) -> dict[str, str]:
        """The state of each service, for the status: "registered", or why not."""
        return {watcher.service.name: watcher.state for watcher in self._watchers.values()}

    def documents(self) -> list[dict[str, object]]:
        """The services as they appear in the host's report."""
        return [watcher.document() for watcher in self._watchers.values()]

    def close(self) -> None:
        """Remove all services from the store; the agent stops."""
        self.set_services(())

    def _end(self, watchers: Sequence[Watcher]) -> None:
        for watcher in watchers:
            watcher.stop()
        for watcher in watchers:
            watcher.join(self._client.timeout_s + watcher.service.check.timeout_s)
