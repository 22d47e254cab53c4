"""Which change a crash counts against, if several resources configure one unit: the newest change first."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_agent.disk.manifest import Content, Manifest, Phase
from etcd_agent.disk.record import ServiceRecord


@dataclass(frozen=True, slots=True)
class Sibling:
    """Another resource of the same unit. ``has_way_back``: a crash would roll its files back."""

    manifest: Manifest
    record: ServiceRecord
    has_way_back: bool
    rolled_back_span: tuple[float, float] | None
    """From when until when the files were in force that its latest late rollback has removed."""

    @property
    def is_changing(self) -> bool:
        """Whether an apply or a rollback is under way, which deals with a crash itself."""
        is_open = self.record.is_reload_pending and self.record.failed_reload is None
        return is_open and self.manifest.phase is not Phase.WRITTEN

    @property
    def probation_until(self) -> float | None:
        """When the probation of its files ends; None without a probation, or before its time begins."""
        probation = self.record.probations.get(self.manifest.current.hash)
        return probation.until if probation else None


def first_suspect(
    siblings: Sequence[Sibling], units: Collection[str], since: float, now: float
) -> Sibling | None:
    """Return a sibling that answers for a crash of the units before a change of the time ``since`` does."""
    for each in siblings:
        is_on_probation = each.has_way_back and (each.probation_until is None or now < each.probation_until)
        is_newer = each.is_changing or (is_on_probation and each.manifest.applied_at > since)
        if is_newer and any(unit in each.record.baseline.running for unit in units):
            return each
    return None


def end_of_probations(siblings: Sequence[Sibling], now: float) -> float | None:
    """Return until when a crash counts against any of the siblings; None if no such time is left."""
    latest = max((each.probation_until or now for each in siblings), default=now)
    return latest if latest > now else None


def with_time_after_rollbacks(
    record: ServiceRecord, content: Content, siblings: Sequence[Sibling]
) -> ServiceRecord:
    """Extend the files' probation to that of a sibling's restored files, because the crash may come again."""
    probation = record.probations.get(content.hash)
    if probation is None or probation.until is None:
        return record
    until = end_of_probations([each for each in siblings if each.record.hold], probation.until)
    return record if until is None else record.with_probation_until(content, until)


def was_blamed_for_sibling(record: ServiceRecord, held: Content, siblings: Sequence[Sibling]) -> bool:
    """Whether the only attempt with the held files failed beside files that were rolled back afterwards."""
    attempts = record.attempts_with_keys_of(held)
    if attempts is None or attempts.count > 1:
        return False
    spans = (each.rolled_back_span for each in siblings if each.rolled_back_span)
    return any(start <= attempts.at < end for start, end in spans)
