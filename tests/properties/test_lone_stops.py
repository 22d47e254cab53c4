"""The rule for stopped values on a host without a group. AGENT_SEEDS: how many random stories."""

import os

import pytest

from etcd_agent.apply.bundles import host_log
from etcd_agent.apply.bundles.host_log import HostLog
from etcd_agent.errors import CheckError, ConfigError
from etcd_fleet.protocol import bundles
from tests.properties.lone_stops import KEYS, LEADER, TEMPLATE, LoneHost, lone_values_stay_stopped

A1, A2, B1, B2 = KEYS


@pytest.mark.parametrize("seed", range(int(os.environ.get("AGENT_SEEDS", "30"))))
def test_stopped_values_stay_stopped(seed):
    lone_values_stay_stopped(seed)


@pytest.mark.parametrize(
    ("owner", "rule", "replacement", "finding"),
    [
        (
            HostLog,
            "_rewritten_keys",
            lambda self: (set(), set()),
            "is not stopped, but host lacks it|do not arrive",
        ),
        (host_log, "digest_of", lambda entry: str(entry and entry.mod_revision), "has returned|undone value"),
        (bundles, "retry", lambda log, requests: log.releasing(log.holds), "has returned|undone value"),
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
    second = host.write({A2: "good"}, retries=[A1])
    assert (first | second).items() <= host.running.items() and host.run() == 0


def test_a_stopped_write_goes_along_with_no_later_write():
    host = LoneHost()
    value = host.write({A1: "bad"})[A1]
    for _ in range(3):
        assert host.write({A2: "good"}).items() <= host.running.items()
    assert loads_of(host, value) == 1 and host.run() == 5
    host.oracle.started.add(value)
    assert host.run(force=True) == 0 and host.running[A1] == value


def test_a_transaction_stays_out_until_none_of_its_values_is_left():
    host = LoneHost()
    before = dict(host.running)
    host.write({A1: "bad", A2: "good"})
    later = host.write({A1: "good", B1: "good"})
    host.restart()
    assert host.run() == 5 and host.running == before
    assert host.write({B2: "good"}).items() <= host.running.items()
    assert (later | host.write({A2: "good"})).items() <= host.running.items() and host.run() == 0


def test_writes_that_have_failed_together_are_retried_one_by_one():
    host = LoneHost()
    for key, value in ((A1, "good one"), (A2, "bad one"), (B1, "good two")):
        host.put({key: value})
    assert host.run() == 5
    host.put({A1: "good one"}, retries=[A1])
    assert host.run() == 5 and host.running[A1] == "good one" and host.running[B1] != "good two"
    assert loads_of(host, "bad one") == 1


@pytest.mark.parametrize("trigger", [None, "/p/go"])
def test_a_large_change_or_a_trigger_needs_no_other_rule(trigger):
    host = LoneHost(trigger=trigger)
    host.put({A1: "bad one", **{f"/p/many/{number}": "1" for number in range(1200)}})
    for _ in range(3):
        host.put({"/p/go": "now"})
        host.run(is_judged=False)
        host.put({B1: (value := f"good {host.revision}")})
        host.run(is_judged=False)
        assert (host.running[B1] == value) is (trigger is None)
    host.put({"/p/go": "now"})
    assert host.run(is_judged=False) == 5 and host.running[B1] == value and loads_of(host, "bad one") == 1


def test_a_template_that_was_rolled_back_stays_out_while_keys_go_on():
    host = LoneHost()
    host.deploy(TEMPLATE.replace("{", '{"extra": "bad template", ', 1))
    assert host.run() == 5
    host.restart()
    assert host.write({A1: "good"}).items() <= host.running.items() and loads_of(host, "bad template") == 1
    host.deploy(TEMPLATE.replace("{", '{"extra": "good template", ', 1))
    assert host.run() == 0 and host.running["extra"] == "good template"


def test_a_new_key_with_a_lease_is_left_out_if_it_breaks_a_healthy_service():
    host = LoneHost()
    host.put({LEADER: "bad new key"}, leased=True)
    assert host.run() == 5 and host.running[LEADER] is None
    host.put_all_again()
    assert host.run() == 5 and loads_of(host, "bad new key") == 1
    del host.entries[LEADER]
    host.oracle.wrote({LEADER: None}, is_urgent=True)
    assert host.run() == 0


def test_a_leased_write_over_a_setting_is_stopped_but_a_failover_is_not():
    host = LoneHost()
    old, value = host.running[A1], host.write({A1: "bad"}, leased=True)[A1]
    host.put_all_again()
    others = host.write({LEADER: "leader"}, leased=True) | host.write({A2: "good"})
    assert ({A1: old} | others).items() <= host.running.items() and loads_of(host, value) == 1
    host.put({LEADER: "bad leader"}, leased=True)
    with pytest.raises(AssertionError, match="keeps bad leader"):
        host.run()


def test_a_leased_write_corrects_a_stopped_one_after_a_rollback_by_hand():
    host = LoneHost()
    kept = host.write({B1: "good"})[B1]
    host.write({A1: "bad"}, leased=True)
    host.write({B2: "good"})
    host.roll_back()
    corrected = host.write({A1: "good leased"}, leased=True)
    assert (corrected | {B1: kept}).items() <= host.running.items()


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


def test_a_rollback_after_the_agents_own_is_refused():
    host = LoneHost()
    kept = host.write({A1: "good"})[A1]
    host.write({A1: "bad"})
    with pytest.raises(ConfigError, match="is rolled back already"):
        host.applier.roll_back(host.resource, None, host.snapshot)
    assert host.running[A1] == kept


def test_the_expiry_of_a_stopped_write_removes_no_setting():
    host = LoneHost()
    old = host.running[A1]
    host.write({A1: "bad"}, leased=True)
    del host.entries[A1]
    assert ({A1: old} | host.write({A2: "good"})).items() <= host.running.items()


def test_a_refusal_of_the_whole_resource_hides_no_stopped_write():
    host = LoneHost()
    host.write({A1: "bad"})
    host.put({A2: "invalid"})
    with pytest.raises(CheckError) as refusal:
        host.applier.run(host.resource, host.snapshot)
    assert [part.keys for part in refusal.value.held_parts] == [[A1]]
