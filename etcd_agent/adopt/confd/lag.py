"""Tells lasting differences between keys and files from the lag behind a program that keeps writing."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing, suppress

from etcd_agent.apply.preview import Preview
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.follower import Store
from etcd_client import EtcdError
from etcd_fleet.operator.queries import read_group
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.paths import Paths

_LOOKS = 4
_PAUSE_S = 0.7
_LONGEST_WAIT_S = 900.0


def lasting(find: Callable[[], list[Preview]]) -> list[Preview]:
    """Return the differences of the resources that differ at each of several looks."""
    found = find()
    for _ in range(_LOOKS - 1):
        if not any(each.plan for each in found):
            break
        time.sleep(_PAUSE_S)
        names = {each.resource.name for each in found}
        found = [each for each in find() if each.resource.name in names]
    return found


class GroupProgress:
    """Follows a group's rollouts during one command."""

    def __init__(self) -> None:
        self._first_numbers: dict[str, int] = {}
        self._ends_at = time.monotonic() + _LONGEST_WAIT_S

    def unaccepted(self, config: AgentConfig, find: Callable[[], list[Preview]]) -> list[Preview]:
        """Return the lasting differences, except of resources whose group keeps up with the keys."""
        return lasting(lambda: [each for each in find() if not self._keeps_up(config, each.resource.name)])

    def _keeps_up(self, config: AgentConfig, resource: str) -> bool:
        """Wait while a rollout runs. Returns whether a rollout has begun and completed in this command."""
        paths = Paths(config.rollout.prefix, config.rollout.group)
        with suppress(EtcdError), closing(Store(config)) as store:
            while paths.group:
                group = read_group(store.client, paths)
                if resource not in group.resources or not group.living(resource):
                    break
                state = group.resources[resource]
                if state.progress.is_open and not state.progress.is_running:
                    break
                first = self._first_numbers.setdefault(resource, state.progress.number)
                results = (each.result for each in state.rollouts() if each.number > first)
                if RolloutResult.COMPLETED in results and not state.held.parts:
                    return True
                if not state.progress.is_open or time.monotonic() > self._ends_at:
                    break
                time.sleep(_PAUSE_S)
        return False
