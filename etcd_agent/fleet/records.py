"""The records of a rollout group are now in `etcd_fleet.protocol`. This module only forwards."""

from __future__ import annotations

from etcd_fleet.protocol.codec import dump, load
from etcd_fleet.protocol.codes import GrantVerdict as Verdict
from etcd_fleet.protocol.codes import HaltedBy as By
from etcd_fleet.protocol.codes import HostState
from etcd_fleet.protocol.codes import RolloutPhase as Phase
from etcd_fleet.protocol.codes import RolloutResult as Result
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    MAX_ERROR,
    MOST_NAMES,
    PROTOCOL,
    Assignment,
    Exposure,
    Grant,
    Halt,
    HostStatus,
    LastGood,
    Member,
    Slot,
    Version,
    load_halt,
)
from etcd_fleet.protocol.records import HostFailure as Failure
from etcd_fleet.protocol.records import RolloutRequest as Request
from etcd_fleet.protocol.records import describe_rollback as rolled_back
from etcd_fleet.state.batches import MOST_OPERATIONS, batches

__all__ = [
    "MAX_ERROR",
    "MOST_NAMES",
    "MOST_OPERATIONS",
    "PROTOCOL",
    "Assignment",
    "By",
    "Exposure",
    "Failure",
    "Grant",
    "Halt",
    "HostState",
    "HostStatus",
    "LastGood",
    "Member",
    "Paths",
    "Phase",
    "Progress",
    "Request",
    "Result",
    "Slot",
    "Verdict",
    "Version",
    "batches",
    "dump",
    "load",
    "load_halt",
    "rolled_back",
]
