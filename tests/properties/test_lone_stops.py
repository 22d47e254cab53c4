"""The rule for stopped values on a host without a group. AGENT_SEEDS: how many random stories."""

import os

import pytest

from etcd_agent.errors import ConfigError
from etcd_fleet.protocol import holds
from tests.properties.fleet_stops import release_written_parts
from tests.properties.lone_stops import KEYS, LEADER, LoneHost, lone_values_stay_stopped

A1, A2, B1, B2 = KEYS
RARE_SEEDS = (119, 152)  # a leased write corrects a stopped leased write after a rollback by hand


@pytest.mark.parametrize("seed", sorted({*range(int(os.environ.get("AGENT_SEEDS", "30"))), *RARE_SEEDS}))
def test_stopped_values_stay_stopped(seed):
    lone_values_stay_stopped(seed)


@pytest.mark.parametrize(
    ("owner", "rule", "replacement", "finding"),
    [
        (holds.HeldValues, "corrected_keys", lambda self, part, *_: [], "is not stopped, but host lacks it"),
        (holds, "_digest", lambda entry: str(entry and entry.mod_revision), "lacks it|has returned"),
        (holds, "after_writes", release_written_parts, "lacks it|has returned"),
    ],
)
def test_each_rule_is_missed(owner, rule, replacement, finding, monkeypatch):
    monkeypatch.setattr(owner, rule, replacement)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(30):
            lone_values_stay_stopped(seed)


def loads_of(host, value):
    return sum(value in values.values() for values in host.loads)


@pytest.mark.parametrize("has_parts", [False, True])
def test_a_correction_in_two_steps_arrives(has_parts):
    host = LoneHost(has_parts=has_parts)
    first = host.write({A1: "bad"})
    host.oracle.started.add(first[A1])
    second = host.write({A2: "good"})
    assert (first | second).items() <= host.running.items() and host.run() == 0


def test_a_write_goes_along_once_and_then_needs_a_retry():
    host = LoneHost()
    value = host.write({A1: "bad"})[A1]
    for _ in range(3):
        assert host.write({A2: "good"}).items() <= host.running.items()
    assert loads_of(host, value) == 2 and host.run() == 5
    host.oracle.started.add(value)
    assert host.run(force=True) == 0 and host.running[A1] == value


def test_a_write_that_puts_a_key_back_has_passed_alone():
    host = LoneHost()
    old, value = host.running[A2], host.write({A1: "bad", A2: "good"})[A1]
    host.put({A2: old})
    host.run()
    assert host.write({B1: "good"}).items() <= host.running.items() and loads_of(host, value) == 2


def test_a_leased_write_over_a_setting_is_stopped_but_a_failover_is_not():
    host = LoneHost()
    old, value = host.running[A1], host.write({A1: "bad"}, leased=True)[A1]
    host.put_all_again()
    others = host.write({LEADER: "leader"}, leased=True) | host.write({A2: "good"})
    assert ({A1: old} | others).items() <= host.running.items() and loads_of(host, value) == 1
    host.put({LEADER: "bad leader"}, leased=True)
    with pytest.raises(AssertionError, match="keeps bad leader"):
        host.run()


def test_a_second_rollback_restores_nothing():
    host = LoneHost()
    kept, wrong = host.write({A1: "good"})[A1], host.write({A1: "wrong"})[A1]
    host.roll_back()
    for _ in range(2):
        with pytest.raises(ConfigError, match="is rolled back already"):
            host.applier.roll_back(host.resource, None, host.snapshot)
        host.put_all_again()
        host.run()
    assert host.running[A1] == kept and loads_of(host, wrong) == 1


def test_the_expiry_of_a_stopped_write_removes_no_setting():
    host = LoneHost()
    old = host.running[A1]
    host.write({A1: "bad"}, leased=True)
    del host.entries[A1]
    assert ({A1: old} | host.write({A2: "good"})).items() <= host.running.items()
