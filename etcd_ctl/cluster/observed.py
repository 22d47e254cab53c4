"""What `doctor` has seen of a cluster, and which members count as serving. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote

from etcd_client._tools.sealed_writes import Lack
from etcd_client.admin.gateway import Message
from etcd_client.types import KeyValue
from etcd_common.member_errors import DISK_FULL, LOST_WRITES
from etcd_ctl.cluster.survey import Seen, quorum_of
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.reports import HeldOnHosts
from etcd_fleet.state.group import Group

RETENTIONS_H = (720, 168, 24, 1)
"""Those that `doctor` may advise, the preferred one first."""


class Agent(NamedTuple):
    """What the reports say about one host.

    running: its key with a lease exists. failed: its resources that are FAILED or ROLLED_BACK.
    certificate_expires: the Unix time at which its certificate or its CA expires; 0 if it has neither.
    """

    running: bool
    failed: Sequence[str] = ()
    certificate_expires: float = 0
    unproven: Sequence[tuple[str, str]] = ()
    """Its resources that are UNKNOWN or NOT_RUNNING, each with that state."""
    reload_refused: bool = False
    waiting: Sequence[tuple[str, str]] = ()
    """Its resources whose change waits for a probe, each with the reason."""
    untested: Sequence[str] = ()
    """Its resources with neither a probe nor a health check."""
    failing: Sequence[str] = ()
    """Its resources that are APPLYING, and whose service fails at present."""
    warnings: Sequence[tuple[str, str]] = ()
    """Its resources that have a warning, such as a forced change whose probe fails, each with the first."""
    crashing: Sequence[str] = ()
    """Its resources whose service has failed, or is in a loop of restarts."""
    served: Sequence[tuple[str, int, int]] = ()
    """Certificates of its services: the file, and the Unix times when it is overdue and when it expires."""
    next_changes: Sequence[tuple[str, str]] = ()
    """Its resources whose next change meets a new rule, each with the code "rewrites" or "refused"."""

    def without_failure_of(self, resource: str) -> Agent:
        """Return the host as if this resource had neither failed, nor waited for a probe."""
        return self._replace(
            failed=[name for name in self.failed if name != resource],
            waiting=[each for each in self.waiting if each[0] != resource],
        )


@dataclass(slots=True)
class Cluster:
    """All that `doctor` has seen.

    now_s: by the clock of the asking host. is_open: anyone who reaches a port may change everything. agents:
    by host. rollouts: the groups' keys that tell their state and settings, without their prefix.
    past: the revision of some time ago, such as {"24h": 7}. unchecked: what was not seen, and why.
    """

    members: Sequence[Seen]
    now_s: float
    alarms: Sequence[Message] = ()
    is_open: bool = False
    agents: Mapping[str, Agent] = field(default_factory=dict)
    rollouts: Mapping[str, bytes] = field(default_factory=dict)
    past: Mapping[str, int] = field(default_factory=dict)
    unchecked: list[str] = field(default_factory=list)
    proposals: Sequence[int] = ()
    """The numbers of the open proposals that the user may read."""
    held: Sequence[HeldOnHosts] = ()
    """The held parts in the hosts' reports. ``agents`` leaves out the failures that these explain."""
    missing_key_pairs: Sequence[Lack] = ()

    @property
    def is_etcd(self) -> bool:
        """Whether the members are etcd's, as the metrics of Go's runtime show."""
        return any("go_memstats_alloc_bytes" in each.metrics for each in self.members)

    @property
    def running(self) -> list[tuple[Seen, Message]]:
        return [(each, each.status) for each in self.members if each.status is not None]

    @property
    def reading(self) -> list[Seen]:
        """The voters that have just applied a new entry and served a linearizable read."""
        return [
            each
            for each, status in self.running
            if each.is_voter and status["leader"] and not each.read_error
        ]

    @property
    def serving(self) -> list[Seen]:
        """The reading voters that report no fault of their own. Only these count towards the tolerance."""
        return [
            each
            for each in self.reading
            if each.status and not (is_disk_full(each.status) or errors_of(each.status))
        ]

    @property
    def unasked(self) -> list[Seen]:
        """The members that gave no answer for a reason that may lie with the asker, such as a firewall.

        Such a member is known to be down only if the others show their links, and none has one to it.
        """
        witnesses = [each.metrics for each in self.members if each.metrics]

        def may_run(member: Seen) -> bool:
            remote = f'Remote="{member.member["ID"]:x}"'
            return not witnesses or any(
                value and name.startswith("etcd_network_active_peers{") and remote in name
                for metrics in witnesses
                for name, value in metrics.items()
            )

        return [each for each in self.members if each.status is None and not each.is_stuck and may_run(each)]

    @property
    def voters(self) -> int:
        return sum(each.is_voter for each in self.members)

    @property
    def survives(self) -> int:
        """How many more voters may fail, as far as it is proven; negative: fewer than a quorum serve."""
        return len(self.serving) - quorum_of(self.voters)

    @property
    def has_lost_quorum(self) -> bool:
        """Whether the cluster is known to have no quorum.

        One linearizable read proves a quorum. Without any, the members that were not asked may be one.
        """
        hidden = sum(each.is_voter for each in self.unasked)
        return not self.reading and hidden < quorum_of(self.voters)

    @property
    def revision(self) -> int:
        return max((int(status["header"]["revision"]) for _, status in self.running), default=0)

    @property
    def groups(self) -> list[Group]:
        """The rollout groups, as far as `rollouts` shows them."""
        groups: dict[str, Group] = {}
        for key, value in self.rollouts.items():
            part, _, path = key.partition("/")
            group = groups.setdefault(part, Group(Paths("", unquote(part))))
            group.take(KeyValue(f"{group.paths.top}{path}".encode(), value, 0, 0, 0))
        return list(groups.values())

    def age_s(self, member: Seen, time_s: float) -> float:
        """The age of a time by the member's clock."""
        return self.now_s + (member.clock_offset_s or 0) - time_s


def is_disk_full(status: Message) -> bool:
    return any(DISK_FULL in each for each in status["errors"])


def has_lost_writes(status: Message) -> bool:
    """Whether this member holds committed writes that the cluster has lost."""
    return any(LOST_WRITES in error for error in status["errors"])


def errors_of(status: Message) -> list[str]:
    """What a member says about itself, apart from what has a finding of its own."""
    known = (DISK_FULL, "etcdserver: no leader", "alarm:")
    return [each for each in status["errors"] if not any(part in each for part in known)]
