"""Files that are applied, but can still be rolled back: the service has not yet shown that they work.

That is so after the restart of a unit, and if the service was starting during the apply, or was stopped
before its end. The records are on disk, because that stop may be a reboot.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.model.blame import Probation

# After quick changes, a rollback returns to files that are on probation too.
_MOST_RECORDS = 20


@dataclass(frozen=True, slots=True)
class Probations:
    """The contents of one resource that are on probation. ``clock`` gives seconds since the epoch."""

    state: StateFolder
    clock: Callable[[], float]

    def of(self, content: Content) -> Probation | None:
        return self.state.probations().get(content.hash)

    def begin(self, content: Content, generation: int, seconds: float | None) -> None:
        """Put the content on probation for this time; None: until its service has started."""
        until = None if seconds is None else self.clock() + seconds
        records = {**self.state.probations(), content.hash: Probation(generation, until)}
        self.state.save_probations(dict(list(records.items())[-_MOST_RECORDS:]))

    def renew(self, content: Content, seconds: float | None) -> None:
        """Give the content a new time. Unless it is on probation already, it cannot be rolled back."""
        probation = self.of(content)
        self.begin(content, probation.generation if probation else 0, seconds)

    def end(self) -> None:
        self.state.save_probations({})

    def end_if_passed(self, content: Content) -> None:
        """End all probations if the time of the content in force is over."""
        probation = self.of(content)
        if probation is None or (probation.until is not None and self.clock() >= probation.until):
            self.end()

    def reopen(self, manifest: Manifest) -> Manifest | None:
        """Return the apply of the current content to the phase RELOADING; None if it has no way back."""
        records, generations = self.state.probations(), self.state.generations
        probation = records.pop(manifest.current.hash, None)
        if probation is None or probation.generation not in generations.numbers():
            return None
        previous = generations.read(probation.generation)
        if not any(previous.states.values()):
            return None  # the service may need its first files
        reopened = replace(
            manifest,
            current=previous.content,
            applied_at=previous.applied_at,
            target=manifest.current,
            generation=probation.generation,
            phase=Phase.RELOADING,
            reload_pending=True,
            changed=tuple(previous.states),
        )
        for number in generations.numbers():
            if number > probation.generation:
                generations.remove(number)
        self.state.save(reopened)
        self.state.save_probations(records)
        return reopened
