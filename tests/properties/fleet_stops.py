"""People, scripts and accidents at random, on a resource with parts or without. `stops_oracle` judges it."""

from __future__ import annotations

import math

from etcd_fleet.protocol.parts import keys_by_part
from tests.properties.fleet_parts import PARTS, Parts
from tests.properties.fleet_programs import Programs
from tests.properties.fleet_world import World


def release_written_parts(before, holds, written, patterns):
    """A bug to plant, the rule of 0.6.0: any later write to a part counts as a correction."""
    parts = keys_by_part(written, patterns)
    return tuple(part for part in holds if part.name not in parts)


def write(world):
    names = world.random.sample(PARTS, world.random.choice((1, 1, 1, 2)))
    kinds = world.random.choices(("good", "bad", "typo", "invalid", None), (10, 4, 1, 1, 1), k=len(names))
    world.write(
        **{name: kind or ("good" if name == "a" else None) for name, kind in zip(names, kinds, strict=True)}
    )


def write_with_retry(world):
    world.write(retries=PARTS, **{world.random.choice(PARTS): "good"})


def put_all_again(world):
    for key, value in world.keys.items():
        if key.removeprefix("/app/") in PARTS:
            world.client.put(key, value)
    world.changed()


def undo(world):
    world.undo(keys=world.random.random() < 0.2)


def start_script(world):
    """At any pace, on one key of a file or on many keys."""
    keys = ["/app/weight", *(f"/app/weights/{number}" for number in range(world.random.choice((0, 0, 14))))]
    world.keep_writing(keys, world.random.choice((2, 7, 45)))


def stop_script(world):
    world.writes_at = math.inf


def restart_all(world):
    for host in world.hosts:
        host.start()


def wait(world):
    world.run(world.random.choice((15, 40)))


EVENTS = {
    write: 10, wait: 5, undo: 3, put_all_again: 2, World.compact: 2, World.restart: 1, restart_all: 0.5,
    World.halt: 1, start_script: 0.7, stop_script: 1, Programs.fail_over: 1, World.lose_file: 0.5,
    World.lose_answer: 0.5, write_with_retry: 1.5,
}  # fmt: skip


def stopped_values_stay_stopped(seed, world_type=Parts, events=EVENTS):
    resources = ("app", "second") if seed % 7 == 6 else ("app",)
    world = world_type(seed, has_parts=seed % 3 == 0, resources=resources)
    world.happen(events, 12)
    stop_script(world)
    world.settle()
    if len(world.hosts) < 5:
        world.join(has_layer=False)
    world.write(**{world.random.choice(PARTS): "good"})
    world.settle()
    world.check_all_have_files()
    if len(world.resources) == 1:  # Failures of the other resource may have halted the group.
        world.stops["app"].check_at_rest([host.label for host in world.hosts], world.operator.is_applied())
    world.write(**dict.fromkeys(PARTS, "good"))
    world.roll_out()
