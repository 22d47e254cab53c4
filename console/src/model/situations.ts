/** What needs a person. It arranges the verdicts and the advice of coordinators and hosts, and judges nothing. */

import { quoted } from "./findings";
import { type Host, type Resource } from "./fleet";
import {
  type Change,
  type Group,
  type HeldPart,
  isStopped,
  keysOf,
  type Progress,
  withoutErrors,
} from "./rollouts";

/** What ends a situation. "restore" puts the keys of a rollout back, or `only` some of them. */
export type Remedy =
  | { kind: "edit"; key: string }
  | { kind: "revert"; revisions: number[] }
  | { kind: "restore"; group: Group; resource: string; number: number; only?: string[] }
  | { kind: "promote" | "undo"; group: Group; latest: Progress }
  | { kind: "resume"; group: Group };

export interface Situation {
  kind: "halt" | "rollout" | "held" | "hosts";
  group?: Group;
  rollout?: Progress;
  resource: string;
  /** The names of the parts at fault. */
  parts: string[];
  hosts: string[];
  cause: string;
  /** The writes at fault. */
  changes: Change[];
  /** The writes that wait behind those. */
  behind: Change[];
  oldValueFails: boolean;
  remedy?: Remedy;
  /** The command that does the same, or advice that no button can follow. */
  next: string;
}

const EMPTY = { resource: "", parts: [], hosts: [], changes: [], behind: [], oldValueFails: false, next: "" };

/** As Map.groupBy, which Node.js 20 lacks. */
function grouped<T>(items: T[], keyOf: (item: T) => string): T[][] {
  const groups = new Map<string, T[]>();
  for (const item of items) if (!groups.get(keyOf(item))?.push(item)) groups.set(keyOf(item), [item]);
  return [...groups.values()];
}

export const restoreCommand = ({ name }: Group, resource: string, number: number) =>
  `etcd-pyctl rollout undo ${quoted(name)} --resource ${quoted(resource)} --rollout ${number} --keys`;

/** A rollout's writes. Records of earlier releases list none. */
function writesOf({ changes, keys, author, note }: Progress): Change[] {
  return changes.length || !keys.length ? changes : [{ revision: 0, keys, author, note }];
}

function editing(changes: Change[]): Remedy | undefined {
  const key = changes.at(-1)?.keys[0];
  return key ? { kind: "edit", key } : undefined;
}

/** The button that does what the coordinator advises. */
function remedyOf(group: Group, latest: Progress, atFault: Change[]): Remedy | undefined {
  const { oldValueFails, suspects, next, resource, number } = latest;
  if (oldValueFails) return editing(atFault);
  if (suspects.length) return { kind: "revert", revisions: suspects };
  const verb = /^etcd-pyctl rollout (\w+)/.exec(next)?.[1];
  if (latest.waitsForGroup && verb !== "resume") return undefined; // The failed rollout has the button.
  if (verb === "undo" && next.includes(" --keys")) return { kind: "restore", group, resource, number };
  if (verb === "undo" || verb === "promote") return { kind: verb, group, latest };
  return verb === "resume" ? { kind: verb, group } : undefined;
}

function ofRollout(group: Group, rollout: Progress): Situation {
  const { resource, suspects, blamed, cause, reason, oldValueFails, next, failed } = rollout;
  const revisions = suspects.length
    ? suspects
    : blamed.flatMap(({ changes }) => changes.map((each) => each.revision));
  const isAtFault = ({ revision }: Change) => !revisions.length || revisions.includes(revision);
  const changes = writesOf(rollout).filter(isAtFault);
  return {
    ...{ kind: "rollout", group, rollout, resource, changes, oldValueFails, next },
    parts: blamed.map(({ name }) => name),
    hosts: [...new Set([...failed, ...blamed.map(({ host }) => host)])].filter(Boolean),
    // The reason also names the hosts that an undo cannot take back.
    cause:
      rollout.state === "paused" || (rollout.isUndone && rollout.waiting.length) ? reason : cause || reason,
    behind: writesOf(rollout).filter((change) => !isAtFault(change)),
    remedy: remedyOf(group, rollout, changes),
  };
}

/** `parts`: those that the same writes have changed. Their keys go back together. */
function ofHeldParts(group: Group, parts: HeldPart[]): Situation {
  const { resource, rollout: number, cause, host, changes, suspects } = parts[0] as HeldPart;
  const oldValueFails = parts.some((each) => each.oldValueFails);
  const ofRollout = group.held.filter((each) => each.resource === resource && each.rollout === number);
  // The command would take back the rollout's other held parts too.
  const only = ofRollout.length > parts.length ? parts.flatMap(keysOf) : undefined;
  return {
    ...{ ...EMPTY, kind: "held", group, resource, cause, changes },
    parts: parts.map(({ name }) => name),
    hosts: host ? [host] : [],
    oldValueFails,
    remedy: oldValueFails ? editing(changes) : { kind: "restore", group, resource, number, only },
    next: oldValueFails || only ? "" : restoreCommand(group, resource, number),
    ...(suspects.length > 0 &&
      suspects.length < changes.length && { remedy: { kind: "revert", revisions: suspects }, next: "" }),
  };
}

function ofGroup(group: Group): Situation[] {
  const { halt, rollouts, held } = group;
  const isBehind = ({ waitsForGroup }: Progress) => !!halt && waitsForGroup;
  const found = rollouts
    .filter((each) => isStopped(each) && !isBehind(each))
    .map((each) => ofRollout(group, each));
  if (halt) {
    const behind = rollouts.filter(isBehind).flatMap(writesOf);
    const origin = found.find(({ resource }) => resource === halt.resource);
    if (origin) origin.behind.push(...behind);
    else
      found.unshift({
        ...EMPTY,
        kind: "halt",
        group,
        cause: halt.error,
        behind,
        remedy: { kind: "resume", group },
      });
  }
  const byWrites = grouped(held, ({ resource, rollout, changes }) =>
    JSON.stringify([resource, rollout, changes]),
  );
  return [...found, ...byWrites.map((parts) => ofHeldParts(group, parts))];
}

const isFailing = ({ state, error }: Resource) =>
  ["FAILED", "ROLLED_BACK", "WAITING_PROBE", "NOT_RUNNING"].includes(state) ||
  (state === "APPLYING" && !!error);

/** What a host reports about a resource, unless the situations of its group tell it. */
function ofReport(host: Host, report: Resource, ofGroups: Situation[]): Situation[] {
  const common = { ...EMPTY, resource: report.name, hosts: [host.name] };
  const known = ofGroups.filter(
    ({ group, resource }) => group?.name === host.group && resource === report.name,
  );
  const held = report.held
    .filter(({ name }) => !known.some(({ parts }) => parts.includes(name)))
    .map(({ name, keys, authors, cause }): Situation => {
      const changes = [{ revision: 0, keys, author: authors.join(", "), note: "" }];
      return { ...common, kind: "held", parts: [name], cause, changes, remedy: editing(changes) };
    });
  const isTold = ({ rollout, hosts, cause }: Situation) =>
    (rollout && (hosts.includes(host.name) || (rollout.isUndone && report.state === "ROLLED_BACK"))) ||
    withoutErrors(cause, [report.error]) !== cause ||
    withoutErrors(report.error, [cause]) !== report.error;
  if (!isFailing(report) || report.isOnlyHeld || known.some(isTold)) return held;
  return [{ ...common, kind: "hosts", cause: report.error || report.state }, ...held];
}

/** The hosts that may still run a held write, as in etcd_fleet/operator/problems.py. Undefined if none is held. */
export function stillRunning({ kind, rollout }: Situation): string[] | undefined {
  if (!rollout?.blamed.length) return kind === "held" ? [] : undefined;
  if (rollout.isUndone) return rollout.done ? undefined : []; // The reason says where the hosts are.
  return rollout.exposed.filter((host) => rollout.state !== "halted" || !rollout.failed.includes(host));
}

/** A service that may be down comes first, and a planned pause last. */
function rankOf({ kind, oldValueFails, rollout }: Situation): number {
  if (oldValueFails || kind === "hosts") return 0;
  return rollout?.state === "paused" ? 3 : kind === "held" ? 2 : 1;
}

/** Hosts that report the same share a situation. */
export function situationsOf(groups: Group[], hosts: Host[]): Situation[] {
  const ofGroups = groups.flatMap(ofGroup);
  const reported = hosts.flatMap((host) =>
    host.isAlive ? host.resources.flatMap((each) => ofReport(host, each, ofGroups)) : [],
  );
  const alike = grouped(reported, ({ resource, parts, cause }) => JSON.stringify([resource, parts, cause]));
  const ofHosts = alike.map((same) => ({
    ...(same[0] as Situation),
    hosts: same.flatMap(({ hosts }) => hosts),
  }));
  return [...ofGroups, ...ofHosts].sort((one, other) => rankOf(one) - rankOf(other));
}
