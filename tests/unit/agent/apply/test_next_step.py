"""`next_step` against the table in etcd_agent/apply/DESIGN.md, which gives the expected steps.

Where they can, the cases of a row also fit a later row, so that the order is tested too.
"""

import re
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import get_args

import pytest

from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.modes import Override, Timing
from etcd_agent.apply.rules import steps
from etcd_agent.apply.rules.decide import Situation, next_step
from etcd_agent.apply.rules.seen import AtRest, Failure, Policy, Seen
from etcd_agent.apply.rules.siblings import Sibling
from etcd_agent.disk.manifest import Content, FileRecord, Manifest, Phase
from etcd_agent.disk.record import FailedAttempts, FailedReload, Hold, ReloadFailureKind, ServiceRecord
from etcd_agent.errors import BusyError, HealthError, ReloadError
from etcd_agent.model.blame import Baseline
from etcd_agent.model.probe import Probe, ProbeResult
from etcd_agent.model.results import WAITING, Action, ActionKind, PassOutcome
from etcd_agent.model.service import Activity, Owed, ServiceState
from etcd_agent.model.settings import ProbeSettings, Reload, Resource, Retry, Rollback, Template

DESIGN = Path(__file__).parents[4] / "etcd_agent/apply/DESIGN.md"
NOW = 1000.0
APP = Resource(
    "app",
    "app.toml",
    "/p",
    ("/",),
    (Template("app", "/a"),),
    reload=Reload(unit="app"),
    probe=ProbeSettings(),
)
NO_ROLLBACK = replace(APP, rollback=Rollback(enabled=False))

OLD = Content(1, 1, 1, "old", {"/a": FileRecord("old", 0o644, 0, 0)}, {"/p/a": 1})
NEW = Content(1, 2, 2, "new", {**OLD.files, "/b": FileRecord("new", 0o644, 0, 0)}, {"/p/a": 2})
CHANGE = Plan("app", NEW, (), (Action(ActionKind.CREATE, "/b", None, None),))
AFTER_DELETION = replace(CHANGE, actions=(Action(ActionKind.CREATE, "/a", None, None),))
NO_CHANGE = replace(CHANGE, actions=())

RUNNING = ServiceState("app", Activity.RUNNING, start_timeout_s=90.0)
OUTDATED = replace(RUNNING, outdated="its workers are old")
CRASHED = replace(RUNNING, activity=Activity.FAILED)
STOPPED = replace(RUNNING, activity=Activity.STOPPED)

SETTLED = ServiceRecord(baseline=Baseline(("app",)))
UNCHECKED = replace(SETTLED, owed=Owed.HEALTH_CHECK)
ON_PROBATION = UNCHECKED.on_probation(OLD, 1, NOW + 10)
PENDING = replace(ON_PROBATION, owed=Owed.RELOAD)
GIVEN_UP = replace(PENDING, failed_reload=FailedReload(ReloadFailureKind.RESTART, 2, "failed", NOW))
HELD = replace(SETTLED, hold=Hold(NEW.data_revision, NEW.hash, "failed"))
TRIED = SETTLED.with_attempts(NEW, FailedAttempts(1, NEW.hash, "failed", NOW))
BOTH_FAIL = SETTLED.with_attempts(NEW, FailedAttempts(1, NEW.hash, "failed", NOW, old_files_fail=True))
OTHER_RELOAD = replace(UNCHECKED, loaded_by=frozenset({"restart other"}))

NEWER = Sibling(Manifest("settings", OLD, applied_at=NOW), ON_PROBATION, True, None)
OLDER = replace(NEWER, manifest=Manifest("settings", OLD, applied_at=NOW - 20))
UNHEALTHY = Failure(HealthError("failed"))
NO_SLOT = {"has_slot": False, "waiting": PassOutcome(WAITING, 2)}


def case(
    phase=Phase.IDLE,
    record=SETTLED,
    unit=RUNNING,
    *,
    resource=APP,
    has_service=True,
    has_way_back=True,
    **seen,
):
    """Return a situation in which everything has been observed."""
    at_rest = AtRest([unit], True, None, False, has_way_back, False, 0.0, 90.0)
    observed = Seen(services=[unit], failing={}, at_rest=at_rest, siblings=[], old_failures=[], has_slot=True)
    manifest = Manifest("app", OLD, None if phase is Phase.IDLE else NEW, phase, applied_at=NOW - 10)
    return Situation(manifest, record, replace(observed, **seen), Policy(resource, Retry(), has_service), NOW)


def failed(failure=UNHEALTHY, phase=Phase.RELOADING, **others):
    return case(phase, failure=failure, **others)


def follow_up(record, unit=RUNNING, phase=Phase.IDLE, **others):
    return case(phase, record, unit, is_follow_up=True, **others)


# The cases of a row are in the order of its steps.
CASES = {
    "a failure, and the service was busy or the applied files have no way back": [
        failed(Failure(BusyError("busy")), resource=NO_ROLLBACK),
        failed(phase=Phase.IDLE, has_way_back=False),
    ],
    "a failure, and rollback is disabled": [
        failed(resource=NO_ROLLBACK),
        failed(Failure(ReloadError("failed"), is_of_urgent_keys=True), resource=NO_ROLLBACK),
    ],
    "a failure, and only keys of programs have changed, or the old files are no better": [
        failed(replace(UNHEALTHY, is_of_urgent_keys=True)),
        failed(record=BOTH_FAIL),
        failed(old_failures=[Probe("database", ProbeResult.FAILS)]),
    ],
    "a crash with the last good state, and a sibling is on probation": [
        failed(unit=CRASHED, is_restore=True, siblings=[OLDER]),
    ],
    "any other failure with the newest files": [
        failed(unit=CRASHED, siblings=[OLDER]),
        failed(unit=CRASHED, is_restore=True),
        failed(is_restore=True, siblings=[OLDER]),
        follow_up(ON_PROBATION, failure=UNHEALTHY),
    ],
    "SWAPPING, RESTORING": [case(Phase.SWAPPING, plan=CHANGE), case(Phase.RESTORING, plan=CHANGE)],
    "a plan is forced": [case(record=HELD, plan=plan, override=Override.ALL) for plan in (CHANGE, NO_CHANGE)],
    "a plan changes no file": [
        case(record=HELD, plan=NO_CHANGE),
        case(Phase.WRITTEN, plan=NO_CHANGE, timing=Timing.LATER),
        case(Phase.WRITTEN, plan=NO_CHANGE),
    ],
    "its keys are held, or must wait for a retry": [
        case(record=HELD, plan=AFTER_DELETION),
        case(record=HELD, plan=AFTER_DELETION, has_put_back=True),
        case(record=HELD, plan=CHANGE),
        case(record=TRIED, plan=CHANGE, failing={"builtin": "failed"}),
    ],
    "any other plan": [case(plan=CHANGE), case(record=TRIED, plan=CHANGE), case(Phase.WRITTEN, plan=CHANGE)],
    "RELOADING; or WRITTEN, and it is time": [
        case(Phase.RELOADING),
        case(Phase.WRITTEN),
        case(Phase.RELOADING, **NO_SLOT),
        case(Phase.RELOADING, unit=CRASHED, **NO_SLOT),
    ],
    "no plan, and nothing is due": [case(), case(Phase.WRITTEN, timing=Timing.LATER)],
    "*the follow-up:* no service, an unfinished apply, or a withheld reload": [
        follow_up(PENDING, has_service=False),
        follow_up(PENDING, phase=Phase.WRITTEN),
        follow_up(replace(SETTLED, owed=Owed.WITHHELD_RELOAD), OUTDATED),
    ],
    "a reload is pending": [
        follow_up(PENDING, CRASHED),
        follow_up(GIVEN_UP),
        follow_up(PENDING, has_rolled_back=True),
    ],
    "a unit has crashed on probation, and a sibling has changed it later": [
        follow_up(ON_PROBATION, CRASHED, siblings=[NEWER]),
    ],
    "a unit has crashed on probation": [
        follow_up(ON_PROBATION, CRASHED, siblings=[OLDER]),
        follow_up(ON_PROBATION, replace(OUTDATED, restarts=2)),
        follow_up(ON_PROBATION, CRASHED, has_way_back=False),
    ],
    "a service still lacks the files after two reloads": [follow_up(UNCHECKED, OUTDATED, missed_reloads=2)],
    "a running service lacks the files": [follow_up(UNCHECKED, OUTDATED, missed_reloads=1, **NO_SLOT)],
    "no reload of today's `[reload]` has covered the files": [
        follow_up(OTHER_RELOAD),
        follow_up(OTHER_RELOAD, **NO_SLOT),
    ],
    "the health check is owed, and the services are ready": [follow_up(UNCHECKED)],
    "otherwise": [follow_up(SETTLED), follow_up(SETTLED, CRASHED), follow_up(UNCHECKED, STOPPED)],
}


@pytest.fixture(scope="module")
def table():
    """The names of the steps in each row, by the row's situation."""
    lines = DESIGN.read_text().partition("| situation | step |\n")[2].partition("\n\n")[0].splitlines()[1:]
    rows = (line.strip("| ").split(" | ") for line in lines)
    return {situation: re.findall(r"`(\w+)`", step) for situation, step in rows}


def step_after_saves(situation):
    for _ in range(5):
        if not isinstance(step := next_step(situation), steps.Save):
            break
        situation = replace(situation, record=step.record)
    return type(step).__name__


@pytest.mark.parametrize("row", CASES)
def test_next_step_follows_the_row(table, row):
    assert [name for name, _ in groupby(map(step_after_saves, CASES[row]))] == table[row]


def test_each_row_has_cases_and_each_action_a_row(table):
    assert list(table) == list(CASES)
    unlisted = {step.__name__ for step in get_args(steps.Step)}.difference(*table.values())
    questions = {"Observe", "ObserveAtRest", "ObserveSiblings", "TryHealth", "ProbeOldFiles", "AskForSlot"}
    assert unlisted == {*questions, "Save"}
