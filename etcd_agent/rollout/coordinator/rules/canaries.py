"""Judges a named canary that is no member of the group by its reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.group_log import Write
from etcd_fleet.protocol.reports import ResourceReport, has_applied


class CanaryState(Enum):
    """How far an absent canary is with a change."""

    UNAFFECTED = auto()
    AWAITED = auto()
    """It has not applied the change yet, or has never reported."""
    APPLIED = auto()
    REFUSES = auto()
    DEAD = auto()


@dataclass(frozen=True, slots=True)
class AbsentCanary:
    """A named canary that is no member: it is dead, has not started yet, or has an old agent."""

    is_dead: bool = False
    """Its agent is known not to run, or is too old to take part."""
    reports: Mapping[str, ResourceReport] = field(default_factory=dict)
    """Its last report about each resource."""

    def state(self, resource: str, carried: Sequence[Write]) -> CanaryState:
        """Return how far it is with the writes of the resource's candidate."""
        if not self.reports:
            return CanaryState.AWAITED
        report = self.reports.get(resource)
        if report is None:
            return CanaryState.UNAFFECTED
        writes = [write.revision for write in carried if _follows(report, write)]
        if not writes:
            return CanaryState.UNAFFECTED
        if has_applied(report, max(writes)):
            return CanaryState.APPLIED
        if self.is_dead:
            return CanaryState.DEAD
        return CanaryState.REFUSES if report.get("state") == State.FAILED else CanaryState.AWAITED


def _follows(report: ResourceReport, write: Write) -> bool:
    """Whether the reported resource reads keys of the write. That is assumed if the report does not say."""
    roots = report.get("keys")
    return not isinstance(roots, list) or write.is_read_with(set(map(str, roots)))
