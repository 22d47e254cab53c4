"""Opens what an agent shares through the store: the fleet's gate, the reports, the registered services."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from etcd_agent.errors import ConfigError
from etcd_agent.fleet.registrar import Registrar
from etcd_agent.fleet.report import StoreReporter, check_prefixes, reader_of_reports
from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.results import ResourceStatus
from etcd_agent.model.settings import AgentConfig
from etcd_client import Client
from etcd_fleet.protocol.progress import Progress

if TYPE_CHECKING:
    from etcd_agent.rollout.gate import FleetGate

logger = logging.getLogger(__name__)


def open_gate(config: AgentConfig, client: Client, wake: Callable[[str], None]) -> FleetGate:
    """Open the gate of a configuration with a group. ``wake(resource)`` starts a pass that had to wait.

    Raises ConfigError for a resource that watches the fleet's own keys, and for canaries without reports.
    """
    from etcd_agent.rollout.gate import FleetGate  # A host without a group is spared its time and memory.

    check_prefixes(config)
    if config.rollout.canary and not config.report.enabled:
        raise ConfigError(
            f"{config.source}: rollout.canary excludes [report] enabled = false: the other hosts "
            f"wait for the canaries' reports"
        )
    return FleetGate(config, client, wake)


def _open_reporter(config: AgentConfig, client: Client) -> StoreReporter | None:
    """Create the object that writes this host's status reports to the store. It starts out inactive.

    Returns None if reports are turned off, or if one of the host's resources reads the keys of the reports.
    """
    if not config.report.enabled:
        return None
    if reader := reader_of_reports(config):
        logger.warning(
            "report: %s reads %s, so this host writes no reports: each would change its files again",
            reader.source,
            config.report.prefix,
        )
        return None
    return StoreReporter(config, client, is_active=False)


class Services:
    """The agent's gate, reporter and registrar. ``gate`` is None without ``[rollout] group``."""

    def __init__(self, config: AgentConfig, client: Client, wake: Callable[[str], None]) -> None:
        """Open them; nothing is written before ``offer``. Raises ConfigError for clashing settings."""
        check_prefixes(config)
        self._settings = _settings(config)
        self._group = config.rollout.group
        self.gate = open_gate(config, client, wake) if config.rollout.group else None
        self._reporter = _open_reporter(config, client)
        self._registrar = Registrar(client)

    def offer(self, config: AgentConfig) -> None:
        """Put a configuration in force: report on it, and register exactly its services while healthy."""
        if self._reporter is not None:
            self._reporter.follow(config)
            self._reporter.activate()
        self._registrar.set_services(config.services)
        if self.gate is not None:  # Only now has the gate of a former configuration left the group.
            self.gate.join_without_resources()

    def adopt(self, old: Services) -> None:
        """Take over the registered services of ``old``, so that a new configuration does not remove them."""
        self._registrar.adopt(old._registrar)

    @property
    def offered(self) -> dict[str, str]:
        """The state of each service of this host: "registered", or why not."""
        return self._registrar.states()

    @property
    def rollouts(self) -> list[tuple[str, Progress]]:
        """The rollouts that this agent coordinates, each with its group. From any thread."""
        return [(self._group, rollout) for rollout in self.gate.rollouts] if self.gate else []

    def awaits_group(self, name: str) -> bool:
        """Whether the resource has nothing to do until its group gives it a stage or a slot."""
        return self.gate is not None and self.gate.awaits_group(name)

    def granted_bake_s(self, name: str) -> float:
        """Return the bake time that the group has last demanded for the resource."""
        return self.gate.granted_bake_s.get(name, 0.0) if self.gate else 0.0

    def differ(self, config: AgentConfig) -> bool:
        """Whether another configuration needs new objects. (The list of services may change without.)"""
        return self._settings != _settings(config)

    def changed(self, status: ResourceStatus) -> None:
        """Report a resource's new status, if reports are enabled."""
        if self._reporter is not None:
            self._reporter.changed(status)

    def used_keys(self, name: str, use: KeyUse) -> None:
        """Remember which keys the templates of the resource ``name`` have read, for its next status
        report.
        """
        if self._reporter is not None:
            self._reporter.used_keys(name, use)

    def swapping(self, name: str) -> None:
        """Tell the reporter that a pass replaces files."""
        if self._reporter is not None:
            self._reporter.swapping(name)

    def saw_keys(self, name: str, mark: object, *, is_urgent: bool, revision: int) -> None:
        """Tell the reporter which keys a pass has had, and whether only urgent keys were new."""
        if self._reporter is not None:
            self._reporter.saw_keys(name, mark, is_urgent=is_urgent, revision=revision)

    def report_offered(self) -> None:
        """Report the state of the host's services, if it has changed."""
        if self._reporter is not None:
            self._reporter.offered(self._registrar.documents())

    def report_plans(self, denial: str) -> None:
        """Report why the host may not answer requests for plans, if that has changed."""
        if self._reporter is not None:
            self._reporter.plans_denied(denial)

    def report_reload(self, *, is_refused: bool) -> None:
        """Report whether the agent has refused its deployed configuration, if that has changed."""
        if self._reporter is not None:
            self._reporter.reload_refused(is_refused)

    def close(self) -> None:
        """Remove the services, leave the rollout, and report that the agent has stopped."""
        self._registrar.close()
        if self.gate is not None:
            self.gate.close()
        if self._reporter is not None:
            self._reporter.close()


def _settings(config: AgentConfig) -> tuple[object, ...]:
    """Return the settings that the gate, the reporter and the plans read only when they are opened."""
    resources = [
        (
            resource.name,
            resource.ranges,
            resource.prefix,
            resource.trigger,
            resource.has_sensitive_template,
            resource.rollout.group,
            resource.rollout.urgent,
        )
        for resource in config.resources
    ]
    modes = config.noop, config.sync_only, config.safety.sensitive_backups
    return config.rollout, config.report, config.plan, config.host_id, config.labels, resources, modes
