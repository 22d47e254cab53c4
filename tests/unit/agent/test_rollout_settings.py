"""The settings in force: a group's policy, hosts that disagree, and resource files that change or go."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from etcd_agent.config.rollout_table import group_settings, resource_settings
from etcd_agent.config.toml_table import read_toml
from etcd_agent.model.settings import Rollout, Wave
from etcd_agent.rollout.coordinator.driver import Coordinator
from etcd_client import PermissionDenied, ops
from etcd_fleet.operator.actions import forget_exposures
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.status import lacks_canary, policy_warnings
from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY, GroupPolicy
from etcd_fleet.protocol.records import Member
from etcd_fleet.views.policies import parse_canary, parse_concurrency, parse_waves, setting_texts, waves_text
from tests.properties.fleet_host import PATHS
from tests.properties.fleet_world import URGENT
from tests.properties.memory_client import MemoryClient
from tests.unit.agent.test_rollout_rules import PAUSE, changing, group, having, until

NARROWER = ("/app/a", "/app/site", "/app/servers", "/services")


def records(world):
    return read_group(world.client, PATHS)


def paused(world):
    """Write a value, and return the one host that gets it."""
    world.put("/app/a", "new")
    world.run(30)
    assert world.operator.rollout().state == "paused"
    (name,) = having(world, "new")
    return next(host for host in world.hosts if host.name == name)


def test_a_policy_outranks_the_hosts_from_the_next_change_on():
    world = group(hosts=3)
    assert lacks_canary(records(world))
    world.store_policy(GroupPolicy(waves=PAUSE))
    paused(world)
    assert not lacks_canary(records(world))


def test_an_agent_cannot_change_the_policy_by_its_copy():
    world = group(hosts=3)
    world.store_policy(GroupPolicy(waves=PAUSE))
    world.client.put(PATHS.policy_copy, "{}")
    paused(world)
    assert records(world).policy == GroupPolicy(waves=PAUSE)


def test_a_role_that_may_not_read_the_policy_obeys_its_copy_and_is_refused_once(monkeypatch):
    world, refusals, get = group(hosts=3), [], MemoryClient.get
    world.store_policy(GroupPolicy(waves=PAUSE))

    def refusing(client, key):
        if key == PATHS.policy:
            refusals.append(key)
            raise PermissionDenied("etcdserver: permission denied")
        return get(client, key)

    monkeypatch.setattr(MemoryClient, "get", refusing)
    paused(world)
    assert len(refusals) == 1


def test_a_policy_with_fewer_stages_releases_no_pause():
    world = group(hosts=3, canaries=1, waves=PAUSE)
    paused(world)
    world.store_policy(GroupPolicy(canaries=0))
    world.run(30)
    assert (len(having(world, "new")), world.operator.rollout().state) == (1, "paused")
    world.store_policy(GroupPolicy(waves=()))
    world.run(30)
    assert len(having(world, "new")) == 3


def test_the_default_policy_stops_a_bad_value_at_one_host_and_then_takes_a_quarter():
    world = group(hosts=8, max_concurrent=1, bake_s=0.0)
    world.store_policy(DEFAULT_POLICY)
    world.oracles, world.ran, world.began = {}, lambda *_: None, lambda host: None
    world.put("/app/a", "bad")
    world.run(20)
    assert len(having(world, "bad")) == 1
    world.run(30)
    assert not having(world, "bad") and world.operator.rollout().is_undone
    world.put("/app/a", "new")
    until(world, lambda: len(having(world, "new")) > 1)
    world.run(10)
    assert len(changing(world)) == 2


def test_the_default_policy_keeps_what_was_chosen_for_the_hosts():
    own = Rollout("web", 2, ("h0",), bake_s=60.0, waves=PAUSE)
    assert DEFAULT_POLICY.applied_to(own) == replace(own, on_failure="undo")
    assert DEFAULT_POLICY.applied_to(replace(own, bake_s=1.0)).bake_s == 1
    chosen = replace(DEFAULT_POLICY, is_default=False).applied_to(own)
    assert (chosen.canary, chosen.canaries, chosen.bake_s, chosen.waves) == ((), 1, 30, PAUSE)


def stating(tmp_path, text, *, in_resource=""):
    """Return the settings of a host with these lines in [rollout], as the coordinator reads them."""
    (tmp_path / "agent.toml").write_text(f'group = "web"\n{text}')
    (tmp_path / "app.toml").write_text(in_resource)
    of_host = group_settings(read_toml(str(tmp_path / "agent.toml")), {})
    return load(Rollout, dump(resource_settings(read_toml(str(tmp_path / "app.toml")), of_host)).encode())


@pytest.mark.parametrize(
    ("texts", "in_force"),
    [
        (["", ""], {}),
        (['on_failure = "halt"\nmax_concurrent = 1'] * 2, {"on_failure": "halt", "max_concurrent": "1"}),
        (["", "", 'on_failure = "halt"'], {}),
        (["", "canary = 3"], {}),
        (["", "max_concurrent = 3"], {}),
        (["max_concurrent = 2", "max_concurrent = 3"], {"max_concurrent": "2"}),
        (["canary = 0", "canary = []"], {"canary": "0"}),
        (['bake = "0s"'] * 2, {"bake": "0s"}),
        (['bake = "0s"', 'bake = "5s"'], {"bake": "5s"}),
        (['canary = 0\nbake = "0s"', 'canary = 0\nbake = "0s"', ""], {}),
        (["", "", 'canary = ["h1"]\nbake = "10s"'], {"canary": "h1", "bake": "30s; 10s after a reload"}),
    ],
)
def test_the_most_careful_value_holds_and_a_silent_host_asks_for_the_default(tmp_path, texts, in_force):
    world = group(hosts=len(texts))
    world.store_policy(DEFAULT_POLICY)
    for host, text in zip(world.hosts, texts, strict=True):
        world.policy = stating(tmp_path, text)
        host.configure(URGENT)
        host.wake("app")
    world.run(5)
    found = records(world).resources["app"].settings.settings
    assert setting_texts(found) == setting_texts(DEFAULT_POLICY.applied_to(Rollout())) | in_force


@pytest.mark.parametrize("text", ['on_failure = "halt"', "canary = 3", "canary = 0", 'bake = "10s"'])
def test_the_first_chosen_policy_keeps_the_default_that_a_silent_host_asks_for(tmp_path, text):
    kept = DEFAULT_POLICY.yielding_to([stating(tmp_path, text), stating(tmp_path, "")])
    assert (kept.on_failure, kept.canaries, kept.bake_s) == ("undo", 1, 30)


def test_a_resource_file_states_values_too(tmp_path):
    own = stating(tmp_path, 'on_failure = "halt"\nmax_concurrent = 3', in_resource="max_concurrent = 1")
    found = setting_texts(DEFAULT_POLICY.applied_to(own))
    assert (found["on_failure"], found["max_concurrent"], found["canary"]) == ("halt", "1", "1")


@pytest.mark.parametrize("text", ["none", "None", "0"])
def test_no_canary_is_not_the_name_of_a_host(text):
    assert parse_canary(text) == {"canaries": 0}


@pytest.mark.parametrize("are_first_hosts_down", [False, True])
def test_new_hosts_without_settings_release_no_pause(are_first_hosts_down):
    world = group(hosts=2, canaries=1, waves=PAUSE)
    paused(world)
    for host in world.hosts:
        host.is_alive = not are_first_hosts_down
    world.place = "first hosts"
    for _ in range(3):
        world.join(has_layer=False)
    world.run(40)
    assert not {"h2", "h3", "h4"} & set(having(world, "new"))
    if not are_first_hosts_down:
        (warning,) = policy_warnings(records(world))
        assert warning.endswith("these are overruled: h2, h3, h4")
        world.store_policy(GroupPolicy(canaries=1, waves=PAUSE, bake_s=1.0))
        world.run(5)
        assert not list(policy_warnings(records(world)))


def test_hosts_with_different_waves_keep_each_pause():
    world = group(hosts=5, waves=(Wave(3, pause=True),))
    world.policy = replace(world.policy, waves=PAUSE)
    world.hosts[4].configure(URGENT)
    paused(world)
    world.promote()
    world.run(30)
    assert (len(having(world, "new")), world.operator.rollout().state) == (3, "paused")


def test_a_group_without_a_policy_has_that_of_a_new_group():
    world = group(hosts=4, bake_s=0.0, max_concurrent=1)
    world.client.txn([], [ops.delete(PATHS.policy)])
    world.put("/app/a", "new")
    world.run(20)
    assert len(having(world, "new")) == 1
    in_force = records(world).resources["app"].settings.settings
    assert setting_texts(in_force) == setting_texts(DEFAULT_POLICY.applied_to(Rollout()))


@pytest.mark.parametrize("has_finished", [False, True])
def test_an_old_agent_holds_changes_up_only_until_the_upgrade_has_finished(has_finished):
    world = group(hosts=2)
    lease = world.client.lease(3600)
    world.client.put(PATHS.member("old~1"), dump(Member("old", protocol=6)), lease.lease_id)
    if not has_finished:
        world.client.txn([], [ops.delete(PATHS.protocol)])
    world.put("/app/a", "new")
    world.run(30)
    assert len(having(world, "new")) == (2 if has_finished else 0)
    assert world.client.get(PATHS.assignment("old~1")) is None
    lease.revoke()
    world.run(30)
    assert len(having(world, "new")) == 2 and not records(world).awaits_upgrade


def test_an_older_coordinator_is_replaced():
    world = group(hosts=2)
    world.client.put(PATHS.coordinator, dump(Member("old", protocol=6)), world.client.lease(60).lease_id)
    host = world.hosts[0]
    world.client.put(PATHS.assignment(host.member.id), json.dumps({"protocol": 6}))
    host.member.take_assignment(world.client.get(PATHS.assignment(host.member.id)))
    assert host.member.assignment is None
    assert Coordinator.campaign(host.client, host.config) is not None


@pytest.mark.parametrize("is_canary_first", [False, True])
def test_narrower_keys_release_no_pause(is_canary_first):
    world = group(hosts=3, waves=PAUSE)
    canary = paused(world)
    for host in sorted(world.hosts, key=lambda host: host is canary, reverse=is_canary_first):
        host.keys = NARROWER
        host.configure(URGENT)
        world.run(15)
    assert having(world, "new") == [canary.name]
    world.undo(keys=False)
    world.run(30)
    assert not having(world, "new")


def test_a_new_host_with_narrower_keys_gets_the_last_good_ones():
    world = group(hosts=2, waves=PAUSE)
    paused(world)
    world.join(has_layer=False)
    world.hosts[2].keys = NARROWER
    world.hosts[2].configure(URGENT)
    world.run(20)
    assert "h2" in having(world, "good")
    world.roll_out()


@pytest.mark.parametrize("value", ["bad", "invalid"])
@pytest.mark.parametrize("on_failure", ["halt", "undo"])
def test_the_rollout_of_a_removed_resource_ends_and_frees_the_group(value, on_failure):
    world = group(3, ("app", "second"), canaries=1, max_failures=0, on_failure=on_failure, deadline_s=600.0)
    world.put("/app/b", value)
    world.run(20)
    assert world.operator.rollout().is_open
    world.resources, world.oracles = ("second",), {"second": world.oracles["second"]}
    for host in world.hosts:
        del host.disks["app"]
        host.configure(URGENT)
    world.run(20)
    assert "ends within a minute" in world.operator.rollout().reason and not world.operator.rollout().next
    world.run(60)
    assert records(world).resources["app"].progress.result == "abandoned"
    assert world.operator.is_applied()


@pytest.mark.parametrize("value", ["bad", "new"])
def test_the_advice_ends_the_rollout_of_a_removed_resource_whose_canary_is_gone(value):
    world = group(3, ("app", "second"), waves=PAUSE, max_failures=0, deadline_s=600.0)
    world.put("/app/b", value)
    world.run(20)
    (canary,) = world.operator.rollout().exposed
    world.resources, world.oracles = ("second",), {"second": world.oracles["second"]}
    for host in world.hosts:
        del host.disks["app"]
        host.is_alive = host.name != canary
        if host.is_alive:
            host.configure(URGENT)
    world.run(90)
    assert world.operator.rollout().next == f"etcd-py-agent fleet --forget {canary}"
    forget_exposures(world.client, records(world), canary)
    world.run(10)
    assert world.operator.rollout().result == "abandoned" and world.operator.is_applied()


WAVES = st.builds(Wave, st.integers(1, 99), st.booleans(), st.none() | st.integers(0, 10**5), st.booleans())


@seed(1)
@given(st.lists(WAVES, max_size=4, unique_by=lambda wave: wave.hosts))
def test_waves_are_read_as_they_are_shown(waves):
    growing = tuple(sorted(waves, key=lambda wave: wave.hosts))
    assert parse_waves(waves_text(growing)) == growing


@seed(1)
@given(st.text("0129%:,. -smpause\n²", max_size=12))
def test_any_text_is_a_setting_or_says_what_was_expected(text):
    for parse in (parse_waves, parse_canary, parse_concurrency):
        try:
            parse(text)
        except ValueError as error:
            assert str(error).startswith("expected")
