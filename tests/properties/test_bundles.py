"""The model of bundles keeps the guarantees, and its oracle finds planted bugs. BUNDLE_SEEDS: how many."""

from __future__ import annotations

import os

import pytest

from tests.properties.bundles import decide, host, status, world
from tests.properties.bundles.records import Report, Stop
from tests.properties.bundles.stories import simulate

SEEDS = int(os.environ.get("BUNDLE_SEEDS", "16"))
RARE_ORDERS = {
    1644: "a lease of the candidate ends while newer writes wait",
    1890: "the canary of a template gets a newer one",
}


@pytest.mark.parametrize("seed", sorted({*range(SEEDS), *RARE_ORDERS}))
def test_the_guarantees_hold(seed):
    simulate(seed)


def forget_failures(agent):
    agent.is_alive, agent.failures = True, ()


def take_back_later_rollouts(rollout, writes, take_back=decide._take_back):
    first = min((write.rollout for write in writes if write.rollout), default=None)
    return take_back(rollout, [write for write in rollout.log if first and write.rollout >= first])


def ignore_absent_hosts(rollout, store, reports, max_concurrent, original=decide.decide):
    living = {name: report for name, report in reports.items() if report.is_alive}
    return original(rollout, store, living, max_concurrent)


BUGS = {
    "a host with an untested value does not count": (
        decide, "_canaries", lambda _, __, turns, ___: list(reversed(turns)), "the untested",
    ),
    "absent hosts do not count": (decide, "decide", ignore_absent_hosts, "without a test|the untested"),
    "hosts take the newest template": (
        host, "template_to_run", lambda _, __, deployed: deployed[-1], "not run the last good",
    ),
    "an undo takes later rollouts": (decide, "_take_back", take_back_later_rollouts, "just its rollout"),
    "urgent keys do not wait for their transaction": (
        host, "_usable", lambda rollout, store, bundle, key, value: value, "half of a transaction",
    ),
    "the status does not ask the hosts": (
        status, "has_arrived", lambda rollout, *_: not rollout.pending, "exit status 0",
    ),
    "nobody looks at the canary's health": (Report, "is_healthy", True, "while its canary fails"),
    "each suspect is guilty": (
        decide, "Stop", lambda value, hosts, _: Stop(value, hosts, True), "reverts the innocent",
    ),
    "a restart forgets a rollback": (world.Agent, "restart", forget_failures, "is loaded again"),
    "an expiry waits": (host, "is_expired", lambda *_: False, "after its lease has ended"),
    "no copies are kept": (decide, "named_values", lambda _: set(), "lost in a compaction"),
    "a repair is like any change": (decide, "_outage", lambda _: set(), "a repair"),
}  # fmt: skip


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug, monkeypatch):
    *replacement, finding = BUGS[bug]
    monkeypatch.setattr(*replacement)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(100):
            simulate(seed)
