/** Collects what `findingsOf` judges, as etcd_ctl/cluster/examination.py does. What is not seen is no fault. */

import { SYNCS } from "../model/findings";
import { seriesOf } from "../model/metrics";
import { type Cluster, RETENTIONS_H, type Seen, standingOf } from "../model/observed";
import { hexId } from "../model/units";
import { t } from "../strings";
import { call, Code, hasCode } from "./gateway";
import { user } from "./identity";
import { revisionAt } from "./keys";
import { send, session } from "./link";
import { type Located, readMembers } from "./members";

const LIMIT_MS = 5000;
const POLL_MS = 500;

const limited = (member: string) => ({ member, signal: AbortSignal.timeout(LIMIT_MS) });
const pageOf = (origin: string, path: string) =>
  send(origin, path, { signal: AbortSignal.timeout(LIMIT_MS) });
const pause = () => new Promise((resolve) => setTimeout(resolve, POLL_MS));

/** Empty if the page cannot be read. */
async function metricsOf(origin: string): Promise<Seen["metrics"]> {
  return pageOf(origin, "/metrics")
    .then(async (page) => seriesOf(await page.text()))
    .catch(() => ({}));
}

/** Why a voter does not apply and sync a new entry and serve a linearizable read; empty if it does. */
async function probe({ url, metrics }: Seen): Promise<string> {
  // A refusal comes from a member that works.
  const isServed = (error: Error) => (hasCode(error, Code.UNAVAILABLE) ? Promise.reject(error) : false);
  const key = user().readable[0]?.key;
  try {
    const hasEntry = await call("Alarm", {}, limited(url)).catch(isServed);
    if (key) await call("Range", { key, count_only: true }, limited(url)).catch(isServed);
    // A leader applies what its followers have synced, even if its own disk hangs.
    const [syncs, endMs] = [metrics[`${SYNCS}_count`], Date.now() + LIMIT_MS];
    while (hasEntry && syncs && (await metricsOf(url))[`${SYNCS}_count`] === syncs) {
      if (Date.now() > endMs)
        return t("its disk has not synced a new entry for {n} s", { n: LIMIT_MS / 1000 });
      await pause();
    }
    return "";
  } catch (error) {
    return (error as Error).message;
  }
}

async function see({ name, ID, isLearner, origin = "" }: Located): Promise<Seen> {
  const seen: Seen = {
    ...{ name, id: hexId(ID), url: origin, isVoter: !isLearner, metrics: {}, release: "", readError: "" },
    error: origin || t("This page cannot reach it."),
    fault: "other", // A browser hides why a connection has failed.
    isStuck: false, // A browser cannot tell that from a firewall.
  };
  const ask = () => call("Status", {}, limited(origin)).catch(() => undefined);
  let answer = origin ? await ask() : undefined;
  // A change of the leader is no fault.
  for (let left = 6; answer && !answer.leader && left; left--) answer = await pause().then(ask);
  if (answer?.header.member_id !== ID) return seen;
  const { header, version, errors } = answer;
  seen.status = {
    ...{ header: { revision: Number(header.revision) }, version, errors, leader: Number(answer.leader) },
    ...{ raftIndex: Number(answer.raftIndex), raftAppliedIndex: Number(answer.raftAppliedIndex) },
    ...{
      dbSize: Number(answer.dbSize),
      dbSizeInUse: Number(answer.dbSizeInUse),
      dbSizeQuota: Number(answer.dbSizeQuota),
    },
  };
  const beganMs = Date.now();
  seen.metrics = await metricsOf(origin);
  const timeS = seen.metrics.etcdpy_time_seconds;
  if (timeS) seen.clockOffsetS = timeS - (beganMs + Date.now()) / 2000;
  seen.release =
    (
      await pageOf(origin, "/version")
        .then((page) => page.json())
        .catch(() => ({}))
    ).etcdpy ?? "";
  if (seen.isVoter && answer.leader) seen.readError = await probe(seen);
  return seen;
}

/** A time before the member's first record is left out. */
async function pastRevisions(): Promise<Cluster["past"]> {
  const past: Cluster["past"] = {};
  for (const hours of RETENTIONS_H.toReversed()) {
    const revision = await revisionAt(Date.now() - hours * 3_600_000).catch(() => undefined);
    if (revision === undefined) break;
    past[`${hours}h`] = Number(revision);
  }
  return past;
}

/** All but the agents and the rollouts, which the page follows. */
export async function examine(): Promise<Omit<Cluster, "agents" | "rollouts">> {
  const members = await Promise.all((await readMembers()).map(see));
  const [serving] = standingOf(members).reading;
  const alarms = serving ? (await call("Alarm", {}, limited(serving.url))).alarms : [];
  // A member that has asked this browser for a certificate admits no stranger.
  const isOpen = !!serving && !user().name && !session.certificate;
  return { members, alarms, isOpen, past: serving ? await pastRevisions() : {}, nowS: Date.now() / 1000 };
}

/** By the members' IDs. Each member reads all its keys for this, so it is done only on request. */
export async function hashesOf(members: Seen[]): Promise<Map<string, Seen["hash"]>> {
  const { reading } = standingOf(members);
  const read = async ({ id, url }: Seen) => {
    const revision = BigInt(Math.min(...reading.map(({ status }) => status.header.revision)));
    const { compact_revision, hash } = await call("HashKV", { revision }, { member: url });
    return [id, [Number(compact_revision), hash]] as [string, Seen["hash"]];
  };
  return new Map(await Promise.all(reading.map(read)));
}
