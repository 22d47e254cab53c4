"""Programs write keys while people change others: a leader with a lease, heartbeats, and a steady script.

No setting names their keys. The oracle knows the hosts' files, the store's revision, and what commands say.
"""

from __future__ import annotations

import itertools
import math

from etcd_agent.model.settings import Rollout
from etcd_fleet.operator.doubts import find_doubts
from tests.properties.fleet_host import STEP_S, TTL_S
from tests.properties.fleet_world import ANY, World

FAILOVER_S = 6
"""A host takes a step each half second, and misses a fifth of them."""


def number(value):
    return int(value.split()[-1]) if value else 0


class Programs(World):
    def __init__(self, seed, policy=None, resources=("app",), hosts=0):
        self.leaders = {}  # the newest leader that each host has run
        self.dead_leaders = set()
        self.reached = {}  # for a value of /app/a: each time that a host has got it
        self.running = {}
        self.writer, self.period_s, self.writes_at = None, 0, math.inf
        super().__init__(seed, policy, hosts, resources, requires=())
        self.lease = self.client.lease(10**6).lease_id
        self.roll_out()

    def ran(self, host, resource, files):
        super().ran(host, resource, files)
        if resource != "app":
            return
        assert files["servers"], f"a transaction is torn on {host.name}"
        if files["leader"]:
            is_newest = number(files["leader"]) >= self.leaders.get(host, 0)
            assert is_newest, f"{host.name} has gone back to {files['leader']}"
            self.leaders[host] = number(files["leader"])
        if self.running.get(host) != files["a"]:
            self.running[host] = files["a"]
            self.reached.setdefault(files["a"], []).append(host.name)

    def is_outage(self, files):
        return files.get("leader") in self.dead_leaders

    def values(self, name):
        return [files[name] for files in self.files("app").values()]

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            if self.now >= self.writes_at:
                self.writes_at = self.now + self.period_s
                self.writer()
            super().run(STEP_S)

    def time_until(self, condition, limit_s):
        began = self.now
        while not condition() and self.now - began <= limit_s:
            self.run(STEP_S)
        return self.now - began

    def keep_writing(self, keys, period_s, lease=0):
        """`keys`: one key, or several that it takes in turn."""
        keys = itertools.cycle([keys] if isinstance(keys, str) else keys)
        self.writer = lambda: self.client.put(next(keys), self.unique("write"), lease)
        self.period_s, self.writes_at = period_s, self.now

    def fail_over(self):
        if self.random.random() < 0.5:
            self.client.delete_prefix("/app/leader")
            self.run(self.random.choice((0, 1, 5)))
        self.client.put("/app/leader", leader := self.unique("leader"), self.lease)
        self.run(FAILOVER_S)
        for host in self.living:
            files = host.disks["app"].files
            if files is not None and self.now - host.away_until > 20:
                assert files["leader"] == leader, f"the failover waits on {host.label}"

    def lose_leader(self):
        self.client.delete_prefix("/app/leader")

    def succeeds_in_waiting(self, limit_s):
        """As `rollout status --wait`."""
        _, stored = self.operator.look()

        def is_applied():
            group = self.operator.look()[0]
            stored.read(group)
            stored.ask_quiet_hosts(group)
            return not any(find_doubts(group, stored, {}))

        return self.time_until(is_applied, limit_s) <= limit_s


def new_group(seed):
    on_failure = "halt" if seed % 4 == 3 else "undo"
    return Programs(seed, Rollout("web", canaries=1, bake_s=10.0, on_failure=on_failure, lease_ttl_s=TTL_S))


def failovers_come_at_any_time(seed):
    world = Programs(seed)
    world.happen({**ANY, Programs.fail_over: 14, Programs.lose_leader: 2}, 18)
    world.settle()
    world.wait()
    world.check_calm()
    if not world.hosts[0].is_alive:
        world.hosts[0].start()
    world.roll_out()


def the_primary_dies_during_a_bake(seed):
    world = new_group(seed)
    world.fail_over()
    world.put("/app/a", "good")
    value, hosts = world.keys["/app/a"], world.random.choice((1, 2))
    world.time_until(lambda: world.values("a").count(value) == hosts, 60)
    world.dead_leaders.add(world.keys["/app/leader"])
    world.run(60)
    assert len(world.reached[value]) == hosts, "further hosts get the change during an outage"
    assert not world.operator.is_applied()
    world.fail_over()
    world.settle()
    assert set(world.values("a")) == {value}, f"the outage is blamed on the change: {world.operator}"
    assert world.succeeds_in_waiting(10)


def with_steady_writer(seed, is_new=False):
    """Returns the world, and the time of one rollout."""
    world = new_group(seed)
    world.put("/app/a", "good")
    rollout_s = world.time_until(world.operator.is_applied, 300)
    world.keep_writing("/app/weight", world.random.choice((0.5, 2, 2, 7)))
    world.run(3 * world.period_s + 1 if is_new else world.random.uniform(25, 2 * rollout_s))
    return world, rollout_s + 10  # Its time varies with the steps that hosts miss.


def a_steady_writer_starves_nobody(seed):
    world, rollout_s = with_steady_writer(seed)
    world.put("/app/a", "good")
    keys = world.keys
    took_s = world.time_until(lambda: set(world.values("a")) == {keys["/app/a"]}, 2 * rollout_s)
    assert took_s <= 2 * rollout_s, f"a host starves: {world.operator}"
    world.fail_over()
    world.put("/app/b", "good")
    assert world.succeeds_in_waiting(3 * rollout_s), f"--wait never ends: {world.operator}"
    assert set(world.values("b")) == {world.keys["/app/b"]}, "exit status 0, and a host lacks the keys"
    world.operator.halt()
    world.run(2)
    before = world.values("weight")
    world.run(rollout_s)
    assert world.values("weight") == before, "a halt does not stop the rollout"


def the_last_write_of_a_burst_follows_at_once(seed):
    """Heartbeats have made the hosts quiet, and no command asks them for their statuses."""
    world = new_group(seed)
    world.put("/app/a", "good")
    rollout_s = world.time_until(world.operator.is_applied, 300) + 10
    for key, seconds in (("/app/heartbeat", 40), ("/app/weight", 40)):
        world.keep_writing(key, 2)
        world.run(seconds)
    world.writes_at, last = math.inf, world.keys["/app/weight"]
    world.time_until(lambda: len(set(world.values("weight"))) == 1, 2 * rollout_s)
    assert world.time_until(lambda: last in world.values("weight"), 25) <= 25, "the next rollout is late"


def a_write_during_an_undo_follows_at_once(seed):
    world = new_group(seed)
    world.keep_writing("/app/heartbeat", 2)
    world.run(40)
    world.writes_at = math.inf
    world.put("/app/a", "unwanted")
    world.time_until(lambda: world.keys["/app/a"] in world.reached, 30)
    assert world.operator.undo(keys=False)
    world.run(STEP_S)
    world.put("/app/b", "good")
    assert world.time_until(lambda: world.keys["/app/b"] in world.values("b"), 25) <= 25, "the write is late"


def a_steady_writer_spreads_no_mistake(seed):
    world, rollout_s = with_steady_writer(seed)
    old, mistake = world.keys["/app/a"], world.random.choice(("fails", "undone", "keys undone", "corrected"))
    world.put("/app/a", "bad" if mistake == "fails" else "unwanted")
    value = world.keys["/app/a"]
    world.time_until(lambda: value in world.reached, 2 * rollout_s)
    if mistake == "corrected":
        world.client.put("/app/a", old)
    elif mistake != "fails":
        assert world.operator.undo(keys=mistake == "keys undone")
    world.run(rollout_s)
    if mistake in ("fails", "undone"):
        tries = len(world.reached[value])
        for host in list(world.hosts):
            host.stop()
            host.is_alive = False
            world.run(world.random.choice((0, 2)))
            host.start()
            world.run(2)
        world.join(has_layer=False)
        world.run(rollout_s)
        assert len(world.reached[value]) == tries, f"a value that is {mistake} returns with a restart"
    world.run(rollout_s)
    assert len(set(world.reached[value])) == 1, f"a value that is {mistake} spreads: {world.reached[value]}"
    assert len(world.reached[value]) <= 2, f"a value that is {mistake} is sent out again and again"
    assert set(world.values("a")) == {old}
    assert mistake != "keys undone" or world.keys["/app/a"] == old
    world.put("/app/a", "good")
    world.run(2 * rollout_s)
    assert set(world.values("a")) == {world.keys["/app/a"]}, f"a correction is ignored: {world.operator}"


def each_undo_holds_beside_a_new_writer(seed):
    """The writer has begun a moment ago, and the correction of the first mistake is a mistake too."""
    world, rollout_s = with_steady_writer(seed, is_new=True)
    old = world.keys["/app/a"]
    for _ in range(2):
        world.put("/app/a", "unwanted")
        world.time_until(lambda: world.keys["/app/a"] in world.reached, 2 * rollout_s)
        world.run(world.random.choice((0, 6)))
        assert world.operator.undo(keys=False)
        world.run(25)
        assert set(world.values("a")) == {old}, f"an undone value returns: {world.reached}"
    world.put("/app/a", "good")
    took_s = world.time_until(lambda: world.keys["/app/a"] in world.reached, rollout_s)
    assert took_s <= rollout_s, "a correction waits"


def an_undone_deletion_holds_beside_a_new_writer(seed):
    world, rollout_s = with_steady_writer(seed, is_new=True)
    old = world.keys["/app/a"]
    world.client.delete_prefix("/app/a")
    world.time_until(lambda: set(world.values("a")) != {old}, 2 * rollout_s)
    world.run(world.random.choice((0, 6)))
    assert world.operator.undo(keys=False)
    world.run(25)
    assert set(world.values("a")) == {old}, f"an undone deletion returns: {world.reached}"
    world.put("/app/a", "good")
    took_s = world.time_until(lambda: world.keys["/app/a"] in world.reached, rollout_s)
    assert took_s <= rollout_s, "a correction waits"


def heartbeats_cause_no_writes(seed):
    world = new_group(seed)
    has_lease = world.random.random() < 0.5
    world.keep_writing("/app/heartbeat", 3, world.lease if has_lease else 0)
    world.run(30)
    before = world.store.revision - world.count
    world.run(120)
    writes = world.store.revision - world.count - before
    # Each minute a status, and a copy in place of another.
    most = 0 if has_lease else 3 * 3 * len(world.hosts)
    assert writes <= most, f"the agents answer heartbeats with {writes} writes"
    assert world.succeeds_in_waiting(15), f"--wait never ends: {world.operator}"
    world.put("/hosts/h1/app/a", "own")
    assert world.succeeds_in_waiting(120), f"quiet hosts block a rollout: {world.operator}"
    assert not world.lacking(world.keys, world.living)
    world.hosts[1].paused_until = world.now + 4
    world.client.put("/app/leader", world.unique("leader"), world.lease)
    assert not world.succeeds_in_waiting(3), "exit status 0, and a host lacks the keys"


STORIES = (
    failovers_come_at_any_time,
    the_primary_dies_during_a_bake,
    a_steady_writer_starves_nobody,
    a_steady_writer_spreads_no_mistake,
    each_undo_holds_beside_a_new_writer,
    an_undone_deletion_holds_beside_a_new_writer,
    heartbeats_cause_no_writes,
)
