"""What a pass has found out about the keys of a resource, for its report. Pure."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class KeyUse:
    """With this, ``put --wait`` tells whether a resource uses the written key."""

    is_v2: bool = False
    """The keys are those of the v2 API, and the revision is its index."""
    key_count: int | None = None
    """The number of keys without a lease in the latest rendering; None if that is not known."""
    unread: tuple[str, ...] = ()
    """Those of the newest keys that no template has read."""
