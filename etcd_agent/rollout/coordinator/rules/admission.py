"""Chooses the members that fit into a stage. This is what limits the number of exposed hosts.

A stage's size bounds two counts: the hosts that get the *present version* (``_room``), and the hosts that are
*exposed* to any untested version (``vacancies``). They differ after a newer change has replaced a rollout.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterable

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_agent.rollout.coordinator.rules.waves import size_of
from etcd_fleet.protocol.codes import GrantVerdict
from etcd_fleet.protocol.policy import Wave


def _earlier_testers(decision: Decision) -> set[str]:
    """Return the hosts that last went back from a write of the rollout, which must not harm a second host."""
    carried = {change.revision for change in decision.progress.changes}
    for rollout in reversed(decision.stored.rollouts()):
        if rollout.testers and any(each.revision in carried for each in rollout.changes):
            return set(rollout.testers)
    return set()


class Admission:
    """The places in the present stage of a rollout, and who gets them. It changes nothing."""

    def __init__(self, decision: Decision, tally: Tally, wave: Wave) -> None:
        self._observed = decision.observed
        self._members = decision.group.members
        self._progress = decision.progress
        self._exposures = decision.observed.exposures
        hosts_before = _earlier_testers(decision)
        testers = {member for member in self._observed.statuses if self._members[member].host in hosts_before}
        # The earlier testers go even before the hosts that test the change for another resource.
        self._preferred = (testers - self._exposures.keys()) or decision.context.preferred
        self._tally = tally
        self._is_first_rollout = not decision.log.stable
        self._has_pause = any(wave.pause for wave in decision.policy.waves)
        self._is_last = self._progress.stage == self._progress.last_stage

        hosts = tally.affected if self._is_last else min(tally.affected, self._progress.stage_hosts)
        self.size = size_of(wave, hosts)
        """How many hosts may have the change by the end of the stage, with those of earlier stages."""
        self.granted = {
            member: grant
            for member, grant in decision.context.granted.items()
            if grant.verdict == GrantVerdict.GO and grant.rollout
        }
        """The grants for a change that are out. Each takes a place until its withdrawal is in the store."""
        self.busy_exposed = [
            member for member in (*tally.changing, *tally.pending) if member in self._exposures
        ]
        """The exposed members that are changing, or have yet to look at the newest version."""

    @property
    def vacancies(self) -> int:
        """How many further hosts may be exposed. The last stage has a place for each."""
        if self._is_last:
            return self.size
        exposed = len(self._exposures)
        about_to_be = len(self.granted.keys() - self._exposures.keys())
        return max(0, self.size - exposed - about_to_be)

    def choose(self) -> list[str]:
        """Return the ready members that may change: those with a grant, then exposed ones, then new ones."""
        keeping_grant = [member for member in self._tally.ready if self._has_valid_grant(member)]
        room = self._room()
        if room <= 0:
            return keeping_grant
        exposed, unexposed = [], []
        for member in self.in_order(member for member in self._tally.ready if member not in self.granted):
            if member in self._exposures:
                exposed.append(member)
            else:
                unexposed.append(member)
        candidates = self._choose_among_exposed(exposed) + self._choose_to_expose(unexposed)
        if self._is_last and not all(map(self._lacks_files, self._tally.ready)):
            # Their failure would keep the change from the hosts that work.
            candidates = [member for member in candidates if not self._lacks_files(member)]
        return keeping_grant + candidates[:room]

    def _lacks_files(self, member: str) -> bool:
        """Whether the member is new, and has not been able to load the last good state."""
        return self._observed.statuses[member].running is None and not self._is_first_rollout

    def _has_valid_grant(self, member: str) -> bool:
        """Whether a grant is out for this rollout and for the member's present ticket."""
        grant = self.granted.get(member)
        if grant is None:
            return False
        return (
            grant.rollout == self._progress.number and grant.ticket == self._observed.statuses[member].ticket
        )

    def _room(self) -> int:
        """Return how many further members may get a grant for the present version; it can be negative."""
        tally = self._tally
        reserved = set(self.granted)
        # A member that has had this rollout keeps its place while it is down, or has yet to look at a write.
        for member in (*self.busy_exposed, *tally.dead):
            if self._exposures[member].rollout == self._progress.number:
                reserved.add(member)
        reserved -= {*tally.tested, *tally.changing}  # ``reached`` counts these.
        return self.size - tally.reached - len(reserved)

    def _choose_among_exposed(self, ready: list[str]) -> list[str]:
        """Keep the places for the members that changed last, if more are exposed than the stage has places.

        Any other one would spread the replaced change, which only those have, beyond its stage.
        """
        if self._is_last or len(self._exposures) <= self.size or not ready:
            return ready
        exposures = self._exposures
        awaited = [
            member for member in self.busy_exposed if exposures[member].rollout < self._progress.number
        ]
        # Those that the newest change does not affect count too, or it would carry theirs past a pause.
        done = list(filter(self._observed.is_done, exposures)) if self._has_pause else []
        latest = max(exposures[member].rollout for member in (*ready, *awaited, *done))
        return [member for member in ready if exposures[member].rollout == latest]

    def _choose_to_expose(self, unexposed: list[str]) -> list[str]:
        """Fill the vacancies, first with the earlier testers, or those that other resources have chosen."""
        if self._must_exposed_go_first():
            return []
        if self._has_better_tester():
            unexposed = [member for member in unexposed if not self._cannot_test(member)]
        preferred = [member for member in unexposed if member in self._preferred]
        others = [member for member in unexposed if member not in self._preferred]
        places_for_others = self.vacancies - len(preferred)
        if not self._is_last:  # Keep places for the preferred members that have not asked yet.
            places_for_others -= len((self._preferred & set(self._tally.pending)) - self._exposures.keys())
        chosen = preferred + others[: max(0, places_for_others)]
        return chosen[: self.vacancies]

    def _has_better_tester(self) -> bool:
        """Whether the change is still untested, and a member whose service runs may take it."""
        tally = self._tally
        if self._is_last or self._is_first_rollout or tally.has_passed:
            return False
        return not all(map(self._cannot_test, tally.unfinished))

    def _cannot_test(self, member: str) -> bool:
        """Whether the member's service is down for a reason that no change repairs, or has no files."""
        status = self._observed.statuses[member]
        return self._lacks_files(member) or (status.health.is_down and not status.health.failing)

    def _must_exposed_go_first(self) -> bool:
        """Whether nobody has baked the present version, and a busy exposed member has not begun with it."""
        observed = self._observed
        if any(map(observed.has_tried_present, self._tally.tested)):
            return False
        return not all(
            observed.is_changing(member) and observed.has_tried_present(member)
            for member in self.busy_exposed
        )

    def in_order(self, members: Iterable[str]) -> list[str]:
        """Sort members: named canaries, hosts that fail, the zones in turn, and stopped services last.

        Within a zone a hash of the id decides, so each rollout and each coordinator has the same order.
        """
        seen_in_zone = Counter[str]()
        ranks = {}
        for member in sorted(members, key=lambda member: zlib.crc32(member.encode())):
            record = self._members[member]
            status = self._observed.statuses[member]
            is_canary = record.host in self._observed.policy.canary
            ranks[member] = (
                self._cannot_test(member),
                not is_canary,
                not status.health.failing,
                seen_in_zone[record.zone],
                record.zone,
            )
            seen_in_zone[record.zone] += 1
        return sorted(ranks, key=lambda member: ranks[member])
