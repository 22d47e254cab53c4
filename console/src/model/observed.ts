/** What has been seen of a cluster, and which members count as serving, as in etcd_ctl/cluster/observed.py. */

import type { Document } from "./fleet";
import { quorumOf } from "./quorum";

export const RETENTIONS_H = [720, 168, 24, 1] as const;
// Part of the protocol: see etcd_common/member_errors.py.
const DISK_FULL = "no space left on device";
const LOST_WRITES = "lost committed writes";
const RUNS_ALONE = "runs as a cluster of its own";

/** Why a member has not answered, as in etcd_ctl/faults.py. */
export type Fault = "other" | "certificate" | "expired" | "dropped" | "no_leader" | "lost_writes";

export interface Status {
  header: { revision: number };
  leader: number;
  raftIndex: number;
  raftAppliedIndex: number;
  version: string;
  dbSize: number;
  dbSizeInUse: number;
  dbSizeQuota: number;
  errors: string[];
}

/**
 * `id` is hexadecimal. `error`: why there is no `status`. `isStuck`: it has accepted that request. `metrics`: by
 * name with labels. `hash`: the compacted revision, and the hash of the keys. `readError`: why it does not serve.
 */
export interface Seen {
  name: string;
  id: string;
  url: string;
  isVoter: boolean;
  status?: Status;
  error: string;
  fault: Fault;
  isStuck: boolean;
  metrics: Record<string, number>;
  release: string;
  hash?: [number, number];
  readError: string;
  clockOffsetS?: number;
}

export type Running = Seen & { status: Status };

/**
 * `rollouts`: the groups' records, by their keys without the prefix. `past`: the revision of some time ago, such
 * as {"24h": 7}.
 */
export interface Cluster {
  members: Seen[];
  nowS: number;
  alarms: { alarm: string }[];
  isOpen: boolean;
  agents: Record<
    string,
    {
      running: boolean;
      failed?: string[];
      waiting?: [string, string][];
      certificate_expires?: number;
      reload_refused?: boolean;
      failing?: string[];
      crashing?: string[];
      served?: [string, number, number][];
    }
  >;
  rollouts: Record<string, Document>;
  past: Record<string, number>;
}

export const isDiskFull = ({ errors }: Status) => errors.some((each) => each.includes(DISK_FULL));

/** Whether its flags name a cluster, but it was first started alone. */
export const runsAlone = ({ errors }: Status) => errors.some((error) => error.includes(RUNS_ALONE));

/** Whether this member holds committed writes that the cluster has lost. */
export const hasLostWrites = ({ errors }: Status) => errors.some((error) => error.includes(LOST_WRITES));

/** What a member says about itself, apart from what has a finding of its own. */
export const errorsOf = ({ errors }: Status) =>
  errors.filter(
    (each) => ![DISK_FULL, "etcdserver: no leader", "alarm:"].some((part) => each.includes(part)),
  );

export const votersAmong = (members: Seen[]) => members.filter(({ isVoter }) => isVoter).length;

/** `unasked`: without an answer, but the cause may lie with this browser. `survives`: negative without a quorum. */
export function standingOf(members: Seen[]) {
  const running = members.filter((each): each is Running => !!each.status);
  const reading = running.filter(({ isVoter, status, readError }) => isVoter && status.leader && !readError);
  const serving = reading.filter(({ status }) => !isDiskFull(status) && !errorsOf(status).length);
  const witnesses = members.map(({ metrics }) => Object.entries(metrics)).filter((each) => each.length);
  const mayRun = ({ id }: Seen) =>
    !witnesses.length ||
    witnesses
      .flat()
      .some(
        ([name, value]) =>
          value && name.startsWith("etcd_network_active_peers{") && name.includes(`Remote="${id}"`),
      );
  const unasked = members.filter((each) => !each.status && !each.isStuck && mayRun(each));
  const quorum = quorumOf(votersAmong(members));
  return {
    running,
    reading,
    serving,
    unasked,
    quorum,
    survives: serving.length - quorum,
    hasLostQuorum: !reading.length && votersAmong(unasked) < quorum,
    revision: Math.max(0, ...running.map(({ status }) => status.header.revision)),
  };
}
