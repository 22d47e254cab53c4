"""The stages and the numbers of hosts that follow from the settings alone."""

from __future__ import annotations

import math

from etcd_fleet.protocol.policy import Rollout, Wave

EVERY_HOST = Wave(100, is_percent=True)


def stages_of(policy: Rollout) -> tuple[Wave, ...]:
    """Return the stages: the canaries, the waves, and all hosts unless the last wave is that already."""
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


def size_of(wave: Wave, hosts: int) -> int:
    """Return how many of so many hosts have the change by the end of the wave; at least one."""
    size = math.ceil(wave.hosts * hosts / 100) if wave.is_percent else wave.hosts
    return max(1, size)


def slots_of(policy: Rollout, hosts: int) -> int:
    """Return how many of so many hosts may change at once; at least one."""
    slots = policy.concurrent_percent * hosts // 100 if policy.concurrent_percent else policy.max_concurrent
    return max(1, slots)
