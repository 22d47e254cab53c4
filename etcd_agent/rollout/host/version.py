"""A version that a host can run, with its templates and the values of its keys. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from etcd_agent.model.settings import Resource
from etcd_agent.rollout.host.definitions import subtrees_of, urgent_patterns
from etcd_fleet.protocol.entries import Entries, Revisions, revisions_of, values_of
from etcd_fleet.protocol.records import Version
from etcd_fleet.protocol.subtrees import KeySubtree, by_root, split_urgent


@dataclass(frozen=True)
class HostVersion:
    """Everything that a host's files come from. The group's records have only the names of its parts."""

    resource: Resource
    """The resource with the templates and settings of this version."""
    template: str
    """The name of that definition."""
    entries: Entries
    revision: int
    """Its urgent keys are up to date as of this revision."""
    seen: Revisions
    """The keys that the store had at that revision. Its staged entries may be older."""

    @cached_property
    def subtrees(self) -> dict[str, Version]:
        """The version of each of its subtrees, by subtree id."""
        return {
            subtree.id: subtree.version(revisions_of(self.entries_for(subtree)), self.revision)
            for subtree in subtrees_of(self.resource)
        }

    def entries_for(self, subtree: KeySubtree) -> Entries:
        """Return the entries of a subtree and of its trigger, without a search of all entries."""
        own = self._by_root[subtree.root] if subtree.root in self._by_root else subtree.select(self.entries)
        trigger = self.entries.get(subtree.trigger)
        return own if trigger is None else {**own, subtree.trigger: trigger}

    def staged_in(self, subtree: KeySubtree) -> Entries:
        """Return the staged entries of a subtree."""
        own = subtree.select(self.entries_for(subtree))
        return {key: entry for key, entry in own.items() if key in self.staged}

    @cached_property
    def _by_root(self) -> Mapping[str, Entries]:
        return by_root(self.entries, self.resource.ranges)

    @cached_property
    def staged(self) -> Entries:
        """Its entries without the urgent ones."""
        return split_urgent(self.entries, urgent_patterns(self.resource)).staged

    @cached_property
    def _staged_content(self) -> object:
        """What makes a staged change: the values of the staged keys, or else the revision of the trigger."""
        if self.resource.trigger and self.subtrees:
            return [version.name for version in self.subtrees.values()]
        return values_of(self.staged)

    def equals_except_urgent(self, other: HostVersion) -> bool:
        """Whether the two differ at most in urgent keys, and in writes of the same values."""
        return self.template == other.template and self._staged_content == other._staged_content

    def equals(self, other: HostVersion) -> bool:
        """Whether the two differ at most in writes of the same values."""
        if not self.equals_except_urgent(other):
            return False
        return not self.resource.rollout.urgent or values_of(self.entries) == values_of(other.entries)
