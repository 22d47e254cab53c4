"""Registers this host's services in the store while they are healthy: ``services.d/*.toml``.

Each file is one ``[service]`` with its ``[check]``. While the check passes, ``host:port`` and metadata are
stored under a key with a lease. The key is deleted when the check fails or the agent stops; when the host
dies, the lease expires. `HealthState` decides, purely, from the sequence of results. A thread for each
service runs the check and acts on it through `etcd_client.registry.Registration`, which survives lost leases
and an unreachable store.

When the agent restarts or a service's file changes, the old thread leaves the key in the store, and the new
one takes it over.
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
from etcd_agent.store.follower import with_remedy
from etcd_agent.systemd import own_unit
from etcd_client import Client, EtcdError
from etcd_client.registry import Registration, parse

logger = logging.getLogger(__name__)

NOT_CHECKED = "not checked yet"
RESTART_TTL_S = 60
"""How long at least a key waits for the next thread or run of the agent."""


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
        self.client = client
        self._run_check = run_check
        self._health = HealthState(
            service.check.rise if service.check.configured else 1, service.check.fall, well=well
        )
        self._stopping = threading.Event()
        self._registration: Registration | None = None
        self._last_ttl_s: int | None = None

    @property
    def is_healthy(self) -> bool:
        return self._health.well

    @property
    def registered(self) -> bool:
        registration = self._registration
        return registration is not None and registration.registered

    @property
    def state(self) -> str:
        """Either "registered", or what is wrong."""
        registration, reason = self._registration, self.reason
        if registration is None:
            return reason or "registering"
        if not registration.registered:
            error = registration.last_error
            return f"not registered: {with_remedy(error)}" if error else "registering"
        return (
            "registered"
            if reason in (None, NOT_CHECKED)
            else f"still registered, but its check fails: {reason}"
        )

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
        # The key is taken over before the first check, so that a failure removes it.
        self._health.well = self._health.well or self._was_left_registered()
        self._act(self._health.well)
        if self._registration is not None:
            self._registration.wait(self.client.timeout_s)
        pause_s = 0.0
        while not self._stopping.wait(pause_s):
            reason = self._checked(check)
            if reason is not None and self.reason in (None, NOT_CHECKED):
                logger.warning("service %s: the check fails: %s", self.service.name, reason)
            self.reason = reason
            self._act(self._health.observe(reason is None))
            # Spread the checks of hosts that were started at the same time.
            pause_s = check.interval_s * (0.95 + 0.1 * random.random())
        if self._registration is not None:
            fate = "is removed" if self._last_ttl_s is None else f"stays for {self._last_ttl_s} s"
            logger.info("service %s: %s %s", self.service.name, self.service.key, fate)
            self._registration.stop(ttl_s=self._last_ttl_s)

    def _was_left_registered(self) -> bool:
        """Whether an earlier run of the agent has left the key, which means that the service was healthy."""
        service = self.service
        try:
            stored = self.client.get(service.key)
            if stored is None or not stored.lease:
                return False
            return (
                stored.value.decode() == service.value
                or parse(service.name, stored.value, has_lease=True).address == service.address
            )
        except (EtcdError, ValueError):
            return False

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
                self.client,
                service.key,
                service.address,
                service.metadata,
                ttl_s=service.ttl_s,
                value=service.value,
            )
            self._registration.start()
        elif not well and self._registration is not None:
            logger.warning("service %s: %s; removing %s", service.name, self.reason, service.key)
            registration, self._registration = self._registration, None
            registration.stop()

    def stop(self, ttl_s: int | None = None) -> None:
        """Make the thread end; ``join`` waits for that. The key is removed, or stays for ``ttl_s``."""
        self._last_ttl_s = ttl_s
        self._stopping.set()


class Registrar:
    """All services of a configuration. ``set_services`` may be called again; unchanged ones continue."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._watchers: dict[str, Watcher] = {}

    def adopt(self, other: Registrar) -> None:
        """Take over the services of ``other``. Call ``set_services`` before its client is closed."""
        self._watchers, other._watchers = other._watchers, self._watchers

    def set_services(self, services: Sequence[ServiceConfig]) -> None:
        wanted = {service.key: service for service in services}
        ended, healthy = [], set()
        for key, watcher in list(self._watchers.items()):
            service = wanted.get(key)
            if service == watcher.service and watcher.client is self._client:
                continue
            if service is not None and service.address == watcher.service.address and watcher.is_healthy:
                healthy.add(key)
                watcher.stop(max(service.ttl_s, RESTART_TTL_S))
            else:
                watcher.stop()
            ended.append(self._watchers.pop(key))
        self._join(ended)
        for key, service in wanted.items():
            if key not in self._watchers:
                watcher = self._watchers[key] = Watcher(service, self._client, well=key in healthy)
                watcher.start()

    def states(self) -> dict[str, str]:
        """The state of each service, for the status: "registered", or why not."""
        return {watcher.service.name: watcher.state for watcher in self._watchers.values()}

    def documents(self) -> list[dict[str, object]]:
        """The services as they appear in the host's report."""
        return [watcher.document() for watcher in self._watchers.values()]

    def close(self) -> None:
        """End the checks, and remove the keys unless the agent restarts or a service wants to stay."""
        watchers, self._watchers = list(self._watchers.values()), {}
        is_restarting = bool(watchers) and own_unit.is_restarting()
        for watcher in watchers:
            service = watcher.service
            if is_restarting:
                watcher.stop(max(service.ttl_s, RESTART_TTL_S))
            else:
                watcher.stop(service.ttl_s if service.keep_on_stop else None)
        self._join(watchers)

    def _join(self, watchers: Sequence[Watcher]) -> None:
        for watcher in watchers:
            watcher.join(self._client.timeout_s + watcher.service.check.timeout_s)
