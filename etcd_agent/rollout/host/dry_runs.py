"""Dry runs of single parts and writes: which is refused, and whether a held part passes by now."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Generator, Sequence
from dataclasses import replace

from etcd_agent.errors import AgentError, ProbeError
from etcd_agent.model.gate import ApplyStep, PassResult
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.blame import names_in, stopped_by
from etcd_agent.rollout.host.known_versions import KnownVersions
from etcd_agent.rollout.host.outcomes import is_refusal
from etcd_fleet.protocol.codes import ApplyKind, State
from etcd_fleet.protocol.holds import Holds, keys_of
from etcd_fleet.protocol.records import Change, HeldPart

_REFUSED = (State.FAILED, State.WAITING_PROBE)
_MOST_PARTS = 20
"""If more parts have changed, all are blamed. The tests of the held parts then release the good parts."""
_MOST_WRITES = 5
"""Each write costs a dry run, which delays the report of the refusal."""
_RETEST_S = 30.0
"""A rendering or a check can depend on the host, such as on a file that is still to be deployed."""


class PartTester:
    """Tests parts of one resource on this host."""

    def __init__(self, versions: KnownVersions, clock: Callable[[], float]) -> None:
        self._versions = versions
        self._clock = clock
        self._due_at: dict[tuple[str, int], float] = {}

    def refused(self, changed: Holds, error: PassResult) -> Generator[ApplyStep, PassResult, Holds]:
        """Return those of the changed parts for which the present version is refused, each with its cause."""
        present, running = self._versions.present, self._versions.saved.current or self._versions.good
        named = [part for part in changed if part.name in names_in(error)]
        errors = dict.fromkeys(named or changed, error)
        if running and not named and is_refusal(error) and len(changed) <= _MOST_PARTS:
            accepted = present.with_keys_of(running.entries, keys_of(changed))
            for part in (*changed, *changed):  # Twice, because a site may need a new upstream.
                if part in errors and len(errors) > 1:
                    candidate = accepted.with_keys_of(present.entries, part.revisions)
                    errors[part] = yield self._step(candidate, probes=isinstance(error, ProbeError))
                    if not isinstance(errors[part], AgentError):
                        accepted = candidate
                        del errors[part]
        return tuple(stopped_by(result, part, present) for part, result in errors.items())

    def refused_write(
        self, writes: Sequence[Change], good: HostVersion
    ) -> Generator[ApplyStep, PassResult, int]:
        """Return the revision of the newest write without which the present version passes, or 0."""
        if 1 < len(writes) <= _MOST_WRITES:
            for write in reversed(writes):
                candidate = self._versions.present.with_keys_of(good.entries, write.keys)
                if not isinstance((yield self._step(candidate, probes=False)), AgentError):
                    return write.revision
        return 0

    def test_held(self, names: Collection[str], *, is_done: bool) -> Generator[ApplyStep, PassResult, None]:
        """Test the waiting writes of these parts that are due, and release each part that passes.

        ``is_done``: the host's files are those of all writes that are not held. The test then includes those
        writes, also any that have changed no file, because a held write may have waited for one of them.
        """
        versions, holds = self._versions, self._versions.holds
        for part in self._to_test(names):
            if self._clock() < self._due_at.get((part.name, part.rollout), 0.0):
                continue
            together = [each for each in holds.parts if not set(each.keys).isdisjoint(part.keys)]
            base = versions.present if is_done else versions.running() or versions.present
            result = yield self._step(
                base.with_keys_of(versions.newest.entries, keys_of(together)), probes=True
            )
            pause_s = result.pause_s if isinstance(result, ProbeError) else _RETEST_S
            self._due_at |= {(each.name, each.rollout): self._clock() + pause_s for each in together}
            if not isinstance(result, AgentError):
                holds.released.update(each.name for each in together)

    def next_test_at(self, names: Collection[str]) -> float:
        """Return when the next of these held parts is due; infinity if there is none."""
        wanted = [(part.name, part.rollout) for part in self._to_test(names)]
        self._due_at = {each: self._due_at.get(each, self._clock()) for each in wanted}
        return min(self._due_at.values(), default=math.inf)

    def _to_test(self, names: Collection[str]) -> list[HeldPart]:
        holds = self._versions.holds
        refused = (part for part in holds.parts if part.state in _REFUSED)
        return [part for part in refused if part.name in names and part.name not in holds.released]

    def _step(self, version: HostVersion, *, probes: bool) -> ApplyStep:
        resource, snapshot = self._versions.inputs_for(version, is_untested=True)
        resource = resource if probes else replace(resource, probe=None)
        return ApplyStep(resource, snapshot, ApplyKind.CHANGE, version=version, is_dry_run=True)
