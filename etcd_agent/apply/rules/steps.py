"""The steps that the rules can choose. ``apply/installer.py`` carries them out."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.rules.retries import Now
from etcd_agent.apply.rules.seen import Failure
from etcd_agent.disk.record import ReloadFailureKind, ServiceRecord
from etcd_agent.errors import AgentError
from etcd_agent.model.results import OutcomeKind, PassOutcome

# Questions. Their answers go into `Seen`.


@dataclass(frozen=True)
class Observe:
    """Ask the plugins whether the services run."""


@dataclass(frozen=True)
class ObserveAtRest:
    """Ask the plugins whether the services run, and whether they have loaded the files on disk."""


@dataclass(frozen=True)
class ObserveSiblings:
    """Read the state of the other resources that configure the same services."""


@dataclass(frozen=True)
class TryHealth:
    """Run each health check once."""


@dataclass(frozen=True)
class ProbeOldFiles:
    """Try what the files point to that a rollback would restore."""


@dataclass(frozen=True)
class AskForSlot:
    """Ask the rollout group whether this host may change now."""


# Forward.


@dataclass(frozen=True)
class Save:
    """Store a changed record. Neither files nor service are touched."""

    record: ServiceRecord


@dataclass(frozen=True)
class Keep:
    """Record that the files on disk are those of the plan."""

    plan: Plan


@dataclass(frozen=True)
class Replace:
    """Check the plan's files, get a slot, and swap them in. ``is_retry``: they have failed before."""

    plan: Plan
    is_retry: bool


@dataclass(frozen=True)
class PutBack:
    """Write deleted files again as they were applied, because the keys cannot be used for that now."""

    destinations: tuple[str, ...]


@dataclass(frozen=True)
class CompleteSwap:
    """Complete a swap that a kill has interrupted, or else begin its rollback."""


@dataclass(frozen=True)
class LoadNewFiles:
    """Reload with the files of the unfinished apply, check health, and end the apply with this kind."""

    kind: OutcomeKind
    permit: Now


# Back.


@dataclass(frozen=True)
class RollBack:
    """Restore the files from before the failure, reload, and judge the new ones."""

    failure: Failure


@dataclass(frozen=True)
class CompleteRollback:
    """Complete a rollback that a kill has interrupted."""


@dataclass(frozen=True)
class KeepFailedFiles:
    """End the apply without a rollback, and report its error. The reload or the check is repeated later."""

    error: AgentError


@dataclass(frozen=True)
class FailReload:
    """Record that the service has not loaded the files on disk, and end the pass with the error."""

    error: AgentError
    kind: ReloadFailureKind = ReloadFailureKind.RESTART
    count: int = 1


# The follow-up.


@dataclass(frozen=True)
class DoPendingReload:
    """Reload with the files that a rollback has restored, or whose reload has failed."""

    permit: Now


@dataclass(frozen=True)
class DoMissedReload:
    """Reload a service that runs with other files than those on disk."""

    permit: Now


@dataclass(frozen=True)
class CheckHealth:
    """Run the health check that the files have not passed yet, with its retries."""


# The end.


@dataclass(frozen=True)
class Watch:
    """End the pass, and have the services watched. ``problem``: why they are no test of the files yet.

    Another pass follows when a service starts or stops, at the time ``until``, or with ``until_healthy``
    when the health checks pass. With ``until_started``, an answer that shows the end of the start is enough.
    """

    problem: str = ""
    until: float | None = None
    until_healthy: bool = False
    until_started: bool = False


@dataclass(frozen=True)
class AwaitSlot:
    """End the pass, and have the services watched for a failure with the files of the unfinished apply."""

    outcome: PassOutcome


@dataclass(frozen=True)
class Fail:
    """End the pass with this error."""

    error: AgentError


@dataclass(frozen=True)
class End:
    """End with this outcome; None if there was nothing to do."""

    outcome: PassOutcome | None = None


Step = (
    Observe
    | ObserveAtRest
    | ObserveSiblings
    | TryHealth
    | ProbeOldFiles
    | AskForSlot
    | Save
    | Keep
    | Replace
    | PutBack
    | CompleteSwap
    | LoadNewFiles
    | RollBack
    | CompleteRollback
    | KeepFailedFiles
    | FailReload
    | DoPendingReload
    | DoMissedReload
    | CheckHealth
    | Watch
    | AwaitSlot
    | Fail
    | End
)
