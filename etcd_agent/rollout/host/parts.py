"""What a pass does about single parts: it blames, tests and reports them."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import replace

from etcd_agent.errors import AgentError
from etcd_agent.model.gate import ApplyStep, PassResult
from etcd_agent.model.results import WAITING, PassOutcome
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.dry_runs import PartTester
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import failure_text, has_kind, is_refusal, is_rolled_back, names_in
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.steps import StepRunner
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.holds import Holds, keys_of, without_keys
from etcd_fleet.protocol.records import Guidance, HostStatus
from etcd_fleet.protocol.subtrees import within

_AT_REST = (HostState.DONE, HostState.REFUSED)
_SURVEY_EVERY_S = 15.0
_HEALTH_EVERY_S = 3.0


class HostParts:
    """The parts of one resource on this host."""

    def __init__(
        self, records: OwnRecords, versions: KnownVersions, runner: StepRunner, clock: Callable[[], float]
    ) -> None:
        self.tests_at = math.inf
        """When a pass is to test a held part."""
        self._records = records
        self._versions = versions
        self._runner = runner
        self._tester = PartTester(versions, runner, clock)
        self._clock = clock
        self._survey_at = math.inf
        self._health_at = math.inf
        self._rolled_back: set[str] = set()

    def blamed_for(self, wanted: HostVersion, result: PassResult, kind: ApplyKind) -> Holds:
        """Return the parts for which the candidate is refused, or keeps the service unwell."""
        status, versions, names = self._records.status, self._versions, names_in(result)
        is_refused = kind is ApplyKind.CHANGE and (is_refusal(result) or is_rolled_back(result))
        if versions.stable is None or not (names or is_refused):
            return ()
        if status.refusal.parts and not names:
            return status.refusal.parts  # The bundle is the same, so the dry runs would be too.
        running = versions.saved.current or versions.stable
        lacking = versions.new_writes(running.entries, wanted.entries)
        new = [write for write in versions.carried if write in lacking] or versions.carried
        if isinstance(result, AgentError):
            parts = self._tester.refused(wanted, new, result)
        else:
            cause = failure_text(result, wanted.resource) or result.findings.service
            parts = bundles.separable(new, versions.log.keys(wanted.patterns))
            parts = tuple(
                replace(part, cause=cause) for part in [it for it in parts if it.name in names] or parts
            )
        # The coordinator has the keys, which can be many.
        return tuple(
            replace(it, changes=tuple(Change(each.revision) for each in it.changes), patterns=(), revision=0)
            for it in parts
        )

    def end_pass(self, result: PassResult, before: HostStatus) -> PassResult:
        """Test the held parts that are due, and return the result with all held parts.

        Only a pass without news tests, because a slow probe would keep the news from the group.
        """
        records, versions, guidance = self._records, self._versions, self._records.guidance
        is_at_rest = records.status.state in _AT_REST and records.attempt is None
        if is_at_rest and before.state in _AT_REST and not getattr(result, "reloaded", False):
            self._tester.test_held(guidance.tests)
        self._survey(guidance.tests)
        self._check_health(guidance)
        dry_run_at = self._tester.next_test_at(guidance.tests)
        self.tests_at = min(dry_run_at if is_at_rest else math.inf, self._survey_at, self._health_at)
        own, of_group = versions.files.held, self._held_by_group()
        records.note(
            released=tuple(sorted(name for name, _ in self._tester.released)),
            left_out=tuple(sorted(keys_of(own)))[:MOST_NAMES],
        )
        held = (*self._marked(of_group, result), *without_keys(own, keys_of(of_group)))
        if isinstance(result, PassOutcome):
            result = self._with_awaited_trigger(result)
            return result.with_findings(held_parts=held) if held else result
        result.held_parts = held
        return result

    def _held_by_group(self) -> Holds:
        """Return the group's records of held writes that concern this host, except for writes that it runs
        anyway.
        """
        versions = self._versions
        is_done = self._records.status.state == HostState.DONE
        lacking = [write for write in versions.own(versions.log.pending) if not (is_done and write.bundle)]
        names = {name for write in lacking for name in (*write.keys, *write.templates)}
        ranges = versions.newest.resource.ranges
        return tuple(
            part
            for part in versions.log.whole_holds
            if names & {*within(part.revisions, ranges), *part.templates}
        )

    def _marked(self, parts: Holds, result: PassResult) -> Holds:
        """Return ``parts`` with ``is_stopped_elsewhere`` set on the stopped writes that this host did not
        roll back. Those do not count as failures of this host. Nothing is marked if ``result`` shows that the
        host is waiting for something other than a stopped change.
        """
        records, versions = self._records, self._versions
        carried = {key for write in versions.carried for key in write.keys}
        self._rolled_back &= {*keys_of(parts), *carried}
        if is_rolled_back(result):
            self._rolled_back.update(carried)
        is_only_stopped = records.status.request == ApplyKind.CHANGE and not versions.own(versions.log.free)
        if has_kind(result, WAITING) and not is_only_stopped:
            return parts
        return tuple(
            replace(part, is_stopped_elsewhere=True)
            if part.is_stopped and part.host != records.host and self._rolled_back.isdisjoint(part.keys)
            else part
            for part in parts
        )

    def _with_awaited_trigger(self, outcome: PassOutcome) -> PassOutcome:
        """Return ``outcome`` with a note on whether newer writes wait for the next put of the trigger key."""
        newest = self._versions.newest
        if not newest.resource.trigger or self._versions.is_v2:
            return outcome
        are_waiting = newest.seen not in (
            self._versions.copy.staged(newest.resource.ranges),
            self._versions.files.keys,
        )
        return outcome.with_findings(awaits=f"trigger {newest.resource.trigger}" if are_waiting else "")

    def watch_health(self) -> None:
        """Schedule the first of the periodic health checks that run after the bake time."""
        self._health_at = min(self._health_at, self._clock() + _HEALTH_EVERY_S)
        self.tests_at = min(self.tests_at, self._health_at)

    def _check_health(self, guidance: Guidance) -> None:
        """Run the health checks if they are due, and record the result in the host's status.

        They are due once when an operator promotes the rollout. They are due periodically while the
        coordinator asks this host to watch its health, or while the last check has failed.
        """
        status, began_at = self._records.status, self._clock()
        is_watched = status.state == HostState.DONE and (guidance.watches_health or bool(status.health.error))
        if guidance.promotion not in (0, status.health.promotion) or (
            is_watched and began_at >= self._health_at
        ):
            resource = self._versions.newest.resource
            health = self._runner.run(ApplyStep(resource, None, ApplyKind.CHANGE, only_checks_health=True))
            self._records.note_health(
                promotion=guidance.promotion or status.health.promotion, error=failure_text(health, resource)
            )
            is_watched, self._health_at = True, math.inf
        # Slow checks, as of many upstreams, take no more than half of the time.
        due_at = self._clock() + max(_HEALTH_EVERY_S, self._clock() - began_at)
        self._health_at = min(self._health_at, due_at) if is_watched else math.inf

    def _survey(self, names: tuple[str, ...]) -> None:
        """From time to time, see whether the stopped parts still have a way back that works."""
        records, versions, now = self._records, self._versions, self._clock()
        names = tuple(part.name for part in self._held_by_group() if part.name in names) if names else ()
        dead = set(records.status.health.dead).intersection(names)
        if now >= self._survey_at:
            self._survey_at = math.inf
            if names and records.attempt is None:
                result = self._runner.run(
                    ApplyStep(versions.newest.resource, None, ApplyKind.CHANGE, surveyed=names)
                )
                dead = set(names_in(result))
        records.note_health(dead=tuple(sorted(dead)))
        self._survey_at = min(self._survey_at, now + _SURVEY_EVERY_S) if names else math.inf

    def without_held(self, entries: Entries, written: Collection[str]) -> Entries:
        """Return the keys as hosts would take them after a write."""
        versions = self._versions
        if versions.stable is None:
            return entries
        holds = (*versions.log.whole_holds, *versions.files.held)
        return bundles.wanted_with_write(
            entries, versions.stable.entries, holds, written, versions.newest.patterns
        )
