/** The rollout groups, from their keys. etcd_fleet/ has the same rules; both run tests/data/fleet.json. */

import type { Bytes } from "./bytes";
import type { Pair } from "./files";
import {
  type Document,
  documentOf,
  type Host,
  listOf,
  nameOf,
  numberOf,
  objectOf,
  partOf,
  textOf,
} from "./fleet";

/** A slot, a rollback or a halt. */
export interface Incident {
  host: string;
  resource: string;
  revision: number;
  error: string;
  atS: number;
}

export const STATES = ["halted", "blocked", "paused", "in progress", "done"] as const;
export type State = (typeof STATES)[number];

/** One write that a rollout carries. */
export interface Change {
  revision: number;
  keys: string[];
  author: string;
  note: string;
}

/** A subtree that a rollout changes, and the revision at which hosts have read it. */
export interface Target {
  id: string;
  root: string;
  revision: number;
  hasTrigger: boolean;
  hasUrgentKeys: boolean;
}

/** The latest rollout of a resource, as its coordinator has judged it. `part`: the resource in keys. */
export interface Progress {
  resource: string;
  part: string;
  number: number;
  stage: number;
  state: State;
  reason: string;
  next: string;
  isUndone: boolean;
  isCompleted: boolean;
  /** It is blocked only because no agent coordinates the group. */
  lacksCoordinator?: boolean;
  hosts: number;
  done: number;
  keys: string[];
  hasAllKeys: boolean;
  changes: Change[];
  targets: Target[];
  waiting: string[];
  failed: string[];
  templates: string[];
  /** The hosts that have got the change, and those of them that are not alive. */
  exposed: string[];
  dead: string[];
  author: string;
  note: string;
}

/** `top`: the beginning of the group's keys. */
export interface Group {
  name: string;
  top: string;
  hosts: Host[];
  slots: Incident[];
  failures: Incident[];
  rollouts: Progress[];
  /** The records of the ended rollouts, for `earlierRollouts`. */
  history: { part: string; value: Bytes }[];
  /** The long lists of keys that rollouts refer to, by resource and name. */
  keyLists: Map<string, Bytes>;
  hasCoordinator: boolean;
  hasUndoRequest: boolean;
  halt?: Incident;
  policy?: Document;
}

function incidentOf(value: Bytes): Incident {
  const document = documentOf(value);
  return {
    host: textOf(document.host),
    resource: textOf(document.resource),
    revision: numberOf(document.revision),
    error: textOf(document.error),
    atS: numberOf(document.at ?? document.since),
  };
}

function targetOf([id, version]: [string, unknown]): Target {
  const [root = "", trigger, ...urgent] = id.split(",");
  const revision = numberOf(objectOf(version).revision);
  return { id, root: nameOf(root), revision, hasTrigger: !!trigger, hasUrgentKeys: urgent.length > 0 };
}

function progressOf(part: string, value: Bytes, keyLists: Group["keyLists"]): Progress {
  const stored = documentOf(value);
  const keyList = keyLists.get(`${part}/${textOf(stored.key_list)}`);
  const document = keyList ? { ...stored, ...documentOf(keyList) } : stored;
  const names = (list: unknown) => listOf(list).map(textOf);
  return {
    resource: nameOf(part),
    part,
    number: numberOf(document.number),
    stage: numberOf(document.stage),
    state: STATES.find((state) => state === document.state) ?? "blocked",
    reason: textOf(document.reason),
    // Records name the agent's program, which a person's machine does not have.
    next: textOf(document.next).replace(/^etcd-py-agent /, "etcd-pyctl "),
    isCompleted: document.result === "completed",
    isUndone: document.is_undone === true,
    hosts: numberOf(document.hosts),
    done: numberOf(document.done),
    keys: names(document.keys),
    hasAllKeys: document.has_all_keys === true,
    changes: listOf(document.changes)
      .map(objectOf)
      .map(({ revision, keys, author, note }) => ({
        revision: numberOf(revision),
        keys: names(keys),
        author: textOf(author),
        note: textOf(note),
      })),
    targets: Object.entries(objectOf(document.targets)).map(targetOf),
    waiting: names(document.waiting),
    failed: names(document.failed),
    templates: names(document.templates),
    exposed: names(document.exposed),
    dead: names(document.dead),
    author: textOf(document.author),
    note: textOf(document.note),
  };
}

/** The groups that have hosts, or keys that begin with `prefix`, which ends with "/". */
export function groupsOf(prefix: Bytes, pairs: Pair[], hosts: Host[]): Group[] {
  const groups = new Map<string, Group>();
  const group = (part: string) => {
    const found: Group = groups.get(part) ?? {
      name: nameOf(part),
      top: `${prefix}${part}/`,
      hosts: [],
      slots: [],
      failures: [],
      rollouts: [],
      history: [],
      keyLists: new Map(),
      hasCoordinator: false,
      hasUndoRequest: false,
    };
    groups.set(part, found);
    return found;
  };
  for (const host of hosts) if (host.group) group(partOf(host.group)).hosts.push(host);
  for (const { key, value } of pairs) {
    const [part = "", kind, resource, name] = key.slice(prefix.length).split("/");
    if (kind === "keys") group(part).keyLists.set(`${resource}/${name}`, value);
  }
  for (const { key, value } of pairs) {
    const [part = "", kind, resource = ""] = key.slice(prefix.length).split("/");
    if (kind === "halt") group(part).halt = incidentOf(value);
    if (kind === "policy") group(part).policy = documentOf(value);
    if (kind === "slot") group(part).slots.push(incidentOf(value));
    if (kind === "failed") group(part).failures.push(incidentOf(value));
    if (kind === "state") group(part).rollouts.push(progressOf(resource, value, group(part).keyLists));
    if (kind === "history") group(part).history.push({ part: resource, value });
    if (kind === "undo") group(part).hasUndoRequest = true;
    if (kind === "coordinator") group(part).hasCoordinator = true;
  }
  for (const found of groups.values())
    found.rollouts = found.rollouts.map((rollout) => asObserved(rollout, found.hasCoordinator));
  return [...groups.values()].sort((one, other) => (one.name < other.name ? -1 : 1));
}

/** A rollout, corrected by what its record cannot know: without a coordinator it does not go on. */
export function asObserved<T extends { state?: unknown }>(rollout: T, hasCoordinator: boolean): T {
  if (hasCoordinator || rollout.state !== "in progress") return rollout;
  return {
    ...rollout,
    state: "blocked",
    lacksCoordinator: true,
    reason: "no agent coordinates the group",
    next: "etcd-pyctl fleet",
  };
}

/** The completed rollouts of a resource before its latest one, newest first. */
export function earlierRollouts({ history, keyLists }: Group, latest: Progress): Progress[] {
  return history
    .filter(({ part }) => part === latest.part)
    .map(({ part, value }) => progressOf(part, value, keyLists))
    .filter(({ number, isCompleted }) => isCompleted && number < latest.number)
    .sort((one, other) => other.number - one.number);
}

export const isUndoInForce = ({ isUndone, state }: Progress) => isUndone && state !== "done";

/** The undone keys that go out again if these keys are written. */
export function returningKeys(rollouts: Progress[], written: string[]): string[] {
  const isTouched = ({ root }: Target) => written.some((key) => `${key}/`.startsWith(`${root}/`));
  const ended = rollouts.filter((rollout) => isUndoInForce(rollout) && rollout.targets.some(isTouched));
  return [...new Set(ended.flatMap(({ keys }) => keys))].filter((key) => !written.includes(key));
}

/** The state of a whole group: the first of STATES that applies. */
export function stateOf({ halt, rollouts }: Group): State {
  if (halt) return "halted";
  return STATES.find((state) => rollouts.some((rollout) => rollout.state === state)) ?? "done";
}

/** Whether the group does not go on without a person. */
export const needsAttention = (group: Group) => !["done", "in progress"].includes(stateOf(group));

/** An error may have been cut short where it is quoted, so its beginning tells it. */
const ERROR_START = 200;

/** The text without those of the errors that it is, or quotes after a colon. What follows them stays. */
export function withoutErrors(text: string, errors: string[]): string {
  for (const error of errors.filter(Boolean)) {
    const start = `: ${text}`.indexOf(`: ${error.slice(0, ERROR_START)}`);
    if (start < 0) continue;
    let length = 0;
    while (length < error.length && text[start + length] === error[length]) length++;
    text = text.slice(0, Math.max(0, start - 2)) + text.slice(start + length);
  }
  return text;
}
