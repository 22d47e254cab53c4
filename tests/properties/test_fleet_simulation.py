"""The invariants of rollouts hold in `fleet_world`, which finds planted bugs. FLEET_SEEDS: how many."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from etcd_agent.fleet import last_good, orders, rules, stages, track
from tests.properties.fleet_world import simulate

SEEDS = int(os.environ.get("FLEET_SEEDS", "20"))
ORIGINAL_ORDERS = orders.orders_of


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_invariants_hold(seed: int) -> None:
    simulate(seed)


def one_slot_more(group, rulings, before):
    more = {name: replace(each, slots=each.slots + 1) for name, each in rulings.items()}
    return ORIGINAL_ORDERS(group, more, before)


BUGS = {
    "too many hosts at once": (orders, "orders_of", one_slot_more),
    "beyond its wave": (stages, "stages_of", lambda policy: (stages.EVERY_HOST,)),
    "no files|urgent keys": (last_good.Versions, "save", lambda *_: None),
    "without a turn": (track.Track, "with_urgent", lambda self, entries: self.present),
    "urgent keys have not arrived": (track.Track, "has_urgent_work", False),
    "status is false|beyond its wave": (rules._Judge, "_stopped", lambda *_: ""),
    "neither the keys nor the last good state": (rules._Judge, "_send_back", lambda *_: []),
}


@pytest.mark.parametrize("finding", BUGS)
def test_a_planted_bug_is_found(finding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[finding])
    with pytest.raises(AssertionError, match=finding):
        for seed in range(100):
            simulate(seed)
