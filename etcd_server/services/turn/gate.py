"""The gate for commands of the log: which level each member has, and so what may be proposed or sent.

A member exits when it meets a command that it cannot apply (`api/levels.py`). Members announce their release
when they open a link. A member keeps what it has learned across restarts, so that it can judge the others
while they are down.

If the state already depends on a level, its commands always pass: a member that lacks the level could not
have applied them, so it is a new one. It gets no entries until it is upgraded.

Invariant: a command enters the log only if all voters and learners have its level, or the state has it.
"""

from __future__ import annotations

from collections.abc import Mapping

from etcd_server.api import errors
from etcd_server.api.levels import LOWEST_LEVEL, Release
from etcd_server.machine.apply import Machine
from etcd_server.services.turn.entries import needed_level

WAIT_S = 3.0
"""How long a command waits for members whose release is unknown. A link is retried at least every 2 s."""


class Gate:
    """The releases of all members, as one of them knows them."""

    def __init__(self, member_id: int, own: Release, machine: Machine) -> None:
        self._member_id = member_id
        self._own = own
        self._machine = machine
        self._known: dict[int, Release] = {}
        self._lowest_level = LOWEST_LEVEL
        self._older: frozenset[int] = frozenset()
        """The members that have a lower level than this one."""

    # --- what the members run -----------------------------------------------------------------------------

    def release_of(self, member_id: int) -> Release | None:
        """The release that a member runs. None if the member has never been heard from."""
        return self._own if member_id == self._member_id else self._known.get(member_id)

    @property
    def known(self) -> Mapping[int, Release]:
        """The releases of the other members."""
        return self._known

    def learn(self, member_id: int, release: Release) -> None:
        """Record the release of another member."""
        self._known[member_id] = release
        self.members_changed()

    def members_changed(self) -> None:
        """Note that the membership was loaded, or a change of it was applied."""
        members = self._machine.members
        self._known = {number: each for number, each in self._known.items() if not members.is_removed(number)}
        self._lowest_level = min((self.level_of(each.ID) for each in members.all()), default=LOWEST_LEVEL)
        self._older = frozenset(
            number for number, each in self._known.items() if each.level < self._own.level
        )

    def level_of(self, member_id: int) -> int:
        """The level that a member has been shown to have."""
        release = self.release_of(member_id)
        return LOWEST_LEVEL if release is None else release.level

    @property
    def level_in_use(self) -> int:
        """The level that a member needs to have the state of this one.

        A new level whose commands leave a trace in the state must be recognised here by that trace.
        """
        return LOWEST_LEVEL

    # --- what may be proposed and sent --------------------------------------------------------------------

    def permits(self, level: int) -> bool:
        """Whether commands of this level may enter the log."""
        return level <= self._lowest_level or level <= self.level_in_use

    def stops(self, batch: bytes) -> bool:
        """Whether a serialised Batch has a command that is not permitted. It is read only if a member is
        older than this one, or may be."""
        return not (self.permits(self._own.level) or self.permits(needed_level(batch) or LOWEST_LEVEL))

    def may_open(self, level: int) -> bool:
        """Whether the only members that keep this level out are those whose release is unknown."""
        return all(release.level >= level for release in self._known.values())

    def may_send(self, member_id: int, level: int = LOWEST_LEVEL) -> bool:
        """Whether a member can use the state of this one, and data of this level. One that has not opened a
        link yet gets nothing but raft's first probe, because it cannot answer."""
        return member_id not in self._older or self.level_of(member_id) >= max(level, self.level_in_use)

    def refusal(self, level: int) -> errors.NotCapable:
        """The error for a command of a level that is not permitted."""
        reasons = []
        for member in self._machine.members.all():
            if self.level_of(member.ID) < level:
                name = f'"{member.name}" ({member.ID:x})' if member.name else f"{member.ID:x}"
                release = self.release_of(member.ID)
                reasons.append(
                    f"member {name} has not told its version (start it, or remove it)"
                    if release is None
                    else f"member {name} runs etcd-py {release.version}, which cannot apply this request"
                )
        return errors.NotCapable(f"etcdserver: upgrade all members first: {'; '.join(reasons)}")
