"""A store, services and agents in virtual time, which follow the rules of this folder.

The first word of a value says what it does to a service. A probe refuses "typo". The service crashes with
"crash" during the bake time, and with "late" after it. With "leaky" a part fails its health check after it.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

from tests.properties.bundles import decide, status
from tests.properties.bundles import host as host_rules
from tests.properties.bundles.oracle import BAKE, LEADER, LISTED, Oracle, kind_of
from tests.properties.bundles.records import (
    ABSENT,
    TEMPLATES,
    Assignment,
    Bundle,
    Failure,
    Report,
    Rollout,
    Value,
    Write,
    part_of,
    parts_of,
)

PROBATION = 10
FIRST_TEMPLATE = f"{TEMPLATES}/good 0"


class History:
    """The store. A value that is compacted can be read only from a copy."""

    def __init__(self):
        self.writes, self.values, self.markers = [], {}, {}
        self.texts, self.replaced_at, self.created_at = {}, {}, {}
        self.compacted, self.listing, self.copies = 0, None, set()

    @property
    def revision(self):
        return len(self.writes)

    def put(self, texts, is_leased=False, retried=None):
        revision = self.revision + 1
        values = {key: Value(revision, is_leased) if text else ABSENT for key, text in texts.items()}
        before = {key: self.values.get(key, ABSENT) for key in texts}
        for key, value in values.items():
            self.texts[key, value], self.replaced_at[key, before[key]] = texts[key], revision
            if before[key] == ABSENT:
                self.created_at[key] = revision
        self.values = {key: value for key, value in (self.values | values).items() if value != ABSENT}
        self.markers |= retried or {}
        self.writes.append(Write(revision, values, before, retried or {}))

    def present(self):
        return self.values

    def listing_after(self, revision):
        return self.listing if revision < self.compacted else None

    def writes_since(self, revision):
        return self.writes[revision:]

    def compact(self):
        self.compacted, self.listing = (
            self.revision,
            Write(self.revision, self.values, {}, dict(self.markers)),
        )

    def text(self, key, value, cached=()):
        is_kept = self.replaced_at.get((key, value), self.revision + 1) > self.compacted
        is_readable = value == ABSENT or is_kept or (key, value) in self.copies or (key, value) in cached
        assert is_readable, f"a value of {key} is lost in a compaction"
        return self.texts.get((key, value))

    def created(self, key):
        return self.created_at[key]

    def is_listed(self, key):
        return key == LEADER or key in LISTED


class CachedStore:
    """The store as a host reads it, which also has the values that it has loaded before."""

    def __init__(self, store):
        self.store, self.cached = store, set()
        self.present, self.created, self.is_listed = store.present, store.created, store.is_listed
        self.listing_after, self.writes_since = store.listing_after, store.writes_since

    def text(self, key, value):
        return self.store.text(key, value, self.cached)


class Service:
    def __init__(self, world):
        self.world, self.files, self.loaded_at = world, {}, {}

    def load(self, files):
        new = (key for key in files if key not in self.files or files[key] != self.files[key])
        self.loaded_at |= dict.fromkeys(new, self.world.now)
        self.files = files

    def harmful(self, *kinds):
        """Return the keys whose values are of these kinds, and have begun to do their harm."""
        delays, now = self.world.delays, self.world.now
        return {
            key
            for key, text in self.files.items()
            if text in delays and kind_of(text) in kinds and now - self.loaded_at[key] >= delays[text]
        }

    def has_crashed(self):
        return bool(self.harmful("crash", "late"))

    def failing(self):
        dead = {key for key, text in self.files.items() if text in self.world.dead}
        return frozenset(parts_of(dead | self.harmful("crash", "late", "leaky")))


class Agent:
    """A host's agent. All its attributes but `baking_since` are on its disk."""

    def __init__(self, world, name, keys, template):
        self.world, self.name, self.keys, self.templates = world, name, keys, [template]
        self.store, self.service = CachedStore(world.store), Service(world)
        self.is_alive = True
        self.running, self.values, self.applied = None, {}, None
        self.baking_since, self.is_baked, self.revision = None, False, 0
        self.on_probation, self.proven, self.is_down = {}, set(), False
        self.refused, self.failures, self.failure_count = {}, (), 0
        self.outage = self.repaired = frozenset()

    def restart(self):
        self.is_alive, self.baking_since = True, None

    def run_pass(self):
        """Roll back after a crash, apply the urgent keys, apply the assignment, and return the report."""
        seen = self.world.rollout.seen_failures.get(self.name, 0)
        self.failures = tuple(each for each in self.failures if each.number > seen)
        self.refused = {
            key: value for key, value in self.refused.items() if self._is_still_refused(key, value)
        }
        if self.service.has_crashed() and not self.is_down:
            self._fail({key: self.values[key] for key in self.on_probation})
        elif self.running:
            self._note_health()
            if self.running != self.world.rollout.assignment_of(self.name):
                self._apply(self.running)
        rollout = self._rollout()
        self._apply(rollout.assignment_of(self.name))
        if self.running.bundle.number < rollout.stable.number:  # It has refused a candidate.
            self._apply(Assignment(rollout.stable))
        self.is_down = self.service.has_crashed()
        self.world.oracle.passed(self.name)
        return self._report()

    def _rollout(self):
        return host_rules.caught_up(self.world.rollout, self.store, self.name, self.failures)

    def _apply(self, assignment):
        rollout, store, bundle = self._rollout(), self.store, assignment.bundle
        if self.applied == (inputs := (assignment, rollout, self.templates[-1])):
            return
        values = {
            key: host_rules.value_to_run(rollout, store, bundle, key, self.values.get(key, ABSENT))
            for key in self.keys
        }
        files = {key: store.text(key, value) for key, value in values.items()}
        template = host_rules.template_to_run(rollout, assignment, self.templates)
        values[template], files[template] = bundle.values.get(template, ABSENT), template.partition("/")[2]
        new = {key for key in files if files[key] != self.service.files.get(key)}
        if refused := {key: values[key] for key in new if self.world.is_refused(files[key])}:
            self.refused |= refused
            return
        urgent = {key for key in new if host_rules.is_urgent(store, bundle, key, values[key])}
        store.cached |= {*values.items(), *bundle.values.items()}
        self._load(files)
        probation = self.on_probation | dict.fromkeys(new - urgent, self.world.now)
        self.on_probation = {
            key: since
            for key, since in probation.items()
            if key in files and (key, files[key]) not in self.proven
        }
        if self.service.harmful("crash") & (suspects := urgent - {LEADER}):
            self._fail({key: values[key] for key in suspects})
            self._apply(assignment)
            return
        if not rollout.stopped:
            self.revision = rollout.revision
        if assignment != self.running:
            self.baking_since, self.is_baked = self.world.now, False
        self.running, self.values, self.applied = assignment, values, inputs

    def _load(self, files):
        if files != self.service.files:
            self.world.oracle.loading(self.name, files, self.service.failing())
            self.service.load(files)

    def _fail(self, suspects):
        self.failure_count += 1
        self.failures += (Failure(self.failure_count, suspects),)
        self.world.oracle.rolled_back(self.name, suspects.keys())

    def _is_still_refused(self, key, value):
        is_pending = any(write.values.get(key) == value for write in self.world.rollout.pending)
        return is_pending and self.world.is_refused(self.store.text(key, value))

    def _note_health(self):
        failing = self.service.failing()
        if self.running.keys:
            self.repaired |= self.outage - failing
        else:
            self.outage, self.repaired = failing, frozenset()

    def _report(self):
        now = self.world.now
        self._note_health()
        if self.baking_since is None or self.is_down:
            self.baking_since = now
        self.is_baked |= now - self.baking_since >= BAKE
        for key in [key for key, since in self.on_probation.items() if now - since >= PROBATION]:
            self.proven.add((key, self.service.files[key]))
            del self.on_probation[key]
        return Report(
            running=self.running,
            reads=frozenset((*self.keys, self.templates[-1])),
            revision=self.revision,
            is_baked=self.is_baked,
            failing=self.service.failing(),
            outage=self.outage,
            repaired=self.repaired,
            refused=dict(self.refused),
            failures=self.failures,
            on_probation={key: self.values[key] for key in self.on_probation},
        )


class World:
    """A group, and the commands that people have. It tells the oracle what these people can see."""

    def __init__(self, reads, settings, max_concurrent=1):
        """`reads`: the keys that reach each host's files. `settings`: the keys that exist at first."""
        self.now, self.count, self.max_concurrent = 0, 0, max_concurrent
        self.store, self.oracle = History(), Oracle(lambda: self.now)
        self.delays, self.dead = {}, set()
        self.earlier_texts = defaultdict(list)
        self.put({key: self.unique("good") for key in settings} | {FIRST_TEMPLATE: "good 0"})
        first = self.store.present()
        self.rollout = Rollout(self.store.revision, first, Bundle(1, first))
        self.agents, self.reports = {}, {}
        self.oracle.begin(self.last_good())
        self.coordinate()
        for name, keys in reads.items():
            self.join(name, keys)
        self.now += PROBATION
        self.round()

    @property
    def living(self):
        return [agent for agent in self.agents.values() if agent.is_alive]

    def is_refused(self, text):
        return kind_of(text) == "typo" and text not in self.oracle.mended

    def stored(self, key):
        return self.store.text(key, self.store.present().get(key, ABSENT))

    def unique(self, kind, delay=None):
        """Return a new value, which does its harm after this delay."""
        self.count += 1
        text = f"{kind} {self.count}"
        if delay is not None:
            self.delays[text] = delay
        return text

    # --- the agents ---------------------------------------------------------------------------------------

    def join(self, name, keys):
        self.agents[name] = Agent(self, name, keys, FIRST_TEMPLATE)
        self.host_pass(self.agents[name])

    def host_pass(self, agent, is_killed=False):
        """Run a pass. An agent that is killed has changed its files, but has not written its report."""
        report = agent.run_pass()
        if is_killed:
            agent.restart()
            return
        self.reports[agent.name] = report
        if (
            template := agent.templates[-1]
        ) not in self.store.present():  # in one transaction with the report
            self.put({template: template.partition("/")[2]})
        self.store.copies |= {pair for each in report.failures for pair in each.suspects.items()}
        is_changing = agent.name in self.rollout.assigned or bool(report.failures or report.refused)
        self.oracle.reported(agent.name, agent.service.harmful("leaky"), agent.service.failing(), is_changing)

    def lose(self, agent):
        """The agent ends, and its lease with it. Its service goes on."""
        agent.is_alive = False
        self.reports[agent.name] = replace(self.reports[agent.name], is_alive=False)

    def forget(self, agent):
        del self.agents[agent.name], self.reports[agent.name]
        self.oracle.forgotten(agent.name)

    def _note_missed_writes(self):
        if self.rollout.revision < self.store.compacted:
            self.oracle.missed(range(self.rollout.revision + 1, self.store.compacted + 1))

    def coordinate(self):
        self._note_missed_writes()
        self._store_rollout(decide.decide(self.rollout, self.store, self.reports, self.max_concurrent))
        self.oracle.decided(self.rollout.stable.number, self.last_good(), self.rollout.is_halted)
        for key in sorted(decide.unused_templates(self.rollout, self.reports)):
            self.put({key: None})

    def _store_rollout(self, rollout):
        named = decide.named_values(rollout)
        for key, value in named - self.store.copies:
            self.store.text(key, value)  # A copy can only be made of a value that can still be read.
        reported = (each.suspects for report in self.reports.values() for each in report.failures)
        self.rollout, self.store.copies = rollout, named.union(*(each.items() for each in reported))
        self.store.markers.clear()

    def round(self):
        self.now += 1
        for agent in self.living:
            self.host_pass(agent)
        self.coordinate()

    # --- commands -----------------------------------------------------------------------------------------

    def put(self, texts, is_leased=False, retried=None):
        for key, text in texts.items():
            if text != self.stored(key):
                self.earlier_texts[key].append(self.stored(key))
        self.oracle.wrote(texts, is_leased, {key: self.stored(key) for key in retried or ()})
        self.store.put(texts, is_leased, retried)

    def deploy(self, agent, text):
        key = f"{TEMPLATES}/{text}"
        agent.templates.append(key)
        self.oracle.deployed(agent.name, key)

    def put_with_retry(self, texts):
        self.coordinate()
        self.put(texts, retried=status.retry_marker_of_parts(self.rollout, set(map(part_of, texts))))

    def retry(self, key):
        self.coordinate()
        self.put({}, retried=status.retry_marker(self.rollout, {key}))

    def drop(self, key):
        self.put({key: self.earlier_texts[key][-1]})

    def undo(self, number):
        """Run `undo --rollout`. Returns whether the rollout could be taken back."""
        candidate = self.rollout.candidate
        listed = self._texts(candidate.values) if candidate and candidate.number == number else None
        keys = {key for write in self.rollout.log if write.rollout == number for key in write.staged}
        self._note_missed_writes()
        try:
            self._store_rollout(decide.undo(self.rollout, self.store, number))
        except decide.CannotUndo:
            return False
        self.oracle.undone(number, listed, keys, self.last_good())
        return True

    def mend(self, text):
        """Remove the cause for which a value fails."""
        self.delays.pop(text, None)
        self.oracle.mended.add(text)

    def set_halt(self, is_halted):
        self.rollout = replace(self.rollout, is_halted=is_halted)

    def last_good(self):
        return self._texts(self.rollout.stable.values)

    def _texts(self, values):
        return {key: self.store.text(key, value) for key, value in values.items()}

    def has_arrived(self, revision):
        """Ask as `rollout status --wait` does, which was started at this revision."""
        if has_arrived := status.has_arrived(self.rollout, self.reports, revision):
            self.oracle.waited(revision, [agent.name for agent in self.living])
        return has_arrived

    def advice(self):
        advice = status.advice(self.rollout)
        dropped = (key for key in advice if advice[key] is status.Advice.DROP)
        self.oracle.advised_to_drop(
            {key: self.store.text(key, self.rollout.stopped[key].value) for key in dropped}
        )
        return advice

    def rolled_back_hosts(self):
        return {name for name in self.agents if status.has_rolled_back(self.rollout, name)}
