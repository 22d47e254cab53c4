"""The mixed story of `fleet_stops` on hosts with the real applier, also with the rarer kinds of resources.

`python -m tests.properties.fleet_features FEATURE FIRST LAST` runs seeds.
"""

from __future__ import annotations

import logging
import math
import sys
from dataclasses import replace

from etcd_agent.model.settings import Safety
from etcd_client import ops
from tests.properties import fleet_stops
from tests.properties.applying_host import ApplyingHost
from tests.properties.fleet_parts import PARTS, Parts
from tests.properties.fleet_programs import Programs
from tests.properties.fleet_world import World

TRIGGER = "/release"


class Plain(Parts):
    """A group whose resource has no feature. `events` adds to those of the story."""

    host_type = ApplyingHost
    safety = Safety()
    events = {}
    failure_delays = (0, 0.6)
    """After which shares of the bake time a bad value can fail."""

    def with_features(self, resource):
        return resource

    def accepts(self, host, value):
        """Whether a probe of this value passes."""
        return not str(value).startswith("typo") or value in self.started


class Templates(Plain):
    """People also deploy templates, of which a third break the service."""

    events = {World.deploy: 6}


class Sensitive(Plain):
    def with_features(self, resource):
        return replace(
            resource, templates=tuple(replace(each, sensitive=True) for each in resource.templates)
        )


class SensitiveWithoutCopies(Sensitive):
    safety = Safety(sensitive_backups=False)

    def has_lost_values(self):
        """Whether hosts run a value that is overwritten, and that a compaction has taken from the history."""
        replaced_at, latest = {}, {}
        for event in self.store.history:
            replaced_at[latest.get(event.kv.key)] = event.kv.mod_revision
            latest[event.kv.key] = event.kv.value.decode()
        running = (
            files[name] for files in self.files("app").values() if files for name in (*PARTS, "weight")
        )
        return any(replaced_at.get(value, math.inf) <= self.store.compacted for value in running if value)

    def check_all_have_files(self):
        """As the manual says, a new host gets no files while the old value of a held write is nowhere."""
        if not all(self.files("app").values()) and self.has_lost_values():
            assert "is held" in self.status() and not self.operator.is_applied(), self.status()
        else:
            super().check_all_have_files()


class Triggered(Plain):
    """People put the trigger after each write. Programs do not, so the story has none."""

    events = {fleet_stops.start_script: 0, Programs.fail_over: 0}

    def with_features(self, resource):
        return replace(resource, trigger=TRIGGER, keys=(*resource.keys, TRIGGER))

    def parts_in(self, layers):
        return ()

    def put(self, key, kind):
        super().put(key, kind)
        self.client.put(TRIGGER, "")

    def switch_site(self):
        super().switch_site()
        self.client.put(TRIGGER, "")

    def write(self, **kinds):
        values = super().write(**kinds)
        self.client.put(TRIGGER, "")
        return values


class Large(Plain):
    """A third of the writes have over a thousand further keys, which reach no file."""

    large_share = 0.0

    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.large_share = 1 / 3

    def operations(self, values):
        count = 1001 if self.large_share > self.random.random() else 0
        further = (ops.put(f"/app/many/{number}", f"many {self.count}") for number in range(count))
        return [*super().operations(values), *further]


FEATURES = {
    "plain": Plain,
    "templates": Templates,
    "sensitive": Sensitive,
    "sensitive-without-copies": SensitiveWithoutCopies,
    "trigger": Triggered,
    "large": Large,
}


def simulate(feature, seed):
    world_type = FEATURES[feature]
    fleet_stops.stopped_values_stay_stopped(seed, world_type, {**fleet_stops.EVENTS, **world_type.events})


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    for each in range(int(sys.argv[2]), int(sys.argv[3]) + 1):
        try:
            simulate(sys.argv[1], each)
        except AssertionError as failure:
            print(f"seed {each}: {str(failure)[:200]}", flush=True)
