"""Notices that the store was replaced by an older one: one restored from a backup keeps its cluster ID.

The rule: a linearizable answer shows at least the newest revision that was seen before its request was sent.
One below it can only come from a store that was replaced. Revisions from before and after are not comparable.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_client._fork import ProcessLock
from etcd_client.types import Header


@dataclass(frozen=True, slots=True)
class Position:
    """What is known of the store: the newest revision seen since it was last found to be replaced."""

    replacements: int = 0
    cluster_id: int = 0
    revision: int = 0


class History:
    """The position of one client, from all of its answers. Thread-safe.

    `position`: read it before a request is sent. `reason`: why the store is thought to be replaced, "" if
    it never was.
    """

    def __init__(self) -> None:
        self.position = Position()
        self.reason = ""
        self._lock = ProcessLock()

    def record(self, before: Position, header: Header, *, linearizable: bool) -> None:
        """Takes note of an answer whose request was sent at the position `before`."""
        with self._lock:
            now = self.position
            if not header.cluster_id or before.replacements != now.replacements:
                return  # the answer may come from the store that is gone
            if not now.cluster_id:
                self.position = Position(now.replacements, header.cluster_id, header.revision)
            elif header.cluster_id != now.cluster_id:
                if linearizable:
                    self._replace(
                        header, f"cluster {header.cluster_id:x} answers instead of {now.cluster_id:x}"
                    )
            elif linearizable and header.revision < before.revision:
                self._replace(header, f"its revision went back from {before.revision} to {header.revision}")
            elif header.revision > now.revision:
                self.position = Position(now.replacements, now.cluster_id, header.revision)

    def _replace(self, header: Header, reason: str) -> None:
        self.reason = f"the store was replaced: {reason}"
        self.position = Position(self.position.replacements + 1, header.cluster_id, header.revision)
