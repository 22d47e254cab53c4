"""Two authors write to the layers and resources of one group, and an operator promotes and undoes.

The oracle follows each value through the hosts' files. It knows only those, and what the commands show.
"""

from __future__ import annotations

import random
from collections import defaultdict

from etcd_agent.model.settings import Rollout, Wave
from etcd_client import ops
from etcd_fleet.operator.status import rollouts_of
from tests.properties.fleet_host import TTL_S
from tests.properties.fleet_oracle import environment_of, staged
from tests.properties.fleet_world import World

KEYS = ("/app/a", "/staging/app/b", "/production/app/b")


class Team(World):
    def __init__(self, seed, resources=("app", "second"), **settings):
        self.revisions = {}  # of the values that the authors have written
        self.reached = defaultdict(dict)  # for a resource and a value: when each host got it
        self.released = set()  # a promotion has followed its test
        settings = {"waves": (Wave(1, pause=True),), "max_concurrent": 3, "bake_s": 3.0, **settings}
        super().__init__(seed, Rollout("web", lease_ttl_s=TTL_S, **settings), 5, resources, ())
        self.roll_out()

    def shared_layers(self, host):
        return (environment_of(host),)

    def write(self, values):
        """One transaction. Returns the values, made unique."""
        values = {key: self.unique(kind) for key, kind in values.items()}
        revision = self.client.txn(success=[ops.put(*pair) for pair in values.items()]).revision
        self.revisions |= dict.fromkeys(values.values(), revision)
        self.changed()
        return list(values.values())

    def running(self, value):
        return {
            host
            for name in self.resources
            for host, files in self.files(name).items()
            if value in files.values()
        }

    def ran(self, host, resource, files):
        super().ran(host, resource, files)
        for value in {value for _, value in staged(files)} & self.revisions.keys():
            change = resource, value
            hosts = self.reached[change]
            if hosts and host.name not in hosts:
                assert self.now - min(hosts.values()) >= self.policy.bake_s, f"{value} has met no canary"
                is_allowed = change in self.released or not self.policy.waves
                assert is_allowed, f"{value} has met no pause in {resource}: {hosts}, {host.name}"
            hosts.setdefault(host.name, self.now)

    def promote(self, to_all=False):
        shown = {rollout.resource: rollout for rollout in rollouts_of(self.operator.look()[0])}
        for name in self.operator.promote():
            self.oracles[name].promoted(self.now)
            listed = {change.revision for change in shown[name].changes}
            for value, revision in self.revisions.items():
                if revision in listed and self.reached[name, value]:
                    self.released.add((name, value))


def two_authors(world):
    for _ in range(7):
        if world.random.random() < 0.55:
            keys = world.random.sample(KEYS, world.random.choice((1, 1, 2)))
            world.write(dict.fromkeys(keys, "good"))
        else:
            world.promote()
        world.run(world.random.choice((0, 1, 4, 10)))
    world.roll_out()


def half_of_a_change_fails(world):
    """Only "app" reads the bad value; "second" has the good one."""
    good, *_ = world.write(dict(zip(KEYS, ("good", "bad", "bad"), strict=True)))
    world.settle(6)
    if world.policy.on_failure != "undo":
        world.operator.undo_in_console("app")
        for oracle in world.oracles.values():
            oracle.undone()
        world.settle(6)
    assert not world.running(good), f"half of an undone change stays: {world.operator}"


def simulate_team(seed):
    choose = random.Random(seed).choice
    stages = choose(({}, {}, {"waves": (), "canaries": 1}))
    world = Team(seed, **stages, max_concurrent=choose((1, 3)), on_failure=choose(("halt", "undo")))
    two_authors(world)
    half_of_a_change_fails(world)
