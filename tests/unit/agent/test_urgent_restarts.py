"""A new leader starts a unit that keeps crashing, but no unit that a person has stopped."""

from dataclasses import replace

import pytest

from etcd_agent import hookimpl
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.service import Activity, ServiceState
from tests.unit.agent.support import KEY, configure, make_applier
from tests.waiting import WAIT_S

RUNNING = ServiceState("app.service", Activity.RUNNING, pid=7, start_timeout_s=WAIT_S)


class App:
    state = RUNNING

    @hookimpl
    def agent_observe(self):
        return self.state

    @hookimpl
    def agent_reload(self, applied):
        if "app.service" in applied.was_running:
            self.state = RUNNING
        return "done"


@pytest.mark.parametrize(
    ("activity", "restarts", "ran_s", "has_lease", "is_started"),
    [
        (Activity.FAILED, 5, 0.1, True, True),
        (Activity.STARTING, 1, 0, True, True),
        (Activity.FAILED, 5, 0.1, False, False),
        (Activity.FAILED, 0, 0.1, True, False),
        (Activity.FAILED, 1, 9000, True, False),
        (Activity.STOPPED, 5, 0.1, True, False),
    ],
)
def test_which_units_a_failover_starts(tmp_path, activity, restarts, ran_s, has_lease, is_started):
    config, app = configure(tmp_path), App()
    applier, context = make_applier(config, app)
    applier.run(config.resources[0], Snapshot(7, 2, {KEY: Entry(b"pg1", 2, has_lease)}))
    after_the_probation = context.clock() + 2 * WAIT_S
    context.clock = lambda: after_the_probation
    app.state = replace(RUNNING, activity=activity, pid=0, restarts=restarts, ran_s=ran_s)
    applier.run(config.resources[0], Snapshot(7, 3, {KEY: Entry(b"pg2", 3, has_lease)}))
    assert app.state.is_running is is_started
