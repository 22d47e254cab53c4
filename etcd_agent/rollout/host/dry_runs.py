"""Dry runs of single parts and writes: which are refused, and whether a held part passes by now."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from etcd_agent.errors import AgentError, ProbeError
from etcd_agent.model.gate import ApplyStep
from etcd_agent.model.refusals import Refusals
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import failure_text
from etcd_agent.rollout.host.steps import StepRunner
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.bundles import Keys, Log
from etcd_fleet.protocol.changes import Change, HeldPart
from etcd_fleet.protocol.codes import ApplyKind, State
from etcd_fleet.protocol.group_log import Write
from etcd_fleet.protocol.holds import Holds, linked
from etcd_fleet.protocol.records import TEMPLATES

_REFUSED = (State.FAILED, State.WAITING_PROBE)
_MOST_WRITES = 5
"""Each write costs a dry run, which delays the report of the refusal."""
_RETEST_S = 30.0
"""A rendering or a check can depend on the host, such as on a file that is still to be deployed."""


@dataclass(slots=True)
class _Search:
    """The writes among which ``Refusals`` searches. What it holds is only reported to the coordinator."""

    log: Log
    keys: Keys
    resource: Resource

    def public(self, error: str) -> str:
        return failure_text(AgentError(error), self.resource)

    def hold(self, holds: Iterable[HeldPart]) -> None:
        self.log = self.log.holding(holds)

    def release(self, holds: Collection[HeldPart]) -> None:
        self.log = self.log.releasing(holds)


class PartTester:
    """Tests parts of one resource on this host."""

    def __init__(self, versions: KnownVersions, runner: StepRunner, clock: Callable[[], float]) -> None:
        self.released: set[tuple[str, int]] = set()
        """The name and the revision of each hold whose writes have passed."""
        self._versions = versions
        self._runner = runner
        self._clock = clock
        self._due_at: dict[tuple[str, int], float] = {}

    def refused(self, wanted: HostVersion, new: Sequence[Write], error: AgentError) -> Holds:
        """Return the parts of the ``new`` writes for which the wanted bundle is refused, with the causes."""
        keys, stable = self._versions.log.keys(wanted.patterns), self._versions.stable
        deployment = (Change(keys=(TEMPLATES,)),) if stable and stable.template != wanted.template else ()
        search = _Search(Log((*new, *deployment)), keys, wanted.resource)
        dry_run = partial(self._without_held, new, probes=isinstance(error, ProbeError))
        is_explained = Refusals(search, dry_run).hold_refused(error)
        if not (is_explained or deployment):  # A guard judges all keys together.
            cause = failure_text(error, wanted.resource)
            search.hold(
                replace(part, state=State.FAILED, cause=cause) for part in bundles.separable(new, keys)
            )
        may_lock_account = isinstance(error, ProbeError) and error.is_rejected
        waits_for = error.targets if isinstance(error, ProbeError) else ()
        may_search = len(new) <= _MOST_WRITES and not may_lock_account
        return tuple(
            replace(
                part, waits_for=waits_for, suspects=_at_fault(search.log, part, dry_run) if may_search else ()
            )
            for part in search.log.holds
        )

    def _without_held(self, new: Sequence[Write], log: Log, *, probes: bool) -> AgentError | None:
        """Dry-run the change under test, leaving out the ``new`` writes that ``log`` holds. Return the error,
        or None.
        """
        free, carried = log.free, self._versions.log.carried
        return self._test([write for write in carried if write not in new or write in free], probes=probes)

    def test_held(self, names: Collection[str]) -> None:
        """Test the waiting writes of these parts that are due, and release each part that passes.

        The test has the candidate's writes too, because a held write may have waited for one of them.
        """
        log = self._versions.log
        for part in self._to_test(names):
            if self._clock() < self._due_at.get((part.name, part.revision), 0.0):
                continue
            together = [each for each in log.holds if not set(each.keys).isdisjoint(part.keys)]
            own = linked(log.pending, part.keys)
            error = self._test(
                [each for each in log.pending if each in own or (each.bundle and each in log.free)],
                probes=True,
            )
            pause_s = error.pause_s if isinstance(error, ProbeError) else _RETEST_S
            self._due_at |= {(each.name, each.revision): self._clock() + pause_s for each in together}
            if error is None:
                self.released.update((each.name, each.revision) for each in together)

    def next_test_at(self, names: Collection[str]) -> float:
        """Return when the next of these held parts is due; infinity if there is none."""
        self.released &= {(part.name, part.revision) for part in self._versions.log.holds}
        wanted = [(part.name, part.revision) for part in self._to_test(names)]
        self._due_at = {each: self._due_at.get(each, self._clock()) for each in wanted}
        return min(self._due_at.values(), default=math.inf)

    def _to_test(self, names: Collection[str]) -> list[HeldPart]:
        """Return the waiting parts that the candidate lacks. Each pass tests the others anyway."""
        log = self._versions.log
        carried = {key for write in log.carried for key in write.keys}
        refused = (part for part in log.holds if part.state in _REFUSED and carried.isdisjoint(part.keys))
        return [
            part for part in refused if part.name in names and (part.name, part.revision) not in self.released
        ]

    def _test(self, included: Collection[Write], *, probes: bool) -> AgentError | None:
        """Dry-run the last good state plus the ``included`` writes. Return the error, or None if it passes.

        The probe is run only if ``probes`` is set.
        """
        if (version := self._versions.version_with(included)) is None:
            return AgentError("the store no longer has the last good keys")
        resource, snapshot = self._versions.inputs_for(version, is_untested=True)
        resource = resource if probes else replace(resource, probe=None)
        result = self._runner.run(
            ApplyStep(resource, snapshot, ApplyKind.CHANGE, version=version, is_dry_run=True)
        )
        return result if isinstance(result, AgentError) else None


def _at_fault(log: Log, part: HeldPart, dry_run: Callable[[Log], AgentError | None]) -> tuple[int, ...]:
    """Find by dry runs the newest write of the held ``part`` without which the part's other writes pass.

    Returns a tuple with its revision, or an empty tuple if there is no such write.
    """
    rest = log.releasing([each for each in log.holds if not set(each.keys).isdisjoint(part.keys)])
    for write in reversed(part.changes):
        without = rest.holding([HeldPart(changes=(write,))])
        if not without.left_out.issuperset(part.keys) and dry_run(without) is None:
            return (write.revision,)
    return ()
