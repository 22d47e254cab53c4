"""Finds the writes for which a check or a probe refuses a bundle, and tests them until they pass."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import combinations, repeat
from typing import Protocol

from etcd_agent.errors import AgentError, CheckError, ProbeError, RenderError, SchemaError
from etcd_agent.model.results import State
from etcd_fleet.protocol import bundles
from etcd_fleet.protocol.bundles import Keys, Log
from etcd_fleet.protocol.changes import HeldPart
from etcd_fleet.protocol.holds import keys_of, without_keys
from etcd_fleet.protocol.records import TEMPLATES

# Not the guards: they judge all keys together, and a loss of keys would pass them part by part.
_OF_PARTS = (RenderError, SchemaError, CheckError, ProbeError)
_MOST_PAIRED = 4


class Holder(Protocol):
    """Has the pending writes and their holds: a host's own log, or its view of the group's."""

    log: Log
    keys: Keys

    def hold(self, holds: Iterable[HeldPart]) -> None: ...

    def release(self, holds: Collection[HeldPart]) -> None: ...

    def public(self, error: str) -> str:
        """Return an error without the details that readers of reports must not see."""


class Refusals:
    """Finds the writes that fail rendering, the check or the probe during one pass, and retests waiting ones.

    ``dry_run`` tests the values that a log of writes lets through, and returns the error or None.
    """

    def __init__(self, host: Holder, dry_run: Callable[[Log], AgentError | None]) -> None:
        self._host, self._dry_run = host, dry_run
        self._errors: dict[str, AgentError] = {}
        """The error of each waiting key that this pass has tested."""

    def hold_refused(self, error: AgentError) -> bool:
        """Find the pending writes that have caused a rendering, check or probe error, and mark them as
        waiting.

        Returns False if the error cannot be blamed on particular writes.
        """
        free = self._host.log.free
        writes = bundles.separable(free, self._host.keys)
        if not isinstance(error, _OF_PARTS) or not writes:
            return False
        named = _with_failed_targets(writes, error)
        if not named and any(TEMPLATES in write.keys for write in free) and self._without(writes):
            return False  # The new templates are refused with the old keys too.
        found = zip(named, repeat(error)) if named else self._search(list(writes), writes, error)
        refused: list[tuple[HeldPart, AgentError]] = list(found)
        by_keys = {tuple(part.keys): (part, cause) for part, cause in refused if part.name not in str(cause)}
        by_keys |= {tuple(part.keys): (part, cause) for part, cause in refused if part.name in str(cause)}
        self._errors |= {key: cause for part, cause in by_keys.values() for key in part.keys}
        self._host.hold(self._waiting(part, cause) for part, cause in by_keys.values())
        return bool(refused)

    def _search(
        self, untested: list[HeldPart], suspects: Sequence[HeldPart], error: AgentError
    ) -> Iterator[tuple[HeldPart, AgentError]]:
        """Find by bisection which of the ``suspects`` fail a dry run, and yield each with its error.

        A dry run with all suspects has failed with ``error``. ``untested`` has the writes to leave out of the
        dry runs, at first including the suspects. Those that pass are removed from it.
        """
        if len({tuple(part.keys) for part in suspects}) == 1:
            yield from ((part, error) for part in suspects)
            return
        middle = len(suspects) // 2
        for half in (suspects[:middle], suspects[middle:]):
            if refusal := self._without(without_keys(untested, keys_of(half))):
                yield from self._search(untested, half, refusal)
            else:
                untested[:] = without_keys(untested, keys_of(half))

    def _without(self, writes: Sequence[HeldPart]) -> AgentError | None:
        return self._dry_run(self._host.log.holding(writes))

    def _waiting(self, part: HeldPart, error: AgentError) -> HeldPart:
        """Return ``part`` marked as waiting because of ``error``: WAITING_PROBE for a failed probe, otherwise
        FAILED.
        """
        if not isinstance(error, ProbeError):
            return replace(part, state=State.FAILED, cause=self._host.public(str(error)))
        own = [": ".join(filter(None, rest)) for name, *rest in error.failures if name == part.name]
        return replace(part, state=State.WAITING_PROBE, cause="; ".join(own) or str(error))

    def release_cured(self) -> bool:
        """Test the waiting writes again, and release the first that pass now. Returns whether any were
        released.

        Parts may need each other, such as a certificate and a private key with its own name. So those that
        fail a check are also tested together.
        """
        waiting = [part for part in self._host.log.holds if not part.is_stopped]
        untested = [[part] for part in waiting if part.keys[0] not in self._errors]
        failed = [part for part in waiting if part.state == State.FAILED] if untested else []
        pairs = combinations(failed, 2) if 2 < len(failed) <= _MOST_PAIRED else ()
        for parts in (*untested, *[failed] * (len(failed) > 1), *pairs):
            keys = keys_of(parts)
            together = [part for part in waiting if not keys.isdisjoint(part.keys)]
            if (refusal := self._dry_run(self._host.log.releasing(together))) is None:
                self._host.release(together)
                return True
            self._errors = dict.fromkeys(keys, refusal) | self._errors
        return False

    @property
    def next_error(self) -> AgentError | None:
        """Return the one error to report for the waiting writes; None if they have none.

        That is the error of the probe with the shortest pause before its next attempt, or else the first
        error.
        """
        waiting = keys_of(part for part in self._host.log.holds if not part.is_stopped)
        errors = [error for key, error in self._errors.items() if key in waiting]
        probes = [error for error in errors if isinstance(error, ProbeError)]
        return min(probes, key=lambda error: error.pause_s) if probes else next(iter(errors), None)


def _with_failed_targets(writes: Sequence[HeldPart], error: AgentError) -> list[HeldPart]:
    """Return the writes to those parts, such as upstreams, that ``error`` names as having failed their
    probes.

    If there are both ordinary and urgent writes among them, only the ordinary ones are returned.
    """
    names = [name for name, _, _ in error.failures] if isinstance(error, ProbeError) else []
    named = [part for part in writes if part.name in names]
    return [part for part in named if not part.is_urgent] or named
