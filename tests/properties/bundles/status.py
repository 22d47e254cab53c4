"""What the commands conclude from the records of a rollout (decision 55). Pure."""

from __future__ import annotations

from enum import Enum, auto

from tests.properties.bundles.decide import linked
from tests.properties.bundles.records import Reports, Rollout, Values, part_of


class Advice(Enum):
    DROP = auto()
    RETRY_ALONE = auto()


def has_arrived(rollout: Rollout, reports: Reports, revision: int) -> bool:
    """Whether `rollout status --wait`, started at this revision, may exit with 0."""
    is_stable = rollout.revision >= revision and all(write.revision > revision for write in rollout.pending)
    is_everywhere = all(
        each.is_alive
        and each.revision >= revision
        and each.running.bundle.number >= rollout.stable.number
        and not (each.failing or each.failures)
        for each in reports.values()
    )
    return bool(reports) and is_stable and is_everywhere and not rollout.stopped


def has_rolled_back(rollout: Rollout, host: str) -> bool:
    """Whether the host shows ROLLED_BACK instead of APPLIED."""
    return any(host in stop.hosts for stop in rollout.stopped.values())


def advice(rollout: Rollout) -> dict[str, Advice]:
    """Return what to do about each stopped key. A write that has only failed with others may be innocent."""
    return {
        key: Advice.DROP if stop.is_certain else Advice.RETRY_ALONE for key, stop in rollout.stopped.items()
    }


def retry_marker(rollout: Rollout, keys: set[str]) -> Values:
    """Return the marker that retries the writes to these keys, with all that is linked to them."""
    together = keys.union(*(write.keys for write in linked(rollout.pending, keys)))
    return {key: stop.value for key, stop in rollout.stopped.items() if key in together}


def retry_marker_of_parts(rollout: Rollout, parts: set[str]) -> Values:
    """Return the marker that `put --retry` adds to a write to these parts."""
    return retry_marker(rollout, {key for key in rollout.stopped if part_of(key) in parts})
