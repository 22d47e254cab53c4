/** What the browser sees of each member, as its user. The member judges that with the rules of `doctor`. */

import { RETENTIONS_H } from "../model/constants";
import { seriesOf } from "../model/metrics";
import { hexId } from "../model/units";
import { t } from "../strings";
import { call, Code, hasCode } from "./gateway";
import { user } from "./identity";
import { revisionAt } from "./keys";
import { send, session } from "./link";
import { type Located, readMembers } from "./members";

const LIMIT_MS = 5000;
const POLL_MS = 500;
const SYNCS = "etcd_disk_wal_fsync_duration_seconds_count";

const limited = (member: string) => ({ member, signal: AbortSignal.timeout(LIMIT_MS) });
const pageOf = (origin: string, path: string) =>
  send(origin, path, { signal: AbortSignal.timeout(LIMIT_MS) });
const pause = () => new Promise((resolve) => setTimeout(resolve, POLL_MS));

/** Empty if the page cannot be read. */
const metricsOf = (origin: string): Promise<Record<string, number>> =>
  pageOf(origin, "/metrics")
    .then(async (page) => seriesOf(await page.text()))
    .catch(() => ({}));

/** Why a voter does not apply and sync a new entry and serve a linearizable read; empty if it does. */
async function probe(url: string, syncs?: number): Promise<string> {
  // A refusal comes from a member that works.
  const isServed = (error: Error) => (hasCode(error, Code.UNAVAILABLE) ? Promise.reject(error) : false);
  const key = user().readable[0]?.key;
  try {
    const hasEntry = await call("Alarm", {}, limited(url)).catch(isServed);
    if (key) await call("Range", { key, count_only: true }, limited(url)).catch(isServed);
    // A leader applies what its followers have synced, even if its own disk hangs.
    const endMs = Date.now() + LIMIT_MS;
    while (hasEntry && syncs && (await metricsOf(url))[SYNCS] === syncs) {
      if (Date.now() > endMs)
        return t("its disk has not synced a new entry for {n} s", { n: LIMIT_MS / 1000 });
      await pause();
    }
    return "";
  } catch (error) {
    return (error as Error).message;
  }
}

async function see({ name, ID, isLearner, origin = "" }: Located) {
  // A browser hides why a connection has failed.
  const error = origin || t("This page cannot reach it.");
  const seen = {
    name,
    id: hexId(ID),
    url: origin,
    isLearner,
    metrics: {},
    release: "",
    readError: "",
    error,
  };
  const ask = () => call("Status", {}, limited(origin)).catch(() => undefined);
  let answer = origin ? await ask() : undefined;
  // A change of the leader is no fault.
  for (let left = 6; answer && !answer.leader && left; left--) answer = await pause().then(ask);
  if (answer?.header.member_id !== ID) return seen;
  const status = JSON.parse(
    JSON.stringify(answer, (_, each) => (typeof each === "bigint" ? Number(each) : each)),
  );
  const beganMs = Date.now();
  const metrics = await metricsOf(origin);
  const timeS = metrics.etcdpy_time_seconds;
  const clockOffsetS = timeS && timeS - (beganMs + Date.now()) / 2000;
  const version = await pageOf(origin, "/version")
    .then((page) => page.json())
    .catch(() => ({}));
  const readError = !isLearner && answer.leader ? await probe(origin, metrics[SYNCS]) : "";
  return { ...seen, status, metrics, clockOffsetS, release: version.etcdpy ?? "", readError };
}

/** The revisions of some hours ago, for the advice to compact. A time before the first record is left out. */
async function pastRevisions(): Promise<Record<string, number>> {
  const past: Record<string, number> = {};
  for (const hours of RETENTIONS_H.toReversed()) {
    const revision = await revisionAt(Date.now() - hours * 3_600_000).catch(() => undefined);
    if (revision === undefined) break;
    past[`${hours}h`] = Number(revision);
  }
  return past;
}

/** By a member's URL: the compacted revision, and the hash of its keys. */
export type Hashes = Map<string, [number, number]>;

/** The fields of the question "health". */
export async function examine(hashes?: Hashes | null) {
  const seen = await Promise.all((await readMembers()).map(see));
  const members = seen.map((each) => ({ ...each, hash: hashes?.get(each.url) }));
  return {
    members,
    past: await pastRevisions(),
    nowS: Date.now() / 1000,
    hasCertificate: session.certificate,
  };
}

/** Each member reads all its keys for this, so it is done only on request. */
export async function hashesOf(urls: string[]): Promise<Hashes> {
  const statuses = await Promise.all(urls.map((url) => call("Status", {}, limited(url))));
  const read = async (member: string) => {
    const revision = BigInt(Math.min(...statuses.map(({ header }) => Number(header.revision))));
    const { compact_revision, hash } = await call("HashKV", { revision }, { member });
    return [member, [Number(compact_revision), hash]] as [string, [number, number]];
  };
  return new Map(await Promise.all(urls.map(read)));
}
