"""A version that a host can run, with its templates and the values of its keys. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from etcd_agent.model.definitions import (
    automatic_patterns,
    subtrees_of,
    template_name,
    trigger_key,
    urgent_patterns,
)
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource, minimal_ranges
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.protocol.entries import (
    Entries,
    Revisions,
    from_rows,
    revisions_of,
    rows_of,
    values_of,
    with_keys_from,
)
from etcd_fleet.protocol.parts import single_part
from etcd_fleet.protocol.records import Version
from etcd_fleet.protocol.subtrees import (
    LEASED,
    KeySubtree,
    by_root,
    is_urgent,
    split_urgent,
    staged_despite_lease,
    within,
)
from etcd_fleet.state.urgent import KeysAt, with_urgent_changes

ReadSubtrees = Callable[[tuple[str, ...], int], Entries | None]
"""Returns the keys below some roots at a revision; None if that revision cannot be read."""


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

    @classmethod
    def of(cls, resource: Resource, snapshot: Snapshot) -> HostVersion:
        """Return the version with exactly the keys of a snapshot."""
        return cls(
            resource, template_name(resource), snapshot.entries, snapshot.revision, snapshot.revisions()
        )

    @classmethod
    def from_document(cls, saved: Any, resource: Resource) -> HostVersion:
        """Read the parsed ``as_json``. Raises KeyError, TypeError or ValueError."""
        return cls(resource, saved["template"], from_rows(saved["keys"]), saved["revision"], saved["seen"])

    @cached_property
    def as_json(self) -> bytes:
        """All but the resource, as JSON. It is cached, because an apply saves it four times."""
        keys = rows_of(self.entries)
        return json.dumps(
            {"template": self.template, "keys": keys, "revision": self.revision, "seen": self.seen}
        ).encode()

    @cached_property
    def subtrees(self) -> dict[str, Version]:
        """The version of each of its subtrees, by subtree id."""
        return {
            subtree.id: subtree.version(self.entries_for(subtree), self.revision)
            for subtree in map(self._with_leases, subtrees_of(self.resource))
        }

    def _with_leases(self, subtree: KeySubtree) -> KeySubtree:
        """Add the patterns about leases to a subtree that has keys with a lease."""
        keys = self.entries_for(subtree) if self.has_urgent_keys else ()
        if any(key not in self.staged and not is_urgent(key, subtree.urgent) for key in keys):
            settings = (staged_despite_lease(key) for key in self.resource.leased_settings if key in keys)
            return replace(subtree, urgent=(*subtree.urgent, LEASED, *settings))
        return subtree

    def entries_for(self, subtree: KeySubtree) -> Entries:
        """Return the entries of a subtree and of its trigger, without a search of all entries."""
        own = self._by_root[subtree.root] if subtree.root in self._by_root else subtree.select(self.entries)
        trigger = self.entries.get(subtree.trigger)
        return own if trigger is None else {**own, subtree.trigger: trigger}

    @cached_property
    def _by_root(self) -> Mapping[str, Entries]:
        return by_root(self.entries, self.resource.ranges)

    @cached_property
    def staged(self) -> Entries:
        """Its entries without the urgent ones."""
        return split_urgent(self.entries, urgent_patterns(self.resource)).staged

    @property
    def patterns(self) -> tuple[PartPattern, ...]:
        """The patterns of its parts."""
        return self.resource.parts or single_part(self.resource.ranges)

    @property
    def has_urgent_keys(self) -> bool:
        """Whether any of its entries is urgent."""
        return len(self.staged) < len(self.entries)

    @property
    def expects_urgent_keys(self) -> bool:
        """Whether it has urgent keys, or a pattern that names some."""
        return bool(self.resource.urgent_keys or self.resource.rollout.urgent) or self.has_urgent_keys

    @cached_property
    def _leased(self) -> set[str]:
        return {key for key, entry in self.entries.items() if entry.leased}

    def overrides(self, earlier: HostVersion) -> set[str]:
        """Return the keys that have a lease here, and had a value without a lease in an earlier version.

        Such a write may be a person's mistake, unless a plugin knows the key as a program's.
        """
        return {
            key
            for key in self._leased & earlier.entries.keys()
            if not earlier.entries[key].leased and not is_urgent(key, self.resource.urgent_keys)
        }

    def new_leased_keys(self, earlier: HostVersion) -> set[str]:
        """Return the keys with a lease that are new since ``earlier``, except those that a plugin declares as
        urgent.
        """
        new = self._leased.difference(earlier.entries)
        return {key for key in new if not is_urgent(key, self.resource.urgent_keys)}

    def keys_of_programs(self, earlier: HostVersion) -> set[str]:
        """Return the keys of either version whose changes never go back."""
        entries = {**earlier.entries, **self.entries}
        automatic = split_urgent(entries, automatic_patterns(self.resource)).urgent
        return automatic.keys() - self.overrides(earlier) - self.new_leased_keys(earlier)

    def with_urgency_of(self, resource: Resource) -> HostVersion:
        """Return the version with the resource's automatic patterns, which are no part of a definition."""
        if automatic_patterns(resource) == automatic_patterns(self.resource):
            return self
        rollout = replace(self.resource.rollout, auto_urgent=resource.rollout.auto_urgent)
        own = replace(
            self.resource, urgent_keys=resource.urgent_keys, leased_settings=resource.leased_settings
        )
        return replace(self, resource=replace(own, rollout=rollout))

    def with_urgent_keys_of(
        self,
        newest: HostVersion,
        read: ReadSubtrees = lambda roots, revision: None,
        *,
        is_v2: bool = False,
        patterns: tuple[str, ...] | None = None,
    ) -> HostVersion:
        """Return the version after the urgent changes up to ``newest``; see ``with_urgent_changes``.

        ``newest`` has the keys of one revision. ``patterns``: take only these of the urgent keys.
        """
        patterns = urgent_patterns(self.resource) if patterns is None else patterns
        may_have_none = patterns == (LEASED,) and not (self.has_urgent_keys or newest.has_urgent_keys)
        if not patterns or may_have_none or (self.seen == newest.seen and not self._later_keys):
            return self
        seen, now, roots = self.seen, newest.entries, self.resource.ranges
        if roots != newest.resource.ranges:  # The agent follows no other keys.
            roots = _common_roots(self.resource, newest.resource)
            seen, now = within(seen, roots), within(now, roots)
        if is_v2:
            # It has neither transactions nor a history, so all urgent changes count: hide the staged ones.
            urgent = split_urgent({**self.entries, **now}, patterns).urgent
            seen = {key: revision for key, revision in seen.items() if key in urgent}
            seen |= revisions_of(split_urgent(now, patterns).staged)
        old, new = KeysAt(self.revision, self.entries), KeysAt(newest.revision, now)
        entries = with_urgent_changes(old, seen, new, patterns, lambda at: read(roots, at))
        # No comparison of the two revisions shows a key that has come and gone between them.
        deleted = within(split_urgent(self._later_keys, patterns).urgent, roots).keys() - now.keys()
        if deleted:
            entries = {key: entry for key, entry in entries.items() if key not in deleted}
        return replace(self, entries=entries, revision=newest.revision, seen=newest.seen)

    @cached_property
    def _later_keys(self) -> Entries:
        """Its entries that were created after its revision. A rollback takes such urgent keys along."""
        unseen = self.entries.keys() - self.seen.keys()
        return {key: self.entries[key] for key in unseen if self.entries[key].mod_revision > self.revision}

    def with_keys_of(self, other: Entries, keys: Collection[str]) -> HostVersion:
        """Return the version with these keys as ``other`` has them, or lacks them."""
        if not keys:
            return self
        entries = with_keys_from(self.entries, other, keys)
        return replace(self, entries=dict(sorted(entries.items())))

    @cached_property
    def _staged_content(self) -> object:
        """What makes a staged change: the values of the staged keys, and the revision of a trigger."""
        return values_of(self.staged), self.entries.get(trigger_key(self.resource))

    def equals_except_urgent(self, other: HostVersion) -> bool:
        """Whether the two differ at most in urgent keys, and in writes of the same values."""
        return self.template == other.template and self._staged_content == other._staged_content

    def equals(self, other: HostVersion) -> bool:
        """Whether the two differ at most in writes of the same values."""
        if not self.equals_except_urgent(other):
            return False
        if not (self.has_urgent_keys or other.has_urgent_keys):
            return True
        return self.entries == other.entries or values_of(self.entries) == values_of(other.entries)

    def are_heartbeats(self, before: Revisions, after: Revisions) -> bool:
        """Whether both have the same keys, and only this version's leased urgent keys were written."""
        written = (key for key, revision in after.items() if before[key] != revision)
        return before.keys() == after.keys() and all(
            key not in self.staged and key in self.entries and self.entries[key].leased for key in written
        )

    def follows_by_heartbeats(self, earlier: HostVersion) -> bool:
        """Whether nothing but heartbeats has changed since an earlier version, also in the store."""
        return (
            self.has_same_staged_writes(earlier)
            and self.revision >= earlier.revision
            and self.are_heartbeats(earlier.seen, self.seen)
            and self.are_heartbeats(revisions_of(earlier.entries), revisions_of(self.entries))
        )

    def has_same_staged_writes(self, other: HostVersion) -> bool:
        """Whether no staged key was written between the two versions, and their templates are the same."""
        return self.template == other.template and self.staged == other.staged


def json_with_versions(fields: Mapping[str, Any], versions: Mapping[str, HostVersion]) -> bytes:
    """Return a JSON object with these fields, and with a further field for each version."""
    texts = {name: json.dumps(value, default=str).encode() for name, value in fields.items()}
    texts |= {name: version.as_json for name, version in versions.items()}
    # One join, because each copy of all values takes as long as writing them.
    parts = [part for name, text in texts.items() for part in (b", ", f'"{name}": '.encode(), text)]
    return b"".join([b"{", *parts[1:], b"}"])


def _common_roots(one: Resource, other: Resource) -> tuple[str, ...]:
    """Return the roots of the keys that both resources follow."""
    inside_other = within(dict.fromkeys(one.ranges), other.ranges)
    inside_one = within(dict.fromkeys(other.ranges), one.ranges)
    return minimal_ranges((*inside_other, *inside_one))
