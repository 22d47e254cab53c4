"""What the rules get to see of one resource, and where they put what they decide."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from typing import Any

from etcd_agent.rollout.coordinator.rules.canaries import AbsentCanary
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_agent.rollout.coordinator.rules.waves import slots_of
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.codes import Reason, RolloutPhase, RolloutResult, WaitNotice
from etcd_fleet.protocol.group_log import Base, GroupLog, merged, pack
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.key_lists import shortened
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import Exposure, Grant, Guidance, HostFailure
from etcd_fleet.state.group import Group

_HISTORY = 50
"""So many ended rollouts of a resource are kept."""


@dataclass(frozen=True, slots=True)
class RecordWrite:
    """A put or a deletion that the coordinator is to make."""

    value: str | bytes | None
    """The new value; None deletes the key."""
    is_guarded: bool = False
    """Others write this key too, so the write is skipped if the key has changed since it was read."""


@dataclass(frozen=True, slots=True)
class DecisionContext:
    """What the coordinator knows besides the group's records. ``Coordinator._decide`` fills it in."""

    now: float
    """The coordinator's clock, in seconds since the epoch. It can jump, so no duration is taken from it."""
    stalled_s: float
    """For how long this coordinator has seen no progress of the stored rollout."""
    granted: Mapping[str, Grant]
    """The resource's grants with a slot that are in the store, by member."""
    preferred: Set[str]
    """The members that are exposed or admitted for any resource. Stages choose them first, so that a change
    of several resources exposes the same hosts in each."""
    absent_canaries: Mapping[str, AbsentCanary]
    """What is known of the hosts that earlier decisions have put into ``canaries_to_look_up``."""
    log: GroupLog
    """The resource's log, with the writes that the coordinator has just read."""
    bases: Mapping[str, Base]
    """The bases that belong to that log, by root."""
    retries: Mapping[str, int]
    """The requests to retry stopped writes: a key of each, with the revision of the request."""
    rested_s: float
    """For how long the coordinator has logged no write."""


class Decision:
    """One decision about one resource. Each rule reads the inputs, and adds to the results."""

    def __init__(self, group: Group, resource: str, context: DecisionContext) -> None:
        # Inputs. No rule changes them; a write shows in them only in the next decision.
        self.group = group
        self.paths = group.paths
        self.resource = resource
        self.context = context
        self.stored = group.resources[resource]

        # What later rules take from earlier ones.
        self.log = context.log
        """The log as it will be written. Only ``change_log`` changes it."""
        self.bases = dict(context.bases)
        self.observed = ObservedState(group, resource, self.log)
        self.policy = self.observed.policy
        self.progress = self.stored.progress
        """The rollout as it will be written."""
        self.halt = group.halt
        """The group's halt, or the one that this decision sets."""
        self.failures: dict[str, HostFailure] = {}
        """The rollbacks that still count, by host."""
        self.admitted: list[str] = []
        """The members that may take the change as soon as a slot is free."""
        self.wait_notice: WaitNotice | None = None
        """What the other members that ask for the change are told."""
        self.hurried: set[str] = set()
        """The admitted members that wait neither for a free slot nor for another resource's halt."""
        self.without_bake: set[str] = set()
        """Those of them that have no bake time."""
        self.sent_back: set[str] = set()
        """The members that must return to the stable bundle, even if they are exposed."""
        self.asked_for_health: dict[str, int] = {}
        """The members whose health checks a promotion waits for, each with the revision of its request."""

        # Results for the coordinator.
        self.writes: dict[str, RecordWrite] = {}
        self.named_key_lists: set[str] = set()
        """The names of the lists that those writes refer to."""
        self.grants: dict[str, Grant] = {}
        """The grant for each member. ``slots.py`` gives them slots in this order, and defers the rest."""
        self.guidance: dict[str, Guidance] = {}
        """The guidance for each member that needs any."""
        self.max_slots = slots_of(self.policy, self.observed.living_count)
        self.canaries_to_look_up: tuple[str, ...] = ()
        """The named canaries that are no members, and whose reports the next decision needs."""

    @property
    def next_number(self) -> int:
        """The sequence number that the log gets if this decision changes it.

        A set of values that this decision prepares for the hosts gets the same number.
        """
        return self.context.log.number + 1

    @property
    def base(self) -> dict[str, int]:
        """The revision of each key before the logged writes, for all subtrees together."""
        return merged(self.bases)

    @property
    def has_begun_rollout(self) -> bool:
        """Whether this decision has begun a rollout."""
        return self.progress.number != self.stored.progress.number

    @property
    def has_ended_rollout(self) -> bool:
        """Whether a rollout was open before this decision, and none is after it."""
        return self.stored.progress.is_open and not self.progress.is_open

    @property
    def stalled_s(self) -> float:
        """For how long the rollout has made no progress; 0 if this decision has begun it."""
        return 0.0 if self.has_begun_rollout else self.context.stalled_s

    @property
    def blaming_failures(self) -> list[HostFailure]:
        """The failures that speak against the change, because the service does not fail without it too.

        A dead host cannot try again, so its failure counts in any case.
        """
        living = self.group.living_hosts() if self.failures else set()
        return [each for each in self.failures.values() if not (each.old_files_fail and each.host in living)]

    @property
    def is_halted_by_operator(self) -> bool:
        """Whether a person has halted the group."""
        return self.halt is not None and self.halt.is_by_operator

    @property
    def is_halted_by_own_failures(self) -> bool:
        """Whether the failures of this resource have halted the group."""
        return self.halt is not None and not self.halt.is_by_operator and self.halt.resource == self.resource

    def put(self, key: str, record: object, *, is_guarded: bool = False) -> None:
        """Plan to write a record. A later write of the same key replaces this one."""
        self.writes[key] = RecordWrite(dump(record), is_guarded)

    def delete(self, key: str, *, is_guarded: bool = False) -> None:
        """Plan to delete a key."""
        self.writes[key] = RecordWrite(None, is_guarded)

    def change_log(self, *, is_withdrawal: bool = False, **fields: Any) -> None:
        """Set these fields in this decision's copy of the log.

        Set ``is_withdrawal`` if the change takes back values that hosts were given. An agent's status then
        counts only after the agent has read the new log.
        """
        if is_withdrawal:
            fields["withdrawn"] = self.next_number
        if changed := {name: value for name, value in fields.items() if value != getattr(self.log, name)}:
            self.log = replace(self.log, **changed)
            if "writes" in changed or is_withdrawal or "candidate" in changed:
                self.observed = ObservedState(self.group, self.resource, self.log)

    def put_log(self) -> None:
        """Add the log and the subtrees' starting keys to this decision's writes to the store, where they have
        changed.
        """
        stored, number = self.stored, self.next_number
        for root in sorted(self.bases.keys() | stored.bases.keys()) if self.bases != stored.bases else ():
            if (base := self.bases.get(root)) != stored.bases.get(root):
                self.writes[self.paths.base(self.resource, root)] = RecordWrite(pack(base) if base else None)
                self.change_log(based=number)
        if self.log != stored.log:
            self.change_log(
                number=number, held=number if self.log.holds != stored.log.holds else self.log.held
            )
            self.writes[self.paths.log(self.resource)] = RecordWrite(pack(self.log))

    def put_progress(self) -> None:
        """Plan to write the rollout if it has changed. Keys that no list can hold are no change."""
        stored = self.stored.progress
        if self.progress != stored and shortened(self.progress) != shortened(stored):
            self._put_rollout(self.paths.progress(self.resource), self.progress)

    def _put_rollout(self, key: str, rollout: Progress) -> None:
        """Plan to write a rollout, after its list of keys if it needs one."""
        short, key_list = shortened(rollout)
        self.named_key_lists.add(short.key_list)
        if key_list and short.key_list not in self.stored.key_lists:
            self.writes[self.paths.key_list(self.resource, short.key_list)] = RecordWrite(key_list)
        self.put(key, short)

    def put_exposure(self, member: str, exposure: Exposure) -> None:
        """Plan to write a member's exposure, which as a rule the member does itself."""
        self.put(self.paths.exposure(self.resource, member), exposure)

    def clear_exposures(self, members: Iterable[str]) -> None:
        """Plan to delete the exposures of these members."""
        for member in members:
            self.delete(self.paths.exposure(self.resource, member))

    def command(self, verb: str) -> str:
        """Return the command line with which an operator promotes or undoes this rollout."""
        options = ["--resource", self.resource, "--rollout", str(self.progress.number)]
        return shlex.join(["etcd-py-agent", "rollout", verb, self.paths.group, *options])

    def set_phase(
        self, phase: RolloutPhase, reason: Reason, text: str, *, advice: str = "", waiting: Iterable[str] = ()
    ) -> None:
        """Set what operators see of the open rollout. That stops no host: only ``admitted`` lets one go."""
        if not self.log.stable and advice.startswith(self.command("undo")):
            advice = "correct the keys or the templates"  # A first rollout has nothing to return to.
        self.progress = self.progress.in_phase(
            phase, reason, text, advice=advice, waiting=waiting, now=self.context.now
        )

    def end_rollout(self, result: RolloutResult, reason: Reason = Reason.NONE, text: str = "") -> None:
        """End the rollout, add it to the history, and drop the oldest one from there."""
        held = keys_of(self.log.whole_holds).intersection(self.progress.keys)
        self.progress = replace(self.progress, overtaken=tuple(sorted(held))[:MOST_NAMES]).ended_with(
            result, reason, text, revision=self.group.revision, now=self.context.now
        )
        number = self.progress.number
        self._put_rollout(self.paths.history(self.resource, number), self.progress.for_history())
        if number > _HISTORY:
            self.delete(self.paths.history(self.resource, number - _HISTORY))
