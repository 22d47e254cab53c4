"""Scheduling in virtual time: settling, retries, interval, min_interval, splay, requires; no
change is dropped."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_agent.daemon.scheduler import NEVER, Pacer, Scheduler
from etcd_agent.errors import CheckError
from etcd_agent.model.blame import Verdict
from etcd_agent.model.results import (
    APPLIED,
    HELD,
    RESUMED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    WRITTEN,
    PassOutcome,
    State,
)
from etcd_agent.model.settings import Reload, Resource, Retry, Rollout, Wait
from etcd_agent.process.backoff import backoff_s

RESOURCE = Resource("web", "web.toml", "", ("/web",), (), wait=Wait(2.0, 10.0))
RETRY = Retry(backoff_s=1.0, max_backoff_s=8.0, jitter=False)


def pacer(resource: Resource = RESOURCE, on_error: str = "retry", retry: Retry = RETRY) -> Pacer:
    return Pacer(resource, retry, 600.0, on_error, lambda: 0.5)


def applied(each: Pacer, now: float) -> None:
    each.started(now)
    each.succeeded(now, PassOutcome(APPLIED, 7, reloaded=True), complete=True)


def test_the_first_apply_does_not_settle() -> None:
    each = pacer()
    assert each.due_at() == NEVER
    each.changed(100.0)
    assert each.due_at() == 100.0


def test_wait_min_after_the_last_and_max_after_the_first_change() -> None:
    each = pacer()
    applied(each, 100.0)
    each.changed(200.0)
    assert each.due_at() == 202.0
    each.changed(201.5)
    assert each.due_at() == 203.5
    for tenth in range(100):
        each.changed(201.5 + tenth / 10)
    assert each.due_at() == 210.0, "max counts from the first change"


def test_backoff_doubles_to_its_limit_and_ends_after_a_success() -> None:
    each = pacer()
    applied(each, 0.0)
    waits = []
    now = 100.0
    for _ in range(6):
        each.started(now)
        each.failed(now)
        waits.append(each.due_at() - now)
        now = each.due_at()
    assert waits == [1, 2, 4, 8, 8, 8]
    applied(each, now)
    assert each.due_at() == now + 600.0


def test_a_resource_with_an_interval_is_rendered_again_even_after_a_failure() -> None:
    each = pacer(replace(RESOURCE, interval_s=1.0), on_error="hold")
    applied(each, 100.0)
    assert each.due_at() == 101.0
    each.started(101.0)
    each.failed(101.5)
    assert each.due_at() == 102.5
    each.changed(102.0)
    assert each.due_at() == 104.0, "the interval does not shorten the settling time"


def test_the_resources_of_a_named_reload_share_its_min_interval() -> None:
    reload = Reload(cmd="true", min_interval_s=30.0, name="web")
    one, other = (replace(RESOURCE, name=name, reload=reload) for name in ("one", "other"))
    scheduler = Scheduler(RETRY, 600.0, "retry", random=lambda: 0.5, clock=lambda: 0.0)
    scheduler.set_resources([one, other], 0.0)
    assert not scheduler.started(one, 0.0)
    scheduler.finished(one, PassOutcome(APPLIED, 7, reloaded=True), 1.0, pending=False)
    assert scheduler.started(other, 2.0), "it is too early for a reload"


def test_backoff_jitter_stays_in_the_upper_half() -> None:
    retry = replace(RETRY, jitter=True)
    assert backoff_s(retry, 3, lambda: 0.0) == 2.0
    assert backoff_s(retry, 3, lambda: 1.0) == 4.0
    assert backoff_s(retry, 10_000, lambda: 1.0) == 8.0


@pytest.mark.parametrize(
    ("on_error", "retry"), [("hold", RETRY), ("exit", RETRY), ("retry", replace(RETRY, attempts=1))]
)
def test_held_until_a_change(on_error: str, retry: Retry) -> None:
    each = pacer(on_error=on_error, retry=retry)
    applied(each, 0.0)
    each.started(9.0)
    each.failed(10.0)
    assert each.due_at() == NEVER
    each.changed(20.0)
    assert each.due_at() == 22.0


def test_min_interval_delays_only_the_reload_and_drops_none() -> None:
    each = pacer(replace(RESOURCE, reload=Reload(min_interval_s=30.0)))
    applied(each, 100.0)
    for now in (105.0, 111.0):
        each.changed(now)
        assert each.due_at() == now + 2.0, "the files are written as soon as the change has settled"
        assert each.started(now + 2.0), "but it is too early for a reload"
        each.succeeded(now + 2.1, PassOutcome(WRITTEN, 8), complete=True)
        assert each.due_at() == 130.0
    assert not each.started(130.0)
    each.changed(130.5)  # during the reload
    each.succeeded(131.0, PassOutcome(APPLIED, 8, reloaded=True), complete=True)
    assert each.due_at() == 132.5
    assert each.started(132.5)
    each.succeeded(132.6, PassOutcome(WRITTEN, 9), complete=True)
    assert each.due_at() == 161.0, (
        "the change during the reload needs another one, at the earliest allowed time"
    )


@pytest.mark.parametrize("delay", [Reload(min_interval_s=5.0), Reload(splay_s=2.0)])
@pytest.mark.parametrize("ending", [WAITING, WRITTEN, "error"])
def test_a_reload_that_falls_due_during_a_deferred_pass_is_not_lost(delay, ending) -> None:
    """In a group such a pass has asked for no slot, so nothing else would wake it."""
    each = pacer(replace(RESOURCE, reload=delay), on_error="hold")
    applied(each, 100.0)
    each.changed(102.0)
    assert each.started(104.0)
    if ending == "error":
        each.succeeded(104.1, PassOutcome(WRITTEN, 8), complete=True)
        assert each.started(104.2)
        each.failed(106.0, pending=True)
    else:
        each.succeeded(106.0, PassOutcome(ending, 8), complete=True)
    assert each.due_at() == 105.0
    assert not each.started(106.0)


def test_splay_spreads_all_reloads_except_the_first() -> None:
    each = pacer(replace(RESOURCE, reload=Reload(splay_s=10.0)))
    each.changed(50.0)
    assert not each.started(50.0)
    each.succeeded(51.0, PassOutcome(APPLIED, 7, reloaded=True), complete=True)
    each.changed(100.0)
    assert each.due_at() == 102.0
    assert each.started(102.0)
    each.succeeded(102.1, PassOutcome(WRITTEN, 8), complete=True)
    assert each.due_at() == 107.0
    each.changed(103.0)
    assert each.started(105.0), "another change does not delay it again"
    each.succeeded(105.1, PassOutcome(WRITTEN, 9), complete=True)
    assert each.due_at() == 107.0 and not each.started(107.0)


def test_a_delayed_reload_is_due_although_newer_keys_fail() -> None:
    each = pacer(replace(RESOURCE, reload=Reload(min_interval_s=30.0)), on_error="hold")
    applied(each, 100.0)
    each.changed(101.0)
    each.started(103.0)
    each.succeeded(103.0, PassOutcome(WRITTEN, 8), complete=True)
    each.changed(104.0)
    each.started(106.0)
    each.failed(106.0, pending=True)
    assert each.due_at() == 130.0
    assert not each.started(130.0)
    each.failed(130.0, pending=False)
    assert each.due_at() == NEVER


def test_reconciliation_at_every_interval() -> None:
    each = pacer()
    applied(each, 100.0)
    assert each.due_at() == 700.0


def scheduler(*resources: Resource) -> Scheduler:
    made = Scheduler(RETRY, 600.0, "retry", random=lambda: 0.5, clock=lambda: 5.0)
    made.set_resources(resources or (RESOURCE,), 0.0)
    return made


def test_a_running_resource_is_not_started_twice_and_keeps_its_change() -> None:
    made = scheduler()
    assert made.due(0.0) == [RESOURCE]
    made.started(RESOURCE, 0.0)
    assert made.due(0.0) == [] and made.next_at() == NEVER
    made.changed(RESOURCE, 1.0)
    assert made.due(50.0) == []
    made.finished(RESOURCE, PassOutcome(APPLIED, 7, reloaded=True), 60.0, pending=False)
    assert made.due(60.0) == [RESOURCE]


def test_a_failing_resource_does_not_affect_another() -> None:
    other = replace(RESOURCE, name="other")
    made = scheduler(RESOURCE, other)
    for resource, result in ((RESOURCE, CheckError("no")), (other, PassOutcome(APPLIED, 7, reloaded=True))):
        made.started(resource, 0.0)
        made.finished(resource, result, 1.0, pending=False)
    assert [(each.state, each.error) for each in made.statuses.values()] == [
        (State.FAILED, "no"),
        (State.APPLIED, ""),
    ]
    assert made.due(2.0) == [RESOURCE]
    assert made.passed()


def test_states() -> None:
    made = scheduler()

    def run(result: PassOutcome) -> State:
        made.started(RESOURCE, 0.0)
        made.finished(RESOURCE, result, 1.0, pending=False)
        return made.statuses["web"].state

    def state() -> State:
        return made.statuses["web"].state

    assert state() is State.UNKNOWN and not made.passed()
    made.started(RESOURCE, 0.0)
    assert state() is State.APPLYING
    made.finished(RESOURCE, PassOutcome(APPLIED, 7), 1.0, pending=False, complete=False)
    assert not made.passed(), "a pass without the store is not complete"
    assert run(PassOutcome(ROLLED_BACK, 8, error="why")) is State.ROLLED_BACK
    assert run(PassOutcome(HELD, 8, error="why")) is State.ROLLED_BACK
    assert made.statuses["web"].error == "why" and made.statuses["web"].revision == 7
    uncured = PassOutcome(HELD, 8, error="why", verdict=Verdict.SUSPECT).with_findings(is_crashing=True)
    assert run(uncured) is State.FAILED
    assert run(PassOutcome(UNCHANGED, 9)) is State.APPLIED
    made.changed(RESOURCE, 3.0)
    assert made.statuses["web"].state is State.PENDING


def test_a_pending_reload_is_retried() -> None:
    made = scheduler()
    made.started(RESOURCE, 0.0)
    made.finished(RESOURCE, PassOutcome(ROLLED_BACK, 8, error="why"), 1.0, pending=True)
    assert made.statuses["web"].reload_pending
    assert made.due(2.0) == [RESOURCE]


def test_the_status_shows_the_reason_for_waiting() -> None:
    """ "Settling, 3 s left": the times in the status use the wall clock, which is at 5 here."""
    seen: list[tuple[str, float]] = []
    made = Scheduler(
        RETRY,
        600.0,
        "retry",
        random=lambda: 0.5,
        clock=lambda: 5.0,
        on_status=lambda status: seen.append((status.waiting, status.due_at)),
    )
    made.set_resources((RESOURCE,), 0.0)
    made.due(0.0)
    made.started(RESOURCE, 0.0)
    made.finished(RESOURCE, PassOutcome(APPLIED, 7, reloaded=True), 1.0, pending=False)
    made.changed(RESOURCE, 10.0)
    assert seen[-1] == ("settling", 7.0)
    assert made.due(12.0) == [RESOURCE]
    made.started(RESOURCE, 12.0)
    assert seen[-1] == ("", 0.0)
    made.finished(RESOURCE, CheckError("no"), 13.0, pending=False)
    assert seen[-1] == ("next attempt", 6.0)
    made.started(RESOURCE, 14.0)
    made.finished(RESOURCE, PassOutcome(WAITING, 8, detail="slot: 1 of 1 taken"), 15.0, pending=False)
    assert seen[-1] == ("slot: 1 of 1 taken", 0.0)
    assert made.statuses["web"].state is State.WAITING_SLOT
    assert made.due(100.0) == [], "not until the gate allows it"
    made.wake("web")
    assert made.due(100.0) == [RESOURCE]


def test_a_dependent_resource_waits_until_its_requirements_are_applied() -> None:
    base = replace(RESOURCE, name="base", wait=Wait(1.0, 1.0))
    top = replace(RESOURCE, name="top", requires=("base",), wait=Wait())
    made = scheduler(top, base)

    def run(resource: Resource, result: PassOutcome | CheckError, now: float) -> None:
        made.started(resource, now)
        made.finished(resource, result, now, pending=False)

    assert made.due(0.0) == [base, top]
    assert made.settling == {"top"}, "a pending reload does not wait for other resources"
    made.started(top, 0.0)
    made.finished(top, PassOutcome(UNCHANGED, 0), 0.0, pending=False, complete=False)
    assert made.due(0.0) == []
    assert made.statuses["top"].waiting == "requires base"
    run(base, CheckError("no"), 0.0)
    assert made.due(0.5) == [], "not while the required one fails"
    assert made.statuses["top"].state is State.UNKNOWN
    assert made.passed(), "the start does not wait for it"
    assert made.due(1.0) == [base]
    run(base, PassOutcome(APPLIED, 7, reloaded=True), 1.0)
    assert made.due(1.0) == [top]
    run(top, PassOutcome(APPLIED, 7, reloaded=True), 1.0)
    for each in (top, base):
        made.changed(each, 10.0)
    assert made.due(10.0) == [], "both have changed: the required one settles first"
    assert made.due(11.0) == [base]
    made.started(base, 11.0)
    assert made.due(11.5) == []
    made.finished(base, PassOutcome(ROLLED_BACK, 8, error="why"), 12.0, pending=False)
    assert made.due(12.0) == [], "not before the required one has its newest keys"
    made.changed(base, 20.0)
    made.due(21.0)
    run(base, PassOutcome(APPLIED, 9, reloaded=True), 21.0)
    assert made.due(21.0) == [top]


@pytest.mark.parametrize("group", ["", "web"])
@pytest.mark.parametrize("result", [PassOutcome(WAITING, 8), CheckError("no")])
def test_a_change_that_a_rollout_holds_blocks_only_dependants_outside_the_group(group, result) -> None:
    top = replace(RESOURCE, name="top", requires=("web",), rollout=Rollout(group))
    awaiting = set()
    made = Scheduler(
        RETRY, 600.0, "hold", random=lambda: 0.5, clock=lambda: 5.0, awaits_group=awaiting.__contains__
    )
    made.set_resources([RESOURCE, top], 0.0)
    for resource in made.due(0.0):
        made.started(resource, 0.0)
    made.finished(top, PassOutcome(UNCHANGED, 0), 0.0, pending=False, complete=False)
    assert made.due(1.0) == []
    awaiting.add("web")
    made.finished(RESOURCE, result, 2.0, pending=False)
    assert made.due(2.0) == ([top] if group else [])


@pytest.mark.parametrize("is_baking", [False, True])
def test_a_running_pass_blocks_a_dependant_in_the_group_until_it_bakes(is_baking) -> None:
    top = replace(RESOURCE, name="top", requires=("web",), rollout=Rollout("web"))
    made = Scheduler(
        RETRY, 600.0, "hold", random=lambda: 0.5, clock=lambda: 5.0, awaits_group=lambda name: is_baking
    )
    made.set_resources([RESOURCE, top], 0.0)
    for resource in made.due(0.0):
        made.started(resource, 0.0)
    made.finished(top, PassOutcome(UNCHANGED, 0), 0.0, pending=False, complete=False)
    made.changed(RESOURCE, 1.0)
    made.changed(top, 1.0)
    assert made.due(2.0) == ([top] if is_baking else [])


def test_a_new_configuration_affects_only_changed_resources() -> None:
    other = replace(RESOURCE, name="other")
    made = scheduler(RESOURCE, other)
    for resource in (RESOURCE, other):
        made.started(resource, 0.0)
        made.finished(resource, PassOutcome(APPLIED, 7), 1.0, pending=False)
    changed = replace(other, wait=Wait(1.0, 1.0))
    new = replace(RESOURCE, name="new")
    made.started(RESOURCE, 2.0)
    made.set_resources((RESOURCE, changed, new), 3.0)
    assert sorted(each.name for each in made.due(3.0)) == ["new", "other"]
    assert list(made.statuses) == ["web", "other", "new"]
    made.finished(RESOURCE, PassOutcome(APPLIED, 8), 4.0, pending=False)
    made.set_resources((new,), 5.0)
    made.finished(changed, PassOutcome(APPLIED, 8), 6.0, pending=False)
    assert list(made.statuses) == ["new"]


def test_a_waiting_dependent_resource_retries_its_pending_reload() -> None:
    base = replace(RESOURCE, name="base")
    top = replace(RESOURCE, name="top", requires=("base",), wait=Wait())
    made = scheduler(top, base)
    assert made.due(0.0) == [base, top]
    made.started(base, 0.0)
    made.started(top, 0.0)
    made.finished(top, CheckError("no"), 0.0, pending=True, complete=False)
    assert made.due(0.5) == [], "with backoff, also after a change of its keys"
    assert made.due(1.0) == [top] and made.settling == {"top"}
    made.started(top, 1.0)
    made.finished(top, PassOutcome(RESUMED, 5, reloaded=True), 1.5, pending=False, complete=False)
    assert made.due(5.0) == []
    made.finished(base, PassOutcome(APPLIED, 7, reloaded=True), 6.0, pending=False)
    assert made.due(6.0) == [top] and not made.settling, "now with its new keys"
