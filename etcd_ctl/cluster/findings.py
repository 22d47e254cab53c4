"""What is wrong with a cluster, judged from what `doctor` has seen. Pure.

Each text that the console can show is a `Wording`, so that the page can translate it.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from etcd_common.display import printable
from etcd_common.display.sizes import size
from etcd_common.member_errors import RUNS_ALONE
from etcd_ctl.cluster.observed import RETENTIONS_H, Cluster, errors_of, has_lost_writes, is_disk_full
from etcd_ctl.cluster.survey import Seen, quorum_of
from etcd_ctl.faults import CERTIFICATE_FAULTS, Fault
from etcd_fleet.operator.problems import problems_of, problems_on
from etcd_fleet.operator.status import (
    lacks_canary,
    policy_warnings,
    rollouts_of,
    shared_names,
    template_remarks,
)
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.codes import RolloutPhase, State
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.wording import Wording, listed
from etcd_fleet.state.group import Group

WARNING, CRITICAL = "warning", "critical"
SYNCS = "etcd_disk_wal_fsync_duration_seconds"
SNAPSHOT_TIME = "etcdpy_snapshot_saved_timestamp_seconds"
_ARCHIVE_TIME = "etcdpy_archive_complete_until_seconds"
_DATA_ENCRYPTED = "etcdpy_data_encrypted"
_RETENTION = "etcdpy_auto_compaction_retention"
_EARLY_COMPACTION = "etcdpy_early_compaction_enabled"
_EARLY_COMPACTION_TIME = "etcdpy_early_compaction_timestamp_seconds"
_COMPACTED = "etcd_debugging_mvcc_compact_revision"
CONNECTIONS_LEFT = "etcdpy_client_connections_left"
FORCED = "etcdpy_force_new_cluster"
SETUP_CERTIFICATE = 'etcdpy_tls_certificate_days_left{file="/etc/etcd-py/certificates/server.crt"}'
_LAG_ENTRIES = 5000
_QUOTA_SHARE = 0.8
_UNCOMPACTED_REVISIONS = 100_000
_SLOW_SYNC_S, _SLOW_SHARE, _LEAST_SYNCS = 0.256, 0.01, 3
_DESCRIPTOR_SHARE = 0.9
_CLOCK_S = 10
_CERTIFICATE_DAYS, _LAST_DAYS = 30, 7
_ARCHIVE_S = 600
_BASE_COPY_S = 50 * 3600
"""Two runs of the daily job, with their random delays."""
_DAY_S = 86_400
_NEXT_CHANGES = {
    "refused": "will be refused, unless it corrects what this release no longer accepts",
    "rewrites": "will also bring this release's form of the files",
}
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


class Finding(NamedTuple):
    """One fault of a cluster, and its remedy.

    check: its name, for programs. fix: a command line; its comment says where to run it, and the risk.
    """

    level: str
    check: str
    text: str
    fix: str


def findings(cluster: Cluster) -> list[Finding]:
    """The critical ones first."""
    groups = cluster.groups
    checks: tuple[Callable[[Cluster], Iterator[Finding]], ...] = (
        _quorum,
        _members,
        _forced,
        _versions,
        _hashes,
        _alarms,
        _quota,
        _compaction,
        _disks,
        _descriptors,
        _clocks,
        certificates,
        _archives,
        _backup_jobs,
        _snapshots,
        _encryption,
        _access,
        lambda cluster: _agents(cluster, groups),
        _key_pairs,
        _crashes,
        _held_parts,
        _agent_certificates,
        _served_certificates,
        lambda _: _rollouts(groups),
        lambda _: _policies(groups),
    )
    found = (_on_one_line(each) for check in checks for each in check(cluster))
    return sorted(map(_for_etcd, found) if cluster.is_etcd else found, key=lambda each: each.level)


def findings_of_hosts(cluster: Cluster, groups: Sequence[Group]) -> list[Finding]:
    """Return the problems that `doctor` finds with the agents and these rollout groups, without examining
    members.
    """
    checks = (_agents(cluster, groups), _crashes(cluster), _rollouts(groups), _policies(groups))
    return [_on_one_line(each) for check in checks for each in check]


def _on_one_line(finding: Finding) -> Finding:
    """Return the finding with the control characters in its suggested command replaced by "?".

    The command can quote names from members and agents. A line break in one would end a shell comment.
    """
    return finding._replace(fix=_CONTROL.sub("?", finding.fix))


def findings_for_people(cluster: Cluster) -> list[Finding]:
    """As ``findings``, but a group's held write is one finding, for its hosts and its rollout too."""
    repeated: set[str] = set()
    told, agents, held = [], dict(cluster.agents), cluster.held
    for group in cluster.groups:
        name, rollouts = group.paths.group, {each.resource: each for each in rollouts_of(group)}
        for problem in problems_of(group, rollouts.values()):
            resource, part, fix = problem.resource, problem.part, advice_for("etcd-pyctl", problem.advice)
            fix = (
                fix if fix.startswith("etcd-") else f"etcd-pyctl rollout status {shlex.quote(name)}  # {fix}"
            )
            text = f"the group {name}{' is halted' * bool(group.halt)}: rollout {problem}"
            told.append(Finding(WARNING, _check_of(part.state), text, _CONTROL.sub("?", fix)))
            held = [
                each
                for each in held
                if each[:2] != (name, resource) or {*each.part.keys}.isdisjoint(part.keys)
            ]
            if (rollout := rollouts.get(resource)) and rollout.blamed:
                repeated.add(_stopped_text(name, rollout))
                hosts = agents.keys() & {part.host, *rollout.failed, *rollout.exposed}
                agents |= {host: agents[host].without_failure_of(resource) for host in hosts}
    texts = " ".join(each.text for each in told)
    others = [it for it in findings(replace(cluster, agents=agents, held=held)) if it.text not in repeated]
    return [
        each for each in others if each.check != "rollout" or each.text.partition(": ")[2] not in texts
    ] + told


def _for_etcd(finding: Finding) -> Finding:
    """Name etcd's unit and data directory in the advice."""
    return finding._replace(fix=re.sub(r"\betcd-py(?![\w-])", "etcd", finding.fix))


def no_quorum(text: str) -> Finding:
    fix = "systemctl start etcd-py  # on the stopped members; if they are lost, see docs/how-to/backups.md"
    return Finding(CRITICAL, "quorum", text, fix)


def separate_clusters(endpoints: Sequence[str]) -> Finding:
    """Return the finding for endpoints of different clusters. The console has only one endpoint."""
    text = f"{listed(endpoints)} are separate clusters, each with its own keys"
    fix = "etcd-pyctl member list  # with each endpoint alone; to unite them, see docs/how-to/install.md"
    return Finding(CRITICAL, "clusters", text, fix)


def _quorum(cluster: Cluster) -> Iterator[Finding]:
    if cluster.has_lost_quorum:
        found = no_quorum(Wording.NO_QUORUM())
        if all(each.status or each.is_stuck for each in cluster.members if each.is_voter):
            found = found._replace(
                fix="journalctl -u etcd-py  # on each member; all run, so check disks and network"
            )
        yield found


def _members(cluster: Cluster) -> Iterator[Finding]:
    """Find members that do not serve.

    At most one finding for each member: the cause, not its consequences.
    """
    newest = max((status["raftIndex"] for _, status in cluster.running), default=0)
    # A member that could not be asked may be well, so it does not make the fault of another one critical.
    spare = cluster.survives + sum(each.is_voter for each in cluster.unasked)
    is_minority = sum(each.is_voter for each, _ in cluster.running) < quorum_of(cluster.voters)
    move, renew = "run etcd-pyctl member update", ""
    if _is_from_setup(cluster):  # Its certificates and settings have its address.
        move, renew = "treat its data as lost", "run etcd-py renew there"
    for each in cluster.members:
        name, status, replace = each.name, each.status, _replacement(cluster, each.name)
        level = CRITICAL if each.is_voter and spare <= 0 else WARNING
        start = f"systemctl start etcd-py  # on {name}"
        inspect = f"journalctl -u etcd-py  # on {name}; repair its disk or network"
        if not cluster.has_lost_quorum:  # A change of the members needs one.
            start += f"; if it has moved, {move}; if its data are lost: {replace}"
            inspect += f", or stop it and: {replace}"
        if each.fault in CERTIFICATE_FAULTS:  # It has got as far as the handshake, so it runs.
            start = f"journalctl -u etcd-py  # on {name}; it runs, but no member has a link to it: "
            start += renew or "copy the current CA files and certificates to it; see docs/how-to/by-hand.md"
        if status is None and each.fault == Fault.LOST_WRITES:
            # It has refused the login, and so it would that of `snapshot save`.
            fix = (
                f"etcd-pyutl backup copy /var/lib/etcd-py --data-dir kept  # on {name}, before you replace "
                f"anything: only {name} has these writes; "
                "see docs/how-to/backups.md"
            )
            yield Finding(CRITICAL, "member", Wording.MEMBER_REPORTS(name=name, error=each.error), fix)
        elif status is None and cluster.reading and each.fault == Fault.NO_LEADER:
            # Its own message is about a lost quorum, and the advice in that would harm this cluster.
            fix = (
                f"journalctl -u etcd-py  # on {name}; if it has moved, {move}; "
                f"if it has old certificates, {renew or 'copy the current ones to it'}; "
                f"if it has lost its data, stop it and: {replace}"
            )
            yield Finding(level, "member", Wording.CUT_OFF(name=name), fix)
        elif status is None:
            if each not in cluster.unasked and each.metrics.get(CONNECTIONS_LEFT) != 0:
                text = Wording.NO_ANSWER(name=name, error=each.error)
                yield Finding(level, "member", text, inspect if each.is_stuck else start)
        elif is_disk_full(status):
            fix = f"df -h /var/lib/etcd-py  # on {name}; free some space, and it accepts writes again"
            yield Finding(CRITICAL, "space", Wording.DISK_FULL(name=name), fix)
        elif errors := errors_of(status):
            if has_lost_writes(status):
                inspect = (
                    f"etcd-pyctl snapshot save kept.db --endpoints {shlex.quote(each.url)}"
                    f"  # before you replace anything: only {name} has these writes; "
                    "see docs/how-to/backups.md"
                )
                level = CRITICAL
            elif any(RUNS_ALONE in error for error in errors):
                inspect = (
                    f"etcd-pyctl export '' --endpoints {shlex.quote(each.url)} >kept.yaml"
                    "  # then empty its data directory; see docs/how-to/install.md"
                )
            yield Finding(
                level, "member", Wording.MEMBER_REPORTS(name=name, error="; ".join(errors)), inspect
            )
        elif cluster.has_lost_quorum and (is_minority or not status["leader"]):
            continue
        elif not status["leader"]:
            yield Finding(level, "member", Wording.CUT_OFF(name=name), inspect)
        elif (each.read_error or not each.is_voter) and newest - status["raftAppliedIndex"] > _LAG_ENTRIES:
            text = Wording.LAG(name=name, count=newest - status["raftAppliedIndex"])
            yield Finding(level, "lag", text, f"journalctl -u etcd-py  # on {name}; wait if it catches up")
        elif not each.is_voter:
            text = Wording.LEARNER(name=name)
            yield Finding(WARNING, "learner", text, f"etcd-pyctl member promote {shlex.quote(name)}")
        elif each.read_error:
            yield Finding(level, "member", Wording.NOT_SERVING(name=name, error=each.read_error), inspect)


def _replacement(cluster: Cluster, name: str) -> str:
    """Return the command line that replaces a member."""
    return (
        replacement_by_invitation(name)
        if _is_from_setup(cluster)
        else f"etcd-pyctl member replace {shlex.quote(name)}"
    )


def replacement_by_invitation(name: str) -> str:
    """Return the command line that replaces a member of `etcd-py setup`."""
    return (
        f"etcd-pyctl revoke member {shlex.quote(name)} && "
        f"etcd-pyctl invite member {shlex.quote(name)}=ADDRESS | ssh ADDRESS etcd-py join"
    )


def forced_cluster(name: str, members: int) -> Finding:
    """Return the finding for a member that runs with --force-new-cluster, among so many members."""
    text = Wording.FORCED(name=name)
    fix = (
        "vi /etc/etcd-py/etcd-py.conf  "
        f"# on {name}; remove ETCD_FORCE_NEW_CLUSTER, and only then: systemctl restart etcd-py"
    )
    return Finding(CRITICAL if members > 1 else WARNING, "forced", text, fix)


def _forced(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        if each.metrics.get(FORCED):
            yield forced_cluster(each.name, len(cluster.members))


def _versions(cluster: Cluster) -> Iterator[Finding]:
    has_releases = all(each.release for each, _ in cluster.running)
    versions = {
        each.name: each.release if has_releases else status["version"] for each, status in cluster.running
    }
    if len(set(versions.values())) > 1:
        text = Wording.VERSIONS(versions=list(map(" ".join, versions.items())))
        # Neither this host nor a member's answers tell which package manager the members have.
        fix = "systemctl restart etcd-py  # on each older member in turn, after upgrading its package"
        yield Finding(WARNING, "versions", text, fix)


def _hashes(cluster: Cluster) -> Iterator[Finding]:
    """Find members whose keys differ. Only hashes since the same compaction can be compared."""
    hashes = {each.name: each.hash for each in cluster.members if each.hash}
    for compacted in sorted({own[0] for own in hashes.values()}):
        comparable = {name: own[1] for name, own in hashes.items() if own[0] == compacted}
        usual, count = Counter(comparable.values()).most_common(1)[0]
        if 2 * count <= len(comparable):
            text = Wording.NO_MAJORITY(names=listed(list(comparable)))
            fix = "etcd-pyctl endpoint hashkv --cluster  # when all members run; replace none until then"
            yield Finding(CRITICAL, "hashes", text, fix)
            continue
        for name in (name for name, own in comparable.items() if own != usual):
            fix = f"{_replacement(cluster, name)}  # stop it first, and keep its data"
            yield Finding(CRITICAL, "hashes", Wording.OTHER_HASH(name=name), fix)


def _alarms(cluster: Cluster) -> Iterator[Finding]:
    kinds = {each["alarm"] for each in cluster.alarms}
    if "CORRUPT" in kinds:
        fix = "etcd-pyctl alarm disarm  # after you have replaced each member whose keys differ"
        yield Finding(CRITICAL, "alarm", Wording.ALARM(name="CORRUPT"), fix)
    if "NOSPACE" in kinds:
        # `alarm disarm` ends all alarms, also the one that must wait for its own repair.
        fix = _make_room(cluster, *([] if "CORRUPT" in kinds else ["etcd-pyctl alarm disarm"]))
        yield Finding(CRITICAL, "alarm", Wording.ALARM(name="NOSPACE"), fix)


def _quota_of(member: Seen) -> int:
    """0: there is none, or it is unknown."""
    stated = member.status["dbSizeQuota"] if member.status else 0
    return int(stated or max(member.metrics.get("etcd_server_quota_backend_bytes", 0), 0))


def _is_near_quota(member: Seen, field: str) -> bool:
    return member.status is not None and 0 < _quota_of(member) * _QUOTA_SHARE <= member.status[field]


def _quota(cluster: Cluster) -> Iterator[Finding]:
    for each, status in cluster.running:
        if _is_near_quota(each, "dbSize"):
            text = Wording.QUOTA(name=each.name, used=size(status["dbSize"]), quota=size(_quota_of(each)))
            yield Finding(WARNING, "quota", text, _make_room(cluster))
    for member in cluster.members:
        compacted_s = member.metrics.get(_EARLY_COMPACTION_TIME, 0)
        if compacted_s and cluster.age_s(member, compacted_s) < 7 * _DAY_S:
            text = Wording.EARLY_COMPACTION(name=member.name)
            fix = (
                "etcd-pyctl endpoint status --cluster  # shows the sizes; on all members, "
                "raise --quota-backend-bytes or shorten --auto-compaction-retention"
            )
            yield Finding(WARNING, "quota", text, fix)


def _make_room(cluster: Cluster, *then: str) -> str:
    """The command that frees space with the least loss of history, and what is lost."""
    # `defrag --cluster` fails for a member that is down, and the commands after it would not run.
    urls = [each.url for each, _ in cluster.running]
    where = "--cluster" if len(urls) == len(cluster.members) else f"--endpoints {shlex.quote(','.join(urls))}"
    defrag = " && ".join([f"etcd-pyctl defrag {where}", *then])
    if not any(_is_near_quota(each, "dbSizeInUse") for each in cluster.members):
        return defrag
    if all(member.metrics.get(_EARLY_COMPACTION) for member, _ in cluster.running):
        advice = "first raise --quota-backend-bytes or delete keys; the history is compacted as needed"
        return f"{defrag}  # {advice}"
    revision = cluster.revision
    compacted = int(max([1, *(each.metrics.get(_COMPACTED, 0) for each in cluster.members)]))
    if compacted >= revision:
        return f"{defrag}  # after deleting keys and compacting, or after raising --quota-backend-bytes"
    lost, retention = "the whole history", f"{RETENTIONS_H[0]}h or less"
    for hours in RETENTIONS_H:
        if 2 * cluster.past.get(f"{hours}h", 0) >= compacted + revision:
            revision = cluster.past[f"{hours}h"]
            lost, retention = f"the history older than {hours}h", f"{hours}h"
            break
    return (
        f"etcd-pyctl compaction --physical {revision} && {defrag}  # deletes {lost}, which log and revert "
        f"need; to keep it, raise --quota-backend-bytes instead; "
        f"then set --auto-compaction-retention to {retention}"
    )


def _compaction(cluster: Cluster) -> Iterator[Finding]:
    def is_growing(member: Seen) -> bool:
        metrics = member.metrics
        last_s = metrics.get("etcd_debugging_mvcc_db_compaction_last") or metrics.get(
            "process_start_time_seconds", 0
        )
        is_recent = metrics[_COMPACTED] > 0 and cluster.age_s(member, last_s) < _DAY_S
        return cluster.revision - metrics[_COMPACTED] > _UNCOMPACTED_REVISIONS and not is_recent

    measured = [each for each in cluster.members if _COMPACTED in each.metrics]
    without = [each.name for each in measured if not each.metrics.get(_RETENTION)]
    if without and all(map(is_growing, measured)):
        text = Wording.UNCOMPACTED(count=_UNCOMPACTED_REVISIONS)
        fix = (
            f"echo ETCD_AUTO_COMPACTION_RETENTION={RETENTIONS_H[0]}h >>/etc/etcd-py/etcd-py.conf && "
            f"systemctl restart etcd-py  # on {listed(without)} in turn; deletes the history older than "
            f"{RETENTIONS_H[0] // 24} days, which log and revert need"
        )
        if cluster.is_etcd:  # The place of its settings depends on the distribution.
            fix = (
                f"systemctl cat etcd  # on {listed(without)}; add --auto-compaction-retention="
                f"{RETENTIONS_H[0]}h to its settings, and restart the members in turn; deletes older history"
            )
        yield Finding(WARNING, "compaction", text, fix)


def _disks(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        syncs = each.metrics.get(f"{SYNCS}_count", 0)
        slow = syncs - each.metrics.get(f'{SYNCS}_bucket{{le="{_SLOW_SYNC_S}"}}', syncs)
        if slow >= max(_LEAST_SYNCS, syncs * _SLOW_SHARE):
            text = Wording.SLOW_DISK(name=each.name, slow=round(slow), syncs=round(syncs), limit=_SLOW_SYNC_S)
            fix = f"iostat -x 5  # on {each.name}; give it a disk of its own; a restart resets the count"
            yield Finding(WARNING, "disk", text, fix)


def _descriptors(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        used, limit = (each.metrics.get(f"process_{name}_fds", 0) for name in ("open", "max"))
        fix = f"systemctl edit etcd-py  # on {each.name}; raise LimitNOFILE and restart it"
        # Clients are turned away before the limit, because the member keeps a reserve.
        usable = min(limit, used + each.metrics.get(CONNECTIONS_LEFT, limit))
        if each.metrics.get(CONNECTIONS_LEFT) == 0:
            text = Wording.NO_DESCRIPTORS(name=each.name)
            yield Finding(CRITICAL, "descriptors", text, fix)
        elif 0 < usable * _DESCRIPTOR_SHARE <= used:
            text = Wording.FEW_DESCRIPTORS(name=each.name, used=round(used), limit=round(limit))
            yield Finding(WARNING, "descriptors", text, fix)


def _clocks(cluster: Cluster) -> Iterator[Finding]:
    """Find members whose clock is wrong. The clock of the asking host has one vote, like each member's."""
    offsets = {each.name: each.clock_offset_s for each in cluster.members if each.clock_offset_s is not None}
    clocks = sorted([0.0, *offsets.values()])
    for name, own in offsets.items():
        others = [each for each in clocks if abs(each - own) > _CLOCK_S]
        if 2 * len(others) > len(clocks):
            difference_s = own - others[len(others) // 2]
            wording = Wording.CLOCK_AHEAD if difference_s > 0 else Wording.CLOCK_BEHIND
            text = wording(name=name, n=round(abs(difference_s)))
            yield Finding(WARNING, "clock", text, f"timedatectl set-ntp true  # on {name}")


def _is_from_setup(cluster: Cluster) -> bool:
    """Whether the members renew their own certificates, as after `etcd-py setup`."""
    return any(SETUP_CERTIFICATE in member.metrics for member in cluster.members)


def certificates(cluster: Cluster) -> Iterator[Finding]:
    for each in cluster.members:
        fix = (
            f"etcd-pyctl cert renew --within {_CERTIFICATE_DAYS} *.crt */*.crt"
            f"  # in the directory of the CA; then copy the changed files to {each.name}"
        )
        if _is_from_setup(cluster):
            fix = (
                f"etcd-py renew  # on {each.name}; "
                "if the CA expires, first have /etc/etcd-py/ca/ca.crt reissued"
            )
        if each.status is None and each.fault == Fault.EXPIRED:
            yield Finding(CRITICAL, "certificate", Wording.OF_MEMBER(name=each.name, error=each.error), fix)
        for name, days in each.metrics.items():
            found = re.fullmatch(r'etcdpy_tls_certificate_days_left\{file="(.*)"\}', name, re.DOTALL)
            if found and days < _CERTIFICATE_DAYS:
                wording = Wording.CERTIFICATE_EXPIRES if days > 0 else Wording.CERTIFICATE_EXPIRED
                text = wording(name=each.name, file=found[1], n=round(days))
                level = CRITICAL if days < _LAST_DAYS else WARNING
                yield Finding(level, "certificate", text, fix)


def _is_archive_failing(member: Seen) -> bool:
    metrics = member.metrics
    was_never_written = metrics.get("etcdpy_archive_failures_total") and not metrics.get(_ARCHIVE_TIME)
    return bool(metrics.get("etcdpy_archive_failing", was_never_written))


def _archives(cluster: Cluster) -> Iterator[Finding]:
    """Find archives that fail or lag. Each member has its own."""
    for each in cluster.members:
        cure = "its --archive-dir must be its own, writable, and not full"
        fix = f"journalctl -u etcd-py --grep archive  # on {each.name}; {cure}"
        complete_s = each.metrics.get(_ARCHIVE_TIME, 0)
        if _is_archive_failing(each):
            yield Finding(WARNING, "backup", Wording.ARCHIVE_FAILS(name=each.name), fix)
        elif complete_s and (age_s := cluster.age_s(each, complete_s)) > _ARCHIVE_S:
            text = Wording.ARCHIVE_LAGS(name=each.name, n=round(age_s / 60))
            yield Finding(WARNING, "backup", text, fix)


def _backup_jobs(cluster: Cluster) -> Iterator[Finding]:
    """Find members whose daily job has failed, or does not run: it would have added a base copy.

    Only `etcd-py setup` says that there is a daily job; others may make their base copies less often.
    """
    for each in cluster.members:
        base_s = each.metrics.get("etcdpy_archive_base_timestamp_seconds", 0)
        is_daily = SETUP_CERTIFICATE in each.metrics
        if each.metrics.get("etcdpy_archive_job_failed"):
            fix = (
                f"journalctl -u etcd-py-backup  # on {each.name}; see docs/how-to/backups.md; "
                "then: systemctl start etcd-py-backup"
            )
            yield Finding(WARNING, "backup", Wording.BACKUP_JOB_FAILED(name=each.name), fix)
        elif is_daily and base_s and (age_s := cluster.age_s(each, base_s)) > _BASE_COPY_S:
            text = Wording.NO_BASE_COPY(name=each.name, n=round(age_s / _DAY_S))
            fix = (
                "systemctl enable --now etcd-py-backup.timer && "
                f"systemctl start etcd-py-backup  # on {each.name}"
            )
            yield Finding(WARNING, "backup", text, fix)


def _snapshots(cluster: Cluster) -> Iterator[Finding]:
    """Find out whether a cluster without an archive lacks a recent snapshot.

    Any member may have the backup, so all must have told.
    """
    members = [each for each, _ in cluster.running]
    if len(members) < len(cluster.members) or any(SNAPSHOT_TIME not in each.metrics for each in members):
        return
    if any(each.metrics.get(_ARCHIVE_TIME) or _is_archive_failing(each) for each in members):
        return
    url = (cluster.serving or members)[0].url
    save = f"etcd-pyctl snapshot save backup.db --endpoints {shlex.quote(url)}  # or set --archive-dir"
    ages_s = [cluster.age_s(each, saved_s) for each in members if (saved_s := each.metrics[SNAPSHOT_TIME])]
    if not ages_s:
        text = Wording.NO_BACKUP()
        yield Finding(WARNING, "backup", text, save)
    elif min(ages_s) > _DAY_S + 3600:
        yield Finding(WARNING, "backup", Wording.OLD_SNAPSHOT(n=round(min(ages_s) / 3600)), save)


def _encryption(cluster: Cluster) -> Iterator[Finding]:
    """Find lost keys, and readable copies of what some member encrypts. Earlier versions do not tell."""
    encrypted = [each for each in cluster.members if each.metrics.get(_DATA_ENCRYPTED)]
    plain = [each.name for each in cluster.members if each.metrics.get(_DATA_ENCRYPTED) == 0]
    guide = "see docs/how-to/security.md"
    if encrypted and plain:
        text = Wording.PLAIN_DATA(names=listed(plain))
        yield Finding(WARNING, "encryption", text, f"etcd-py rekey --help  # on {plain[0]}; {guide}")
    for each in cluster.members:
        if each.metrics.get("etcdpy_key_files_changed"):
            text = Wording.KEY_FILE_CHANGED(name=each.name)
            fix = (
                f"journalctl -u etcd-py --grep 'key file'  # on {each.name}; put the file back; "
                "if you have no copy, save a snapshot now, and replace the member"
            )
            yield Finding(CRITICAL, "encryption", text, fix)
    for each in encrypted:
        has_archive = each.metrics.get(_ARCHIVE_TIME) or _is_archive_failing(each)
        if has_archive and not each.metrics.get("etcdpy_archive_encrypted"):
            text = Wording.PLAIN_ARCHIVE(name=each.name)
            fix = f"etcd-pyutl backup rekey --help  # on {each.name}; {guide}"
            yield Finding(WARNING, "encryption", text, fix)


def _access(cluster: Cluster) -> Iterator[Finding]:
    if not cluster.is_open:
        return
    text = Wording.OPEN_ACCESS()
    enable = "etcd-pyctl user add root && etcd-pyctl auth enable"
    fix = f"{enable}  # first give each program and agent a user, or they are locked out"
    if cluster.agents:
        fix = (
            f"etcd-py-agent roles  # on {listed(sorted(cluster.agents))}; run the commands that it prints, "
            f"and set the user in agent.toml, or the agents are locked out; only then: {enable}"
        )
    yield Finding(WARNING, "access", text, fix)


def _agents(cluster: Cluster, groups: Sequence[Group]) -> Iterator[Finding]:
    agents = sorted(cluster.agents.items())
    if absent := [host for host, agent in agents if not agent.running]:
        text = Wording.AGENTS_ABSENT(count=len(absent), total=len(agents), names=listed(absent))
        fix = (
            f"systemctl restart etcd-py-agent  # on {absent[0]}; if it runs, its log has the cause; "
            f"if the host is gone: etcd-pyctl fleet --forget {shlex.quote(absent[0])}"
        )
        yield Finding(WARNING, "agents", text, fix)
    if failed := [
        Wording.ON_HOST(name=name, host=host)
        for host, agent in agents
        if agent.running
        for name in agent.failed
    ]:
        fix = "etcd-pyctl fleet  # shows the error of each, such as a wrong key or a restored store"
        yield Finding(WARNING, "resources", Wording.FAILED(names=listed(failed)), fix)
    if failing := [
        Wording.ON_HOST(name=name, host=host)
        for host, agent in agents
        if agent.running
        for name in agent.failing
    ]:
        fix = "etcd-pyctl fleet --watch  # it becomes healthy, or the agent rolls the change back"
        yield Finding(WARNING, "resources", Wording.FAILING(names=listed(failing)), fix)
    if refusing := [host for host, agent in agents if agent.reload_refused]:
        text = Wording.RELOAD_REFUSED(names=listed(refusing))
        yield Finding(
            WARNING, "agents", text, f"etcd-py-agent check-config  # on {refusing[0]}; then reload it"
        )
    if shared := [host for group in groups for host in shared_names(group, cluster.agents)]:
        text = Wording.SHARED_ID(names=listed(shared))
        yield Finding(
            WARNING, "agents", text, "vi /etc/etcd-py-agent/agent.toml  # give each its own [host] id"
        )
    if waiting := [(host, *each) for host, agent in agents if agent.running for each in agent.waiting]:
        names = [Wording.ON_HOST(name=name, host=host) for host, name, _ in waiting]
        fix = "etcd-pyctl fleet  # correct the key, or start what it names; the change then follows by itself"
        yield Finding(
            WARNING, "probe", Wording.WAITS_FOR_PROBE(names=listed(names), error=waiting[0][2]), fix
        )


def _key_pairs(cluster: Cluster) -> Iterator[Finding]:
    """Name the hosts that cannot open a sealed value."""
    for lack in cluster.missing_key_pairs:
        fix = (
            f"etcd-py-agent secret add <KEY-FILE  # on {lack.hosts[0]}; upgrade an agent without that command"
        )
        yield Finding(
            WARNING,
            "key-pair",
            Wording.LACKS_KEY_PAIR(
                key=printable(lack.key), pair=lack.key_pair, names=listed(list(map(printable, lack.hosts)))
            ),
            fix,
        )


def _crashes(cluster: Cluster) -> Iterator[Finding]:
    agents = sorted(cluster.agents.items())
    if names := [
        Wording.ON_HOST(name=name, host=host)
        for host, agent in agents
        if agent.running
        for name in agent.crashing
    ]:
        fix = "etcd-pyctl fleet  # names the unit; its journal on that host has the cause"
        yield Finding(CRITICAL, "resources", Wording.CRASHING(names=listed(names)), fix)


def _held_parts(cluster: Cluster) -> Iterator[Finding]:
    """Name each write that hosts report as held."""
    for problem in problems_on(cluster.held):
        yield Finding(
            WARNING, _check_of(problem.part.state), Wording.HELD(problem=str(problem)), problem.advice
        )


def _check_of(state: str) -> str:
    """Return the name of the finding for a held part in this state."""
    return "probe" if state == State.WAITING_PROBE else "resources"


def _agent_certificates(cluster: Cluster) -> Iterator[Finding]:
    days = {
        host: (agent.certificate_expires - cluster.now_s) / _DAY_S
        for host, agent in sorted(cluster.agents.items())
        if agent.certificate_expires
    }
    if hosts := [host for host, left in days.items() if left < _CERTIFICATE_DAYS]:
        level = CRITICAL if min(days.values()) < _LAST_DAYS else WARNING
        text = Wording.AGENT_CERTIFICATE(n=_CERTIFICATE_DAYS, names=listed(hosts))
        fix = (
            f"etcd-pyctl cert renew --within {_CERTIFICATE_DAYS} *.crt */*.crt"
            "  # in the directory of the CA; then copy the changed files to these hosts"
        )
        if _is_from_setup(cluster):
            fix = (
                "cat /etc/etcd-py/certificates/ca.crt  # on a member, once the CA is reissued; "
                "save it as /etc/etcd-py-agent/agent.login/ca.crt on these hosts"
            )
        yield Finding(level, "certificate", text, fix)


def _served_certificates(cluster: Cluster) -> Iterator[Finding]:
    """Find the certificates of services whose renewal is overdue."""
    late = {
        Wording.ON_HOST(name=file, host=host): expires - cluster.now_s
        for host, agent in sorted(cluster.agents.items())
        for file, overdue, expires in agent.served
        if overdue <= cluster.now_s
    }
    fix = "etcd-py-agent status  # on that host; to renew it, see docs/how-to/certificates.md"
    if expired := [name for name, left_s in late.items() if left_s < 0]:
        yield Finding(CRITICAL, "certificate", Wording.SERVED_EXPIRED(names=listed(expired)), fix)
    if valid := {name: left_s for name, left_s in late.items() if left_s >= 0}:
        days = int(min(valid.values()) // _DAY_S)
        text = Wording.SERVED_OVERDUE(n=days, names=listed(list(valid)))
        yield Finding(WARNING, "certificate", text, fix)


def _rollouts(groups: Sequence[Group]) -> Iterator[Finding]:
    """Find halted groups, and in the others the rollouts that are blocked or halted."""
    for group in groups:
        name = group.paths.group
        show = f"etcd-pyctl rollout status {shlex.quote(name)}"
        if group.old_members:
            text = Wording.OLD_AGENTS(group=name, names=group.old_hosts_text)
            yield Finding(WARNING, "rollout", text, show)
        if group.halt is not None:
            text = Wording.GROUP_HALTED(group=name, error=group.halt.error or "by an operator")
            fix = f"etcd-pyctl rollout resume {shlex.quote(name)}  # after removing the cause; see: {show}"
            if any(state.progress.is_undo_in_force for state in group.resources.values()):
                fix = show  # To resume would send the undone value out again.
            yield Finding(WARNING, "rollout", text, fix)
            continue
        for rollout in rollouts_of(group):
            if rollout.state in (RolloutPhase.BLOCKED, RolloutPhase.HALTED):
                yield Finding(WARNING, "rollout", _stopped_text(name, rollout), show)


def _stopped_text(group: str, rollout: Progress) -> str:
    """Say why a rollout is blocked or halted."""
    return Wording.ROLLOUT_STOPPED(
        name=rollout.resource, group=group, state=rollout.state, reason=rollout.reason
    )


def _policies(groups: Sequence[Group]) -> Iterator[Finding]:
    """Find hosts that disagree on the settings of rollouts."""
    for group in groups:
        name = shlex.quote(group.paths.group)
        fix = f"etcd-pyctl group show {name}  # `group set` settles a disagreement"
        for text in policy_warnings(group):
            yield Finding(WARNING, "policy", text, fix)


def notices(cluster: Cluster) -> Iterator[str]:
    """Yield what a person should know although it is no fault, and so does not change the exit status."""
    if cluster.proposals:
        numbers = listed(list(map(str, cluster.proposals)))
        yield f"proposals wait for approval: {numbers}; see etcd-pyctl proposal list"
    for group in cluster.groups:
        name = shlex.quote(group.paths.group)
        for rollout in rollouts_of(group):
            if rollout.state in (RolloutPhase.PAUSED, RolloutPhase.IN_PROGRESS):
                show = f"etcd-pyctl rollout status {name}"
                yield f"the rollout of {rollout.resource} is {rollout.state}; see {show}"
        yield from template_remarks(group)
        if lacks_canary(group):
            yield f"the group {name} has no canary; see etcd-pyctl group set {name} --canary 1 --bake 30s"
    running = [(host, agent) for host, agent in sorted(cluster.agents.items()) if agent.running]
    if unproven := [
        f"{name} on {host} is {state}" for host, agent in running for name, state in agent.unproven
    ]:
        yield f"{listed(unproven)}; see etcd-pyctl fleet"
    for code, effect in _NEXT_CHANGES.items():
        if places := [
            Wording.ON_HOST(name=name, host=host)
            for host, agent in running
            for name, found in agent.next_changes
            if found == code
        ]:
            yield f"the next change of {listed(places)} {effect}; see etcd-py-agent status there"
    if warned := [
        (Wording.ON_HOST(name=name, host=host), text)
        for host, agent in running
        for name, text in agent.warnings
    ]:
        yield f"{listed([place for place, _ in warned])}: {warned[0][1]}; see etcd-pyctl fleet"
    if untested := sorted({name for _, agent in running for name in agent.untested}):
        yield f"neither a probe nor a health check protects {listed(untested)}; see docs/how-it-works.md"
