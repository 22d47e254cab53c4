"""What the rules know besides the stored state: the settings, and what a pass has observed so far."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.rules.siblings import Sibling
from etcd_agent.errors import AgentError
from etcd_agent.model.probe import Probe
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Resource, Retry


@dataclass(frozen=True, slots=True)
class Policy:
    """The settings that the rules follow. ``has_service`` is false if the agent only writes files."""

    resource: Resource
    retry: Retry
    has_service: bool


@dataclass(frozen=True, slots=True)
class Failure:
    """The service has failed with the newest files."""

    error: AgentError
    is_late: bool = False
    """It did so while no reload was under way: on probation, or while the apply waited for a slot."""
    is_of_urgent_keys: bool = False
    """Only keys of programs have changed the files."""


@dataclass(frozen=True, slots=True)
class AtRest:
    """The services at the end of a pass, compared with the files on disk."""

    services: Sequence[ServiceState]
    has_files: bool
    """The resource has files that a service must load."""
    written_at: float | None
    """When the newest of them was written. None if that is not known, or no rule needs it."""
    are_from_last_apply: bool
    """The newest generation has the files from just before them. False if no rule needs to know."""
    has_way_back: bool
    """The files are on probation, and the generation before them can be restored."""
    is_booting: bool
    """The agent has not yet told systemd that it is ready, so a stopped service may start any moment."""
    rest_of_start_s: float
    """How long a unit that someone has just started may still take to become healthy."""
    start_timeout_s: float
    """The longest time to start that a service of the resource has shown."""


@dataclass(slots=True, kw_only=True)
class Seen:
    """What one run of the rules was asked for, and what its steps have found. None: not asked yet."""

    timing: Timing = Timing.NOW
    override: Override = Override.NONE
    plan: Plan | None = None
    """The files that the keys call for, until a step has replaced the old ones."""
    is_restore: bool = False
    """The plan has the last good state of the rollout group, so the files on disk may have been undone."""
    is_follow_up: bool = False
    """The files are dealt with, and only the service is left."""
    has_rolled_back: bool = False
    """This pass has restored files, and has tried their reload."""
    is_retry_requested: bool = False
    """A person has asked for another attempt."""
    was_unwatched: bool = False
    """This process has not seen the services yet, so one may have crashed unnoticed."""

    services: Sequence[ServiceState] | None = None
    failing: Mapping[str, str] | None = None
    """The message of each health check that fails."""
    at_rest: AtRest | None = None
    siblings: Sequence[Sibling] | None = None
    old_failures: Sequence[Probe] | None = None
    """The probes that fail with the files that a rollback would restore."""
    has_slot: bool = False
    """The rollout group permits a change of this host, or there is no group."""
    waiting: PassOutcome | None = None
    """Why the group does not permit it."""
    warnings: tuple[str, ...] = ()
    """Those of the probes."""
    has_replaced: bool = False
    has_put_back: bool = False
    failure: Failure | None = None
    reloaded: PassOutcome | None = None
    """The result of the follow-up's first reload."""
    missed_reloads: int = 0
    """How often the follow-up has reloaded a service that had missed the files."""

    def forget_services(self) -> None:
        """Drop the observations, because a reload has outdated them."""
        self.services = self.failing = self.at_rest = self.siblings = None
