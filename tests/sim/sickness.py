"""The ways in which a member of the liveness check (`liveness.py`) is sick. None of them ever heals."""

from __future__ import annotations

import random
from collections.abc import Callable
from math import inf

from tests.sim.network import SHAPES
from tests.sim.node import Host

DAY_S = 86_400

Sickness = Callable[[Host, random.Random], None]


def hanging_log(host: Host, draw: random.Random) -> None:
    """No write of the log thread returns, while the loop runs on."""
    host.write_delay_s = (inf, inf)


def hanging_process(host: Host, draw: random.Random) -> None:
    """The loop itself waits for the disk."""
    if host.process is not None:
        host.process.pause(inf)


def slow_disk(host: Host, draw: random.Random) -> None:
    longest_s = host.world.plan.election_timeout_s * draw.choice([0.5, 1, 2, 5, 20])
    host.write_delay_s = (longest_s * draw.choice([0, 0.9]), longest_s)


def full_disk(host: Host, draw: random.Random) -> None:
    used_bytes = sum(len(content) for content in host.disk.contents().values())
    host.disk.capacity_bytes = used_bytes + draw.choice([0, 20_000, 200_000])


def dead(host: Host, draw: random.Random) -> None:
    host.kill(inf)


def broken_links(shape: str, *, is_reversed: bool = False) -> Sickness:
    def cut(host: Host, draw: random.Random) -> None:
        paths = SHAPES[shape](draw, [each.member_id for each in host.cluster.hosts], host.member_id)
        host.network.cut_for_good((to, sender) if is_reversed else (sender, to) for sender, to in paths)

    return cut


def drifting_clock(host: Host, draw: random.Random) -> None:
    now_s = host.local_time()
    host.rate = draw.choice([0.5, 1.5])
    host.clock_offset_s += now_s - host.local_time()


def jumping_clock(host: Host, draw: random.Random) -> None:
    """The date jumps both ways; the monotonic clock only forward, as in a virtual machine that is resumed."""
    host.date_jump_s = draw.choice([-DAY_S, 0, DAY_S])
    host.clock_offset_s += draw.choice([0, 60])
    host.world.after(host.world.plan.election_timeout_s * draw.uniform(5, 20), jumping_clock, host, draw)


SICKNESSES: dict[str, Sickness] = {
    "hanging log": hanging_log,
    "hanging process": hanging_process,
    "slow disk": slow_disk,
    "full disk": full_disk,
    "dead": dead,
    "deaf": broken_links("deaf"),
    "mute": broken_links("mute"),
    "cannot send to one": broken_links("one path"),
    "cannot hear one": broken_links("one path", is_reversed=True),
    "drifting clock": drifting_clock,
    "jumping clock": jumping_clock,
}
