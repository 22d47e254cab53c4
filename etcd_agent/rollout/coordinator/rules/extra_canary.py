"""Finds a canary for a change that the hosts of the stage have not run.

A rollout can carry changes for different hosts, such as one of staging and one of production. The stage may
be full with the hosts of one, or with dead ones. The other then gets one place beyond the stage's size.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_agent.rollout.coordinator.rules.stage import PresentStage
from etcd_agent.rollout.coordinator.rules.waves import size_of
from etcd_fleet.protocol.policy import stages_of
from etcd_fleet.protocol.records import Version
from etcd_fleet.protocol.subtrees import any_overlap, root_of


def find(decision: Decision, stage: PresentStage) -> str | None:
    """Return a member that should test a change before the next stage begins, or None if all are tested."""
    observed, tally = stage.observed, stage.tally
    if stage.is_last or not decision.stored.last_good:
        return None
    if not tally.has_passed:
        candidates = tally.ready
    elif tally.has_dead_passed:
        return None  # Its status is gone, so it cannot say which changes it has run.
    else:
        tests = _Tests(observed, tally.tested)
        candidates = tests.lacking(tally.ready) or tests.lacking(tally.pending)
    preferred = [member for member in candidates if member in decision.context.preferred]
    return next(iter(stage.in_order(preferred or candidates)), None)


def needs_promotion(stage: PresentStage, member: str) -> bool:
    """Whether the member would also take another change, and so carry that beyond the next pause."""
    observed, tally = stage.observed, stage.tally
    pause = next((wave for wave in stages_of(stage.policy)[stage.progress.stage : -1] if wave.pause), None)
    if pause is None:
        return False
    if len(observed.exposures) < size_of(pause, min(tally.affected, stage.progress.stage_hosts)):
        return False
    if member in observed.exposures:  # It may have the other change already.
        applied, tested_roots = observed.statuses[member].applied, observed.roots(tally.tested)
        return any(
            any_overlap([root], tested_roots) and applied.get(root) != version.name
            for root, version in observed.changed_roots(member).items()
        )
    # While a resource file with other ``keys`` is being deployed, hosts have one key under different roots.
    shares_keys = any_overlap(observed.changed_roots(member), observed.roots(observed.exposed_living))
    return shares_keys or bool(observed.new_template_text(member) or tally.dead)


class _Tests:
    """The writes and templates that some members have baked."""

    def __init__(self, observed: ObservedState, tested: Iterable[str]) -> None:
        self._observed = observed
        self._texts: set[str] = set()
        self._last_write: dict[str, int] = {}
        self._last_start: dict[str, int] = {}
        self._seen_whole: set[str] = set()
        """The roots of which a tested member's layers hide no changed key."""
        for member in tested:
            status = observed.statuses[member]
            self._seen_whole.update(set(map(root_of, status.subtrees)).difference(status.shadowed))
            self._texts.add(observed.new_template_text(member))
            for subtree_id, version in status.subtrees.items():
                root = root_of(subtree_id)
                self._last_write[root] = max(version.since, self._last_write.get(root, 0))
                self._last_start[root] = max(status.first_revision, self._last_start.get(root, 0))
        self._followers = Counter(
            root_of(subtree_id) for status in observed.statuses.values() for subtree_id in status.subtrees
        )
        self._deployments = Counter(map(observed.new_template_text, observed.new_templates))

    def lacking(self, members: Iterable[str]) -> list[str]:
        """Return the members with a change that none has baked. One for a single host needs no canary."""
        return [member for member in members if self._lacks_write(member) or self._lacks_templates(member)]

    def _lacks_templates(self, member: str) -> bool:
        """Whether the member and others have new templates that none has baked."""
        text = self._observed.new_template_text(member)
        return bool(text) and text not in self._texts and self._deployments[text] > 1

    def _lacks_write(self, member: str) -> bool:
        """Whether the member and others follow a root with a write that none has baked."""
        comparable = self._seen_whole.union(self._observed.statuses[member].shadowed)
        return any(
            self._followers[root] > 1 and not (root in comparable and self._may_cover(root, version))
            for root, version in self._observed.changed_roots(member).items()
        )

    def _may_cover(self, root: str, version: Version) -> bool:
        """Whether the write behind ``version.since`` can be one that changed a tested member's files."""
        if root not in self._last_write:
            return False
        # An agent that has restarted no longer knows which writes have changed its files.
        return version.after < self._last_write[root] or version.since <= self._last_start[root]
