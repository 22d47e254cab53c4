"""The settings of rollouts. Each host publishes them in its status, where the coordinator reads them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from etcd_client.internal_keys import AGENTS, LAST_GOOD


@dataclass(frozen=True, slots=True)
class Wave:
    """A stage of a rollout: by its end ``hosts`` have the change, or that many per cent of them.

    ``stages_of`` also makes one for the canaries, which people do not count as a wave.
    """

    hosts: int = 1
    is_percent: bool = False
    bake_s: float | None = None
    """The bake time in this stage; None for that of the rollout."""
    pause: bool = False
    """The next stage waits for ``rollout promote``."""


def check_waves(waves: Sequence[Wave]) -> None:
    """Raise ValueError unless the waves grow, and each pause has hosts to hold back."""
    for is_percent in (False, True):
        sizes = [wave.hosts for wave in waves if wave.is_percent == is_percent]
        if any(one >= other for one, other in pairwise(sizes)):
            raise ValueError("expected growing waves: each counts the hosts of those before it")
    if any(wave.pause and (wave.hosts, wave.is_percent) == (100, True) for wave in waves):
        raise ValueError('expected no pause in the wave of "100%": it comes after the wave that has it')


@dataclass(frozen=True, slots=True)
class Rollout:
    """The settings in the table ``[rollout]``. The record of one rollout is a ``Progress``."""

    group: str = ""
    """The name of the group; "" means no coordination."""
    max_concurrent: int = 1
    """The number of slots: of hosts that may change at the same time."""
    canary: tuple[str, ...] = ()
    """The ids of the hosts that change first."""
    bake_s: float = 0.0
    """How long a host must stay healthy before it releases its slot."""
    max_failures: int = 1
    """More rollbacks than this halt the group."""
    lease_ttl_s: float = 120.0
    """The time after which the slot of a dead host is free."""
    prefix: str = f"{AGENTS}/rollout"
    concurrent_percent: int = 0
    """If set, it replaces ``max_concurrent``."""
    canaries: int = 0
    """How many hosts change first, if ``canary`` names none."""
    waves: tuple[Wave, ...] = ()
    spread: str = ""
    """The label that gives a host's zone. The hosts of a zone never all change at once."""
    deadline_s: float = 600.0
    """A rollout without progress for this time, besides the bake time, is shown as blocked."""
    on_failure: str = "halt"
    urgent: tuple[str, ...] = ()
    """Patterns of keys, relative to the resource's prefix, whose changes need no stage."""
    last_good_prefix: str = LAST_GOOD
    pause_templates: bool = False
    """A pause also holds a rollout that changes no key.

    It is true unless a host says otherwise. The value here is that of a stored record without the field.
    """
    reload_bake_s: float | None = None
    """The bake time if no service was restarted; None for ``bake_s``. Only a group's policy sets it."""
    stated_defaults: tuple[str, ...] = ()
    """The settings that the host's files state with their built-in values. Other values are always stated."""
    auto_urgent: bool = True
    """Keys with a lease, and the keys that plugins name, are urgent too."""

    @property
    def longest_bake_s(self) -> float:
        """The longest bake time of any stage."""
        return max([self.bake_s, *(wave.bake_s or 0.0 for wave in self.waves)])

    @property
    def has_several_stages(self) -> bool:
        """Whether canaries or a wave get a change before all hosts do."""
        has_wave = any((wave.hosts, wave.is_percent) != (100, True) for wave in self.waves)
        return bool(self.canary or self.canaries or has_wave)


EVERY_HOST = Wave(100, is_percent=True)


def stages_of(policy: Rollout) -> tuple[Wave, ...]:
    """Return the stages of a rollout in order: the canaries, the configured waves, and finally all hosts.

    The final stage is not added if the last wave is already 100%.
    """
    stages = []
    if policy.canary:
        stages.append(Wave(1))  # The size counts only if another host stands in for the named ones.
    elif policy.canaries:
        stages.append(Wave(policy.canaries))
    stages += policy.waves
    ends_with_every_host = stages and stages[-1].is_percent and stages[-1].hosts == 100
    if not ends_with_every_host:
        stages.append(EVERY_HOST)
    return tuple(stages)
