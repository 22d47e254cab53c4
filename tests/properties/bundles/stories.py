"""Random histories of a group, or of one host, for the rules of this folder.

`python -m tests.properties.bundles.stories FIRST LAST` runs seeds.
"""

from __future__ import annotations

import random
import sys

from tests.properties.bundles.oracle import BAKE, LEADER, LEASED, LISTED, URGENT, WRONG, kind_of
from tests.properties.bundles.status import Advice
from tests.properties.bundles.world import PROBATION, World

SHARED = ("web/a", "web/b", "api/a", "api/b")
OVERRIDDEN, DELETED, SCRIPTED = "web/b", "api/b", "script/weight"
COMMON = (*SHARED, SCRIPTED, *URGENT)
READS = {"h1": COMMON, "h2": COMMON, "h3": (*COMMON, "h3/own"), "h4": (*SHARED[:2], LEADER, "h4/own")}
WRITTEN = (*SHARED, "h3/own", "h4/own", "unused/x")
DELAYS = {"crash": (1, 1), "late": (BAKE + 1, PROBATION - 2), "leaky": (BAKE + 1, PROBATION + 4)}


class Story:
    def __init__(self, seed):
        self.random = random.Random(seed)
        reads = {"h3": READS["h3"]} if seed % 8 == 7 else READS
        self.world = World(reads, (*WRITTEN, SCRIPTED), self.random.choice((1, 1, 2)))
        self.waits, self.joined, self.needs_history_of = [], len(READS), 0
        self.template = None

    def text(self, kind=None):
        kind = kind or self.random.choices(("good", *WRONG), (12, 2, 2, 1, 2))[0]
        return self.world.unique(kind, self.random.randint(*DELAYS[kind]) if kind in DELAYS else None)

    # --- people and programs ------------------------------------------------------------------------------

    def write(self):
        keys = self.random.sample(WRITTEN, self.random.choice((1, 1, 1, 2)))
        is_deleted = self.random.random() < 0.3
        self.world.put({key: None if key == DELETED and is_deleted else self.text() for key in keys})

    def run_script(self):
        self.world.put({SCRIPTED: self.text("good")})

    def put_again(self):
        key, value = self.random.choice(sorted(self.world.store.present().items()))
        self.world.put({key: self.world.stored(key)}, value.is_leased)

    def fail_over(self):
        self.world.put({LEADER: self.text("good") if self.random.random() < 0.8 else None}, True)

    def write_urgent_key(self):
        key = self.random.choice((*LISTED, LEASED))
        text = self.world.unique("crash", 0) if self.random.random() < 0.25 else self.text("good")
        self.world.put({key: text}, key == LEASED)

    def delete_urgent_key(self):
        self.world.put({self.random.choice(LISTED): None})
        self.needs_history_of = self.world.store.revision

    def write_both_kinds(self):
        old, new = self.random.sample(LISTED, 2)
        self.world.put({old: None, new: self.text("good"), self.random.choice(SHARED): self.text()})
        self.needs_history_of = self.world.store.revision

    def override(self):
        if self.world.stored(OVERRIDDEN):
            self.world.put({OVERRIDDEN: self.text()}, True)
            self.needs_history_of = self.world.store.revision

    def expire(self):
        present = self.world.store.present()
        self.world.put(
            {key: None for key in (OVERRIDDEN, LEASED) if key in present and present[key].is_leased}
        )

    def deploy(self):
        """Deploy a new template to one host, or the newest template to a further host."""
        if not self.template or self.random.random() < 0.2:
            self.template = self.text(self.random.choice(("good", "good", "crash", "late")))
        lacking = [each for each in self.world.living if not each.templates[-1].endswith(f"/{self.template}")]
        if lacking:
            self.world.deploy(self.random.choice(lacking), self.template)

    def undo(self):
        rollout = self.world.rollout
        numbers = {write.rollout for write in rollout.log} - {0}
        self.world.undo(self.random.choice(sorted({*numbers, (rollout.candidate or rollout.stable).number})))

    def retry(self):
        if advice := self.world.advice():
            key = self.random.choice(sorted(advice))
            if self.random.random() < 0.5:
                self.world.mend(self.world.stored(key))
            if key in SHARED and self.random.random() < 0.5:
                neighbour = next(each for each in SHARED if each != key and each[:3] == key[:3])
                self.world.put_with_retry({neighbour: self.text("good")})
            else:
                self.world.retry(key)

    def halt_or_resume(self):
        self.world.set_halt(self.random.random() < 0.3)

    def wait(self):
        self.waits = [*self.waits[-2:], self.world.store.revision]

    def compact(self):
        """Compact all, unless only the history shows whether a write that nobody has seen is urgent."""
        if self.needs_history_of <= self.world.rollout.revision:
            self.world.store.compact()

    # --- accidents ----------------------------------------------------------------------------------------

    def kill_server(self):
        self.world.dead.add(self.world.last_good().get(self.random.choice(SHARED), ""))

    def start_server(self):
        typos = [text for key in WRITTEN if kind_of(text := self.world.stored(key)) == "typo"]
        if typos:
            self.world.mend(self.random.choice(typos))

    def kill_during_pass(self):
        self.world.host_pass(self.random.choice(self.world.living), is_killed=True)

    def lose_host(self):
        if len(self.world.living) > 1:
            self.world.lose(self.random.choice(self.world.living))

    def restart(self):
        self.random.choice(list(self.world.agents.values())).restart()

    def replace_host(self):
        """Add a host, and forget one that is gone and has no keys of its own."""
        world = self.world
        for agent in [
            agent for agent in world.agents.values() if not agent.is_alive and agent.keys == COMMON
        ][:1]:
            world.forget(agent)
        if 1 < len(world.agents) < 6:
            self.joined += 1
            world.join(f"h{self.joined}", COMMON)

    def tick(self):
        self.world.now += 1

    def host_pass(self):
        self.world.host_pass(self.random.choice(self.world.living))

    def coordinate(self):
        self.world.coordinate()

    # --- the story ----------------------------------------------------------------------------------------

    def happen(self, count):
        """Run random events. Each story lacks some kinds of them, so that the others meet more often."""
        events = {event: weight for event, weight in EVENTS.items() if self.random.random() < 0.7}
        pace = self.random.choice((1, 3))
        events |= {
            Story.write: 3,
            Story.tick: 6 * pace,
            Story.coordinate: 8 * pace,
            Story.host_pass: 24 * pace,
        }
        for event in self.random.choices(list(events), list(events.values()), k=count):
            event(self)
            self.waits = [revision for revision in self.waits if not self.world.has_arrived(revision)]

    def rounds_until(self, condition, limit, complaint):
        for _ in range(limit):
            self.world.round()
            if condition():
                return
        raise AssertionError(complaint)

    def rest(self):
        """Run rounds until no file and no record has changed for longer than any value needs to fail."""
        world, quiet = self.world, 0
        for _ in range(400):
            before = world.rollout, dict(world.oracle.files)
            world.round()
            quiet = quiet + 1 if before == (world.rollout, world.oracle.files) else 0
            if quiet > PROBATION + 4:
                return
        raise AssertionError("the group does not come to rest")

    def check_at_rest(self):
        world = self.world
        self.rest()
        world.oracle.check_at_rest(list(world.agents), set(world.advice()), world.rolled_back_hosts())

    def recover(self):
        """Start all agents, resume, and remove the causes of the failures that no rollback can end."""
        world = self.world
        world.set_halt(False)
        world.dead.clear()
        for text in [text for text in world.delays if kind_of(text) == "leaky"]:
            world.mend(text)
        for agent in world.agents.values():
            agent.restart()
        self.check_at_rest()

    def follow_advice(self):
        """Follow the advice once for each stopped key, and then correct what is left."""
        world = self.world
        for key in sorted(world.advice()):
            advice = world.advice().get(key)
            if advice is Advice.RETRY_ALONE:
                world.retry(key)
            elif advice is Advice.DROP and key in (*WRITTEN, SCRIPTED) and key != OVERRIDDEN:
                world.drop(key)
            self.check_at_rest()
        world.put({key: self.text("good") for key in (*WRITTEN, SCRIPTED)})
        world.put({key: self.text("good") for key in LISTED})
        world.put({LEASED: None})
        template = self.text("good")
        for agent in world.living:
            world.deploy(agent, template)
        self.check_at_rest()
        assert world.has_arrived(world.store.revision), "corrected keys do not end in exit status 0"

    def write_beside_a_script(self):
        world, text = self.world, self.text("good")
        for _ in range(5):
            self.run_script()
            world.round()
        world.put({"api/a": text})

        def has_arrived():
            self.run_script()
            return world.last_good()["api/a"] == text

        self.rounds_until(has_arrived, 3 * (BAKE + 2) * len(world.agents), "a script starves a write")

    def repair(self):
        """A repair reaches all failing hosts without a bake time, and takes no other write along."""
        world, other, repair = self.world, self.text("good"), self.text("good")
        self.rest()
        world.put({"api/a": other})
        world.dead.add(world.stored("web/a"))
        world.round()
        world.put({"web/a": repair})
        files = world.oracle.files
        self.rounds_until(
            lambda: all(each["web/a"] == repair for each in files.values()), 3, "a repair queues"
        )
        having = [host for host in files if files[host].get("api/a") == other]
        assert not having, "a repair takes another write along"
        self.check_at_rest()

    def fail_at_once(self):
        """`--wait` learns of a rollback in the same time, with a group and without."""
        self.world.put({"web/a": self.text("crash")})
        self.rounds_until(lambda: "web/a" in self.world.advice(), 3, "--wait learns of a rollback late")

    def fail_after_the_bake_time(self):
        """The canary becomes unhealthy while the second host bakes, or during a halt."""
        world = self.world
        world.put({"web/a": world.unique("leaky", BAKE + 1)})
        for is_halted in (False, False, self.random.random() < 0.5, False, False):
            world.set_halt(is_halted)
            for _ in range(BAKE):
                world.round()
        world.put({"web/a": self.text("good")})

    def undo_an_earlier_rollout(self):
        world, numbers = self.world, []
        for key in ("web/a", "api/a"):
            world.put({key: self.text("good")})
            self.rest()
            numbers.append(world.rollout.stable.number)
        assert world.undo(numbers[0]), "a later rollout keeps an undo from another key"

    def restart_at_rest(self):
        world = self.world
        self.check_at_rest()
        before = world.rollout.stable, dict(world.oracle.files)
        for agent in world.agents.values():
            world.lose(agent)
            world.round()
            agent.restart()
            world.round()
        assert before == (world.rollout.stable, world.oracle.files), "a restart changes what hosts run"


EVENTS = {
    Story.run_script: 2, Story.put_again: 1, Story.fail_over: 1, Story.write_urgent_key: 1,
    Story.write_both_kinds: 0.5, Story.override: 0.5, Story.expire: 0.5, Story.deploy: 1, Story.undo: 0.7,
    Story.retry: 1, Story.halt_or_resume: 0.7, Story.wait: 2, Story.compact: 1.5, Story.kill_server: 0.3,
    Story.start_server: 0.3, Story.kill_during_pass: 2, Story.lose_host: 0.5, Story.restart: 2,
    Story.replace_host: 0.3, Story.delete_urgent_key: 0.3,
}  # fmt: skip
ENDINGS = (
    Story.fail_after_the_bake_time, Story.undo_an_earlier_rollout, Story.repair, Story.write_beside_a_script,
    Story.fail_at_once,
)  # fmt: skip


def simulate(seed):
    story = Story(seed)
    story.happen(500)
    story.recover()
    story.follow_advice()
    ENDINGS[seed % len(ENDINGS)](story)
    story.restart_at_rest()


if __name__ == "__main__":
    failed = 0
    for each in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        try:
            simulate(each)
        except AssertionError as failure:
            failed += 1
            print(f"seed {each}: {failure}", flush=True)
    sys.exit(failed > 0)
