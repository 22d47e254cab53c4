"""What one pass over a resource leaves for the next, and a new process of the agent does without."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S


@dataclass(slots=True)
class Memory:
    """The memory of one resource."""

    is_retry_requested: bool = True
    """Someone has run ``once`` or ``apply``, or has started or reloaded the agent, since the last failure."""
    has_watched: bool = False
    """This process has seen the services, and so notices a crash at once."""
    is_service_failing: bool = False
    """The running pass has last seen the service crashed, or failing a health check."""
    failures_of_others: int = 0
    """What ``Reloads.failures_of_others`` returned before the last change."""
    started_pids: frozenset[int] = frozenset()
    """The main processes that have had their time to start."""
    start_timeout_s: float = DEFAULT_START_TIMEOUT_S
    """The longest one that a service of the resource has shown."""
    probes: ProbeMemory = field(default_factory=ProbeMemory)
    """The rejected logins, and how long a change has waited."""
