"""What one pass over a resource leaves for the next, and a new process of the agent does without."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.apply.service.survey import Survey
from etcd_agent.disk.record import FailedAttempts, Hold
from etcd_agent.model.protection import NextChange
from etcd_agent.model.results import Snapshot
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.holds import Holds


@dataclass(slots=True)
class Memory:
    """The memory of one resource."""

    is_retry_requested: bool = True
    """Someone has run ``once`` or ``apply``, or has started or reloaded the agent, since the last failure."""
    has_watched: bool = False
    """This process has seen the services, and so notices a crash at once."""
    is_service_failing: bool = False
    """The running pass has last seen the service crashed, or failing a health check."""
    is_service_lost: bool = False
    """The latest pass has failed to bring back a service that ran before the change."""
    failures_of_others: int = 0
    """What ``Reloads.failures_of_others`` returned before the last change."""
    started_pids: frozenset[int] = frozenset()
    """The main processes that have had their time to start."""
    start_timeout_s: float = DEFAULT_START_TIMEOUT_S
    """The longest one that a service of the resource has shown."""
    probes: ProbeMemory = field(default_factory=ProbeMemory)
    """The rejected logins, and how long a change has waited."""
    failing_checks: Mapping[str, str] = field(default_factory=dict)
    """The answer of the latest health checks."""
    survey: Survey | None = None
    """What fails with the files on disk, while a change waits."""
    healthy_hash: str = ""
    """The files with which the service has last passed its checks after a reload."""
    old_files_fail: bool = False
    """At the latest failure, the service has failed with the old value too."""
    rolled_back_span: tuple[float, float] | None = None
    """As in ``Sibling``."""
    held_parts: Holds = ()
    """The holds that the latest apply has left out; in a group, those that the latest pass has reported."""
    next_change: NextChange | None = None
    """As in the latest plan."""
    overwritten_edits: Mapping[str, str] = field(default_factory=dict)
    """A warning for each whole file whose edit by hand was overwritten since the latest keys have come."""
    traffic_lock: threading.Lock = field(default_factory=threading.Lock)
    returning: threading.Thread | None = None
    """The thread that puts the host back into its load balancers, as soon as the service is healthy."""

    # Urgent keys
    read_newest: Callable[[], Snapshot | None] | None = None
    """Gives the keys that have arrived during a pass. The main thread replaces it with each change."""
    newest: HostVersion | None = None
    """The keys and templates of the latest pass."""
    failed: tuple[HostVersion, Hold | None, FailedAttempts | None] | None = None
    """Staged keys that were rolled back. The record knows them by their files, which urgent keys change."""
    waiting: HostVersion | None = None
    """The version that has passed its checks, and waits for the rollout group."""
    interruptions: int = 0
    """How often urgent keys have interrupted the unfinished apply."""
    interrupted_checks: int = 0
    """How often they did so while a health check failed."""
    urgent_hash: str = ""
    """The files of the latest apply that only keys of programs have caused."""
    has_lost_value: bool = False
    """That apply has only taken something out of the files."""

    def forget_survey(self) -> None:
        """Drop the survey, so that its late answers reach nobody."""
        if self.survey is not None:
            self.survey.report_to(None)
        self.survey = None
