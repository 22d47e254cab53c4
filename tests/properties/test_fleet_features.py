"""The mixed story with the real applier, for each kind of resource. APPLIER_SEEDS: how many for each.

Where hosts cannot leave a write out, today's design breaks the rule for wrong values. `KNOWN_FAILURES` names
these cases. Each has a short story that must go on failing until its line is removed.
"""

from __future__ import annotations

import os

import pytest

from etcd_agent.apply.service import probes
from tests.properties.fleet_features import FEATURES, simulate

SEEDS = int(os.environ.get("APPLIER_SEEDS", "1"))


def undo(world, **kinds):
    """Write a transaction, which is large if the world has large ones, and undo it on the canary."""
    world.large_share = 1
    values = world.write(**kinds)
    world.large_share = 0
    world.time_until(lambda: values["b"] in world.values("b"), 30)
    world.run(2)
    world.undo(keys=False)
    world.run(30)


def check_a_further_write(world):
    world.write(c="good")
    world.settle(8)
    world.stops["app"].check_at_rest([host.label for host in world.hosts], world.operator.is_applied())


def writes_wait_behind_an_undo(world):
    undo(world, b=None)
    check_a_further_write(world)


def writes_wait_behind_an_undo_of_several_writes(world):
    world.write(c=None)
    world.time_until(lambda: None in world.values("c"), 30)
    values = world.write(a="good")
    world.time_until(lambda: world.has_everywhere(values), 60)
    world.write(a="good")
    world.run(4)
    world.undo(keys=False)
    world.run(50)
    check_a_further_write(world)


def writes_wait_behind_a_bad_template(world):
    world.deploy("bad template", world.hosts)
    world.settle(8)
    check_a_further_write(world)


def an_undone_value_returns_with_a_write(world):
    undo(world, a="good", b="good")
    world.write(a="good")
    world.settle(8)


def a_rolled_back_value_returns_with_a_write(world):
    world.large_share = 1
    world.write(b="bad")
    world.large_share = 0
    world.settle(8)
    check_a_further_write(world)


def an_undone_value_returns_with_a_template(world):
    world.deploy("template", world.hosts)
    undo(world, b="good")
    world.deploy("template", world.hosts)
    world.settle(8)


def a_new_host_has_no_files(world):
    undo(world, b="good")
    world.compact()
    world.join(has_layer=False)
    world.settle(8)
    assert all(world.files("app").values()), "a host has no files"


FINDINGS = {
    writes_wait_behind_an_undo: "is not stopped, but",
    writes_wait_behind_an_undo_of_several_writes: "is not stopped, but",
    writes_wait_behind_a_bad_template: "is not stopped, but",
    an_undone_value_returns_with_a_write: "has loaded the undone value",
    an_undone_value_returns_with_a_template: "has loaded the undone value",
    a_rolled_back_value_returns_with_a_write: "has returned to",
    a_new_host_has_no_files: "a host has no files",
}
RETURNS = (an_undone_value_returns_with_a_write, a_rolled_back_value_returns_with_a_write)
KNOWN_FAILURES = {
    "templates": (writes_wait_behind_a_bad_template, an_undone_value_returns_with_a_template),
    "sensitive-without-copies": (writes_wait_behind_an_undo, *RETURNS, a_new_host_has_no_files),
    "trigger": (writes_wait_behind_an_undo_of_several_writes, *RETURNS),
    "large": (writes_wait_behind_an_undo, *RETURNS),
}


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("feature", FEATURES)
def test_stopped_values_stay_stopped(feature, seed):
    try:
        simulate(feature, seed)
    except AssertionError as failure:
        for story in KNOWN_FAILURES.get(feature, ()):
            if FINDINGS[story] in str(failure):
                pytest.xfail(f"{feature}: {story.__name__}")
        raise


@pytest.mark.parametrize(
    ("feature", "story"),
    [(feature, story) for feature in KNOWN_FAILURES for story in KNOWN_FAILURES[feature]],
)
def test_a_known_failure_remains(feature, story):
    world = FEATURES[feature](0, has_parts=False, hosts=2)
    with pytest.raises(AssertionError, match=FINDINGS[story]):
        story(world)


@pytest.mark.parametrize("story", [writes_wait_behind_an_undo, *RETURNS, a_new_host_has_no_files])
def test_a_plain_resource_has_none_of_these_failures(story):
    story(FEATURES["plain"](0, has_parts=False, hosts=2))


def test_a_bug_that_is_planted_in_the_applier_is_found(monkeypatch):
    world = FEATURES["plain"](0, hosts=2)
    monkeypatch.setattr(probes, "decide", lambda *_, **__: probes.Decision((), ()))
    world.write(a="typo")
    with pytest.raises(AssertionError, match=r"typo \d+ has reached"):
        world.settle(8)
