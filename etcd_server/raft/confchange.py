"""The membership as raft sees it, and its changes.

Pure values: a configuration and a change result in a new configuration. There are only single-server
changes (Raft thesis, section 4.1): consecutive configurations differ by one voter at most, so that any
majority of one overlaps any majority of the other. Changes are idempotent, because a restarted member
applies a part of its log again.
"""

from dataclasses import dataclass
from enum import IntEnum


@dataclass(frozen=True, slots=True)
class Configuration:
    """The membership, as sorted member IDs.

    Voters count for majorities; learners only receive the log. No ID is in both.
    """

    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        both = (*self.voters, *self.learners)
        if len(set(both)) != len(both) or 0 in both:
            raise ValueError(
                f"member IDs must be unique and not 0: voters {self.voters}, learners {self.learners}"
            )
        object.__setattr__(self, "voters", tuple(sorted(self.voters)))
        object.__setattr__(self, "learners", tuple(sorted(self.learners)))

    @property
    def members(self) -> tuple[int, ...]:
        """Voters and learners, sorted."""
        return tuple(sorted((*self.voters, *self.learners)))


class ChangeKind(IntEnum):
    """The kind of a change. ADD_VOTER of a learner promotes it. NOTHING: the change was refused,
    or changes only URLs."""

    NOTHING = 0
    ADD_VOTER = 1
    ADD_LEARNER = 2
    REMOVE = 3


@dataclass(frozen=True, slots=True)
class ConfChange:
    """One change of the membership; `member_id` is not used for NOTHING."""

    kind: ChangeKind
    member_id: int = 0


def changed(configuration: Configuration, change: ConfChange) -> Configuration:
    """The configuration after a change.

    ADD_LEARNER of a voter and REMOVE of the last voter change nothing. All members must refuse them in the
    same way, so they are ignored here.
    """
    voters, learners, member = set(configuration.voters), set(configuration.learners), change.member_id
    match change.kind:
        case ChangeKind.ADD_VOTER:
            voters.add(member)
            learners.discard(member)
        case ChangeKind.ADD_LEARNER if member not in voters:
            learners.add(member)
        case ChangeKind.REMOVE if voters != {member}:
            voters.discard(member)
            learners.discard(member)
        case _:
            return configuration
    return Configuration(tuple(voters), tuple(learners))
