/** The member's answers about hosts and rollouts (etcd_ctl/console/). Times are Unix times in seconds. */

import type { Phrase } from "./phrases";

/** `fix`: a command line; its comment says where to run it, and the risk. */
export type Finding = { level: "warning" | "critical"; check: string; text: Phrase; fix: string };

export interface Resource {
  name: string;
  state: string;
  /** An undo keeps it at the last good keys, which `revision` is then of. */
  isReturned: boolean;
  revision: number;
  hash: string;
  sinceS: number;
  error: string;
  reloadPending: boolean;
  drift: string[];
  warnings: string[];
  /** The parts that keep their last good keys; empty if that is its only part. */
  held: Phrase[] | null;
}

/** `passing`: the last check; null before the first. */
export type Offer = { key: string; address: string; checks: string[]; passing: boolean | null };

export interface Host {
  name: string;
  group: string;
  isAlive: boolean;
  isCanary: boolean;
  hasRefusedReload: boolean;
  isBehind: boolean;
  offers: Offer[];
  resources: Resource[];
}

export type Phase = "halted" | "blocked" | "paused" | "in progress" | "done";

/** One write that a rollout carries. */
export type Change = { revision: number; keys: string[]; author: string; note: string };

/** A slot or a rollback. */
export type Incident = { host: string; resource: string; revision: number; atS: number; error?: string };

export interface Rollout {
  resource: string;
  number: number;
  state: Phase;
  /** How it has ended; "" while it is open. */
  result: string;
  /** The first error that has stopped it. */
  cause: string;
  isUndone: boolean;
  canUndo?: boolean;
  endedS: number;
  changes: Change[];
  keys: string[];
  templates: string[];
  author: string;
  note: string;
  /** Who has sent it to all hosts at once. */
  rushedBy: string;
}

/** `size`: a number of hosts, a share of them, or their names. `reloadBakeS` holds if no service is restarted. */
export type Stage = {
  kind: "canaries" | "wave" | "all";
  size: string;
  bakeS: number;
  reloadBakeS: number;
  pauses: boolean;
};

/** The latest rollout of a resource. `force`: the command that sends it past its probe. */
export type Course = Rollout &
  Record<"reached" | "dead" | "waiting" | "failed", string[]> & {
    reason: string;
    canPromote: boolean;
    force: string;
    stage: number;
    stages: Stage[];
    baking: Incident[];
  };

export interface Group {
  name: string;
  /** The beginning of its keys. */
  top: string;
  state: Phase | "held" | "unreported" | "behind" | "well";
  /** The hosts that have finished, and all. */
  progress: [number, number] | null;
  policy: string | null;
  policyBy: string | null;
  stopped: string[];
  remarks: Phrase[];
  halt: { host: string; atS: number } | null;
  canResume: boolean;
  slots: Incident[];
  failures: Incident[];
  rollouts: Course[];
}

/** What ends a situation. "restore" puts the keys of a rollout back, or `only` some of them. */
export type Remedy =
  | { kind: "edit"; key: string }
  | { kind: "revert"; revisions: number[] }
  | { kind: "restore" | "promote" | "undo"; number: number; only?: string[] }
  | { kind: "resume" };

/** What needs a person; `Situation` in etcd_ctl/console/situations.py describes the fields. */
export interface Situation {
  kind: "halt" | "rollout" | "held" | "hosts";
  group: string;
  resource: string;
  rollout: Rollout | null;
  parts: Phrase[];
  hosts: string[];
  cause: string;
  changes: Change[];
  behind: Change[];
  oldValueFails: boolean;
  remedy: Remedy | null;
  next: string;
  running: string[] | null;
}

export type FleetStatus = { situations: Situation[]; findings: Finding[]; groups: Group[]; hosts: Host[] };
