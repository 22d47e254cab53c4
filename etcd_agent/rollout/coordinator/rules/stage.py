"""The present stage of a rollout: whom it admits, whom it waits for, and whether it is over."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_agent.rollout.coordinator.rules.admission import Admission
from etcd_agent.rollout.coordinator.rules.canaries import AbsentCanary, CanaryState
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.policy import stages_of
from etcd_fleet.state.group import Group


class PresentStage:
    """A view of the stage that ``decision.progress`` names when it is made. It changes nothing."""

    def __init__(self, decision: Decision, tally: Tally) -> None:
        self.observed = decision.observed
        self.policy = decision.policy
        self.progress = decision.progress
        self.tally = tally
        self.wave = stages_of(self.policy)[self.progress.stage]
        self.is_first = self.progress.stage == 0
        self.is_last = self.progress.stage == self.progress.last_stage
        self._admission = Admission(decision, tally, self.wave)

        self.missing_canaries = self._canaries_outside(decision.group)
        """The named canaries of this stage that are no members."""
        self.absent_canaries = self._judge_missing_canaries(decision)
        """The state of each of those hosts that the change affects."""
        self.goes_by_name = self._can_go_by_name()
        """It admits and awaits exactly the named canaries, and not a number of hosts."""
        self.admitted = self.canaries_among(tally.ready) if self.goes_by_name else self._admission.choose()
        """The ready members that have a place in it."""
        if self.progress.extra_canary in tally.ready and self.progress.extra_canary not in self.admitted:
            self.admitted = [self.progress.extra_canary]

    def in_order(self, members: Iterable[str]) -> list[str]:
        """Sort members in the order in which they get places."""
        return self._admission.in_order(members)

    # --- canaries ---

    @property
    def is_canary(self) -> bool:
        """Whether it is the stage of the canaries, be they named or counted."""
        return self.is_first and bool(self.policy.canary or self.policy.canaries)

    @property
    def has_named_canaries(self) -> bool:
        """Whether it is the stage of ``canary = [...]``, and no extra canary has taken over."""
        return self.is_first and bool(self.policy.canary) and not self.progress.extra_canary

    def canaries_among(self, members: Iterable[str]) -> list[str]:
        """Return those of the members whose hosts the settings name as canaries."""
        if not self.policy.canary:
            return []
        return [member for member in members if self.observed.host_of(member) in self.policy.canary]

    @property
    def has_canary_passed(self) -> bool:
        """Whether a named canary has baked the change, or is no member and reports it as applied."""
        return (
            bool(self.canaries_among(self.tally.tested))
            or CanaryState.APPLIED in self.absent_canaries.values()
        )

    def _canaries_outside(self, group: Group) -> tuple[str, ...]:
        """Return the named canaries that are no members; none after their stage."""
        if not self.has_named_canaries:
            return ()
        living = group.living_hosts()
        return tuple(host for host in self.policy.canary if host not in living)

    def _judge_missing_canaries(self, decision: Decision) -> dict[str, CanaryState]:
        """Return the state of each missing canary, unless its reports show that it is unaffected."""
        states: dict[str, CanaryState] = {}
        for host in self.missing_canaries:
            canary = decision.context.absent_canaries.get(host, AbsentCanary())
            state = canary.state(decision.resource, decision.log.carried)
            if state is not CanaryState.UNAFFECTED:
                states[host] = state
        return states

    def _can_go_by_name(self) -> bool:
        """Whether the change affects a named canary, and no other host is exposed or has a grant.

        Otherwise one host stands in for the canaries.
        """
        if not self.has_named_canaries:
            return False
        affected = [*self.tally.tested, *self.tally.unfinished, *self.tally.refusing]
        if not self.absent_canaries and not self.canaries_among(affected):
            return False
        involved = {*self.observed.exposures, *self._admission.granted}
        return involved == set(self.canaries_among(involved))

    # --- its state ---

    @property
    def title(self) -> str:
        """Its name for people, such as "wave 2 of 3". The canaries do not count as a wave."""
        if self.is_canary:
            return "the stage of the canaries"
        canary_stages = 1 if self.policy.canary or self.policy.canaries else 0
        waves = self.progress.stages - canary_stages
        if waves > 1:
            return f"wave {self.progress.stage + 1 - canary_stages} of {waves}"
        return "the stage of all hosts"

    @property
    def restarted(self) -> list[str]:
        """The ready members whose bake of this rollout was cut short. They repeat it even during a pause."""
        observed = self.observed
        return [
            member
            for member in self.tally.ready
            if observed.has_unfinished_bake(member)
            and (
                observed.exposures[member].rollout == self.progress.number
                or observed.has_tried_present(member)
            )
        ]

    @property
    def awaited_hosts(self) -> tuple[str, ...]:
        """The hosts that it waits for: the unfinished canaries, or the members that are next to act."""
        if self.goes_by_name:
            return self._awaited_canaries()
        granted = [member for member in self.admitted if member in self._admission.granted]
        active = [*self.tally.changing, *granted]
        return self.observed.some_hosts(
            active or self.admitted or self._admission.busy_exposed or self.tally.pending
        )

    def _awaited_canaries(self) -> tuple[str, ...]:
        """Return the named canaries that have yet to apply the change. Dead ones are skipped."""
        hosts = list(self.observed.some_hosts(self.canaries_among(self.tally.unfinished)))
        for host, state in self.absent_canaries.items():
            if state not in (CanaryState.APPLIED, CanaryState.DEAD):
                hosts.append(host)
        return tuple(sorted(hosts))

    @property
    def is_full(self) -> bool:
        """Whether no member is taking the present version, and no further one can in this stage."""
        tally, admission = self.tally, self._admission
        has_grant_out = not admission.granted.keys().isdisjoint(tally.unfinished)
        if self.admitted or tally.changing or has_grant_out:
            return False
        if tally.reached >= admission.size:
            return True
        return not admission.vacancies and not admission.busy_exposed

    @property
    def is_over(self) -> bool:
        """Whether its hosts have finished and one has passed. The last stage ends only with the rollout."""
        if self.is_last or self.progress.extra_canary in self.tally.unfinished:
            return False
        if self.goes_by_name:
            return self.has_canary_passed and not self._awaited_canaries()
        return self.tally.has_passed and (self.is_full or not self.tally.unfinished)
