"""The guarantees hold in `fleet_world`, whose oracle finds planted bugs. FLEET_SEEDS: how many."""

from __future__ import annotations

import os

import pytest

from etcd_agent.fleet import grants, host_versions, last_good, stages, status, undo, versions
from tests.properties.fleet_world import simulate

SEEDS = int(os.environ.get("FLEET_SEEDS", "50"))
ORIGINAL_ASSIGNMENTS = grants.assignments_of


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_guarantees_hold(seed: int) -> None:
    simulate(seed)


def one_slot_more(group, decisions, before):
    for each in decisions.values():
        each.slots += 1
    return ORIGINAL_ASSIGNMENTS(group, decisions, before)


def all_urgent_keys(old, seen, new, patterns, *_):
    return {**versions.split(old.entries, patterns)[0], **versions.split(new.entries, patterns)[1]}


BUGS = {
    "too many hosts at once": (grants, "assignments_of", one_slot_more),
    "exposed beyond": (stages.Stage, "_admit", lambda stage: stage._tally.ready),
    "no files|not back": (last_good.LastGoodStore, "_copy", lambda *_: None),
    "torn": (host_versions, "with_urgent", all_urgent_keys),
    "urgent keys have not arrived": (host_versions, "with_urgent", lambda old, *_: old.entries),
    "not back after the undo": (undo, "versions_after_undo", lambda known, to: known),
    "exit status 0": (status, "doubts", lambda *_: ()),
}


@pytest.mark.parametrize("finding", BUGS)
def test_a_planted_bug_is_found(finding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[finding])
    with pytest.raises(AssertionError, match=finding):
        for seed in range(100):
            simulate(seed)
