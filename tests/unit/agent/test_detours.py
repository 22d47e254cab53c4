"""What a pass in a rollout group applies before the present keys, with a gate that follows a script."""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.model.results import ROLLED_BACK, Detour
from etcd_agent.model.settings import Rollout
from tests.unit.agent.support import KEY, Host, configure, snapshot


class Scripted:
    """Has a turn for the detours only."""

    def __init__(self, *detours):
        self.detours, self.has_turn = list(detours), True

    def observe(self, *_): ...

    def detour(self, resource):
        return self.detours.pop(0) if self.detours else None

    def bake(self, resource, baked_s):
        return 0.0

    def acquire(self, resource, revision):
        return None if self.has_turn else "wave: other hosts go first"

    def release(self, resource, outcome):
        self.has_turn = False


def test_urgent_keys_follow_the_rollback_of_a_resumed_bake(tmp_path):
    host = Host(tmp_path, configure(tmp_path))
    host.apply("good, with a dead backend")
    resumed = Detour(snapshot({KEY: "SICK"}, 20), is_gated=True, uses_slot=True)
    host.executor._gate = host.applier._gate = Scripted(resumed, Detour(snapshot({KEY: "good"}, 21)))
    resource = replace(host.resource, rollout=Rollout(group="web", urgent=("/services",)))
    assert host.applier.run(resource, snapshot({KEY: "newer"}, 21)).kind == ROLLED_BACK
    assert host.text == "good\n"
