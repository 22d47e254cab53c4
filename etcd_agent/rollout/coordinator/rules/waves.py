"""The numbers of hosts that follow from the settings alone."""

from __future__ import annotations

import math

from etcd_fleet.protocol.policy import Rollout, Wave


def size_of(wave: Wave, hosts: int) -> int:
    """Return how many of so many hosts have the change by the end of the wave; at least one."""
    size = math.ceil(wave.hosts * hosts / 100) if wave.is_percent else wave.hosts
    return max(1, size)


def slots_of(policy: Rollout, hosts: int) -> int:
    """Return how many of so many hosts may change at once; at least one."""
    slots = policy.concurrent_percent * hosts // 100 if policy.concurrent_percent else policy.max_concurrent
    return max(1, slots)
