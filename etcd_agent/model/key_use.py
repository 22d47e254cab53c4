"""What a pass has found out about the keys of a resource, for its report. Pure."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class KeyUse:
    """Which of its keys a resource has used in a pass. ``put --wait`` needs it to notice a key that nothing
    reads.
    """

    is_v2: bool = False
    """The keys are those of the v2 API, and the revision is its index."""
    key_count: int | None = None
    """The number of keys without a lease in the latest rendering; None if that is not known."""
    unread: tuple[str, ...] = ()
    """Those of the newest keys that no template has read."""
