"""When `rollout undo` without a number acts unasked."""

import pytest

from etcd_fleet.operator.review import is_plainly_meant
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.codes import RolloutPhase, RolloutResult
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.group import Group


def rollout(state, *authors, resource="app", first=10, **more):
    changes = tuple(Change(revision=first + n, keys=("/a",), author=each) for n, each in enumerate(authors))
    result = RolloutResult.COMPLETED if state == RolloutPhase.DONE else ""
    return Progress(resource, 2, state=state, result=result, changes=changes, **more)


DONE, RUNNING, PAUSED = RolloutPhase.DONE, RolloutPhase.IN_PROGRESS, RolloutPhase.PAUSED


@pytest.mark.parametrize(
    ("undone", "is_meant"),
    [
        ([rollout(DONE, "ann")], True),
        ([rollout(RUNNING, "ann")], True),
        ([rollout(PAUSED, "bob", "")], True),
        ([rollout(RolloutPhase.HALTED, "")], True),
        ([rollout(DONE, "bob", resource="db"), rollout(PAUSED, "bob")], True),
        ([rollout(DONE, "bob")], False),
        ([rollout(DONE, "")], False),
        ([rollout(RUNNING, "bob")], False),
        ([rollout(DONE, "ann", "ann")], False),
        ([rollout(DONE, "ann", templates=("t",))], False),
        ([rollout(RUNNING, "bob", resource="db", first=5), rollout(PAUSED, "ann")], False),
    ],
)
def test_only_a_change_that_stands_still_or_ones_own_write_is_plainly_meant(undone, is_meant):
    group, changes = Group(Paths("/fleet", "web"), ()), list({c for each in undone for c in each.changes})
    assert is_plainly_meant(group, undone, undone[-1], changes, "ann") == is_meant
    newer = rollout(DONE, "ann", resource="other", first=20)
    assert not is_plainly_meant(group, undone, newer, changes, "ann")
