/** Status and metrics of all members. Sampling begins with the first visit of the view, and goes on afterwards. */

import { call } from "../../api/gateway";
import type { StatusResponse } from "../../api/generated";
import { send } from "../../api/link";
import { type Located, readMembers } from "../../api/members";
import { Cell } from "../../model/cell";
import { parseSample, quantile, rate, type Sample } from "../../model/metrics";

/** `metric` is a counter, or for "p99" a histogram of seconds. */
export const CHARTS = [
  { title: "Puts per second", kind: "rate", metric: "etcd_mvcc_put_total" },
  { title: "Ranges per second", kind: "rate", metric: "etcd_mvcc_range_total" },
  { title: "Request latency, p99 in ms", kind: "p99", metric: "etcd_server_request_duration_seconds" },
  { title: "fsync of the log, p99 in ms", kind: "p99", metric: "etcd_disk_wal_fsync_duration_seconds" },
] as const;

/** Without `status`, the member does not answer. `release`: its version of etcd-py. */
export type Observed = Located & { status?: StatusResponse; sample?: Sample; release?: string };

/** `values`: by the ID of a member, one for each of CHARTS. */
export type Point = { timeS: number; values: Map<bigint, (number | null)[]> };

export const cluster = new Cell<{ members?: Observed[]; points: Point[]; error?: Error }>({ points: [] });

const INTERVAL_MS = 2000;
const LIMIT_MS = 4000;
const KEPT_S = 600;

/** `wanted`: the names of metrics. */
export async function observe(member: Located, wanted: string[]): Promise<Observed> {
  const { origin } = member;
  if (!origin) return member;
  const signal = AbortSignal.timeout(LIMIT_MS);
  const [status, page, version] = await Promise.allSettled([
    call("Status", {}, { member: origin, signal }),
    send(origin, "/metrics", { signal }).then((response) => response.text()),
    send(origin, "/version", { signal }).then((response) => response.json() as Promise<{ etcdpy?: string }>),
  ]);
  // Another member may answer at this URL.
  if (status.status === "rejected" || status.value.header.member_id !== member.ID) return member;
  const sample = page.status === "fulfilled" ? parseSample(page.value, wanted, Date.now() / 1000) : undefined;
  const release = version.status === "fulfilled" ? version.value.etcdpy : undefined;
  return { ...member, status: status.value, sample, release };
}

function valuesOf(before?: Sample, now?: Sample): (number | null)[] {
  return CHARTS.map(({ kind, metric }) => {
    if (!before || !now) return null;
    if (kind === "rate") return rate(before, now, metric);
    const seconds = quantile(before, now, metric, 0.99);
    return seconds && seconds * 1000;
  });
}

async function sample(): Promise<void> {
  const { members: former, points } = cluster.value;
  try {
    const wanted = CHARTS.map(({ metric }) => metric);
    const members = await Promise.all((await readMembers()).map((member) => observe(member, wanted)));
    const before = (id: bigint) => former?.find(({ ID }) => ID === id)?.sample;
    const values = new Map(members.map(({ ID, sample }) => [ID, valuesOf(before(ID), sample)]));
    const timeS = Date.now() / 1000;
    cluster.value = {
      members,
      points: [...points.filter((point) => point.timeS > timeS - KEPT_S), { timeS, values }],
    };
  } catch (error) {
    cluster.value = { members: former, points, error: error as Error };
  }
}

let isSampling = false;

export async function keepSampling(): Promise<void> {
  if (isSampling) return;
  for (isSampling = true; ; await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS))) {
    if (!document.hidden) await sample();
  }
}
