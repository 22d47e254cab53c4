"""A rollout group in virtual time, with people and accidents. `stops_oracle` and `fleet_oracle` judge it.

`python -m tests.properties.fleet_world FIRST LAST` runs seeds.
"""

from __future__ import annotations

import gc
import logging
import math
import random
import sys
from dataclasses import replace
from functools import partial
from itertools import groupby

from etcd_agent.model.settings import Rollout, Wave
from etcd_client import compare, ops
from etcd_client.internal_keys import RETRIES
from etcd_fleet.protocol.group_policy import SETTINGS, GroupPolicy
from etcd_fleet.state.policies import write_policy
from tests.properties.fleet_host import PATHS, STEP_S, TTL_S, Host, Operator
from tests.properties.fleet_oracle import DELAY_S, Oracle, has, render, staged
from tests.properties.memory_client import MemoryClient, MemoryStore
from tests.properties.stops_oracle import StopsOracle

URGENT = ("/services", "/app/servers")
PART_KEYS = ("/app/a", "/app/b", "/app/c", "/app/weight")
SHARED_KEYS = (*PART_KEYS, "/app/site")
QUIET_S = 2 * TTL_S + 4
"""Longer than an election, and than a turn that nobody uses."""
PLACES = ("agent.toml", "store", "first hosts")
"""Where the settings stand. With the last, hosts that join later have neither stages nor a bake time."""
POLICY_FIELDS = [field for fields in SETTINGS.values() for field in fields]


def some_policy(choose):
    first = choose.choice(({}, {"canary": ("h0",)}, {"canaries": 1}))
    waves = (Wave(2, pause=choose.random() < 0.7), Wave(60, is_percent=True, pause=choose.random() < 0.3))
    return Rollout(
        "web", choose.choice((1, 2, 4)), bake_s=choose.choice((1.0, 3.0)), max_failures=choose.choice((0, 1)),
        waves=waves[: choose.choice((1, 2) if not first else (0, 1, 2))], spread="zone", deadline_s=40.0,
        on_failure=choose.choice(("halt", "halt", "undo")), lease_ttl_s=TTL_S, **first,
        pause_templates=choose.random() < 0.5,
    )  # fmt: skip


class World:
    rendering_steps = 0
    host_type = Host

    def __init__(self, seed, policy=None, hosts=0, resources=None, requires=None, place="agent.toml"):
        """`requires`: of the resource "app". `place`: one of PLACES."""
        self.place = place
        self.random = choose = random.Random(seed)
        self.store = MemoryStore()
        self.client = MemoryClient(self.store)
        self.policy = policy or some_policy(choose)
        self.resources = resources or (("app", "second") if choose.random() < 0.25 else ("app",))
        self.requires = self.resources[1:] if requires is None and seed % 2 else requires or ()
        self.mended = set()  # "bad" values whose cause of failure is gone
        self.oracles = {name: Oracle(name, self.policy, self.mended) for name in self.resources}
        self.forget_stops()
        self.operator = Operator(self)
        self.count = 0
        self.template = "template 0"
        self.hosts = []
        self.old_slot = None
        self.crash_after_s = math.inf  # so long a service runs with a value that begins with "late"
        self.active_at = self.died_at = 0.0
        if place == "store":
            self.store_policy(GroupPolicy(**{field: getattr(self.policy, field) for field in POLICY_FIELDS}))
        else:
            self.store_policy(GroupPolicy())  # It leaves each setting to the hosts.
        self.put("/app/a", "good")
        self.switch_site()
        for _ in range(hosts or choose.randint(3, 6)):
            self.join(has_layer=False)

    @property
    def now(self):
        return self.store.now

    @property
    def living(self):
        return [host for host in self.hosts if host.is_alive]

    @property
    def keys(self):
        found = self.store.keys.items()
        return {key.decode(): kv.value.decode() for key, kv in found if not key.startswith(b"/_")}

    def store_policy(self, policy):
        stored = self.client.get(PATHS.policy)
        assert write_policy(self.client, PATHS, policy, replaces=stored.mod_revision if stored else 0)

    def settings_of(self, host):
        """What a host has in agent.toml. The oracle demands `policy`, wherever that stands."""
        careless = replace(self.policy, canary=(), canaries=0, waves=(), bake_s=0.0)
        if self.place == "store":
            return replace(careless, max_concurrent=9, max_failures=9, on_failure="halt")
        return careless if self.place == "first hosts" and host.joined_at else self.policy

    def shared_layers(self, host):
        return ()

    def is_outage(self, files):
        """Whether the service fails for a cause that no staged value has a part in."""
        return False

    def parts_in(self, layers):
        return ()

    def probe(self, host, files):
        """The error of the probe of these files, if any."""

    def failing(self, files):
        """The parts whose servers have died."""
        return set()

    def failing_checks(self, files):
        return ()

    def unique(self, kind):
        self.count += 1
        return f"{kind} {self.count}"

    def put(self, key, kind):
        self.client.put(key, self.unique(kind))
        self.changed()

    def files(self, resource, hosts=None):
        return {host.label: host.disks[resource].files for host in (self.living if hosts is None else hosts)}

    # --- the oracles' senses ------------------------------------------------------------------------------

    def forget_stops(self):
        has_one_canary = self.policy.canaries == 1 and self.place != "first hosts"
        bake_s = self.policy.bake_s if has_one_canary else None
        self.stops = {
            name: StopsOracle(partial(self.part_of, name), DELAY_S, bake_s) for name in self.resources
        }
        self.writes_told, self.numbers, self.has_undone = 0, {}, False

    def part_of(self, resource, key):
        name = key[key.find("/app/") :]  # in any layer
        return name if resource == "app" and self.parts_in(("",)) and name in PART_KEYS else ""

    def tell_writes(self):
        new, self.writes_told = self.store.history[self.writes_told :], len(self.store.history)
        for revision, events in groupby(new, key=lambda event: event.kv.mod_revision):
            values = {
                each.kv.key.decode(): each.kv.value.decode() if each.kv.version else None for each in events
            }
            retried = {key.removeprefix(RETRIES) for key in values if key.startswith(RETRIES)}
            values = {key: value for key, value in values.items() if not key.startswith(RETRIES)}
            for resource, oracle in self.stops.items():
                oracle.retried(retried)
                urgent = URGENT if resource == "app" else URGENT[:1]  # Only "app" lists its servers.
                is_urgent = all(key.startswith((*urgent, "/app/leader")) for key in values)
                oracle.wrote(values, is_urgent=is_urgent)
                self.numbers[revision] = oracle.count

    def values_in(self, resource, files):
        """The values of the shared keys, without those that a layer overrides."""
        known = self.stops[resource].known
        values = {key: files[name] for key in SHARED_KEYS if (name := key.removeprefix("/app/")) in files}
        return {key: value for key, value in values.items() if value is None or value in known[key]}

    def loaded(self, host, resource, files):
        self.tell_writes()
        self.stops[resource].ran(host.label, self.values_in(resource, files), self.now)
        self.ran(host, resource, files)

    def went_back(self, host, resource, files, checks=()):
        self.tell_writes()
        unwell = {f"/app/{name}" for name in checks}
        self.stops[resource].rolled_back(host.label, self.values_in(resource, files or {}), unwell)
        self.has_undone |= self.policy.on_failure == "undo"
        self.rolled_back(host, resource)

    def skip_canary(self):
        for oracle in self.stops.values():
            oracle.bake_s = None

    def changed(self):
        """The keys or the templates have changed."""
        self.converge()  # a host may have come back since the last look
        keys, templates = self.keys, {host.name: host.template for host in self.hosts}
        for oracle in self.oracles.values():
            oracle.saw(keys, templates)
        self.converge()

    def converge(self):
        self.active_at = self.now
        hosts = [host for host in self.living if host.away_until <= self.now]
        for name, oracle in self.oracles.items():
            oracle.look(self.now)
            oracle.converge({host.name: host.disks[name].files for host in hosts}, self.now)

    def ran(self, host, resource, files):
        self.oracles[resource].ran(host.name, files, self.now, [each.joined_at for each in self.hosts])
        self.converge()

    def rolled_back(self, host, resource):
        if self.policy.on_failure == "undo":
            for oracle in self.oracles.values():  # the undo covers each resource of the change
                oracle.undone()

    def began(self, host):
        """A host that has lost its slot finishes its change, as the manual says."""
        changing = [each for each in self.living if each.holds_slot]
        old = self.old_slot is not None and self.old_slot.lease_id in self.store.leases
        # An undo waits for no change of another resource, so each has the limit for itself.
        going_back = (
            sum(each.is_going_back for each in changing) if self.has_undone and self.resources[1:] else 0
        )
        at_once = max(going_back, len(changing) - going_back) + old
        assert at_once <= self.policy.max_concurrent, "too many hosts at once"
        zone = [each for each in self.living if each.zone == host.zone]
        is_calm = self.now - max(self.died_at, *(each.away_until for each in self.hosts)) > 3 * TTL_S
        if self.policy.spread and is_calm and len(zone) > 1:
            assert not set(zone) <= set(changing), "a whole zone at once"

    def lacking(self, keys, hosts):
        """The hosts whose files are not those of these keys."""
        return [
            host.label
            for host in hosts
            for name, disk in host.disks.items()
            if disk.files is None or disk.files != render(name, host.name, disk.files["template"], keys)
        ]

    def check_calm(self):
        for name, oracle in self.oracles.items():
            oracle.check_others({host.name: host.disks[name].files for host in self.living})

    # --- time ---------------------------------------------------------------------------------------------

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.store.advance(STEP_S)
            revision = self.store.revision
            due = [host for host in self.hosts if host.is_awake()]
            self.random.shuffle(due)
            for host in due:
                host.step()
            self.tell_writes()
            if revision != self.store.revision or any(host.passes for host in due):
                self.active_at = self.now

    def settle(self, quiet_s=QUIET_S):
        """Until nothing happens any longer."""
        began = self.now
        while self.now - max(began, self.active_at, *(host.away_until for host in self.living)) < quiet_s:
            self.run(2)
            if self.now - began > 300:  # a host repeats what fails
                break

    def send_out(self):
        """End a halt, and retry what is undone or has failed."""
        self.operator.resume()
        if self.operator.has_stopped_rollout():
            self.retry()

    def retry(self):
        self.operator.retry()

    def roll_out(self):
        """Correct what is bad, and promote until all living hosts run the keys."""
        keys = self.keys
        for key in (key for key, value in keys.items() if value.startswith(("bad", "invalid"))):
            self.put(key, "good")
        if any(host.template != self.template for host in self.hosts) or self.template.startswith("bad"):
            self.deploy("template", self.hosts)
        self.send_out()
        for _ in range(20):
            self.settle(6)
            if self.operator.is_applied() and not self.lacking(self.keys, self.living):
                break
            self.promote()
            self.send_out()
            self.operator.retry_held()
        assert not self.lacking(self.keys, self.living), f"a good change does not arrive: {self.operator}"
        assert self.operator.is_applied(), f"the status does not admit success: {self.operator}"
        for oracle in self.oracles.values():
            oracle.settled(self.keys)

    # --- what people do -----------------------------------------------------------------------------------

    def change(self):
        self.put("/app/a", self.random.choices(("good", "bad", "invalid"), (6, 3, 1))[0])

    def other_author(self):
        self.put("/app/b", "good")

    def change_layer(self):
        host = self.random.choice(self.hosts[1:])
        self.put(key := f"/hosts/{host.name}/app/a", "own")
        if self.oracles and host.name not in self.oracles["app"].files:  # it is still new
            self.oracles["app"].joined(host.name, host.template, self.keys[key])

    def same_value(self):
        self.client.put("/app/a", self.keys["/app/a"])
        self.changed()

    def unread_key(self):
        self.put("/app/unread", "any") if self.random.random() < 0.7 else self.client.delete_prefix(
            "/app/unr"
        )

    def switch_site(self):
        """From blue to green, in one transaction with urgent keys."""
        site = self.unique("site")
        old = [ops.delete(key) for key in self.keys if key.startswith("/app/servers/")]
        self.client.txn(success=[*old, ops.put(f"/app/servers/{site}/1", ""), ops.put("/app/site", site)])
        self.changed()

    def change_urgent(self):
        key = f"/services/{self.random.randrange(3)}"
        lease = self.store.keys[key.encode()].lease if key in self.keys else 0
        self.store.revoke(lease) if lease else self.client.put(key, "", self.client.lease(10**6).lease_id)
        server = f"/app/servers/{self.keys['/app/site']}/2"
        self.client.delete_prefix(server) if server in self.keys else self.client.put(server, "")
        self.run(6)
        wanted = render("app", "", "", self.keys)["services"]
        for host in self.living:
            files = host.disks["app"].files
            if files is not None and self.now - host.away_until > 20:
                assert files["services"] == wanted, f"urgent keys have not arrived on {host.label}"

    def deploy(self, kind=None, hosts=None):
        """A template or a resource file, host by host."""
        self.template = self.unique(kind or self.random.choice(("template", "template", "bad template")))
        for host in hosts or self.hosts:
            if self.template.startswith("bad") and host.label not in self.stops["app"].running:
                continue  # as in `join`: a host that has only a bad template can have no files
            host.deploy(self.template)
            for oracle in self.oracles.values():
                if host.name not in oracle.files:  # it is still new, and so never had another template
                    oracle.joined(host.name, self.template, self.keys.get(f"/hosts/{host.name}/app/a"))
            self.changed()
            self.run(0 if hosts else self.random.choice((0, 0, 1)))

    def edit_urgent(self):
        """An edit of the resource file that changes no file."""
        urgent = (*URGENT, f"/app/{self.unique('later')}")
        for host in self.living:
            host.configure(urgent)
            self.run(self.random.choice((0, 1)))

    def promote(self, to_all=False):
        for name in self.operator.promote(to_all=to_all):
            if name in self.oracles:
                self.oracles[name].promoted(self.now, to_all=to_all)

    def promote_all(self):
        self.promote(to_all=True)

    def undo(self, keys=None):
        is_undone = self.operator.undo(keys=self.random.random() < 0.5 if keys is None else keys)
        for oracle in self.oracles.values() if is_undone else ():
            oracle.undone()
        self.changed()

    def halt(self):
        self.operator.halt()
        self.run(self.random.choice((1, 8)))
        self.resume()

    def put_with_retry(self, key, kind, stopped):
        """As `put --retry`, in the part of the stopped key."""
        self.client.txn(success=[ops.put(key, self.unique(kind)), ops.put(RETRIES + stopped, "")])
        self.changed()

    def resume(self):
        self.operator.resume()

    def wait(self):
        """Exit status 0 is proof."""
        if self.operator.is_applied():
            sure = [host for host in self.living if self.now - host.away_until > 3]
            assert not self.lacking(self.keys, sure), "exit status 0, and a host lacks the keys"

    def compact(self):
        self.store.compacted = self.store.revision

    # --- what happens to hosts ----------------------------------------------------------------------------

    def join(self, has_layer=None):
        name = f"h{len(self.hosts)}"
        if self.random.random() < 0.5 if has_layer is None else has_layer:
            self.put(f"/hosts/{name}/app/a", "own")
        template = "template 0" if self.template.startswith("bad") else self.template
        for oracle in self.oracles.values():
            oracle.joined(name, template, self.keys.get(f"/hosts/{name}/app/a"))
        self.hosts.append(self.host_type(self, name, template, URGENT))

    def clone(self):
        """A copy of a host runs for a while. It is reported."""
        original = self.random.choice(self.living)
        copy = original.cloned()
        self.hosts.append(copy)
        self.run(3 * TTL_S)
        assert original.name in self.operator.duplicates(), "two agents with one id are not reported"
        self.hosts.remove(copy)
        original.start()
        self.died_at = self.now

    def kill(self):
        if len(self.living) > 2:
            self.random.choice(self.living).is_alive = False
            self.died_at = self.now
            self.converge()

    def restart(self):
        """Also of a dead host, which returns."""
        self.random.choice(self.hosts).start()

    def lose_file(self):
        host = self.random.choice(self.living)
        host.disks["app"].files = None
        host.start()

    def disturb(self):
        host, until = self.random.choice(self.living), self.now + self.random.choice((1, 5, 15))
        setattr(host, self.random.choice(("paused_until", "cut_until")), until)
        host.away_until = max(host.away_until, until + TTL_S)
        self.converge()

    def lose_answer(self):
        self.random.choice(self.living).client.loses_answer = True

    def jump_clock(self):
        self.random.choice(self.living).clock_offset_s = self.random.choice((-86400, 86400))

    def old_agent(self):
        """An agent that is no member holds a slot, as an old agent may when its group is upgraded."""
        if self.old_slot is None or self.old_slot.lease_id not in self.store.leases:
            key, lease = PATHS.slot(self.random.randrange(self.policy.max_concurrent)), self.client.lease(3)
            if self.client.txn([compare.missing(key)], [ops.put(key, "{}", lease=lease.lease_id)]).succeeded:
                self.old_slot = lease

    def restore(self, backup, *accepted_after_s):
        """The hosts keep the lost keys until an operator accepts the store on each of them."""
        self.store.restore(backup, TTL_S)
        self.forget_stops()
        self.skip_canary()
        for oracle in self.oracles.values():
            oracle.promoted(self.now, to_all=True)  # what it knows of is lost
        for host, after_s in zip(self.hosts, accepted_after_s, strict=True):
            host.lose_store(after_s)

    def happen(self, events, count):
        for event in self.random.choices(list(events), list(events.values()), k=count):
            event(self)
            self.run(self.random.choice((0, 0.5, 2, 6, 12)))


HARMLESS = {
    World.restart: 3, World.same_value: 2, World.unread_key: 2, World.join: 1, World.lose_file: 1,
    World.compact: 1, World.change_urgent: 2, World.lose_answer: 1, World.edit_urgent: 1, World.wait: 2,
    World.jump_clock: 1,
}  # fmt: skip
ANY = {
    **HARMLESS, World.change: 6, World.other_author: 2, World.change_layer: 1, World.switch_site: 2,
    World.deploy: 2, World.kill: 1, World.clone: 0.3, World.disturb: 2, World.old_agent: 1, World.promote: 3,
    World.promote_all: 0.3, World.undo: 1.5, World.halt: 1, World.resume: 1,
}  # fmt: skip


def anything(world):
    world.happen(ANY, 14)
    world.settle()
    world.wait()
    world.check_calm()


def a_change_and_its_undo(world):
    """Nothing that leaves the files alone releases a change, or keeps it from being undone."""
    before = {name: world.files(name) for name in world.resources}
    world.random.choice((world.change, world.switch_site, world.deploy))()
    world.settle(6)
    if world.random.random() < 0.5 and not has({"a": world.keys["/app/a"]}, ("bad", "invalid")):
        world.roll_out() if not world.template.startswith("bad") else None
    world.happen(HARMLESS, 4)
    world.settle()
    world.check_calm()
    if not world.operator.has_held_last_change():
        world.undo()
    world.happen(HARMLESS, 1)
    world.settle()
    for name, earlier in before.items():
        for host, files in world.files(name).items():
            wanted = earlier.get(host, files)
            is_back = files and (staged(files), files["template"]) == (staged(wanted), wanted["template"])
            assert is_back, f"{host} is not back after the undo: {files}, {world.operator}"


def a_restored_store(world):
    backup = world.store.backup()
    world.change()
    world.roll_out()
    world.restore(backup, *(world.random.uniform(0, 30) for _ in world.hosts))
    world.run(30)


def all_agents_stop(world):
    for host in world.hosts:
        host.is_alive = False
    world.run(TTL_S + 1)
    world.put("/app/a", "good")
    assert not world.operator.is_applied(), "exit status 0 without a living host"
    for host in world.hosts:
        host.start()


def simulate(seed):
    world = World(seed, place=PLACES[seed % 3])
    world.roll_out()
    stories = (anything, a_change_and_its_undo, a_restored_store, all_agents_stop)
    for story in world.random.choices(stories, (12, 7, 1, 1), k=2):
        story(world)
        if not world.hosts[0].is_alive:
            world.hosts[0].start()
        world.roll_out()


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    gc.freeze()
    gc.set_threshold(20_000)
    for each in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        try:
            simulate(each)
        except Exception as failure:
            print(f"seed {each}: {failure!r}", flush=True)
        if each % 100 == 99:
            print(f"up to seed {each}", flush=True)
