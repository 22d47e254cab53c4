"""What the living hosts of a resource want and run, as far as their records show. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from etcd_agent.fleet.definitions import may_differ, text_of
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.records import MOST_NAMES, Exposure, HostState, HostStatus, Version
from etcd_agent.fleet.subtrees import subtree_of
from etcd_agent.model.gate import ApplyKind
from etcd_agent.model.settings import Rollout


@dataclass(slots=True)
class Tally:
    """The members that a rollout concerns, each in one list.

    ``tested`` have baked the present version; those of ``untouched`` needed no change. ``refusing`` got no
    verdict on it: a check failed, or the service is down. ``pending`` have not asked for a grant yet.
    ``failed`` are hosts, living or not. ``dead`` are exposed, and ``lost`` those of them that were baking.
    """

    tested: list[str] = field(default_factory=list)
    untouched: list[str] = field(default_factory=list)
    changing: list[str] = field(default_factory=list)
    ready: list[str] = field(default_factory=list)
    pending: list[str] = field(default_factory=list)
    refusing: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    dead: list[str] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    has_passed: bool = False
    """A host has baked the present version, even if it has left since."""
    followers: int = 0

    @property
    def left(self) -> list[str]:
        return [*self.changing, *self.ready, *self.pending]

    @property
    def reached(self) -> int:
        """The hosts whose service has had the present version."""
        return len(self.tested) + len(self.changing) + len(self.failed)

    @property
    def hosts(self) -> int:
        return self.reached + len(self.ready) + len(self.pending) + len(self.refusing) + len(self.dead)


class ObservedState:
    """``latest``: the newest version of each subtree. ``current``: the members that have read those.
    ``targets``: those that are not the last good ones. ``new_templates``: by member, likewise."""

    def __init__(self, group: Group, resource: str) -> None:
        self.members, self.state = group.members, group.resources[resource]
        state, living = self.state, group.living(resource)
        self.old = {member for member in living if not self.members[member].protocol}
        self.statuses = {
            name: self._of_old(each) if name in self.old else each for name, each in living.items()
        }
        # While settings are being changed, hosts disagree.
        policies = Counter(status.policy for status in living.values())
        self.policy = policies.most_common(1)[0][0] if policies else Rollout()
        self.latest = self._latest()
        self.current = {
            member
            for member, status in living.items()
            if status.state != HostState.STARTING
            and all(each.name and each.name == self.latest[key].name for key, each in status.subtrees.items())
        }
        self.targets = {
            key: each
            for key, each in self.latest.items()
            if each.name != state.good_name(subtree_of(key).top)
        }
        self.new_templates = {
            member: status.template
            for member, status in living.items()
            if status.template and state.good_template(member) not in ("", status.template)
        }
        self.exposures = {
            **self._exposures_before_renaming(group),
            **state.exposures,
            **self._exposures_of_old(),
        }

    def _latest(self) -> dict[str, Version]:
        latest = {each[0].subtree: each[0] for top, each in self.state.last_good.items() if top[:1] != "@"}
        if self.state.progress.is_open:
            latest.update(self.state.progress.targets)
        for status in self.statuses.values():
            for key, version in status.subtrees.items():
                if version.name and (key not in latest or version.revision > latest[key].revision):
                    latest[key] = version
        return latest

    def _of_old(self, status: HostStatus) -> HostStatus:
        """An agent of 0.2.0 does not say why it asks."""
        is_change = any(
            each.name != self.state.good_name(subtree_of(key).top) for key, each in status.subtrees.items()
        )
        return replace(
            status, is_change=is_change, request=ApplyKind.CHANGE if is_change else ApplyKind.REPAIR
        )

    def _exposures_before_renaming(self, group: Group) -> dict[str, Exposure]:
        """A new resource may have taken over the files of one that its hosts have lost during a rollout."""
        if self.state.progress.number or self.state.last_good:
            return {}
        found = {}
        for other in group.resources.values():
            without = self.statuses.keys() - other.statuses.keys()
            if any(member in other.exposures or other.good_template(member) for member in without):
                found.update(other.exposures)
        return {member: replace(each, ticket=0, rollout=0) for member, each in found.items()}

    def _exposures_of_old(self) -> dict[str, Exposure]:
        """Nor does it record its exposure, only that it is changing, and afterwards that it has."""
        state, found = self.state, {}
        if not state.progress.is_open or state.progress.is_undone:
            return {}
        for member in self.old:
            status, attempt = self.statuses[member], state.attempts.get(member)
            known = state.exposures.get(member)
            host, number = self.members[member].host, state.progress.number
            if attempt is not None and attempt.rollout == number:
                if known is None or known.ticket != attempt.ticket:
                    found[member] = Exposure(host, attempt.ticket, number, status.change, is_baking=True)
            elif known is not None or status.took == number:
                known = known or Exposure(host, 0, number, status.change)
                has_baked = (known.has_baked or status.took > 0) and status.returned != number
                found[member] = replace(known, is_baking=False, has_baked=has_baked)
        return found

    def hosts(self, members: Iterable[str]) -> tuple[str, ...]:
        return tuple(
            sorted((self.members.get(each) or self.exposures[each]).host for each in members)[:MOST_NAMES]
        )

    def tops(self, members: Iterable[str]) -> set[str]:
        return {subtree_of(key).top for key in self.subtrees(members)}

    def subtrees(self, members: Iterable[str]) -> set[str]:
        return {key for member in members for key in self.statuses[member].subtrees}

    def wants_change(self, member: str) -> bool:
        """Whether the present version would change the host's files, or cannot be rendered there."""
        status = self.statuses[member]
        is_decided = status.state in (HostState.READY, HostState.REFUSED)
        return member in self.current and is_decided and status.request == ApplyKind.CHANGE

    def is_catching_up(self, member: str) -> bool:
        """Whether the present version is the last good one on this host, and it runs another."""
        is_good = (
            self.targets.keys().isdisjoint(self.statuses[member].subtrees)
            and member not in self.new_templates
        )
        return is_good and self.state.is_off_last_good(member)

    def is_changing(self, member: str) -> bool:
        exposure = self.exposures.get(member)
        return exposure is not None and exposure.is_baking and exposure.ticket == self.statuses[member].ticket

    def has_tried(self, member: str) -> bool:
        """Whether the exposed host's latest attempt was with its present version."""
        exposure, status = self.exposures[member], self.statuses[member]
        return exposure.change == status.change and not may_differ(
            exposure.template or status.template, status.template
        )

    def keeps_untested_files(self, member: str) -> bool:
        """Whether a restart has cut its bake time short, and it refuses the version that came meanwhile."""
        exposure = self.exposures.get(member)
        is_refused = self.statuses[member].state == HostState.REFUSED
        return exposure is not None and exposure.is_baking and is_refused and not self.has_tried(member)

    def awaits_template(self) -> set[str]:
        """The members that still have a template which a deployment has replaced on others."""
        pairs = (
            (text_of(self.state.good_template(member)), text_of(new))
            for member, new in self.new_templates.items()
        )
        replaced = {old for old, new in pairs if old != new}
        return {
            name for name, each in self.statuses.items() if replaced and text_of(each.template) in replaced
        }

    def tally(self, failed: Collection[str], awaited: Collection[str], number: int) -> Tally:
        found = Tally(failed=sorted(failed))
        for member, status in self.statuses.items():
            exposure = self.exposures.get(member)
            is_concerned = (
                exposure
                or status.is_change
                or status.state == HostState.STARTING
                or member in awaited
                or member in self.new_templates
            )
            if not is_concerned and self.targets.keys().isdisjoint(status.subtrees):
                continue
            found.followers += 1
            if self.members[member].host in failed:
                continue
            if self.is_changing(member):
                found.changing.append(member)
            elif member not in self.current:
                found.pending.append(member)
            elif status.state == HostState.REFUSED or (status.error and exposure):
                found.refusing.append(member)
            elif status.state != HostState.DONE:
                (found.ready if self.wants_change(member) else found.pending).append(member)
            elif member in awaited:
                found.pending.append(member)
            else:
                (found.tested if exposure and exposure.has_baked else found.untouched).append(member)
        # What hosts have baked before a newer change says nothing about those that it affects.
        is_alike = len({*map(text_of, self.new_templates.values())}) <= 1
        is_tested = any(
            self.exposures[each].rollout == number or (is_alike and self.has_tried(each))
            for each in found.tested
        )
        if not is_tested and not self.exposures.keys().isdisjoint([*found.ready, *found.changing]):
            found.tested, found.untouched = [], [*found.untouched, *found.tested]
        found.dead = [
            name
            for name, each in self.exposures.items()
            if name not in self.statuses and each.host not in failed
        ]
        dead = [self.exposures[member] for member in found.dead]
        baked = (each.has_baked and not each.is_baking and each.rollout == number for each in dead)
        found.has_passed = bool(found.tested) or any(baked)
        found.lost = [member for member in found.dead if self.exposures[member].is_baking]
        return found
