"""Chooses the versions that a host without a group applies in one pass.

It applies all writes that are not held. After a failure it holds the writes at fault, and applies the rest.
If no write can be blamed, the rest is only the keys of programs. Waiting writes are tested again at the end,
so that no good change waits for that.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations

from etcd_agent.apply.alone.part_holds import FindWrites, PartHolds
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.one_pass import Pass
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.errors import AgentError, CheckError, GuardError, ProbeError, RenderError, SchemaError
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import PassResult
from etcd_agent.model.results import HELD, ROLLED_BACK, UNCHANGED, WRITTEN, PassOutcome, Snapshot, State
from etcd_agent.model.settings import Resource
from etcd_agent.model.version import HostVersion
from etcd_fleet.protocol.codes import Along
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.holds import (
    Holds,
    after_success,
    failed_along,
    keys_of,
    named_writes,
    without_keys,
)
from etcd_fleet.protocol.records import HeldPart

# Not the guards: they judge all keys together, and a loss of keys would pass them part by part.
_OF_PARTS = (RenderError, SchemaError, CheckError, ProbeError)
_MOST_PAIRED = 4


@dataclass(slots=True, kw_only=True)
class LonePass:
    """One pass. ``wanted`` would apply all keys of the store, which ``keys`` has."""

    wanted: Pass
    keys: UrgentKeys
    holds: PartHolds
    make_pass: Callable[[HostVersion, Resource, Snapshot, Timing], Pass]
    apply: Callable[[Pass], PassResult]
    dry_run: Callable[[Resource, Snapshot], PassResult]
    is_held: Callable[[Snapshot], bool]
    """Whether the service's record keeps the files of these keys from being applied."""
    announce: Callable[[AgentError], None]
    find_writes: FindWrites
    definition: Callable[[], str]
    """Names the administrator's templates and settings."""
    _results: list[PassResult] = field(default_factory=list, init=False)
    _refusals: dict[str, AgentError] = field(default_factory=dict, init=False)  # by each waiting key
    _is_edited: bool = field(default=False, init=False)

    def run(self) -> tuple[PassResult, PassOutcome | None]:
        """Return the result of the pass, and if writes are held, the outcome of the other writes."""
        holds = self.holds
        if self.wanted.override is Override.ALL:
            holds.parts = ()
        self._is_edited = holds.take_writes(
            self.definition, is_retried=self._record.has_last_failed_with(self.keys.snapshot)
        )
        failure = self._apply_free_writes()
        if failure is None and self._release_cured_parts():
            failure = self._apply_free_writes()
        if holds.parts:
            holds.definition = holds.definition or self.definition()
        holds.save(self.find_writes)
        if failure is not None or not holds.left_out:
            return self._with_effects(failure or self._results[-1]), None
        others = self._outcome_of_others()
        return self._failure_of_held_parts(others), others

    def _apply_free_writes(self) -> PassResult | None:
        """Apply all that is not held, until nothing fails. Returns a failure of the whole resource."""
        holds = self.holds
        if holds.left_out and not self._results and self._is_held_by_record():
            self._apply(self.wanted)  # The record also holds templates, and follows edits of the resource.
            self._apply_keys_of_programs(self.wanted)
            return None
        if holds.left_out and holds.base is None:
            # The last good values were not saved, so no files can be made without the stopped value.
            self._apply(replace(self.wanted, snapshot=None))
            return self._held_outcome()
        while True:  # Each round holds a further write.
            version, pending = holds.wanted(), holds.pending() if holds.parts else {}
            one_pass = self._pass_of(version)
            if not _is_stopped(result := self._apply(one_pass)):
                self._note_success(pending)
                return None
            if not self._blame(result, version) or holds.base is None:
                self._apply_keys_of_programs(one_pass)
                return result
            if not self._is_more_to_apply(holds.base):
                self._note_success(holds.put_back)
                return None

    def _is_held_by_record(self) -> bool:
        """Whether the service's record holds the files of the store's keys, whatever the urgent keys."""
        keys = self.keys
        if self._record.hold is None or any(part.along == Along.NOW for part in self.holds.parts):
            return False
        is_held_by_hand = self._record.is_held_by_hand and keys.has_failed_before(self._manifest.current)
        return is_held_by_hand or self.is_held(keys.snapshot)

    def _is_more_to_apply(self, base: HostVersion) -> bool:
        """Whether the files lack anything but the held writes."""
        is_edited, self._is_edited = self._is_edited, False
        differing = keys_with_other_values(base.entries, self.holds.wanted().entries)
        return bool(differing) or is_edited or self.holds.has_new_settings

    def _note_success(self, pending: dict[str, int]) -> None:
        """Record that the ``pending`` keys have passed, as far as they were not held."""
        holds = self.holds
        if holds.parts and self._manifest.phase is Phase.IDLE:
            applied = {key: pending[key] for key in pending.keys() - keys_of(holds.left_out)}
            holds.parts = after_success(holds.parts, applied, self.keys.version.patterns)

    def _apply_keys_of_programs(self, stopped: Pass) -> None:
        """Hold the whole resource: apply the urgent keys with the settings and keys of the files on disk."""
        version = self.keys.brought_up_to_date(self._manifest.on_disk, takes_listed=False)
        if version is not None and not version.equals_except_urgent(self.keys.version):
            self._apply(self.make_pass(version, *self.keys.inputs_for(version), Timing.NOW))
            stopped.restore_hold()
        if base := self.holds.base:
            self._apply_overrides(stopped, base)

    def _apply_overrides(self, stopped: Pass, base: HostVersion) -> None:
        """Apply the leased writes over settings. They may be wrong, so they get a step of their own."""
        holds, wanted = self.holds, self.holds.wanted()
        urgent = (part for part in holds.writes_in(wanted, base.entries) if part.is_urgent)
        writes = without_keys(urgent, wanted.keys_of_programs(base))
        version = base.with_keys_of(wanted.entries, keys_of(writes))
        if writes and not version.equals_except_urgent(self.keys.version):
            result = self._apply(self.make_pass(version, *self.keys.inputs_for(version), Timing.NOW))
            if not _is_stopped(result):
                self.keys.memory.failed = None  # The failure was one with other settings.
            elif isinstance(result, PassOutcome) and result.kind is ROLLED_BACK:
                holds.add(tuple(holds.stopped(part, result) for part in writes))
            stopped.restore_hold()

    # Blame.

    def _blame(self, result: PassResult, version: HostVersion) -> bool:
        """Hold the writes that are at fault for a stopped version. Returns whether any is known."""
        holds, base = self.holds, self.holds.base
        is_comparable = base is not None and base.resource.ranges == version.resource.ranges
        writes = holds.writes_in(version, base.entries) if base and is_comparable else ()
        if isinstance(result, AgentError):
            blamed = self._refused(writes, result) if isinstance(result, _OF_PARTS) else ()
        else:
            blamed = self._rolled_back(writes, result)
        has_gone_along = _is_verdict(result) and bool(failed_along(holds.parts, blamed))
        if has_gone_along and holds.has_new_settings:
            blamed = ()
        if has_gone_along or blamed:
            holds.add(blamed, is_refusal=isinstance(result, AgentError))
            holds.save(self.find_writes)
        return has_gone_along or bool(blamed)

    def _rolled_back(self, writes: Holds, outcome: PassOutcome) -> Holds:
        """Return the writes of the parts whose health checks have failed; without such evidence, all."""
        holds, version = self.holds, self.keys.version
        of_programs = version.keys_of_programs(holds.base or version)
        suspects = [part for part in writes if not part.is_urgent] or without_keys(writes, of_programs)
        named = named_writes(suspects, outcome.findings.failing_checks, holds.parts)
        blamed = named or ([] if holds.has_new_settings else suspects)
        return tuple(holds.stopped(part, outcome, is_final=self._record.is_held_by_hand) for part in blamed)

    def _refused(self, writes: Holds, error: AgentError) -> Holds:
        """Return the writes whose targets have failed, or else those that fail a dry run."""
        named = _with_failed_targets(writes, error)
        if not named and (not writes or (self.holds.has_new_settings and self._refusal_without(writes))):
            return ()
        refused = [(part, error) for part in named] or list(self._search(list(writes), writes, error))
        self._refusals |= {key: cause for part, cause in refused for key in part.keys}
        waiting = tuple(self._waiting(part, cause) for part, cause in refused)
        if self.wanted.resource.parts or failed_along(self.holds.parts, waiting):
            return waiting
        self.holds.note_refused_alone(waiting)
        return ()  # Each later write waits too, so no hold is needed.

    def _waiting(self, part: HeldPart, error: AgentError) -> HeldPart:
        """Return the hold of writes that cannot be rendered, or fail a check or a probe."""
        if not isinstance(error, ProbeError):
            return replace(part, state=State.FAILED, cause=self.holds.public(str(error)))
        own = [": ".join(filter(None, rest)) for name, *rest in error.failures if name == part.name]
        return replace(part, state=State.WAITING_PROBE, cause="; ".join(own) or str(error))

    def _search(
        self, untested: list[HeldPart], suspects: Sequence[HeldPart], error: AgentError
    ) -> Iterator[tuple[HeldPart, AgentError]]:
        """Halve the suspects, which fail with ``error``. Yields the refused; the rest leave ``untested``."""
        if len({tuple(part.keys) for part in suspects}) == 1:
            yield from ((part, error) for part in suspects)
            return
        middle = len(suspects) // 2
        for half in (suspects[:middle], suspects[middle:]):
            if refusal := self._refusal_without(without_keys(untested, keys_of(half))):
                yield from self._search(untested, half, refusal)
            else:
                untested[:] = without_keys(untested, keys_of(half))

    def _release_cured_parts(self) -> bool:
        """Test the writes that earlier passes have refused, and end the holds of those that pass now."""
        holds, before = self.holds, self.holds.parts
        earlier = [
            part for part in holds.left_out if not part.is_stopped and part.keys[0] not in self._refusals
        ]
        for part in earlier:
            if part.keys[0] not in self._refusals and (refusal := self._release_if_cured([part])):
                self._refusals |= dict.fromkeys(part.keys, refusal)
        if earlier:
            self._release_together([part for part in holds.left_out if part.state == State.FAILED])
        return holds.parts != before

    def _release_together(self, failed: Sequence[HeldPart]) -> None:
        """Try parts that may need each other, such as a certificate and a private key with its own name."""
        pairs = combinations(failed, 2) if 2 < len(failed) <= _MOST_PAIRED else ()
        for parts in (failed, *pairs) if len(failed) > 1 else ():
            if not self._release_if_cured(parts):
                return

    def _release_if_cured(self, parts: Sequence[HeldPart]) -> AgentError | None:
        """End these holds if their writes pass a dry run. Returns its refusal otherwise."""
        others = without_keys(self.holds.parts, keys_of(parts))
        result = self.dry_run(self.wanted.resource, self._snapshot_of(self.holds.wanted(others)))
        if isinstance(result, AgentError):
            return result
        self.holds.parts = others
        return None

    # Applies and dry runs.

    @property
    def _manifest(self) -> Manifest:
        return self.wanted.installer.work.state.manifest()

    @property
    def _record(self) -> ServiceRecord:
        return self.wanted.installer.work.state.record()

    def _apply(self, one_pass: Pass) -> PassResult:
        """Run a pass, and note its result."""
        self.keys.memory.held_parts = self.holds.left_out
        self._results.append(self.apply(one_pass))
        return self._results[-1]

    def _pass_of(self, version: HostVersion) -> Pass:
        """Return the pass that applies a version with the present settings."""
        if version is self.keys.version and not self._results:
            return self.wanted
        return self.make_pass(version, self.wanted.resource, self._snapshot_of(version), self.wanted.timing)

    def _refusal_without(self, writes: Collection[HeldPart]) -> AgentError | None:
        """Return the error of a dry run without these writes and the held writes, if any."""
        version = self.holds.wanted((*self.holds.left_out, *writes))
        result = self.dry_run(self.wanted.resource, self._snapshot_of(version))
        return result if isinstance(result, AgentError) else None

    def _snapshot_of(self, version: HostVersion) -> Snapshot:
        """Return a version's keys. Those of the files on disk have passed the schemas of their time."""
        base = self.holds.base
        new = keys_with_other_values(base.entries if base else {}, version.entries)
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
        return replace(outcome, reloaded=self._has_reloaded).with_findings(
            held_parts=self.holds.left_out, held=""
        )

    def _failure_of_held_parts(self, others: PassOutcome) -> PassResult:
        """Return what stands for all held parts. A refusal comes first, since it causes the next test."""
        waiting_keys = keys_of(part for part in self.holds.left_out if not part.is_stopped)
        if refusals := [error for key, error in self._refusals.items() if key in waiting_keys]:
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
            stopped[-1] if stopped else replace(self._held_outcome(), findings=others.findings)
        )

    def _held_outcome(self) -> PassOutcome:
        """Return the outcome for writes that were rolled back earlier. Its verdict asks for their retry."""
        held = self.holds.left_out
        verdict = Verdict.SUSPECT if any(part.lacks_verdict for part in held) else None
        return PassOutcome(HELD, self.keys.snapshot.revision, error=held[-1].cause, verdict=verdict)


def _is_stopped(result: PassResult) -> bool:
    return isinstance(result, AgentError) or result.kind in (ROLLED_BACK, HELD) or bool(result.findings.held)


def _is_verdict(result: PassResult) -> bool:
    """Whether a failure is one of the keys, and not of the disk, say."""
    return not isinstance(result, AgentError) or isinstance(result, (*_OF_PARTS, GuardError))


def _with_failed_targets(writes: Holds, error: AgentError) -> list[HeldPart]:
    """Return the writes to the parts whose probes have failed; urgent writes only if there is no other."""
    names = [name for name, _, _ in error.failures] if isinstance(error, ProbeError) else []
    named = [part for part in writes if part.name in names]
    return [part for part in named if not part.is_urgent] or named
