"""What a pass does about single parts: it blames, tests and reports them."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Generator
from dataclasses import replace

from etcd_agent.model.gate import ApplyStep, PassResult
from etcd_agent.model.results import WAITING, PassOutcome
from etcd_agent.rollout.host.blame import changed_parts, names_in, rolled_back
from etcd_agent.rollout.host.dry_runs import PartTester
from etcd_agent.rollout.host.intake import Intake
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import failure_text, has_kind, is_refusal, is_rolled_back
from etcd_agent.rollout.host.own_records import OwnRecords
from etcd_agent.rollout.host.steps import Steps
from etcd_fleet.protocol.codes import ApplyKind, HostState
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.holds import Holds, keys_of, wanted_with_write, without_keys
from etcd_fleet.protocol.records import Guidance, HeldPart, HostStatus

_AT_REST = (HostState.DONE, HostState.REFUSED)
_SURVEY_EVERY_S = 15.0
_HEALTH_EVERY_S = 3.0


class HostParts:
    """The parts of one resource on this host."""

    def __init__(
        self, records: OwnRecords, versions: KnownVersions, intake: Intake, clock: Callable[[], float]
    ) -> None:
        self.tests_at = math.inf
        """When a pass is to test a held part."""
        self._records = records
        self._versions = versions
        self._intake = intake
        self._tester = PartTester(versions, clock)
        self._clock = clock
        self._survey_at = math.inf
        self._health_at = math.inf
        self._rolled_back: set[str] = set()

    def blamed_for(self, result: PassResult, kind: ApplyKind) -> Generator[ApplyStep, PassResult, Holds]:
        """Return the writes for which the present version is refused, or keeps the service unwell."""
        status, versions = self._records.status, self._versions
        if kind is ApplyKind.CHANGE and is_rolled_back(result):
            present = versions.present
            return status.blamed or rolled_back(versions.suspects(present), result, present)
        if not (names_in(result) or (kind is ApplyKind.CHANGE and is_refusal(result))):
            return ()
        if versions.good and versions.good.template != versions.present.template and kind is ApplyKind.CHANGE:
            return ()  # The templates may be at fault, and no service is harmed by testing all again.
        if status.blamed and not names_in(result):
            return status.blamed  # The version is the same, so the dry runs would be too.
        return (yield from self._tester.refused(versions.suspects(versions.present), result))

    def refused_write(self, result: PassResult, kind: ApplyKind) -> Generator[ApplyStep, PassResult, int]:
        """Return the revision for which a resource without parts is refused; 0 if that is not known."""
        status, good = self._records.status, self._versions.good
        if (
            self._versions.present.resource.parts
            or good is None
            or kind is not ApplyKind.CHANGE
            or not is_refusal(result)
        ):
            return 0
        if status.state == HostState.REFUSED:
            return status.refused_write  # The version is the same, so the dry runs would be too.
        return (yield from self._tester.refused_write(status.changes, good))

    def end_pass(self, result: PassResult, before: HostStatus) -> Steps:
        """Test the held parts that are due, and return the result with all held parts.

        Only a pass without news tests, because a slow probe would keep the news from the group.
        """
        records, holds, guidance = self._records, self._versions.holds, self._intake.guidance
        if records.status.subtrees != before.subtrees:  # So this costs no status of its own.
            records.note_urgent_keys(bool(guidance.blamed) and not self._versions.lacks_urgent_keys())
        is_at_rest = records.status.state in _AT_REST and records.attempt is None
        if (
            guidance.tests
            and is_at_rest
            and before.state in _AT_REST
            and not getattr(result, "reloaded", False)
        ):
            yield from self._tester.test_held(guidance.tests, is_done=records.status.state == HostState.DONE)
            records.note_released(holds.released)
        yield from self._survey(guidance.tests)
        yield from self._check_health(guidance)
        dry_run_at = self._tester.next_test_at(guidance.tests) if is_at_rest else math.inf
        self.tests_at = min(dry_run_at, self._survey_at, self._health_at)
        own = self._versions.files.held
        records.note_left_out(keys_of(own))
        of_group = (*self._blamed(), *holds.parts, *self._versions.held_templates)
        held = (*self._marked(of_group, result), *without_keys(own, keys_of(of_group)))
        if isinstance(result, PassOutcome):
            result = self._with_awaited_trigger(result)
            return result.with_findings(held_parts=held) if held else result
        result.held_parts = held
        return result

    def _marked(self, parts: Holds, result: PassResult) -> Holds:
        """Return the holds, with ``is_stopped_elsewhere`` set on stopped writes that this host has not rolled
        back.

        Such a write does not count as a failure of this host. Nothing is marked if ``result`` shows that the
        host is waiting for something other than a stopped change.
        """
        records, blamed = self._records, self._blamed()
        self._rolled_back &= {*keys_of(parts), *records.status.keys}
        if is_rolled_back(result):
            self._rolled_back.update(records.status.keys)
        is_only_stopped = records.status.request == ApplyKind.CHANGE and any(
            each.is_stopped for each in blamed
        )
        if has_kind(result, WAITING) and not is_only_stopped:
            return parts
        return tuple(
            replace(part, is_stopped_elsewhere=True)
            if part.is_stopped and part.host != records.host and self._rolled_back.isdisjoint(part.keys)
            else part
            for part in parts
        )

    def _with_awaited_trigger(self, outcome: PassOutcome) -> PassOutcome:
        """Return ``outcome`` with a note on whether newer writes are waiting for the next put of the trigger
        key.

        The apply itself cannot tell, because it got only the keys as of the latest put.
        """
        newest, files = self._versions.newest, self._versions.files
        if not newest.resource.trigger or self._versions.taken is newest:
            return outcome
        are_waiting = newest.seen not in (self._versions.taken.seen, files.keys)
        return outcome.with_findings(awaits=f"trigger {newest.resource.trigger}" if are_waiting else "")

    def watch_health(self) -> None:
        """Schedule the first of the periodic health checks that run after the bake time."""
        self._health_at = min(self._health_at, self._clock() + _HEALTH_EVERY_S)
        self.tests_at = min(self.tests_at, self._health_at)

    def _check_health(self, guidance: Guidance) -> Generator[ApplyStep, PassResult, None]:
        """Yield a step that runs the health checks if they are due, and record the result in the host's
        status.

        They are due once when an operator promotes the rollout. They are due periodically while the
        coordinator asks this host to watch its health, or while the last check has failed.
        """
        status, began_at = self._records.status, self._clock()
        is_watched = status.state == HostState.DONE and (guidance.watches_health or bool(status.health_error))
        if guidance.promotion not in (0, status.promotion) or (is_watched and began_at >= self._health_at):
            resource = self._versions.present.resource
            health = yield ApplyStep(resource, None, ApplyKind.CHANGE, only_checks_health=True)
            self._records.note_health(guidance.promotion or status.promotion, failure_text(health, resource))
            is_watched, self._health_at = True, math.inf
        # Slow checks, as of many upstreams, take no more than half of the time.
        due_at = self._clock() + max(_HEALTH_EVERY_S, self._clock() - began_at)
        self._health_at = min(self._health_at, due_at) if is_watched else math.inf

    def _survey(self, names: tuple[str, ...]) -> Generator[ApplyStep, PassResult, None]:
        """From time to time, see whether the stopped parts still have a way back that works."""
        records, versions, now = self._records, self._versions, self._clock()
        if records.status.state == HostState.DONE:  # The host runs the new keys of the blamed parts.
            names = tuple(part.name for part in versions.holds.parts if part.name in names)
        dead = set(records.status.dead_parts).intersection(names)
        if now >= self._survey_at:
            self._survey_at = math.inf
            if names and records.attempt is None:
                result = yield ApplyStep(versions.present.resource, None, ApplyKind.CHANGE, surveyed=names)
                dead = set(names_in(result))
        records.note_dead_parts(dead)
        self._survey_at = min(self._survey_at, now + _SURVEY_EVERY_S) if names else math.inf

    def _blamed(self) -> tuple[HeldPart, ...]:
        """Return the parts that have stopped the open rollout, unless this host has the present keys."""
        return () if self._records.status.state == HostState.DONE else self._intake.guidance.blamed

    def without_held(self, entries: Entries, written: Collection[str]) -> Entries:
        """Return the keys as hosts would take them after a write."""
        versions, patterns = self._versions, self._records.status.patterns
        if not patterns or versions.good is None:
            return entries
        # The guidance has only the first keys of each write.
        changed = changed_parts(versions.good, versions.present) if self._blamed() else ()
        whole = {change.revision: change for part in changed for change in part.changes if change.revision}
        blamed = (
            replace(part, changes=tuple(whole.get(each.revision, each) for each in part.changes))
            for part in self._blamed()
        )
        holds = (*versions.holds.parts, *blamed, *versions.files.held)
        return wanted_with_write(entries, versions.good.entries, holds, written, patterns)
