"""A resource has the parts a, b and c, and several people change them during everyday trouble.

A value that begins with "typo" fails its probe. The oracle knows the hosts' files, the keys, and what the
commands print. It follows their advice.
"""

import shlex
from dataclasses import replace

from etcd_agent.errors import CheckError, ProbeError
from etcd_agent.model.settings import Rollout
from etcd_client import ops
from etcd_client.internal_keys import RETRIES
from etcd_fleet.operator import held
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.status import view_of
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.views.rollouts import group_lines
from tests.properties.fleet_host import TTL_S
from tests.properties.fleet_programs import Programs
from tests.properties.fleet_world import ANY, World

PARTS = "abc"
BAKE_S = 10.0
AT_ONCE_S = 9
"""Less than a bake time. A host takes a step each half second, and misses a fifth of them."""
ACCIDENTS = {
    World.restart: 3,
    World.compact: 1,
    World.lose_answer: 1,
    World.change_urgent: 1,
    World.lose_file: 1,
}


class Parts(Programs):
    def __init__(
        self,
        seed,
        has_parts=True,
        has_any_policy=False,
        resources=("app",),
        hosts=0,
        names_checks=None,
        **settings,
    ):
        """The seed chooses what is not given. `settings` are those of the policy."""
        self.has_parts, self.names_checks = has_parts, seed % 2 if names_checks is None else names_checks
        self.dead, self.started, self.cut_off = set(), set(), set()
        self.loads, self.latest, self.together = {}, {}, []
        policy = Rollout(
            "web",
            canaries=1,
            bake_s=BAKE_S,
            on_failure="halt" if seed % 4 > 2 else "undo",
            max_failures=min(1, seed % 5),
            lease_ttl_s=TTL_S,
        )
        super().__init__(seed, None if has_any_policy else replace(policy, **settings), resources, hosts)
        self.stops["app"].started = self.started
        self.write(b="good", c="good")
        self.roll_out()

    def parts_in(self, layers):
        names = (*PARTS, "weight") if self.has_parts else ()
        return tuple(PartPattern(f"{layer}/app/{name}", name) for layer in layers for name in names)

    def probe(self, host, files):
        if "b" not in files:  # The second resource has no probe, and takes any value for an address.
            return CheckError("invalid") if str(files["a"]).startswith("typo") else None
        new = [name for name in PARTS if files[name] != (host.disks["app"].files or {}).get(name)]
        refused = [
            name
            for name in new
            if (str(files[name]).startswith("typo") and files[name] not in self.started)
            or host in self.cut_off
        ]
        failures = tuple((name, "", "refused") for name in refused)
        return ProbeError(f"{refused} is refused", tuple(refused), 15.0, failures) if refused else None

    def failing(self, files):
        return {name for name in PARTS if files and files.get(name) in self.dead}

    def failing_checks(self, files):
        return tuple(name for name in PARTS if self.names_checks and str(files.get(name)).startswith("bad"))

    def loaded(self, host, resource, files):
        if self.dead:  # A repair has no canary.
            self.skip_canary()
            self.oracles[resource].promoted(self.now, to_all=True)
        super().loaded(host, resource, files)

    def began(self, host):
        if not self.dead:
            super().began(host)

    def ran(self, host, resource, files):
        super().ran(host, resource, files)
        if resource != "app":
            return
        values = {files[name] for name in PARTS}
        for value in values - self.latest.get(host, set()):
            self.loads.setdefault(value, []).append(host.name)
        self.latest[host] = values
        for written in self.together:
            assert written <= values or written.isdisjoint(values), f"a transaction is torn on {host.name}"

    def write(self, *, retries=(), **kinds):
        """One transaction, which also retries the stopped writes of some keys. Returns its values."""
        values = {name: kind and self.unique(kind) for name, kind in kinds.items()}
        self.client.txn(
            success=[*self.operations(values), *(ops.put(f"{RETRIES}/app/{name}", "") for name in retries)]
        )
        self.changed()
        return values

    def operations(self, values):
        return [
            ops.put(f"/app/{name}", value) if value else ops.delete(f"/app/{name}")
            for name, value in values.items()
        ]

    def has_everywhere(self, values):
        return all(set(self.values(name)) == {value} for name, value in values.items())

    def expect(self, values, complaint):
        limit_s = 60 + 2 * BAKE_S * len(self.hosts)
        assert self.time_until(lambda: self.has_everywhere(values), limit_s) <= limit_s, (
            f"{complaint}: {self.status()}"
        )

    def check_all_have_files(self):
        assert all(self.files("app").values()), f"a host has no files: {self.status()}"

    def status(self):
        group, stored = self.operator.look()
        return "\n".join(map(str, group_lines(view_of(group, [], 0, stored))))

    def is_applied(self, name):
        """As `put --wait` of that key."""
        stored = self.client.get(key := f"/app/{name}")
        return not any(find_doubts(*self.operator.look(), {}, {key: stored.mod_revision if stored else 0}))

    def make_mistake(self, name, kind=None):
        kind = kind or self.random.choice(("typo", "invalid", "bad", "unwanted", "deleted"))
        value = self.write(**{name: None if kind == "deleted" else kind})[name]
        if kind in ("unwanted", "deleted"):
            self.time_until(lambda: value in self.values(name), 60)
            self.run(self.random.choice((1, 15, 100)))
            assert self.operator.undo(keys=False)
        self.settle(8)
        return value

    def advice(self):
        return [line.split(None, 1)[1] for line in self.status().splitlines() if line.startswith("next ")]

    def follow(self, advice):
        for words in map(shlex.split, advice.split(" && ")):
            group = self.operator.look()[0]
            if words[1:3] == ["revert", "--to"]:
                puts = (each.kv for each in self.store.history if each.kv.mod_revision <= int(words[3]))
                values = {words[-1]: {kv.key.decode(): kv.value for kv in puts}.get(words[-1])}
            elif words[1] == "revert":
                keys = [event.kv.key for event in self.store.log[int(words[3])].events]
                earlier = {
                    each.kv.key: each.kv.value
                    for each in self.store.history
                    if each.kv.mod_revision < int(words[3])
                }
                values = {key: earlier.get(key) for key in keys}
            elif held.held_by(group, "app", number := int(words[7])):
                values = {
                    each.key: each.value
                    for each in held.plan_held_restore(self.client, group, "app", number).changes
                }
            else:
                assert words[2] == "undo"
                assert self.operator.undo(keys="--keys" in words, resource="app")
                continue
            self.client.txn(
                success=[ops.put(key, value) if value else ops.delete(key) for key, value in values.items()]
            )
        self.settle(8)


def only_the_wrong_parts_wait(seed):
    world = Parts(seed)
    first, second, third = world.random.sample(PARTS, 3)
    wrong = [first, second][: world.random.choice((1, 2))]
    wanted = {name: world.keys[f"/app/{name}"] for name in PARTS}
    mistakes = [world.make_mistake(name) for name in wrong]
    loads = [len(world.loads.get(value, ())) for value in mistakes]
    for _ in range(2):
        wanted |= world.write(**{third: "good"})
        world.expect(wanted, "a good change waits behind a mistake")
        world.happen(ACCIDENTS, 2)
        if len(world.hosts) < 5:
            world.join(has_layer=False)
        world.settle(12)
    assert world.has_everywhere(wanted)
    assert [len(world.loads.get(value, ())) for value in mistakes] == loads, "a stopped value has returned"
    assert world.is_applied(third), f"--wait tells of another's change: {world.status()}"
    assert not world.operator.is_applied(), "exit status 0 with a held part"
    for name in wrong:
        assert not world.is_applied(name), "exit status 0 for a held key"
        assert f"{name} is held (/app/{name})" in world.status()
    for name, value in zip(wrong, mistakes, strict=True):
        if str(value).startswith("typo") and world.random.random() < 0.7:
            world.started.add(value)
            wanted[name] = value
        elif world.random.random() < 0.4:
            wanted |= world.write(**{name: "good"})
        else:
            world.follow(world.advice()[0])
        world.expect(wanted, "a hold does not end")
        world.settle(8)
    assert world.succeeds_in_waiting(30), f"the advice does not end it: {world.status()}"
    assert not world.lacking(world.keys, world.living)


def a_mistake_takes_no_change_along(seed):
    """The two writes come within seconds, in either order."""
    world = Parts(2 * seed + 1)
    wanted, writes = (
        {"a": world.keys["/app/a"]},
        [{"a": world.random.choice(("typo", "invalid", "bad"))}, {"b": "good"}],
    )
    for kinds in world.random.sample(writes, 2):
        wanted = world.write(**kinds) | wanted
        world.run(world.random.choice((0, 1, 5, 14)))
    world.expect(wanted, "a good change waits behind a mistake")
    world.settle(8)
    assert len(world.loads.get(world.keys["/app/a"], ())) <= 1, "a mistake does harm twice"
    assert world.is_applied("b")


def slow_hosts_forget_no_blame(seed):
    world = Parts(seed)
    world.make_mistake("a", world.random.choice(("typo", "invalid", "bad")))
    advice, world.rendering_steps = world.advice(), 6
    world.expect(world.write(b="good"), "a good change waits behind a mistake")
    assert world.advice() == advice, "the printed advice is outdated"
    assert len(world.loads.get(world.keys["/app/a"], ())) <= 1, "a stopped value has returned"


def a_transaction_stays_whole(seed):
    world = Parts(seed)
    old = {name: world.keys[f"/app/{name}"] for name in "ab"}
    values = world.write(a=world.random.choice(("typo", "invalid", "bad")), b="good")
    world.together.append(set(values.values()))
    world.settle(8)
    world.expect(old | world.write(c="good"), "a good change waits behind a mistake")
    world.together.clear()
    is_b_suspected = values["a"].startswith("bad") and not world.names_checks
    correction = world.write(a="good", retries="b" * is_b_suspected)
    world.expect(values | correction, "a corrected transaction does not arrive")


def a_script_goes_on_beside_a_mistake(seed):
    world = Parts(2 * seed + 1)
    world.keep_writing("/app/weight", world.random.choice((2, 7)))
    world.run(world.random.uniform(25, 60))
    old, value = world.keys["/app/a"], world.write(a=world.random.choice(("typo", "bad")))["a"]
    world.run(120)
    world.client.put("/app/a", value)  # as a pipeline that writes all keys
    before = world.values("weight")
    world.time_until(lambda: set(before).isdisjoint(world.values("weight")), 3 * BAKE_S * len(world.hosts))
    assert set(before).isdisjoint(world.values("weight")), (
        f"a script waits behind a mistake: {world.status()}"
    )
    assert len(world.loads.get(value, ())) <= 1, "a stopped value has returned"
    assert world.has_everywhere({"a": old})


def a_person_releases_one_held_part(seed):
    world = Parts(seed)
    kind, old = world.random.choice(("typo", "bad")), world.keys["/app/b"]
    value = world.make_mistake("a", kind)
    number = world.operator.rollout().number
    world.make_mistake("b", "typo")
    world.mended.add(value)
    world.stops["app"].started = {value}
    world.operator.retry_held(number, is_forced=kind == "typo")
    world.expect({"a": value, "b": old}, "a released part does not arrive")


def the_advice_spares_other_changes(seed):
    """Nothing is known about the parts of a user's own template."""
    world = Parts(seed, has_parts=False)
    wanted, kind = {"a": world.keys["/app/a"]}, world.random.choice(("typo", "invalid", "bad"))
    if world.random.random() < 0.5:
        world.make_mistake("a", kind)
        wanted |= world.write(b="good")
        world.settle(8)
    else:
        wanted |= world.write(b="good")
        world.time_until(lambda: world.values("b").count(wanted["b"]) == 2, 60)
        world.make_mistake("a", kind)
    world.follow(*world.advice())
    world.expect(wanted, "the advice takes back another change")
    assert world.succeeds_in_waiting(30), f"the advice does not end it: {world.status()}"


def a_late_crash_is_laid_to_its_own_change(seed):
    """Somebody may make a good change before the first crash."""
    world = Parts(4 * seed, has_parts=seed % 2)
    world.crash_after_s = BAKE_S * (len(world.hosts) + world.random.choice((4, 6)))
    wanted = {"a": world.keys["/app/a"]}
    world.run(100)
    world.expect(world.write(a="late"), "the change does not arrive")
    world.run(1.5 * BAKE_S)
    if seed % 3:
        wanted |= world.write(b="good")
    for _ in range(int(world.crash_after_s) + 30):
        world.run(2)
        is_hidden = "b" in wanted and "/app/a" not in world.status()
        assert not (is_hidden and "--keys" in "".join(world.advice())), "the advice blames the good change"
    assert world.has_everywhere({"a": wanted["a"]}), f"the crashing value stays: {world.status()}"
    assert "/app/a" in world.status() and world.advice(), f"the cause is not named: {world.status()}"
    assert "cannot go back" not in world.status()
    world.follow(world.advice()[0])
    world.expect(wanted, "the good change is lost")
    assert world.succeeds_in_waiting(30), f"the advice does not end it: {world.status()}"


def a_late_crash_spares_an_earlier_change_of_its_rollout(seed):
    world = Parts(4 * seed, has_parts=False)
    world.crash_after_s = BAKE_S * (len(world.hosts) + 4)
    wanted = {"a": world.keys["/app/a"]} | world.write(b="good")
    world.time_until(lambda: wanted["b"] in world.values("b"), 30)
    world.write(a="late")
    world.run(2 * world.crash_after_s + 200)
    world.follow(*world.advice())
    world.expect(wanted, "the advice takes back another change")


def a_repair_does_not_queue(seed):
    world = Parts(seed)
    if world.random.random() < 0.5:
        world.make_mistake("b")
    world.dead.add(world.keys["/app/a"])
    if world.random.random() < 0.5:
        world.make_mistake("a", "typo")
        assert "old value fails too" in world.advice()[-1], "the advice leads back to a dead server"
    repair = world.write(a="good")
    assert world.time_until(lambda: repair["a"] in world.values("a"), 30) <= 30, (
        f"a repair waits: {world.status()}"
    )
    assert world.time_until(lambda: world.has_everywhere(repair), AT_ONCE_S) <= AT_ONCE_S, "a repair queues"
    world.settle(8)
    world.dead.add(repair["a"])
    value = world.write(c="good")["c"]
    world.time_until(lambda: value in world.values("c"), 30)
    world.run(AT_ONCE_S)
    assert world.values("c").count(value) == 1, "a change of a part that works has skipped its stages"
    world.operator.halt()
    value = world.write(a="good")["a"]
    world.run(40)
    assert value not in world.loads, "a repair passes a person's halt"


def the_old_server_dies_during_a_hold(seed):
    world = Parts(seed)
    old = world.keys["/app/a"]
    world.make_mistake("a")
    if world.random.random() < 0.5:
        world.expect(world.write(b="good"), "a good change waits behind a mistake")
        world.settle(8)
    advice = world.advice()
    world.dead.add(old)
    world.run(60)
    assert "old value fails too" in world.advice()[-1], f"the advice leads to a dead server: {world.status()}"
    world.dead.clear()
    world.run(60)
    assert world.advice() == advice, "the advice misses that the old server is back"


def the_next_host_tries(seed):
    world = Parts(seed)
    lucky = world.random.choice(world.hosts)
    world.cut_off = set(world.hosts) - {lucky}
    world.dead.add(world.keys["/app/a"])
    value = world.write(a="good")["a"]
    world.run(60)
    assert world.loads.get(value) == [lucky.name], (
        f"a host that is cut off keeps another down: {world.status()}"
    )
    assert not world.operator.is_applied()


def an_operator_sends_a_change_to_all(seed):
    world = Parts(seed)
    world.dead.add("what no check sees")
    values = world.write(a="good")
    world.time_until(lambda: values["a"] in world.loads, 30)
    world.operator.promote(to_all=True, is_now=True)
    assert world.time_until(lambda: world.has_everywhere(values), AT_ONCE_S) <= AT_ONCE_S, "a repair queues"
    world.settle(8)
    assert "at once  by ann" in world.status()


def anything_happens(seed):
    """Whatever is held, the status is true, and corrected keys arrive."""
    world = Parts(seed, has_any_policy=True)
    mistakes = {
        lambda world: world.write(c=world.random.choice(("typo", "bad", "good", None))): 6,
        World.other_author: 6,
    }
    world.happen({**ANY, **mistakes}, 18)
    world.settle(12)
    world.wait()
    assert not any(str(value).startswith("typo") for value in world.loads), "a typo has reached a host"
    if not world.hosts[0].is_alive:
        world.hosts[0].start()
    world.write(a="good", b="good", c="good")
    world.switch_site()
    world.roll_out()


STORIES = (
    only_the_wrong_parts_wait,
    a_mistake_takes_no_change_along,
    slow_hosts_forget_no_blame,
    a_transaction_stays_whole,
    a_script_goes_on_beside_a_mistake,
    a_person_releases_one_held_part,
    the_advice_spares_other_changes,
    a_late_crash_is_laid_to_its_own_change,
    a_late_crash_spares_an_earlier_change_of_its_rollout,
    a_repair_does_not_queue,
    the_old_server_dies_during_a_hold,
    the_next_host_tries,
    an_operator_sends_a_change_to_all,
    anything_happens,
)
