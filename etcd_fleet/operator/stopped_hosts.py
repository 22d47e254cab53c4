"""Finds the known hosts whose agents are stopped, and whose services still run with other values.

A host is known by the reports of its resources, which outlast its agent. Functions raise EtcdError.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from etcd_client import Client, PermissionDenied
from etcd_fleet.operator.doubts import MOMENT_S, Doubt
from etcd_fleet.operator.reach import without_other_holds
from etcd_fleet.protocol.changes import first_of
from etcd_fleet.protocol.entries import Entries, in_subtree, keys_with_other_values
from etcd_fleet.protocol.reports import HostReports, ResourceReport, has_applied, is_of_v2, roots_read
from etcd_fleet.state.values import read_subtrees


def stopped_reports(hosts: Iterable[HostReports]) -> Iterator[tuple[str, str, ResourceReport]]:
    """Yield (host name, resource name, last status report) for each resource on hosts whose agent
    is not running.
    """
    for host in hosts:
        for resource, report in host.resources.items() if not host.is_alive else ():
            yield host.name, resource, report


def doubt_about_stopped(hosts: Collection[str]) -> Doubt:
    """Return the message that these hosts lack a change and have no running agent, as a reason why `--wait`
    cannot report success.

    The result also says how long `--wait` keeps polling before it fails, in case the agents are restarting.
    """
    names = sorted(hosts)
    listed = first_of(names)
    return Doubt(
        f"these hosts lack the change, and have no running agent: {listed}. Start it there; or, for a host "
        f"that is gone for good, run `etcd-pyctl fleet --forget {names[0]}`; or add --allow-stopped",
        MOMENT_S,
        advice=f"on {listed}: systemctl start etcd-py-agent",
    )


class StoppedHosts:
    """Finds out whether hosts without a running agent had applied the values that the store has at
    ``revision``.

    ``scope`` has the keys and subtrees to compare; None means all that a resource reads.
    """

    def __init__(self, client: Client, revision: int, scope: Collection[str] | None = None) -> None:
        self._client = client
        self._revision = revision
        self._scope = scope
        self._known: dict[tuple[frozenset[str], int], Entries | None] = {}

    def lacks(self, report: ResourceReport) -> bool:
        """Whether a resource on a host whose agent is not running may be missing the change that
        a command waits for.

        ``report`` is the resource's last status report. The result is false if the resource reads none of the
        keys in question, or is known to have applied their current values.
        """
        roots = frozenset(roots_read(report))
        wanted = roots if self._scope is None else _common(roots, self._scope)
        if not wanted:
            return False
        if self._scope is not None:
            report = without_other_holds(report, self._scope)
        if is_of_v2(report) or not has_applied(report, 1):
            return True
        applied = report["revision"]
        if applied >= self._revision:
            return False
        present, former = self._entries(wanted, self._revision), self._entries(wanted, applied)
        if present is None:
            return True
        if former is not None:
            return bool(keys_with_other_values(former, present))
        if any(entry.mod_revision > applied for entry in present.values()):
            return True
        return self._may_have_deleted_key(report, roots) if wanted - present.keys() else False

    def _may_have_deleted_key(self, report: ResourceReport, roots: frozenset[str]) -> bool:
        """Whether a key below the prefixes ``roots`` may have been deleted since a host wrote its
        status ``report``.

        This is for when the store's history of that time is compacted. It counts the stored keys without a
        lease that have not been written since the report, and compares that with the number of keys in the
        report.
        """
        entries = self._entries(roots, self._revision) or {}
        kept = sum(
            not entry.leased and entry.mod_revision <= report["revision"] for entry in entries.values()
        )
        return kept != report.get("key_count")

    def _entries(self, roots: frozenset[str], revision: int) -> Entries | None:
        """Read the keys below the prefixes ``roots`` as of ``revision``, and cache the result.

        Returns None if that revision is compacted, or if the user may not read the keys.
        """
        if (roots, revision) not in self._known:
            try:
                self._known[roots, revision] = read_subtrees(self._client, roots, revision)
            except PermissionDenied:
                self._known[roots, revision] = None
        return self._known[roots, revision]


def _common(roots: Collection[str], scope: Collection[str]) -> frozenset[str]:
    """Intersect two sets of key prefixes: return each prefix that equals or lies below a prefix
    of the other set.
    """
    return frozenset(
        [key for key in scope if any(in_subtree(key, root) for root in roots)]
        + [root for root in roots if any(in_subtree(root, key) for key in scope)]
    )
