"""`once` and `apply` without a running agent: when they stop repeating their pass."""

from types import SimpleNamespace

import pytest

from etcd_agent.cli import without_agent
from etcd_agent.daemon.passes import answer_of
from etcd_agent.model.results import APPLIED, UNCHANGED, PassOutcome
from etcd_fleet.protocol.codes import WaitReason


def lacking_writes_after(revision):
    return PassOutcome(UNCHANGED, revision, wait_reason=WaitReason.STAGE)


@pytest.fixture
def last_of(monkeypatch):
    """Return the outcome at which the command stops, while a script writes between all passes."""
    monkeypatch.setattr(without_agent, "_SLOT_WAIT_S", 0.0)

    def last_of(*outcomes):
        snapshots, results = (SimpleNamespace(revision=at) for at in range(10, 99)), iter(outcomes)
        return without_agent.in_turn(
            SimpleNamespace(name="app"), snapshots.__next__, lambda _: next(results), waits_while_stopped=True
        )

    return last_of


def test_it_waits_for_a_write_that_is_in_no_bundle_yet(last_of):
    assert last_of(lacking_writes_after(9), PassOutcome(APPLIED, 11)).kind == APPLIED


def test_it_does_not_wait_for_writes_that_came_after_its_start(last_of):
    assert last_of(*map(lacking_writes_after, (9, 10, 11))).revision == 10


def test_apply_fails_while_the_host_lacks_a_write():
    assert answer_of(lacking_writes_after(9))["exit_status"] == 6
    assert answer_of(PassOutcome(UNCHANGED, 9))["exit_status"] == 0
