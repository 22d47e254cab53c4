"""The hosts that an undo keeps at the last good keys. Their reports only say that they wait, or that the
undone writes are held; the group's records tell what they run."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_ctl.console.asking import Question
from etcd_ctl.console.records import read_records
from etcd_fleet.operator.status import revision_run_by, runs_stable_bundle
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.reports import HostReports, is_well
from etcd_fleet.state.group import Group

Returned = Mapping[tuple[str, str], int]
"""By host and resource, the revision of the last good keys that the host runs."""

WAITING = (State.PENDING, State.WAITING_SLOT)


def read_returned(question: Question, groups: Iterable[Group]) -> Returned:
    """Find the hosts in these groups that run the last good values because an undo is in force.

    Returns a map from (host, resource) to the revision of the values that the host runs.
    """
    returned, kinds = {}, ("member", "position", "exposed", "log", "base")
    for summary in groups:
        undone = [name for name, state in summary.resources.items() if state.progress.is_undo_in_force]
        paths = Paths(question.rollout_prefix, summary.paths.group)
        group = Group(paths, read_records(question, paths, kinds if undone else ()))
        for resource in undone:
            state = group.resources[resource]
            for member in group.living(resource):
                if runs_stable_bundle(state, member):
                    returned[group.members[member].host, resource] = revision_run_by(state, member)
    return returned


def is_returned(host: HostReports, resource: str, returned: Returned) -> bool:
    """Whether a host's resource looks out of order only because an undo keeps it at the last good values.

    Its status report then says that it waits or that writes are held, but shows no other fault. `returned` is
    the result of `read_returned`.
    """
    report = host.resources[resource]
    is_in_order = report.get("state") in WAITING or is_well({**report, "held": None})
    return (host.name, resource) in returned and is_in_order and not is_well(report)


def is_behind(host: HostReports, returned: Returned) -> bool:
    """Whether a host is down, or has a resource that is not up to date and healthy.

    A resource does not count if it is merely kept at the last good values by an undo. `returned` is the
    result of `read_returned`, which finds those resources.
    """
    others = {name: each for name, each in host.resources.items() if not is_returned(host, name, returned)}
    return not HostReports(host.name, host.about, others).well
