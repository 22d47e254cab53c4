"""Passes that a command runs itself, because no agent is running. They keep the rollout group's rules."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.cli.terminal import progress
from etcd_agent.daemon.passes import applier_of
from etcd_agent.fleet.sharing import open_gate
from etcd_agent.model.results import WAITING, PassOutcome, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_fleet.protocol.codes import WaitReason

OTHERS_GO_FIRST = (WaitReason.STAGE, WaitReason.SLOT)
_SLOT_WAIT_S = 1.0


@contextmanager
def group_applier(
    config: AgentConfig, store: Store, resources: Sequence[Resource]
) -> Iterator[ResourceApplier]:
    """Open an applier that keeps the rules of the rollout group.

    The host is a member of its group meanwhile. Raises ConfigError.
    """
    own = replace(config, resources=tuple(resources))  # the group must not wait for the others
    gate = open_gate(own, store.client, lambda name: None) if config.rollout.group else None
    try:
        yield applier_of(config, gate, store)
    finally:
        if gate is not None:
            gate.close()


def in_turn(
    resource: Resource,
    read: Callable[[], Snapshot],
    run: Callable[[Snapshot], PassOutcome],
    *,
    waits_while_stopped: bool,
    patience_s: float = math.inf,
) -> PassOutcome:
    """Repeat a pass until its group lets it through, or the rollout has stopped.

    It waits for other hosts, which may bake for hours, no longer than ``patience_s``. It does not wait for
    writes that come after its first reading, because a script may never stop writing.
    """
    gives_up_at, first = time.monotonic() + patience_s, read()
    outcome = run(first)
    while outcome.kind == WAITING or (outcome.wait_reason and outcome.revision < first.revision):
        if not waits_while_stopped and outcome.wait_reason and outcome.wait_reason.is_rollout_stopped:
            break
        if outcome.wait_reason in OTHERS_GO_FIRST and time.monotonic() >= gives_up_at:
            break
        with progress(f"{resource.name} waits for a slot of its rollout group"):
            time.sleep(_SLOT_WAIT_S)
        outcome = run(read())
    return outcome
