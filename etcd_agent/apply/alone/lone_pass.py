"""Chooses the versions that a host without a group applies in one pass.

It applies the keys of all parts that are not held. After a failure it holds the parts at fault, and applies
the rest. If no part can be blamed, the rest is only the keys of programs. Refused parts are tested again at
the end, so that no good change waits for that.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations

from etcd_agent.apply.alone.batches import Batch
from etcd_agent.apply.alone.held_file import PartHold
from etcd_agent.apply.alone.part_holds import FindWrites, PartHolds
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.one_pass import Pass
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.disk.manifest import Manifest
from etcd_agent.errors import AgentError, CheckError, ProbeError, RenderError, SchemaError
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, UNCHANGED, WRITTEN, PassOutcome, Snapshot, State
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.entries import keys_with_other_values

# Not the guards: they judge all keys together, and a loss of keys would pass them part by part.
_OF_PARTS = (RenderError, SchemaError, CheckError, ProbeError)
_MOST_PAIRED = 4


@dataclass(slots=True, kw_only=True)
class LonePass:
    """One pass. ``wanted`` would apply all keys of the store, which ``keys`` has."""

    wanted: Pass
    keys: UrgentKeys
    parts: PartHolds
    make_pass: Callable[[HostVersion, Resource, Snapshot, Timing], Pass]
    apply: Callable[[Pass], PassResult]
    dry_run: Callable[[Resource, Snapshot], PassResult]
    announce: Callable[[AgentError], None]
    find_writes: FindWrites
    _results: list[PassResult] = field(default_factory=list, init=False)
    _refusals: dict[str, AgentError] = field(default_factory=dict, init=False)  # by the mark of each hold

    def run(self) -> tuple[PassResult, PassOutcome | None]:
        """Return the result of the pass, and if parts are held, the outcome of the other parts."""
        parts = self.parts
        if self.wanted.override is Override.ALL:
            parts.release(parts.holds)
        failure = self._apply_free_parts(parts.left_to_record())
        if failure is None and self._release_cured_parts():
            failure = self._apply_free_parts(())
        parts.describe(self.find_writes)
        parts.save()
        if failure is not None or not parts.holds:
            return self._with_effects(failure or self._results[-1]), None
        others = self._outcome_of_others()
        return self._failure_of_held_parts(others), others

    def _apply_free_parts(self, retried: Collection[PartHold]) -> PassResult | None:
        """Apply all that is not held, until nothing fails. Returns a failure of the whole resource."""
        parts = self.parts
        if parts.base is None and (holds := [hold for hold in parts.holds if hold not in retried]):
            # The last good values were not saved, so no files can be made without the stopped value.
            self._apply(replace(self.wanted, snapshot=None))
            return self._held_outcome(holds)
        while True:  # Each round holds a further batch.
            parts.overtake(despite=retried)
            version = parts.version_with(parts.free(retried))
            one_pass = self._pass_of(version)
            result = self._apply(one_pass)
            if parts.holds or _is_stopped(result):
                parts.compare()
            if not _is_stopped(result):
                return None
            if not self._blame(result, version, retried):
                self._apply_keys_of_programs(one_pass)
                return result
            if not (parts.free() or parts.has_new_settings):
                return None
            retried = ()

    def _apply_keys_of_programs(self, stopped: Pass) -> None:
        """Hold the whole resource: apply the urgent keys with the settings and keys of the files on disk."""
        version = self.keys.brought_up_to_date(self._manifest.on_disk, takes_listed=False)
        if version is not None and not version.equals_except_urgent(self.keys.version):
            self._apply(self.make_pass(version, *self.keys.inputs_for(version), Timing.NOW))
            stopped.restore_hold()

    # Blame.

    def _blame(self, result: PassResult, version: HostVersion, retried: Collection[PartHold]) -> bool:
        """Hold the batches that are at fault for a stopped version. Returns whether any is known."""
        parts = self.parts
        if isinstance(result, AgentError):
            return isinstance(result, _OF_PARTS) and self._blame_refusal(result)
        if retried:
            parts.confirm(retried, result, version)
            return parts.base is not None
        staged = [batch for batch in parts.free() if not batch.is_urgent]
        blamed = _named(staged, result.findings.failing_checks) or ([] if parts.has_new_settings else staged)
        parts.roll_back(blamed, result, version)
        return bool(blamed)

    def _blame_refusal(self, error: AgentError) -> bool:
        """Hold the batches whose targets have failed, or else those that fail a dry run."""
        free, names = self.parts.free(), _targets_of(error)
        named = _named([batch for batch in free if not batch.is_urgent], names) or _named(free, names)
        if not named and (not free or (self.parts.has_new_settings and self._refusal_of([]))):
            return False
        refused = [(batch, error) for batch in named] or list(self._search([], free, error))
        for batch, cause in refused:
            self.parts.refuse(batch, cause, _targets_of(cause))
            self._refusals[self.parts.holds[-1].mark] = cause
        return bool(refused)

    def _search(
        self, passing: list[Batch], suspects: Sequence[Batch], error: AgentError
    ) -> Iterator[tuple[Batch, AgentError]]:
        """Halve the suspects, which fail with ``error``. Yields the refused; the rest join ``passing``."""
        if len(suspects) == 1:
            yield suspects[0], error
            return
        middle = len(suspects) // 2
        for half in (suspects[:middle], suspects[middle:]):
            if refusal := self._refusal_of([*passing, *half]):
                yield from self._search(passing, half, refusal)
            else:
                passing += half

    def _release_cured_parts(self) -> bool:
        """Test the parts that earlier passes have refused, and end the holds of those that pass now."""
        parts, count = self.parts, len(self.parts.holds)
        earlier = [hold for hold in parts.holds if hold.is_refusal and hold.mark not in self._refusals]
        for hold in earlier:
            if refusal := self._refusal_of([*parts.free(), *filter(hold.covers, parts.batches)]):
                self._refusals[hold.mark] = refusal
            else:
                parts.release([hold])
        # Parts may need each other, such as a certificate and a private key that has a name of its own.
        failed = tuple(hold for hold in parts.holds if hold.report.state == State.FAILED)
        pairs = combinations(failed, 2) if 2 < len(failed) <= _MOST_PAIRED else ()
        for holds in (failed, *pairs) if earlier and len(failed) > 1 else ():
            if not self._refusal_of(parts.free(holds)):
                parts.release(holds)
                break
        return len(parts.holds) < count

    # Applies and dry runs.

    @property
    def _manifest(self) -> Manifest:
        return self.wanted.installer.work.state.manifest()

    def _apply(self, one_pass: Pass) -> PassResult:
        """Run a pass, and note its result."""
        if one_pass.resource.parts and not self.keys.version.expects_urgent_keys:  # Otherwise the swap does.
            self.keys.saved.keep(self._manifest.current)
        self._results.append(self.apply(one_pass))
        return self._results[-1]

    def _pass_of(self, version: HostVersion) -> Pass:
        """Return the pass that applies a version with the present settings."""
        if version is self.keys.version and not self._results:
            return self.wanted
        return self.make_pass(version, self.wanted.resource, self._snapshot_of(version), self.wanted.timing)

    def _refusal_of(self, batches: Collection[Batch]) -> AgentError | None:
        """Return the error of a dry run with only these batches, if any."""
        result = self.dry_run(self.wanted.resource, self._snapshot_of(self.parts.version_with(batches)))
        return result if isinstance(result, AgentError) else None

    def _snapshot_of(self, version: HostVersion) -> Snapshot:
        """Return a version's keys. Those of the files on disk have passed the schemas of their time."""
        new = keys_with_other_values(self.parts.base.entries if self.parts.base else {}, version.entries)
        return self.keys.snapshot.with_entries(version.entries, checked=new)

    # The result.

    def _with_effects(self, result: PassResult) -> PassResult:
        """Return a result with the files and reloads that all applies of this pass have left."""
        if isinstance(result, AgentError) or self._results == [result]:
            return result
        return replace(result, hash=self._manifest.on_disk.hash, reloaded=self._has_reloaded)

    @property
    def _has_reloaded(self) -> bool:
        return any(isinstance(result, PassOutcome) and result.reloaded for result in self._results)

    def _outcome_of_others(self) -> PassOutcome:
        """Return the outcome of the parts that are not held, with the held parts among its findings."""
        outcome = PassOutcome(UNCHANGED, self.keys.snapshot.revision, hash=self._manifest.on_disk.hash)
        for result in self._results:
            if isinstance(result, PassOutcome) and not _is_stopped(result):
                outcome = result
        held = tuple(hold.report for hold in self.parts.holds)
        return replace(outcome, reloaded=self._has_reloaded).with_findings(held_parts=held, held="")

    def _failure_of_held_parts(self, others: PassOutcome) -> PassResult:
        """Return what stands for all held parts. A refusal comes first, since it causes the next test."""
        holds = self.parts.holds
        if refusals := [self._refusals[hold.mark] for hold in holds if hold.is_refusal]:
            waiting = [error for error in refusals if isinstance(error, ProbeError)]
            error = min(waiting, key=lambda error: error.pause_s) if waiting else refusals[0]
            if error not in self._results:
                self.announce(error)
            return error
        if others.kind is WRITTEN:  # The scheduler must not forget the reload.
            return others
        stopped = [
            result for result in self._results if isinstance(result, PassOutcome) and _is_stopped(result)
        ]
        return self._with_effects(
            stopped[-1] if stopped else replace(self._held_outcome(holds), findings=others.findings)
        )

    def _held_outcome(self, holds: Sequence[PartHold]) -> PassOutcome:
        """Return the outcome for parts that were rolled back earlier. Its verdict asks for their retry."""
        verdict = None if all(hold.is_certain for hold in holds) else Verdict.SUSPECT
        return PassOutcome(HELD, self.keys.snapshot.revision, error=holds[0].error, verdict=verdict)


def _is_stopped(result: PassResult) -> bool:
    return isinstance(result, AgentError) or result.kind in (ROLLED_BACK, HELD)


def _targets_of(error: AgentError) -> list[str]:
    """Return the names of the targets whose probe has failed."""
    return [name for name, _, _ in error.failures] if isinstance(error, ProbeError) else []


def _named(batches: Sequence[Batch], names: Collection[str]) -> list[Batch]:
    """Return the batches with a part that has the name of a failed target or check."""
    return [batch for batch in batches if not batch.parts.isdisjoint(names)]
