"""The rules of a rollout, each in a small group of `fleet_world`, and the documents of the group."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_agent.cli import rollout as rollout_commands
from etcd_agent.fleet import control, records
from etcd_agent.fleet.last_good import Versions
from etcd_agent.fleet.records import (
    By,
    Halt,
    Order,
    Part,
    Phase,
    Position,
    Progress,
    Turn,
    Version,
    dump,
    load,
    load_halt,
)
from etcd_agent.fleet.report import host_key, resource_key
from etcd_agent.fleet.subjects import Subject, is_urgent, name_of, subjects_of
from etcd_agent.model.settings import Report, Resource, Rollout, Wave
from tests.properties.fleet_world import PATHS, World, values

WAVES = (Wave(1), Wave(30, is_percent=True))


def group(hosts=10, **settings):
    """Hosts that have the first value."""
    policy = Rollout("web", bake_s=1.0, lease_ttl_s=9.0, deadline_s=30.0, urgent=("/services",))
    world = World(1, replace(policy, **{"max_concurrent": 10, **settings}), hosts)
    world.first_wave = 99
    world.settle()
    return world


def having(world, start):
    return [
        each.name for each in world.living if values(each.target or each.files)["/app/a"].startswith(start)
    ]


def until(world, condition, limit_s=120):
    for _ in range(2 * limit_s):
        if condition():
            return
        world.run(0.5)
    raise AssertionError(f"not reached: {world.rollout()}")


def command(world, kind):
    control.request(world.client, PATHS, kind, world.rollout(), "ann")
    world.run(30)


def lose_a_change(world, *accepted_after_s):
    """Roll a change out, and restore the store to many revisions before it."""
    backup = world.store.backup()
    for _ in range(500):
        world.put("/other", "key")
    world.put("/app/a", "lost")
    world.settle()
    world.restore(backup, *accepted_after_s)


def test_waves_grow_and_a_pause_waits_for_a_person():
    world = group(waves=(Wave(1, pause=True), Wave(30, is_percent=True, pause=True)))
    world.put("/app/a", "new")
    world.run(100)
    paused = world.rollout()
    assert (paused.state, paused.reason, paused.keys) == (Phase.PAUSED, "wave 1 of 3 is done", ("/app/a",))
    assert paused.next == "etcd-py-agent rollout promote web --resource app"
    world.put("/hosts/h3/a", "own")
    world.run(30)
    assert len(having(world, b"new")) <= 2, "another key does not lead past the pause"
    command(world, "promote")
    assert (len(having(world, b"new")), world.rollout().state) == (3, Phase.PAUSED)
    command(world, "promote")
    assert (len(having(world, b"new")), world.rollout().state) == (10, Phase.DONE)


def test_each_wave_has_its_bake_time():
    world = group(waves=(Wave(1, bake_s=50.0),))
    world.put("/app/a", "new")
    world.run(48)
    assert len(having(world, b"new")) == 1 and world.rollout().state == Phase.IN_PROGRESS
    world.run(20)
    assert world.rollout().state == Phase.DONE


@pytest.mark.parametrize(("settings", "most"), [({"concurrent_percent": 30}, 3), ({"spread": "zone"}, 8)])
def test_so_many_change_at_once(settings, most):
    world = group(bake_s=10.0, **settings)
    world.put("/app/a", "new")
    world.run(9)
    assert len(having(world, b"new")) == most


def test_a_number_of_canaries_is_chosen_among_the_living():
    world = group(hosts=5, canaries=2)
    world.hosts[0].is_alive = world.hosts[1].is_alive = False
    world.put("/app/a", "bad")
    world.run(60)
    assert world.rollout().state == Phase.HALTED and len(set().union(*world.exposed.values())) <= 2
    world.put("/app/a", "new")
    world.run(60)
    assert world.rollout().state == Phase.DONE and len(having(world, b"new")) == 3


def test_a_dead_canary_is_reported_and_can_be_passed():
    world = group(hosts=3, canary=("h0",))
    world.hosts[0].is_alive = False
    world.put("/app/a", "new")
    world.run(25)
    blocked = world.rollout()
    assert (blocked.state, blocked.reason, blocked.waiting) == (
        Phase.BLOCKED,
        "canary h0 is not alive",
        ("h0",),
    )
    command(world, "promote")
    assert world.rollout().state == Phase.DONE


def test_a_living_canary_stands_in_for_a_dead_one():
    world = group(hosts=4, canary=("h0", "h1"))
    world.hosts[0].is_alive = False
    world.put("/app/a", "new")
    world.run(45)
    assert world.rollout().state == Phase.DONE


def test_a_change_that_kills_its_first_host_goes_no_further():
    world = group(waves=WAVES, bake_s=10.0)
    world.put("/app/a", "new")
    until(world, lambda: having(world, b"new"))
    (victim,) = (each for each in world.hosts if each.target)
    victim.is_alive = False
    world.run(100)
    assert world.rollout().reason == f"{victim.name} died while it took the change"
    assert not having(world, b"new")


def test_a_canary_has_nothing_to_say_about_the_key_of_another_host():
    world = group(hosts=3, canary=("h0",))
    world.hosts[0].is_alive = False
    world.run(20)
    world.client.put(resource_key(Report().prefix, "h0", "app"), json.dumps({"keys": ["/app", "/hosts/h0"]}))
    world.put("/hosts/h2/a", "own")
    world.run(15)
    assert "/hosts/h2/a" in world.hosts[2].files


def test_a_canary_of_the_former_version_is_followed_by_its_reports():
    world = group(hosts=2, canary=("old",))
    world.client.put(host_key(Report().prefix, "old"), "{}")
    report = resource_key(Report().prefix, "old", "app")
    world.client.put(report, json.dumps({"state": "APPLIED", "revision": world.store.revision}))
    world.put("/app/a", "new")
    world.run(20)
    assert (world.rollout().waiting, having(world, b"new")) == (("old",), [])
    world.client.put(report, json.dumps({"state": "APPLIED", "revision": world.store.revision}))
    world.run(20)
    assert world.rollout().state == Phase.DONE


def test_no_progress_until_the_deadline_is_blocked():
    world = group(hosts=3)
    world.hosts[2].read_keys = lambda: None
    world.put("/app/a", "new")
    world.run(25)
    assert world.rollout().state == Phase.IN_PROGRESS
    world.run(20)
    assert (world.rollout().state, world.rollout().waiting) == (Phase.BLOCKED, ("h2",))
    command(world, "promote")
    assert (world.rollout().state, world.rollout().failed) == (Phase.DONE, ("h2",))
    del world.hosts[2].read_keys
    world.run(15)
    assert (world.rollout().failed, world.rollout().reason) == ((), "")


def test_few_survivors_do_not_complete_a_rollout():
    world = group(waves=WAVES, bake_s=20.0)
    world.put("/app/a", "new")
    until(world, lambda: having(world, b"new"))
    for host in [each for each in world.hosts if not each.target][1:]:
        host.is_alive = False
    world.run(90)
    assert world.rollout().reason == "only 2 of 10 hosts are alive"


@pytest.mark.parametrize("is_completed", [False, True])
def test_undo_returns_the_hosts_and_then_the_keys(is_completed):
    world = group(hosts=4, waves=() if is_completed else (Wave(2, pause=True),))
    world.put("/app/a", "new")
    world.put("/app/added", "new")
    world.run(30)
    world.compact()
    book = control.read_group(world.client, PATHS).books["app"]
    command(world, "undo")
    assert len(having(world, b"good")) == 4
    assert world.rollout().reason == "undone by ann; all hosts are in the last good state"
    world.put("/hosts/h1/a", "own")
    world.run(20)
    assert len(having(world, b"good")) == 4, "another key does not end the undo"
    keys = control.keys_to_put_back(world.client, PATHS, book.progress, control.good_versions(book))
    assert {key: value for key, (_, value) in keys.items()} == {"/app/a": b"good 1", "/app/added": None}
    control.put_back(world.client, keys)
    world.settle()
    assert world.rollout().state == Phase.DONE
    assert [each.result for each in control.history(world.client, PATHS)][-2:] == ["undone", "completed"]


def test_a_failure_in_a_later_wave_can_undo_the_earlier_ones():
    world = group(waves=WAVES, on_failure="undo", max_failures=0, max_concurrent=1)
    world.put("/app/a", "new")
    until(world, lambda: world.rollout().done == 4)
    position = next(iter(control.read_group(world.client, PATHS).books["app"].positions.values()))
    failure = records.Failure("gone", "app", 1, position.change, "sick", rollout=world.rollout().number)
    world.client.put(PATHS.failure("app", "gone"), dump(failure))
    world.run(60)
    assert len(having(world, b"good")) == 10 and world.rollout().reason.startswith("undone by on_failure")
    control.resume_group(world.client, PATHS)
    world.run(90)
    assert len(having(world, b"new")) == 10


def test_a_status_right_after_a_put_is_not_that_of_the_rollout_before():
    world = group(hosts=2)
    world.put("/services/a", "urgent")
    assert world.rollout().state == Phase.DONE
    world.put("/app/a", "new")
    assert (world.rollout().state, world.rollout().reason) == (Phase.IN_PROGRESS, control.UNREPORTED)
    until(world, lambda: having(world, b"new"))
    world.hosts[0].is_alive = world.hosts[1].is_alive = False
    world.run(15)
    assert (world.rollout().state, world.rollout().reason) == (Phase.BLOCKED, control.UNCOORDINATED)


def test_subjects_leave_out_urgent_keys():
    rollout = Rollout(urgent=("/services", "/up/*/servers"))
    resource = Resource("a", "", "/p[1]", ("/up", "/services/web", "/x,y"), (), rollout=rollout)
    up, other = subjects_of(resource).values()
    assert (up.top, other) == ("/p[1]/up", Subject("/p[1]/x,y"))
    assert all(Subject.of_id(each.id) == each for each in (up, other, Subject("/a", trigger="/a/v")))
    keys = dict.fromkeys(("/p[1]/up/a/servers/1", "/p[1]/up/a/servers2", "/p[1]/up/a", "/p[1]/up2"), 1)
    assert list(up.select(keys)) == ["/p[1]/up/a/servers2", "/p[1]/up/a"]
    assert not is_urgent("/up/a/b/servers", rollout.urgent)


def test_a_version_is_named_by_keys_and_revisions():
    assert name_of({"/a": 3, "/b": 5}) == name_of({"/b": 5, "/a": 3})
    assert len({name_of(each) for each in ({}, {"/a": 3}, {"/a": 4}, {"/a": 3, "/b": 5})}) == 4
    assert name_of({"a 1": 2}) != name_of({"a": 1, "1": 2})


def test_documents_are_read_back():
    policy = Rollout("web", canary=("a",), waves=(Wave(10, True, 0.0, True), Wave(20)))
    for document in (
        Position("ready", 5, "c", {"/a": Part("n", 3)}, ("/a/b",), policy=policy),
        Order(2, 3, {"app": Turn("go", 5, bake_s=1.5)}),
        Progress("app", 4, targets={"/a": records.Version("n", 3, 2)}),
        Halt(By.AGENT, "web1", "nginx", 7, "abc", ("/n",), "unhealthy", 5.0),
    ):
        assert load(type(document), dump(document).encode()) == document


FIELDS = ["by", "host", "revision", "ranges", "at", "parts", "policy", "waves", "hosts", "turns", "targets"]


@example(b'{"revision":Infinity,"at":NaN}')
@example(b'{"at":1' + b"0" * 400 + b"}")
@example(b"[" * 100_000)
@given(st.one_of(st.binary(), st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.floats(allow_nan=False),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(FIELDS), inner),
).map(lambda value: json.dumps(value).encode())))  # fmt: skip
def test_any_value_can_be_read(value):
    for kind in (Position, Order, Progress, records.Failure):
        assert load(kind, dump(load(kind, value)).encode()) == load(kind, value)
    assert load_halt(value).reason


def test_an_unreadable_halt_counts_as_a_manual_one():
    halt = load_halt(b"stop!")
    assert (halt.by, halt.reason) == (By.OPERATOR, "halted by an operator: the halt key holds no document")


def test_a_canary_that_has_not_accepted_a_restored_store_is_waited_for():
    world = group(hosts=3, canary=("h0",))
    lose_a_change(world, 100, 0, 0)
    world.run(30)
    world.put("/app/a", "new")
    world.run(60)
    assert (world.rollout().state, world.rollout().waiting, having(world, b"new")) == (
        Phase.BLOCKED,
        ("h0",),
        [],
    )
    world.run(40)
    assert len(having(world, b"new")) == 3


def test_an_ended_rollout_names_the_hosts_that_lack_the_keys_of_a_restored_store():
    world = group(hosts=3, max_concurrent=1, bake_s=10.0)
    lose_a_change(world, 100, 30, 30)
    world.run(25)
    assert world.rollout().failed == ("h0", "h1", "h2") and "accept-cluster" in world.rollout().reason
    world.run(10)
    assert world.rollout().waiting == ("h1", "h2")
    world.run(40)
    assert (world.rollout().failed, world.rollout().waiting) == (("h0",), ())
    world.run(100)
    assert (world.rollout().failed, world.rollout().waiting, world.rollout().reason) == ((), (), "")


def test_a_new_host_with_own_keys_gets_files_during_a_halt_after_it_has_joined():
    world = group(hosts=3, canaries=1)
    world.put("/app/a", "bad")
    world.put("/hosts/h3/a", "own")
    world.run(30)
    world.join()
    new = world.hosts[3]
    new.read_keys()
    new.observe(new.snapshot)
    new.member.flush()
    new.paused_until = world.store.now + 3
    world.run(30)
    assert world.rollout().state == Phase.HALTED
    assert values(new.files) == {"/app/a": b"good 1", "/hosts/h3/a": b"own 3"}


def test_a_host_that_restarts_during_a_change_goes_back_if_another_one_rolls_it_back():
    world = group(hosts=4, canaries=2, bake_s=10.0)
    world.put("/app/a", "bad")
    until(world, lambda: len(having(world, b"bad")) == 2)
    restarted = next(each for each in world.hosts if each.target)
    world.run(5)
    restarted.start()
    world.run(60)
    assert (world.rollout().state, having(world, b"bad")) == (Phase.HALTED, [])


def test_urgent_keys_come_with_the_last_good_ones_if_those_in_force_are_gone():
    world = group(hosts=3, waves=(Wave(1, pause=True),))
    world.put("/app/a", "replaced")
    world.run(30)
    (first,) = (each for each in world.hosts if each.name in having(world, b"replaced"))
    control.halt_group(world.client, PATHS, by="ann", reason="", now=world.store.now)
    world.put("/app/a", "new")
    name = first.track.position.parts["/app"].has.encode()
    for key in [key for key in world.store.keys if name in key]:
        world.client.delete_prefix(key)
    world.compact()
    first.start()
    world.put("/services/a", "urgent")
    world.run(30)
    assert values(first.files) == {"/app/a": b"good 1", "/services/a": b"urgent 4"}


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_pipeline_waits_a_while_for_a_host_that_is_reinstalled_after_the_rollout(is_stuck, monkeypatch):
    world = group(hosts=3)
    new, began = world.hosts[2], world.store.now
    new.files = None
    new.start()
    new.read_keys()
    new.observe(new.snapshot)
    new.member.flush()
    new.is_due = not is_stuck
    new.paused_until = began + 3
    clock = SimpleNamespace(monotonic=lambda: world.store.now, sleep=lambda _: world.run(0.5))
    monkeypatch.setattr(rollout_commands, "time", clock)
    rollout_commands._wait(world.client, PATHS, None, 100)
    view = rollout_commands.view_of(control.read_group(world.client, PATHS), [], world.store.now)
    assert view.is_everywhere != is_stuck
    assert (20 if is_stuck else 3) <= world.store.now - began < (25 if is_stuck else 8)


def test_a_version_without_keys_needs_neither_history_nor_a_copy():
    world = group(hosts=1)
    world.put("/hosts/h0/a", "own")
    world.compact()
    versions = Versions(world.client, PATHS, "app", "/no/copies")
    assert versions.values(Subject("/hosts/h0"), Version(name_of({}), 2)) == {}
