/** What is wrong with a cluster: the rules of `etcd-pyctl doctor` (etcd_ctl/cluster/findings.py). */

import type { AlarmMember, StatusResponse } from "../api/generated";
import { t } from "../strings";
import type { Sample } from "./metrics";
import { tolerance, votersOf } from "./quorum";
import { count, duration, size } from "./units";

export interface Finding {
  level: "warning" | "critical";
  check: string;
  text: string;
  fix: string;
}

/** Without `status`, it does not answer. `hash`: the compacted revision, and the hash of the keys. */
export interface Seen {
  name: string;
  isLearner: boolean;
  status?: StatusResponse;
  sample?: Sample;
  release?: string;
  hash?: [bigint, number];
}

export interface Examined {
  members: Seen[];
  alarms: AlarmMember[];
  isOpen: boolean;
  nowS: number;
}

const LAG_ENTRIES = 5000n;
const QUOTA_SHARE = 0.8;
const UNCOMPACTED_REVISIONS = 100_000;
const [SLOW_SYNC_S, SLOW_SHARE, LEAST_SYNCS] = [0.256, 0.01, 3];
const [CERTIFICATE_DAYS, LAST_DAYS] = [30, 7];
const ARCHIVE_S = 600;
const DAY_S = 86_400;

export const METRICS = {
  syncs: "etcd_disk_wal_fsync_duration_seconds",
  compacted: "etcd_debugging_mvcc_compact_revision",
  compactedAt: "etcd_debugging_mvcc_db_compaction_last",
  startedAt: "process_start_time_seconds",
  archivedAt: "etcdpy_archive_complete_until_seconds",
  savedAt: "etcdpy_snapshot_saved_timestamp_seconds",
};

type Findings = Generator<Finding>;
const finding = (level: Finding["level"], check: string, text: string, fix: string) => ({
  level,
  check,
  text,
  fix,
});
const metric = ({ sample }: Seen, name: keyof typeof METRICS) => sample?.sums.get(METRICS[name]);
const quoted = (word: string) => (/^[\w.-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
const highest = (numbers: bigint[]) => numbers.reduce((one, other) => (one > other ? one : other), 0n);
const statusesOf = (members: Seen[]) => members.flatMap(({ status }) => status ?? []);
const revisionOf = (members: Seen[]) => highest(statusesOf(members).map(({ header }) => header.revision));

export const votersIn = (members: Seen[]) =>
  votersOf(members.map(({ isLearner, status }) => ({ isLearner, isRunning: !!status })));

function* quorum({ members }: Examined): Findings {
  const survives = tolerance(votersIn(members));
  const hasLeader = statusesOf(members).some(({ leader }) => leader);
  if (survives < 0 || !hasLeader)
    yield finding("critical", "quorum", t("The cluster has no quorum."), "systemctl start etcd-py");
  const newest = highest(statusesOf(members).map(({ raftIndex }) => raftIndex));
  for (const { name, isLearner, status } of members) {
    const behind = newest - (status?.raftAppliedIndex ?? 0n);
    if (!status) {
      const level = !isLearner && survives <= 0 ? "critical" : "warning";
      yield finding(
        level,
        "member",
        t("{member} does not answer.", { member: name }),
        `etcd-pyctl member replace ${quoted(name)}`,
      );
    } else if (hasLeader && !status.leader)
      yield finding(
        "critical",
        "member",
        t("{name} is cut off from the leader.", { name }),
        "journalctl -u etcd-py",
      );
    else if (behind > LAG_ENTRIES)
      yield finding(
        "warning",
        "lag",
        t("{name} is {count} entries behind.", { name, count: count(behind) }),
        "journalctl -u etcd-py",
      );
    else if (isLearner)
      yield finding(
        "warning",
        "learner",
        t("{name} is a learner, and has no vote.", { name }),
        `etcd-pyctl member promote ${quoted(name)}`,
      );
  }
}

function* agreement({ members, alarms }: Examined): Findings {
  const versions = [...new Set(members.flatMap(({ release }) => release ?? []))];
  if (versions.length > 1)
    yield finding(
      "warning",
      "versions",
      t("The versions differ: {versions}.", { versions: versions.join(", ") }),
      "yum upgrade etcd-py && systemctl restart etcd-py",
    );
  for (const { name, hash } of members) {
    const comparable = members.flatMap((other) => (hash && other.hash?.[0] === hash[0] ? other.hash[1] : []));
    const equal = comparable.filter((other) => other === hash?.[1]).length;
    if (equal < comparable.length && 2 * equal <= comparable.length)
      yield finding(
        "critical",
        "hashes",
        t("The keys of {name} differ from those of other members.", { name }),
        `etcd-pyctl member replace ${quoted(name)}`,
      );
  }
  for (const name of new Set(alarms.map(({ alarm }) => alarm))) {
    const first =
      name === "NOSPACE"
        ? `etcd-pyctl compaction ${revisionOf(members)} && etcd-pyctl defrag --cluster && `
        : "";
    yield finding(
      "critical",
      "alarm",
      t("The alarm {name} refuses writes.", { name }),
      `${first}etcd-pyctl alarm disarm`,
    );
  }
}

function* storage({ members, nowS }: Examined): Findings {
  const compaction = `etcd-pyctl compaction ${revisionOf(members)}`;
  for (const { name, status, sample } of members) {
    if (status?.dbSizeQuota && Number(status.dbSize) >= Number(status.dbSizeQuota) * QUOTA_SHARE) {
      const sizes = { name, used: size(status.dbSize), quota: size(status.dbSizeQuota) };
      yield finding(
        "warning",
        "quota",
        t("{name} uses {used} of its quota of {quota}.", sizes),
        `${compaction} && etcd-pyctl defrag --cluster`,
      );
    }
    const buckets = sample?.buckets.get(METRICS.syncs);
    const syncs = buckets?.get(Infinity) ?? 0;
    if (syncs - (buckets?.get(SLOW_SYNC_S) ?? syncs) >= Math.max(LEAST_SYNCS, syncs * SLOW_SHARE))
      yield finding("warning", "disk", t("The disk of {name} is slow.", { name }), "iostat -x 5");
  }
  const isUncompacted = (member: Seen) => {
    const compacted = metric(member, "compacted") ?? 0;
    const isRecent =
      compacted > 0 && nowS - (metric(member, "compactedAt") || metric(member, "startedAt") || 0) < DAY_S;
    return Number(revisionOf(members)) - compacted > UNCOMPACTED_REVISIONS && !isRecent;
  };
  const measured = members.filter(({ sample }) => sample);
  if (measured.length && measured.every(isUncompacted))
    yield finding("warning", "compaction", t("The history is long, and is not compacted."), compaction);
}

function* backups({ members, nowS }: Examined): Findings {
  if (members.every((member) => metric(member, "savedAt") === undefined)) return;
  const newest = (name: "archivedAt" | "savedAt") =>
    Math.max(...members.map((each) => metric(each, name) ?? 0));
  const [archiveS, snapshotS] = [newest("archivedAt"), newest("savedAt")];
  const old = t("The last backup is {time} old.", { time: duration(nowS - (archiveS || snapshotS)) });
  if (archiveS && nowS - archiveS > ARCHIVE_S)
    yield finding("warning", "backup", old, "journalctl -u etcd-py --grep archive");
  else if (!archiveS && nowS - snapshotS > DAY_S + 3600) {
    const text = snapshotS ? old : t("There is no archive, and no snapshot since the members' start.");
    yield finding("warning", "backup", text, "etcd-pyctl snapshot save backup.db");
  }
}

function* security({ members, isOpen }: Examined): Findings {
  for (const { name, sample } of members) {
    const days = sample?.certificateDays ?? Infinity;
    if (days >= CERTIFICATE_DAYS) continue;
    const text = t("A certificate of {name} has {time} left.", { name, time: duration(days * DAY_S) });
    yield finding(
      days < LAST_DAYS ? "critical" : "warning",
      "certificate",
      text,
      `etcd-pyctl cert renew --within ${CERTIFICATE_DAYS} *.crt */*.crt`,
    );
  }
  if (isOpen)
    yield finding(
      "warning",
      "access",
      t("Authentication is off: anyone may read and change everything."),
      "etcd-pyctl user add root && etcd-pyctl auth enable",
    );
}

/** The critical ones first. */
export const findingsOf = (cluster: Examined): Finding[] =>
  [quorum, agreement, storage, backups, security]
    .flatMap((check) => [...check(cluster)])
    .sort((one, other) => one.level.localeCompare(other.level));
