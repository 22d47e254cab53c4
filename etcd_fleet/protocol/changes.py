"""Writes, and the parts of a resource that hold them back, as records and reports name them. Pure.

These are stored too, so the rule for the fields in ``records.py`` applies to them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_fleet.protocol.codes import State

MOST_NAMES = 10
"""The most hosts or keys in one list of a stored record. ``key_lists.py`` keeps the further keys."""


def first_of(names: Sequence[str], most: int = MOST_NAMES, separator: str = ", ") -> str:
    """Join the first ``most`` names into one text, which ends with "and N more" if there are others."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return separator.join(names[:most]) + more


@dataclass(frozen=True, slots=True)
class Change:
    """One write to the store, with the keys that it has changed for a resource."""

    revision: int = 0
    keys: tuple[str, ...] = ()
    author: str = ""
    """Empty, like ``note``, unless the store records it and the coordinator may read the keys."""
    note: str = ""


@dataclass(frozen=True, slots=True)
class PartPattern:
    """Assigns keys to a part of a resource, as in ``PartPattern("/nginx/upstreams/*", "upstream *")``."""

    pattern: str = ""
    """An absolute pattern. It also covers the keys below a match."""
    name: str = ""
    """A ``*`` in it stands for what the pattern's ``*`` has matched."""


@dataclass(frozen=True, slots=True)
class HeldPart:
    """Writes to one part of a resource that wait or are stopped. Hosts keep their keys' last good values."""

    name: str = ""
    state: str = State.ROLLED_BACK
    """WAITING_PROBE or FAILED: hosts refuse the writes, and test them again. WAITING_SLOT: the writes wait
    for the end of a halt. ROLLED_BACK: the writes are stopped, also by an undo."""
    cause: str = ""
    """Why the change was first stopped, as all readers of reports may see it."""
    changes: tuple[Change, ...] = ()
    """The writes that stay back. A transaction has its keys of other parts too."""
    deleted: tuple[str, ...] = ()
    """The keys that these writes have deleted."""
    revision: int = 0
    """The store had the stopped values at this revision. A write after this revision is a later write."""
    rollout: int = 0
    """The number of the rollout that was stopped; 0 outside of a group."""
    host: str = ""
    """The host that has stopped the change; "" for an undo by a person."""
    waits_for: tuple[str, ...] = ()
    """As in that host's status."""
    old_value_fails: bool = False
    """The part fails with its last good keys too, so putting those back is no cure."""
    suspects: tuple[int, ...] = ()
    """As in the ``Progress`` of its rollout: the revisions at fault, if it has other changes too."""
    is_old_target_dead: bool = False
    """The server or database of its last good keys accepts no connection at present."""
    patterns: tuple[PartPattern, ...] = ()
    """Outside of a group: the patterns of the resource's parts, by which ``put`` knows the part's keys."""
    is_among_others: bool = False
    """Independent writes were rolled back together, so any of them may be innocent."""
    is_urgent: bool = False
    """The writes have changed only urgent keys."""
    is_stopped_elsewhere: bool = False
    """On a host: it has not rolled the writes back itself, and runs all that its group lets it run."""
    templates: tuple[str, ...] = ()
    """In a group's hold of ``TEMPLATES``: the names of the stopped templates."""
    later: tuple[str, ...] = ()
    """The keys that were first written after the stop, and are only held with it. ``Log.whole`` sets it."""

    @property
    def is_stopped(self) -> bool:
        """Whether the writes were rolled back or undone. Otherwise they wait."""
        return self.state == State.ROLLED_BACK

    @property
    def lacks_verdict(self) -> bool:
        """Whether a service was unwell with and without the writes, which may be a repair that is starting.

        No dry run can tell. So such writes only let other changes pass, and are then tried again.
        """
        return self.is_stopped and self.old_value_fails

    @property
    def has_verdict(self) -> bool:
        """Whether the writes are stopped, and known to be at fault."""
        return self.is_stopped and not self.lacks_verdict

    @property
    def keys(self) -> list[str]:
        """The keys that stay back, sorted."""
        return sorted({key for change in self.changes for key in change.keys})

    @property
    def revisions(self) -> dict[str, int]:
        """The revision of each key that stays back; 0 for a deleted key."""
        written = {key: change.revision for change in self.changes for key in change.keys}
        return written | dict.fromkeys(self.deleted, 0)

    @property
    def authors(self) -> list[str]:
        """The users who have written these keys, as far as that is known."""
        return sorted({change.author for change in self.changes} - {""})

    @property
    def writes_text(self) -> str:
        """The first keys and their authors, for people."""
        by = f" by {', '.join(self.authors)}" if self.authors else ""
        return first_of(self.keys) + by

    def __str__(self) -> str:
        verb = "are" if self.name.endswith(" keys") else "is"
        return f"{self.name} {verb} held ({self.writes_text}): {self.cause}"
