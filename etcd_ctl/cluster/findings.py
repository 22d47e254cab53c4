"""What is wrong with a cluster, judged from what `doctor` has seen. Pure.

The console has the same rules (console/src/model/findings.ts); a browser test compares the results.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import unquote

from etcd_client.admin.gateway import Message
from etcd_common.display.sizes import size
from etcd_ctl.cluster.survey import Seen, quorum_of

WARNING, CRITICAL = "warning", "critical"
_LAG_ENTRIES = 5000
_QUOTA_SHARE = 0.8
_UNCOMPACTED_REVISIONS = 100_000
_SLOW_SYNC_S, _SLOW_SHARE, _LEAST_SYNCS = 0.256, 0.01, 3
_CERTIFICATE_DAYS, _LAST_DAYS = 30, 7
_ARCHIVE_S = 600
_DAY_S = 86_400
_SYNCS = "etcd_disk_wal_fsync_duration_seconds"


class Finding(NamedTuple):
    """check: its name, for programs. fix: a command."""

    level: str
    check: str
    text: str
    fix: str


@dataclass(slots=True)
class Cluster:
    """is_open: anyone who reaches a port may change everything. rollouts: the groups' keys of the kinds
    `state`, `halt` and `coordinator`, without their prefix. unchecked: what could not be seen, and why."""

    members: Sequence[Seen]
    now_s: float
    alarms: Sequence[Message] = ()
    is_open: bool = False
    rollouts: Mapping[str, bytes] = field(default_factory=dict)
    unchecked: list[str] = field(default_factory=list)

    @property
    def running(self) -> list[tuple[Seen, Message]]:
        return [(each, each.status) for each in self.members if each.status is not None]

    @property
    def survives(self) -> int:
        """How many more voters may fail; negative: too many have."""
        voters = [each for each in self.members if each.is_voter]
        return sum(each.status is not None for each in voters) - quorum_of(len(voters))


def findings(cluster: Cluster) -> list[Finding]:
    """The critical ones first."""
    checks = (
        _quorum,
        _versions,
        _hashes,
        _alarms,
        _space,
        _disks,
        _certificates,
        _backups,
        _access,
        _rollouts,
    )
    return sorted((each for check in checks for each in check(cluster)), key=lambda each: each.level)


def _quorum(cluster: Cluster) -> Iterator[Finding]:
    has_leader = any(status["leader"] for _, status in cluster.running)
    if cluster.survives < 0 or not has_leader:
        fix = "systemctl start etcd-py  # on the stopped members; if they are lost, see docs/recovery.md"
        yield Finding(CRITICAL, "quorum", "the cluster has no quorum: it refuses reads and writes", fix)
    newest = max((status["raftIndex"] for _, status in cluster.running), default=0)
    for each in cluster.members:
        name, status = each.name, each.status
        if status is None:
            level = CRITICAL if each.is_voter and cluster.survives <= 0 else WARNING
            fix = f"etcd-pyctl member replace {shlex.quote(name)}  # or start it: systemctl start etcd-py"
            yield Finding(level, "member", f"{name} does not answer ({each.error})", fix)
        elif has_leader and not status["leader"]:
            yield Finding(CRITICAL, "member", f"{name} is cut off from the leader", _log_of(name))
        elif (behind := newest - status["raftAppliedIndex"]) > _LAG_ENTRIES:
            yield Finding(WARNING, "lag", f"{name} is {behind} entries behind", _log_of(name))
        elif not each.is_voter:
            text = f"{name} is a learner, and has no vote"
            yield Finding(WARNING, "learner", text, f"etcd-pyctl member promote {shlex.quote(name)}")


def _log_of(name: str) -> str:
    return f"journalctl -u etcd-py  # on {name}"


def _versions(cluster: Cluster) -> Iterator[Finding]:
    has_releases = all(each.release for each, _ in cluster.running)
    versions = {
        each.name: each.release if has_releases else status["version"] for each, status in cluster.running
    }
    if len(set(versions.values())) > 1:
        text = f"the versions differ: {', '.join(map(' '.join, versions.items()))}"
        fix = "yum upgrade etcd-py && systemctl restart etcd-py  # on one member after the other"
        yield Finding(WARNING, "versions", text, fix)


def _hashes(cluster: Cluster) -> Iterator[Finding]:
    """Only hashes since the same compaction can be compared."""
    hashes = {each.name: each.hash for each in cluster.members if each.hash}
    for name, own in hashes.items():
        same = [other for other in hashes.values() if other[0] == own[0]]
        if len(set(same)) > 1 and 2 * same.count(own) <= len(same):
            fix = f"etcd-pyctl member replace {shlex.quote(name)}  # stop it first, and keep its data"
            yield Finding(CRITICAL, "hashes", f"the keys of {name} differ from those of other members", fix)


def _alarms(cluster: Cluster) -> Iterator[Finding]:
    kinds = {each["alarm"] for each in cluster.alarms}
    if "NOSPACE" in kinds:
        fix = f"{_compaction(cluster)} && etcd-pyctl defrag --cluster && etcd-pyctl alarm disarm"
        yield Finding(CRITICAL, "alarm", "the alarm NOSPACE refuses writes", fix)
    if "CORRUPT" in kinds:
        fix = "etcd-pyctl alarm disarm  # after you have replaced each member whose keys differ"
        yield Finding(CRITICAL, "alarm", "the alarm CORRUPT refuses writes", fix)


def _revision(cluster: Cluster) -> int:
    return max((int(status["header"]["revision"]) for _, status in cluster.running), default=0)


def _compaction(cluster: Cluster) -> str:
    return f"etcd-pyctl compaction {_revision(cluster)}"


def _space(cluster: Cluster) -> Iterator[Finding]:
    is_uncompacted = []
    for each, status in cluster.running:
        metrics = each.metrics
        quota = status["dbSizeQuota"] or int(metrics.get("etcd_server_quota_backend_bytes", 0))
        if 0 < quota * _QUOTA_SHARE <= status["dbSize"]:
            text = f"{each.name} uses {size(status['dbSize'])} of its quota of {size(quota)}"
            fix = f"{_compaction(cluster)} && etcd-pyctl defrag --cluster  # or raise --quota-backend-bytes"
            yield Finding(WARNING, "quota", text, fix)
        if (compacted := metrics.get("etcd_debugging_mvcc_compact_revision")) is not None:
            last_s = metrics.get("etcd_debugging_mvcc_db_compaction_last") or metrics.get(
                "process_start_time_seconds", 0
            )
            is_recent = compacted > 0 and cluster.now_s - last_s < _DAY_S
            is_uncompacted.append(_revision(cluster) - compacted > _UNCOMPACTED_REVISIONS and not is_recent)
    if is_uncompacted and all(is_uncompacted):
        text = f"the history has over {_UNCOMPACTED_REVISIONS} revisions, and is not compacted"
        yield Finding(
            WARNING, "compaction", text, f"{_compaction(cluster)}  # and set --auto-compaction-retention"
        )


def _disks(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        syncs = each.metrics.get(f"{_SYNCS}_count", 0)
        slow = syncs - each.metrics.get(f'{_SYNCS}_bucket{{le="{_SLOW_SYNC_S}"}}', syncs)
        if slow >= max(_LEAST_SYNCS, syncs * _SLOW_SHARE):
            text = f"{each.name}: {slow:.0f} of {syncs:.0f} syncs of the log took over {_SLOW_SYNC_S} s"
            yield Finding(WARNING, "disk", text, f"iostat -x 5  # on {each.name}; give it a disk of its own")


def _certificates(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        for name, days in each.metrics.items():
            found = re.fullmatch(r'etcdpy_tls_certificate_days_left\{file="(.*)"\}', name)
            if found and days < _CERTIFICATE_DAYS:
                text = f"{each.name}: {found[1]} " + (f"ends in {days:.0f} days" if days > 0 else "has ended")
                level = CRITICAL if days < _LAST_DAYS else WARNING
                yield Finding(
                    level,
                    "certificate",
                    text,
                    f"etcd-pyctl cert renew --within {_CERTIFICATE_DAYS} *.crt */*.crt  # then install them",
                )


def backup_s(cluster: Cluster) -> tuple[float, float] | None:
    """The times of the newest archive and snapshot, 0 without one; None if the members do not tell them."""
    names = ("etcdpy_archive_complete_until_seconds", "etcdpy_snapshot_saved_timestamp_seconds")
    known = [each.metrics for each in cluster.members if names[1] in each.metrics]
    if not known:
        return None
    archive_s, snapshot_s = (max(metrics.get(name, 0) for metrics in known) for name in names)
    return archive_s, snapshot_s


def _backups(cluster: Cluster) -> Iterator[Finding]:
    if (times := backup_s(cluster)) is None:
        return
    archive_s, snapshot_s = times
    url = next(each.url for each in cluster.members if each.metrics)
    save = f"etcd-pyctl snapshot save backup.db --endpoints {shlex.quote(url)}  # or set --archive-dir"
    if archive_s and cluster.now_s - archive_s > _ARCHIVE_S:
        text = f"the archive is {(cluster.now_s - archive_s) / 60:.0f} minutes behind"
        yield Finding(WARNING, "backup", text, "journalctl -u etcd-py --grep archive")
    elif not (archive_s or snapshot_s):
        yield Finding(
            WARNING, "backup", "there is no archive, and no snapshot since the members' start", save
        )
    elif not archive_s and cluster.now_s - snapshot_s > _DAY_S + 3600:
        text = f"the last snapshot is {(cluster.now_s - snapshot_s) / 3600:.0f} hours old"
        yield Finding(WARNING, "backup", text, save)


def _access(cluster: Cluster) -> Iterator[Finding]:
    if cluster.is_open:
        text = "authentication is off: whoever reaches a member may read and change everything"
        yield Finding(WARNING, "access", text, "etcd-pyctl user add root && etcd-pyctl auth enable")


def _rollouts(cluster: Cluster) -> Iterator[Finding]:
    """The keys are those of etcd_agent/fleet/records.py."""
    for key, value in cluster.rollouts.items():
        group, kind, resource = [*key.split("/"), "", ""][:3]
        record, show = _record(value), f"etcd-py-agent rollout status {shlex.quote(unquote(group))}"
        state = record.get("state")
        if state == "in progress" and f"{group}/coordinator" not in cluster.rollouts:
            state, record = "blocked", {"reason": "no agent coordinates the group"}
        if kind == "halt":
            text = f"the group {unquote(group)} is halted: {record.get('error') or 'by an operator'}"
            yield Finding(WARNING, "rollout", text, show)
        elif kind == "state" and state in ("blocked", "halted") and f"{group}/halt" not in cluster.rollouts:
            text = (
                f"the rollout of {unquote(resource)} in {unquote(group)} is {state}: {record.get('reason')}"
            )
            yield Finding(WARNING, "rollout", text, show)


def _record(value: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(value), dict):
            return document
    return {}
