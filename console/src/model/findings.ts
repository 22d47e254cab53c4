/** What is wrong with a cluster: the rules of etcd_ctl/cluster/findings.py. Both run tests/data/findings.json. */

import { t } from "../strings";
import { type Document, listOf, nameOf, numberOf, textOf } from "./fleet";
import {
  type Cluster,
  errorsOf,
  hasLostWrites,
  isDiskFull,
  RETENTIONS_H,
  runsAlone,
  type Seen,
  standingOf,
  votersAmong,
} from "./observed";
import { asObserved } from "./rollouts";

/** `fix`: a command line; its comment says where to run it, and the risk. */
export interface Finding {
  level: "warning" | "critical";
  check: string;
  text: string;
  fix: string;
}

export const SYNCS = "etcd_disk_wal_fsync_duration_seconds";
const SNAPSHOT_TIME = "etcdpy_snapshot_saved_timestamp_seconds";
const ARCHIVE_TIME = "etcdpy_archive_complete_until_seconds";
const DATA_ENCRYPTED = "etcdpy_data_encrypted";
const EARLY_COMPACTION = "etcdpy_early_compaction_enabled";
const EARLY_COMPACTION_TIME = "etcdpy_early_compaction_timestamp_seconds";
const RETENTION = "etcdpy_auto_compaction_retention";
const COMPACTED = "etcd_debugging_mvcc_compact_revision";
const CONNECTIONS_LEFT = "etcdpy_client_connections_left";
const FORCED = "etcdpy_force_new_cluster";
const LAG_ENTRIES = 5000;
const QUOTA_SHARE = 0.8;
const UNCOMPACTED_REVISIONS = 100_000;
const [SLOW_SYNC_S, SLOW_SHARE, LEAST_SYNCS] = [0.256, 0.01, 3];
const DESCRIPTOR_SHARE = 0.9;
const CLOCK_S = 10;
const [CERTIFICATE_DAYS, LAST_DAYS] = [30, 7];
const ARCHIVE_S = 600;
const BASE_COPY_S = 50 * 3600;
const DAY_S = 86_400;
const MOST_NAMES = 5;

type Facts = Cluster & ReturnType<typeof standingOf>;
type Findings = Generator<Finding>;

const at = (level: Finding["level"]) => (check: string, text: string, fix: string) => ({
  level,
  check,
  text,
  fix,
});
const [warning, critical] = [at("warning"), at("critical")];
const metric = ({ metrics }: Seen, name: string) => metrics[name] ?? 0;
export const quoted = (word: string) =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
/** As Python rounds: a half to the even number. */
const rounded = (number: number) => (Math.abs(number % 2) === 0.5 ? Math.trunc(number) : Math.round(number));
const ageS = ({ nowS }: Facts, { clockOffsetS = 0 }: Seen, timeS: number) => nowS + clockOffsetS - timeS;
const namesOf = (members: Seen[]) => members.map(({ name }) => name);

function listed(names: string[]): string {
  const more =
    names.length > MOST_NAMES ? ` ${t("and {count} more", { count: names.length - MOST_NAMES })}` : "";
  return names.slice(0, MOST_NAMES).join(", ") + more;
}

/** In the decimal units of the command line. */
function size(sizeBytes: number): string {
  const power = Math.floor((String(sizeBytes).length - 1) / 3);
  const number = Math.round((sizeBytes * 10) / 1000 ** power) / 10;
  return `${power && number < 10 ? number.toFixed(1) : rounded(number)} ${["", "k", "M", "G", "T", "P", "E"][power]}B`;
}

function* quorum({ hasLostQuorum, members }: Facts): Findings {
  if (!hasLostQuorum) return;
  const fix = members.every(({ isVoter, status, isStuck }) => !isVoter || status || isStuck)
    ? "journalctl -u etcd-py  # on each member; all run, so check disks and network"
    : "systemctl start etcd-py  # on the stopped members; if they are lost, see docs/how-to/backups.md";
  yield critical("quorum", t("the cluster has no quorum: it refuses reads and writes"), fix);
}

/** The command line that replaces a member. */
const replacement = (members: Facts["members"], name: string) =>
  isFromSetup(members)
    ? `etcd-pyctl revoke member ${quoted(name)} && ` +
      `etcd-pyctl invite member ${quoted(name)}=ADDRESS | ssh ADDRESS etcd-py join`
    : `etcd-pyctl member replace ${quoted(name)}`;

/** At most one finding for each member: the cause, not its consequences. */
function* eachMember({
  members,
  running,
  reading,
  unasked,
  survives,
  quorum,
  hasLostQuorum,
}: Facts): Findings {
  const newest = Math.max(0, ...running.map(({ status }) => status.raftIndex));
  const [move, renew] = isFromSetup(members)
    ? ["treat its data as lost", "run etcd-py renew there"]
    : ["run etcd-pyctl member update", ""];
  for (const member of members) {
    const { name, status, isVoter, readError } = member;
    const found = isVoter && survives + votersAmong(unasked) <= 0 ? critical : warning;
    let start = `systemctl start etcd-py  # on ${name}`;
    let inspect = `journalctl -u etcd-py  # on ${name}; repair its disk or network`;
    if (!hasLostQuorum) {
      start += `; if it has moved, ${move}`;
      start += `; if its data are lost: ${replacement(members, name)}`;
      inspect += `, or stop it and: ${replacement(members, name)}`;
    }
    // It has got as far as the handshake, so it runs.
    if (member.fault === "certificate" || member.fault === "expired")
      start =
        `journalctl -u etcd-py  # on ${name}; it runs, but no member has a link to it: ` +
        (renew || "copy the current CA files and certificates to it; see docs/appendix/by-hand.md");
    if (!status && member.fault === "lost_writes") {
      // It has refused the login, and so it would that of `snapshot save`.
      const fix =
        `etcd-pyutl backup copy /var/lib/etcd-py --data-dir kept  # on ${name}, before you replace ` +
        `anything: only ${name} has these writes; see docs/how-to/backups.md`;
      yield critical("member", t("{name} reports: {error}", { name, error: member.error }), fix);
    } else if (!status && reading.length && member.fault === "no_leader") {
      // Its own message is about a lost quorum, and the advice in that would harm this cluster.
      const fix =
        `journalctl -u etcd-py  # on ${name}; if it has moved, ${move}; ` +
        `if it has old certificates, ${renew || "copy the current ones to it"}; ` +
        `if it has lost its data, stop it and: ${replacement(members, name)}`;
      yield found("member", t("{name} is cut off from the leader", { name }), fix);
    } else if (!status) {
      const text = t("{name} does not answer ({error})", { name, error: member.error });
      if (!unasked.includes(member) && member.metrics[CONNECTIONS_LEFT] !== 0)
        yield found("member", text, member.isStuck ? inspect : start);
    } else if (isDiskFull(status)) {
      const fix = `df -h /var/lib/etcd-py  # on ${name}; free some space, and it accepts writes again`;
      yield critical("space", t("the disk of {name} is full: it refuses writes", { name }), fix);
    } else if (errorsOf(status).length) {
      const text = t("{name} reports: {error}", { name, error: errorsOf(status).join("; ") });
      const keep =
        `etcd-pyctl snapshot save kept.db --endpoints ${quoted(member.url)}` +
        `  # before you replace anything: only ${name} has these writes; see docs/how-to/backups.md`;
      const empty =
        `etcd-pyctl export '' --endpoints ${quoted(member.url)} >kept.yaml` +
        "  # then empty its data directory; see docs/how-to/install.md";
      if (hasLostWrites(status)) yield critical("member", text, keep);
      else yield found("member", text, runsAlone(status) ? empty : inspect);
    } else if (hasLostQuorum && (votersAmong(running) < quorum || !status.leader)) {
      continue;
    } else if (!status.leader) {
      yield found("member", t("{name} is cut off from the leader", { name }), inspect);
    } else if ((readError || !isVoter) && newest - status.raftAppliedIndex > LAG_ENTRIES) {
      const text = t("{name} is {count} entries behind", { name, count: newest - status.raftAppliedIndex });
      yield found("lag", text, `journalctl -u etcd-py  # on ${name}; wait if it catches up`);
    } else if (!isVoter) {
      yield warning(
        "learner",
        t("{name} is a learner, and has no vote", { name }),
        `etcd-pyctl member promote ${quoted(name)}`,
      );
    } else if (readError) {
      yield found(
        "member",
        t("{name} runs, but does not serve ({error})", { name, error: readError }),
        inspect,
      );
    }
  }
}

function* versions({ running }: Facts): Findings {
  const hasReleases = running.every(({ release }) => release);
  const found = running.map(({ release, status }) => (hasReleases ? release : status.version));
  if (new Set(found).size < 2) return;
  const versions = running.map(({ name }, index) => `${name} ${found[index]}`).join(", ");
  const fix = "systemctl restart etcd-py  # on each older member in turn, after upgrading its package";
  yield warning("versions", t("the versions differ: {versions}", { versions }), fix);
}

/** Only hashes since the same compaction can be compared. */
function* hashes({ members }: Facts): Findings {
  const compactions = [...new Set(members.flatMap(({ hash }) => hash?.[0] ?? []))];
  for (const compacted of compactions.sort((one, other) => one - other)) {
    const comparable = members.filter(({ hash }) => hash?.[0] === compacted);
    const groups = comparable.map((own) => comparable.filter(({ hash }) => hash?.[1] === own.hash?.[1]));
    const majority = groups.find((same) => 2 * same.length > comparable.length);
    if (!majority) {
      const text = t("the keys of {names} differ, and no majority agrees", {
        names: listed(namesOf(comparable)),
      });
      yield critical(
        "hashes",
        text,
        "etcd-pyctl endpoint hashkv --cluster  # when all members run; replace none until then",
      );
      continue;
    }
    for (const name of namesOf(comparable.filter((each) => !majority.includes(each)))) {
      const fix = `${replacement(members, name)}  # stop it first, and keep its data`;
      yield critical("hashes", t("the keys of {name} differ from those of other members", { name }), fix);
    }
  }
}

function* alarms(facts: Facts): Findings {
  const has = (name: string) => facts.alarms.some(({ alarm }) => alarm === name);
  const refusal = (name: string, fix: string) =>
    critical("alarm", t("the alarm {name} refuses writes", { name }), fix);
  if (has("CORRUPT"))
    yield refusal(
      "CORRUPT",
      "etcd-pyctl alarm disarm  # after you have replaced each member whose keys differ",
    );
  // `alarm disarm` ends all alarms, also the one that must wait for its own repair.
  if (has("NOSPACE"))
    yield refusal("NOSPACE", makeRoom(facts, has("CORRUPT") ? "" : " && etcd-pyctl alarm disarm"));
}

const quotaOf = (member: Seen) =>
  member.status?.dbSizeQuota || Math.max(metric(member, "etcd_server_quota_backend_bytes"), 0);
const isNearQuota = (member: Seen, field: "dbSize" | "dbSizeInUse") =>
  quotaOf(member) > 0 && quotaOf(member) * QUOTA_SHARE <= (member.status?.[field] ?? 0);

function* quota(facts: Facts): Findings {
  for (const member of facts.running.filter((each) => isNearQuota(each, "dbSize"))) {
    const sizes = { name: member.name, used: size(member.status.dbSize), quota: size(quotaOf(member)) };
    yield warning("quota", t("{name} uses {used} of its quota of {quota}", sizes), makeRoom(facts));
  }
  for (const member of facts.members) {
    const compactedS = metric(member, EARLY_COMPACTION_TIME);
    if (!compactedS || ageS(facts, member, compactedS) >= 7 * DAY_S) continue;
    const text = t("{name} has deleted history early to stay within its quota", { name: member.name });
    const fix =
      "etcd-pyctl endpoint status --cluster  # shows the sizes; on all members, " +
      "raise --quota-backend-bytes or shorten --auto-compaction-retention";
    yield warning("quota", text, fix);
  }
}

/** The command that frees space with the least loss of history, and what is lost. */
function makeRoom({ members, running, revision, past }: Facts, then = ""): string {
  // `defrag --cluster` fails for a member that is down, and the commands after it would not run.
  const urls = running.map(({ url }) => url).join();
  const where = running.length === members.length ? "--cluster" : `--endpoints ${quoted(urls)}`;
  const defrag = `etcd-pyctl defrag ${where}${then}`;
  if (!members.some((each) => isNearQuota(each, "dbSizeInUse"))) return defrag;
  if (running.every((member) => metric(member, EARLY_COMPACTION)))
    return `${defrag}  # first raise --quota-backend-bytes or delete keys; the history is compacted as needed`;
  const compacted = Math.max(1, ...members.map((each) => metric(each, COMPACTED)));
  if (compacted >= revision)
    return `${defrag}  # after deleting keys and compacting, or after raising --quota-backend-bytes`;
  const kept = RETENTIONS_H.map((hours) => `${hours}h`).find(
    (each) => 2 * (past[each] ?? 0) >= compacted + revision,
  );
  const lost = kept ? `the history older than ${kept}` : "the whole history";
  return (
    `etcd-pyctl compaction --physical ${kept ? past[kept] : revision} && ${defrag}  # deletes ${lost}, which log and revert ` +
    "need; to keep it, raise --quota-backend-bytes instead; " +
    `then set --auto-compaction-retention to ${kept ?? `${RETENTIONS_H[0]}h or less`}`
  );
}

function* compaction(facts: Facts): Findings {
  const isGrowing = (member: Seen) => {
    const lastS =
      metric(member, "etcd_debugging_mvcc_db_compaction_last") ||
      metric(member, "process_start_time_seconds");
    const isRecent = metric(member, COMPACTED) > 0 && ageS(facts, member, lastS) < DAY_S;
    return facts.revision - metric(member, COMPACTED) > UNCOMPACTED_REVISIONS && !isRecent;
  };
  const measured = facts.members.filter(({ metrics }) => COMPACTED in metrics);
  const without = namesOf(measured.filter((each) => !metric(each, RETENTION)));
  if (!without.length || !measured.every(isGrowing)) return;
  const fix =
    `echo ETCD_AUTO_COMPACTION_RETENTION=${RETENTIONS_H[0]}h >>/etc/etcd-py/etcd-py.conf && ` +
    `systemctl restart etcd-py  # on ${listed(without)} in turn; deletes the history older than ` +
    `${RETENTIONS_H[0] / 24} days, which log and revert need`;
  yield warning(
    "compaction",
    t("the history has over {count} revisions, and is not compacted", { count: UNCOMPACTED_REVISIONS }),
    fix,
  );
}

function* disks({ members }: Facts): Findings {
  for (const { name, metrics } of members) {
    const syncs = metrics[`${SYNCS}_count`] ?? 0;
    const slow = syncs - (metrics[`${SYNCS}_bucket{le="${SLOW_SYNC_S}"}`] ?? syncs);
    if (slow < Math.max(LEAST_SYNCS, syncs * SLOW_SHARE)) continue;
    const text = t("{name}: {slow} of {syncs} syncs of the log took over {limit} s", {
      name,
      slow,
      syncs,
      limit: SLOW_SYNC_S,
    });
    yield warning(
      "disk",
      text,
      `iostat -x 5  # on ${name}; give it a disk of its own; a restart resets the count`,
    );
  }
}

function* forced({ members }: Facts): Findings {
  for (const { name, metrics } of members)
    if (metrics[FORCED])
      yield (members.length > 1 ? critical : warning)(
        "forced",
        t("{name} runs with --force-new-cluster, so its next start removes all other members", { name }),
        `vi /etc/etcd-py/etcd-py.conf  # on ${name}; remove ETCD_FORCE_NEW_CLUSTER, and only then: systemctl restart etcd-py`,
      );
}

function* descriptors({ members }: Facts): Findings {
  for (const { name, metrics } of members) {
    const { process_open_fds: used = 0, process_max_fds: limit = 0 } = metrics;
    const fix = `systemctl edit etcd-py  # on ${name}; raise LimitNOFILE and restart it`;
    // Clients are turned away before the limit, because the member keeps a reserve.
    const usable = Math.min(limit, used + (metrics[CONNECTIONS_LEFT] ?? limit));
    if (metrics[CONNECTIONS_LEFT] === 0)
      yield critical(
        "descriptors",
        t("{name} turns new clients away: it has too few file descriptors", { name }),
        fix,
      );
    else if (usable > 0 && used >= usable * DESCRIPTOR_SHARE)
      yield warning(
        "descriptors",
        t("{name} uses {used} of its {limit} file descriptors", { name, used, limit }),
        fix,
      );
  }
}

/** The browser's clock has one vote, like each member's. */
function* clocks({ members }: Facts): Findings {
  const all = [0, ...members.flatMap(({ clockOffsetS }) => clockOffsetS ?? [])].sort(
    (one, other) => one - other,
  );
  for (const { name, clockOffsetS } of members) {
    if (clockOffsetS === undefined) continue;
    const others = all.filter((each) => Math.abs(each - clockOffsetS) > CLOCK_S);
    if (2 * others.length <= all.length) continue;
    const differenceS = clockOffsetS - (others[others.length >> 1] ?? 0);
    const text =
      differenceS > 0
        ? "the clock of {name} is {n} s ahead of the others"
        : "the clock of {name} is {n} s behind the others";
    yield warning(
      "clock",
      t(text, { name, n: rounded(Math.abs(differenceS)) }),
      `timedatectl set-ntp true  # on ${name}`,
    );
  }
}

const SETUP_CERTIFICATE = 'etcdpy_tls_certificate_days_left{file="/etc/etcd-py/certificates/server.crt"}';

/** Whether the members renew their own certificates, as after `etcd-py setup`. */
const isFromSetup = (members: Facts["members"]) =>
  members.some(({ metrics }) => SETUP_CERTIFICATE in metrics);

function* certificates({ members }: Facts): Findings {
  for (const { name, metrics, status, error, fault } of members) {
    const fix = isFromSetup(members)
      ? `etcd-py renew  # on ${name}; if the CA expires, first have /etc/etcd-py/ca/ca.crt reissued`
      : `etcd-pyctl cert renew --within ${CERTIFICATE_DAYS} *.crt */*.crt` +
        `  # in the folder of the CA; then copy the changed files to ${name}`;
    if (!status && fault === "expired") yield critical("certificate", `${name}: ${error}`, fix);
    for (const [series, days] of Object.entries(metrics)) {
      const file = /^etcdpy_tls_certificate_days_left\{file="(.*)"\}$/s.exec(series)?.[1];
      if (file === undefined || days >= CERTIFICATE_DAYS) continue;
      const text = days > 0 ? "{name}: {file} expires in {n} days" : "{name}: {file} has expired";
      yield (days < LAST_DAYS ? critical : warning)(
        "certificate",
        t(text, { name, file, n: rounded(days) }),
        fix,
      );
    }
  }
}

function* agentCertificates({ agents, members, nowS }: Facts): Findings {
  const within = (days: number) =>
    Object.entries(agents)
      .filter(([, { certificate_expires: expires }]) => expires && expires - nowS < days * DAY_S)
      .map(([host]) => host);
  const hosts = within(CERTIFICATE_DAYS).sort();
  if (!hosts.length) return;
  yield (within(LAST_DAYS).length ? critical : warning)(
    "certificate",
    t("a certificate of these agents expires within {n} days: {names}", {
      n: CERTIFICATE_DAYS,
      names: listed(hosts),
    }),
    isFromSetup(members)
      ? "cat /etc/etcd-py/certificates/ca.crt  # on a member, once the CA is reissued; " +
          "save it as /etc/etcd-py-agent/agent.login/ca.crt on these hosts"
      : `etcd-pyctl cert renew --within ${CERTIFICATE_DAYS} *.crt */*.crt` +
          "  # in the folder of the CA; then copy the changed files to these hosts",
  );
}

const isArchiveFailing = ({ metrics }: Seen) =>
  metrics.etcdpy_archive_failing ?? (metrics.etcdpy_archive_failures_total && !metrics[ARCHIVE_TIME]);

function* archives(facts: Facts): Findings {
  for (const member of facts.members) {
    const { name } = member;
    const fix = `journalctl -u etcd-py --grep archive  # on ${name}; its --archive-dir must be its own, writable, and not full`;
    const completeS = metric(member, ARCHIVE_TIME);
    const behindS = completeS && ageS(facts, member, completeS);
    if (isArchiveFailing(member))
      yield warning("backup", t("{name} cannot write its archive", { name }), fix);
    else if (behindS > ARCHIVE_S)
      yield warning(
        "backup",
        t("the archive of {name} is {n} minutes behind", { name, n: rounded(behindS / 60) }),
        fix,
      );
  }
}

/** A job that runs adds a base copy each day. Only `etcd-py setup` says that there is a daily one. */
function* backupJobs(facts: Facts): Findings {
  for (const member of facts.members) {
    const { name } = member;
    const baseS = metric(member, "etcdpy_archive_base_timestamp_seconds");
    const oldS = baseS && ageS(facts, member, baseS);
    if (metric(member, "etcdpy_archive_job_failed"))
      yield warning(
        "backup",
        t("the daily backup job of {name} has failed", { name }),
        `journalctl -u etcd-py-backup  # on ${name}; see docs/how-to/backups.md; then: systemctl start etcd-py-backup`,
      );
    else if (SETUP_CERTIFICATE in member.metrics && oldS > BASE_COPY_S)
      yield warning(
        "backup",
        t("the daily backup job of {name} has made no base copy for {n} days", {
          name,
          n: rounded(oldS / DAY_S),
        }),
        `systemctl enable --now etcd-py-backup.timer && systemctl start etcd-py-backup  # on ${name}`,
      );
  }
}

/** Any member may have the backup, so all that run must have told. */
function* snapshots(facts: Facts): Findings {
  const { members, running, serving } = facts;
  if (!running[0] || running.length < members.length) return;
  if (running.some(({ metrics }) => !(SNAPSHOT_TIME in metrics))) return;
  if (running.some((each) => metric(each, ARCHIVE_TIME) || isArchiveFailing(each))) return;
  const { url } = serving[0] ?? running[0];
  const save = `etcd-pyctl snapshot save backup.db --endpoints ${quoted(url)}  # or set --archive-dir`;
  const saved = running.filter((each) => metric(each, SNAPSHOT_TIME));
  const newestS = Math.min(...saved.map((each) => ageS(facts, each, metric(each, SNAPSHOT_TIME))));
  if (!saved.length)
    yield warning("backup", t("there is no archive, and no snapshot since the members' start"), save);
  else if (newestS > DAY_S + 3600)
    yield warning("backup", t("the last snapshot is {n} hours old", { n: rounded(newestS / 3600) }), save);
}

/** Earlier versions do not tell, and are left out. */
function* encryption({ members }: Facts): Findings {
  const encrypted = members.filter((each) => metric(each, DATA_ENCRYPTED));
  const plain = namesOf(members.filter(({ metrics }) => metrics[DATA_ENCRYPTED] === 0));
  const guide = "see docs/how-to/security.md";
  if (encrypted.length && plain.length)
    yield warning(
      "encryption",
      t("the data of {names} are not encrypted, unlike those of other members", { names: listed(plain) }),
      `etcd-py rekey --help  # on ${plain[0]}; ${guide}`,
    );
  for (const { name } of members.filter((each) => metric(each, "etcdpy_key_files_changed")))
    yield critical(
      "encryption",
      t("a key file of {name} has changed: after a restart, it cannot read what it has written", { name }),
      `journalctl -u etcd-py --grep 'key file'  # on ${name}; put the file back; ` +
        "if you have no copy, save a snapshot now, and replace the member",
    );
  for (const member of encrypted) {
    const { name } = member;
    const hasArchive = metric(member, ARCHIVE_TIME) || isArchiveFailing(member);
    if (hasArchive && !metric(member, "etcdpy_archive_encrypted"))
      yield warning(
        "encryption",
        t("the data of {name} are encrypted, but its archive is not", { name }),
        `etcd-pyutl backup rekey --help  # on ${name}; ${guide}`,
      );
  }
}

function* access({ isOpen, agents }: Facts): Findings {
  if (!isOpen) return;
  const [hosts, enable] = [Object.keys(agents).sort(), "etcd-pyctl user add root && etcd-pyctl auth enable"];
  const fix = hosts.length
    ? `etcd-py-agent roles  # on ${listed(hosts)}; run the commands that it prints, ` +
      `and set the user in agent.toml, or the agents are locked out; only then: ${enable}`
    : `${enable}  # first give each program and agent a user, or they are locked out`;
  yield warning(
    "access",
    t("authentication is off: whoever reaches a member may read and change everything"),
    fix,
  );
}

/** The records of each group, by the group's part of their keys. */
function byGroup(rollouts: Facts["rollouts"]): Map<string, [string, Document][]> {
  const groups = new Map<string, [string, Document][]>();
  for (const entry of Object.entries(rollouts)) {
    const part = entry[0].split("/")[0] ?? "";
    if (!groups.get(part)?.push(entry)) groups.set(part, [entry]);
  }
  return groups;
}

type Fleet = Pick<Cluster, "agents" | "rollouts">;

function* hosts({ agents, rollouts }: Fleet): Findings {
  const all = Object.keys(agents).sort();
  const absent = all.filter((host) => !agents[host]?.running);
  if (absent[0] !== undefined) {
    const numbers = { count: absent.length, total: all.length, names: listed(absent) };
    const fix =
      `systemctl restart etcd-py-agent  # on ${absent[0]}; if it runs, its log has the cause; ` +
      `if the host is gone: etcd-pyctl fleet --forget ${quoted(absent[0])}`;
    yield warning(
      "agents",
      t("{count} of {total} agents are stopped, cut off or locked out: {names}", numbers),
      fix,
    );
  }
  const failed = all
    .filter((host) => agents[host]?.running)
    .flatMap((host) => (agents[host]?.failed ?? []).map((name) => t("{name} on {host}", { name, host })));
  const fix = "etcd-pyctl fleet  # shows the error of each, such as a wrong key or a restored store";
  if (failed.length)
    yield warning("resources", t("failed or rolled back: {names}", { names: listed(failed) }), fix);
  const failing = all
    .filter((host) => agents[host]?.running)
    .flatMap((host) => (agents[host]?.failing ?? []).map((name) => t("{name} on {host}", { name, host })));
  if (failing.length)
    yield warning(
      "resources",
      t("the service fails during a change: {names}", { names: listed(failing) }),
      "etcd-pyctl fleet --watch  # it becomes healthy, or the agent rolls the change back",
    );
  const refusing = all.filter((host) => agents[host]?.reload_refused);
  if (refusing.length)
    yield warning(
      "agents",
      t("these agents have refused their new configuration or templates: {names}", {
        names: listed(refusing),
      }),
      `etcd-py-agent check-config  # on ${refusing[0]}; then reload it`,
    );
  const shared = [...byGroup(rollouts).values()].flatMap((records) => {
    const names = records
      .filter(([key]) => key.split("/")[1] === "member")
      .map(([, { host }]) => textOf(host));
    const repeated = names.sort().filter((host, at) => host === names[at + 1] && Object.hasOwn(agents, host));
    return [...new Set(repeated)];
  });
  if (shared.length)
    yield warning(
      "agents",
      t("two agents have the same id, and hide each other's reports: {names}", { names: listed(shared) }),
      "vi /etc/etcd-py-agent/agent.toml  # give each its own [host] id",
    );
  const waiting = all
    .filter((host) => agents[host]?.running)
    .flatMap((host) => (agents[host]?.waiting ?? []).map(([name, reason]) => ({ name, host, reason })));
  if (waiting[0])
    yield warning(
      "probe",
      `${listed(waiting.map(({ name, host }) => t("{name} on {host}", { name, host })))}: ${waiting[0].reason}`,
      "etcd-pyctl fleet  # correct the key, or start what it names; the change then follows by itself",
    );
}

function* crashes({ agents }: Fleet): Findings {
  const names = Object.keys(agents)
    .sort()
    .filter((host) => agents[host]?.running)
    .flatMap((host) => (agents[host]?.crashing ?? []).map((name) => t("{name} on {host}", { name, host })));
  if (names.length)
    yield warning(
      "resources",
      t("the service has failed or keeps crashing: {names}", { names: listed(names) }),
      "etcd-pyctl fleet  # names the unit; its journal on that host has the cause",
    );
}

function* servedCertificates({ agents, nowS }: Facts): Findings {
  const late = Object.keys(agents)
    .sort()
    .flatMap((host) =>
      (agents[host]?.served ?? [])
        .filter(([, overdue]) => overdue <= nowS)
        .map(([name, , expires]) => ({
          place: t("{name} on {host}", { name, host }),
          leftS: expires - nowS,
        })),
    );
  const places = (some: typeof late) => listed(some.map(({ place }) => place));
  const [expired, valid] = [late.filter(({ leftS }) => leftS < 0), late.filter(({ leftS }) => leftS >= 0)];
  const fix = "etcd-py-agent status  # on that host; to renew it, see docs/how-to/certificates.md";
  if (expired.length)
    yield critical(
      "certificate",
      t("a served certificate has expired: {names}", { names: places(expired) }),
      fix,
    );
  if (!valid.length) return;
  const words = { n: Math.floor(Math.min(...valid.map(({ leftS }) => leftS)) / DAY_S), names: places(valid) };
  yield warning(
    "certificate",
    t("a served certificate was not renewed (days left: {n}): {names}", words),
    fix,
  );
}

/** `PROTOCOL` of etcd_fleet/protocol/records.py. */
const PROTOCOL = 7;
const MOST_OLD_HOSTS = 10;

function* oldAgents({ rollouts }: Fleet): Findings {
  for (const [part, records] of byGroup(rollouts)) {
    const old = records.filter(
      ([key, { protocol }]) => key.split("/")[1] === "member" && numberOf(protocol) < PROTOCOL,
    );
    const hosts = [...new Set(old.map(([, { host }]) => textOf(host)))].sort();
    if (!hosts.length) continue;
    const group = nameOf(part);
    const names = hosts.slice(0, MOST_OLD_HOSTS).join(", ") + (hosts.length > MOST_OLD_HOSTS ? ", ..." : "");
    const text = t("these hosts of {group} have an agent of an earlier release: {names}", { group, names });
    yield warning("rollout", text, `etcd-pyctl rollout status ${quoted(group)}`);
  }
}

function* groups({ rollouts }: Facts): Findings {
  for (const [key, record] of Object.entries(rollouts)) {
    const [part = "", kind, resource = ""] = key.split("/");
    const group = nameOf(part);
    const show = `etcd-pyctl rollout status ${quoted(group)}`;
    const { state, reason } = asObserved(record, `${part}/coordinator` in rollouts);
    if (kind === "halt") {
      const text = t("the group {group} is halted: {error}", {
        group,
        error: textOf(record.error) || t("by an operator"),
      });
      yield warning(
        "rollout",
        text,
        `etcd-pyctl rollout resume ${quoted(group)}  # after removing the cause; see: ${show}`,
      );
    } else if (
      kind === "state" &&
      (state === "blocked" || state === "halted") &&
      !(`${part}/halt` in rollouts)
    ) {
      const words = { name: nameOf(resource), group, state: t(state), reason: textOf(reason) };
      yield warning("rollout", t("the rollout of {name} in {group} is {state}: {reason}", words), show);
    }
  }
}

function* policies({ rollouts }: Fleet): Findings {
  for (const [part, records] of byGroup(rollouts)) {
    const group = nameOf(part);
    const fix = `etcd-pyctl group show ${quoted(group)}  # \`group set\` settles a disagreement`;
    for (const [key, record] of records) {
      const [, kind, resource = ""] = key.split("/");
      const names = listOf(record.overruled).map(textOf).join(", ");
      if (kind === "settings" && names) {
        const text = t(
          "the hosts of {group} disagree on the rollout settings of {name}; these are overruled: {names}",
          { group, name: nameOf(resource), names },
        );
        yield warning("policy", text, fix);
      }
    }
  }
}

// prettier-ignore
const CHECKS = [
  quorum, eachMember, forced, versions, hashes, alarms, quota, compaction, disks, descriptors, clocks,
  certificates, archives, backupJobs, snapshots, encryption, access, hosts, crashes, agentCertificates,
  servedCertificates, oldAgents, groups, policies,
];

/** Names come from members and agents. A line break in one would end the comment of a command. */
const onOneLine = (each: Finding) => ({ ...each, fix: each.fix.replace(/[\0-\x1f\x7f]/g, "?") });

/** Those about agents and their settings, which need no examination of the members. */
export const findingsOfAgents = (fleet: Fleet) => [...hosts(fleet), ...policies(fleet)].map(onOneLine);

/** The critical ones first. */
export function findingsOf(cluster: Cluster): Finding[] {
  const facts = { ...cluster, ...standingOf(cluster.members) };
  return CHECKS.flatMap((check) => [...check(facts)])
    .map(onOneLine)
    .sort((one, other) => one.level.localeCompare(other.level));
}
