"""Values fail at once, late, or for a cause that an operator mends, while hosts restart, return and join.

The oracle knows each host's files, when a service has failed, and what people have done.
"""

from __future__ import annotations

import math
from collections import defaultdict

from tests.properties.fleet_oracle import DELAY_S
from tests.properties.fleet_world import World


class Failing(World):
    def __init__(self, seed):
        self.running = {}  # the value of each host
        self.got_at = {}
        self.refusers = defaultdict(set)  # for a value: who has rolled it back, and has no reason to try it
        self.failed_at = {}  # for a value: its latest rollback, unless a person has sent it out again since
        self.written_at = 0.0
        super().__init__(seed, resources=("app",), requires=())
        self.stops["app"].started = self.mended
        self.roll_out()

    def having(self, value):
        return {host.name for host in self.living if self.running.get(host.name) == value}

    # --- the oracle ---------------------------------------------------------------------------------------

    def changed(self):
        """After any write, a host may try its value again."""
        super().changed()
        self.written_at = self.now
        self.refusers.clear()

    def rolled_back(self, host, resource):
        super().rolled_back(host, resource)
        value = self.running[host.name]
        self.failed_at[value] = self.now
        is_last_write = self.store.history[-1].kv.value == value.encode()
        if is_last_write or self.got_at[host.name] - self.written_at > 3:  # It has tried the newest keys.
            self.refusers[value].add(host.name)

    def ran(self, host, resource, files):
        super().ran(host, resource, files)
        value = files["a"]
        if value == self.running.get(host.name):
            return
        assert host.name not in self.refusers[value], f"{host.name} tries {value} again unasked"
        is_known = self.now - max(self.failed_at.get(value, math.inf), self.written_at) > DELAY_S
        assert not is_known or self.having(value), (
            f"{host.name} gets {value}, which has failed wherever it ran"
        )
        self.running[host.name], self.got_at[host.name] = value, self.now

    # --- what people do -----------------------------------------------------------------------------------

    def retry(self):
        self.failed_at.clear()
        self.refusers.clear()
        self.operator.retry()

    def promote_all_stages(self):
        for _ in range(4):
            self.settle(4)
            self.promote()

    def rest(self):
        """Until each crash has happened, and all know of it."""
        self.settle(2 + (DELAY_S if self.crash_after_s == math.inf else max(self.crash_after_s, DELAY_S)))


WITHOUT_WRITES = {World.restart: 3, World.compact: 1, World.lose_answer: 1, World.jump_clock: 1}
WITH_WRITES = {**WITHOUT_WRITES, World.same_value: 1, World.unread_key: 1}


def nobody_else_gets_it(world, value):
    """Neither a promotion, nor a new host, nor one that returns."""
    world.rest()
    assert not world.having(value), f"{value} still runs on {world.having(value)}"
    assert not world.operator.is_applied(), f"exit status 0 after {value} has failed: {world.operator}"
    world.promote()
    world.join(has_layer=False)
    for host in world.hosts:
        if not host.is_alive:
            host.start()
    world.rest()
    assert all(world.files("app").values()), f"a new host has no files: {world.operator}"


def a_crash_comes_late(world):
    """After the host has reported success: before the rollout's end, or after it."""
    choose = world.random
    if choose.random() < 0.3:
        world.put("/hosts/h1/app/a", "own")
        world.roll_out()
    if choose.random() < 0.3 and len(world.hosts) > 2:
        world.hosts[-1].is_alive = False
        world.settle()
    world.crash_after_s = choose.choice((6, 40))
    world.put("/app/a", "late")
    if choose.random() < 0.7:
        world.promote_all_stages()
    world.happen(WITH_WRITES if choose.random() < 0.5 else WITHOUT_WRITES, choose.choice((0, 2)))
    nobody_else_gets_it(world, world.keys["/app/a"])


def a_cause_is_mended(world):
    """The value is right, but fails until something else is ready."""
    world.put("/app/a", "bad")
    value = world.keys["/app/a"]
    nobody_else_gets_it(world, value)
    world.happen(WITHOUT_WRITES, 2)
    if world.random.random() < 0.3:
        world.resume()
        world.rest()
    if world.random.random() < 0.5:
        world.retry()
        world.rest()
        tried = len(world.refusers[value])
        assert 0 < tried <= first_stage(world), f"{tried} hosts have tried it after a retry"
    world.mended.add(value)
    world.retry()
    world.promote_all_stages()
    world.settle()
    assert not world.lacking(world.keys, world.living), f"a retry does not bring it out: {world.operator}"
    assert world.operator.is_applied(), f"the status does not admit success: {world.operator}"


def first_stage(world):
    policy = world.policy
    return len(policy.canary) or policy.canaries or policy.waves[0].hosts


def simulate_failures(seed):
    world = Failing(seed)
    (a_crash_comes_late if seed % 3 else a_cause_is_mended)(world)
    world.put("/app/a", "good")
    world.roll_out()
