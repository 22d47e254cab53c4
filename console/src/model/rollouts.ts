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
import { partNameOf } from "./parts";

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

/** A part of a resource that keeps its last good keys. `rollout`: the number of the one that was stopped. */
export interface HeldPart {
  resource: string;
  name: string;
  cause: string;
  changes: Change[];
  rollout: number;
  host: string;
  oldValueFails: boolean;
  suspects: number[];
  /** The next write to the part takes these keys along. */
  mayGoAlong: boolean;
}

/** A subtree that a rollout changes, and the revision at which hosts have read it. */
export interface Target {
  id: string;
  root: string;
  revision: number;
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
  /** How it has ended; "" while it is open. */
  result: string;
  endedS: number;
  waitsForProbe: boolean;
  /** It stands still only because the group is halted. */
  waitsForGroup: boolean;
  /** The first error that has stopped it. */
  cause: string;
  blamed: HeldPart[];
  /** The revisions at fault, if it has the changes of several people. */
  suspects: number[];
  oldValueFails: boolean;
  /** Who has sent it to all hosts at once. */
  rushedBy: string;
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
  /** With those that are not alive, and have been its members. */
  hosts: Host[];
  slots: Incident[];
  failures: Incident[];
  rollouts: Progress[];
  /** The parts that other changes have overtaken. */
  held: HeldPart[];
  /** All its keys, without `top`. `recordOf` and `recordsOf` parse them. */
  records: Map<string, Pair>;
  hasCoordinator: boolean;
  halt?: Incident & { isByPerson: boolean };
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

const rootOf = (id: string) => nameOf(id.split(",")[0] ?? "");

function targetOf([id, version]: [string, unknown]): Target {
  return { id, root: rootOf(id), revision: numberOf(objectOf(version).revision) };
}

const names = (list: unknown) => listOf(list).map(textOf);

const changesOf = (list: unknown): Change[] =>
  listOf(list)
    .map(objectOf)
    .map(({ revision, keys, author, note }) => ({
      revision: numberOf(revision),
      keys: names(keys),
      author: textOf(author),
      note: textOf(note),
    }));

const heldPartsOf = (part: string, list: unknown): HeldPart[] =>
  listOf(list)
    .map(objectOf)
    .map((document) => ({
      resource: nameOf(part),
      name: textOf(document.name),
      cause: textOf(document.cause),
      changes: changesOf(document.changes),
      rollout: numberOf(document.rollout),
      host: textOf(document.host),
      oldValueFails: document.old_value_fails === true || document.is_old_target_dead === true,
      suspects: listOf(document.suspects).map(numberOf).filter(Number.isInteger),
      mayGoAlong:
        (document.state ?? "ROLLED_BACK") !== "ROLLED_BACK" || document.along === "with the next write",
    }));

export const keysOf = ({ changes }: HeldPart) => changes.flatMap(({ keys }) => keys);

export function progressOf(part: string, document: Document): Progress {
  return {
    resource: nameOf(part),
    part,
    number: numberOf(document.number),
    stage: numberOf(document.stage),
    state: STATES.find((state) => state === document.state) ?? "blocked",
    reason: textOf(document.reason),
    // Records name the agent's program, which a person's machine does not have.
    next: textOf(document.next).replace(/(^|&& )etcd-py-agent /g, "$1etcd-pyctl "),
    result: textOf(document.result),
    endedS: numberOf(document.ended),
    waitsForProbe: document.reason_code === "probe fails",
    waitsForGroup: document.reason_code === "group halted",
    cause: textOf(document.cause),
    blamed: heldPartsOf(part, document.blamed),
    suspects: listOf(document.suspects).map(numberOf).filter(Number.isInteger),
    oldValueFails:
      document.old_value_fails === true ||
      listOf(document.blamed).some((each) => objectOf(each).is_old_target_dead === true),
    rushedBy: textOf(document.rushed_by),
    isUndone: document.is_undone === true,
    hosts: numberOf(document.hosts),
    done: numberOf(document.done),
    keys: names(document.keys),
    hasAllKeys: document.has_all_keys === true,
    changes: changesOf(document.changes),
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

/** The host in the key of its last good templates, which is @HOST~HASH escaped twice; "" for other keys. */
const ownerOf = (part: string) => nameOf(/^%40([^~]*)/.exec(part.replaceAll("%25", "%"))?.[1] ?? "");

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
      held: [],
      records: new Map(),
      hasCoordinator: false,
    };
    groups.set(part, found);
    return found;
  };
  for (const host of hosts) if (host.group) group(partOf(host.group)).hosts.push(host);
  const stopped = new Map(hosts.filter(({ isAlive }) => !isAlive).map((host) => [host.name, host]));
  for (const pair of pairs) {
    const { key, value } = pair;
    const [part = "", kind, , root = ""] = key.slice(prefix.length).split("/");
    group(part).records.set(key.slice(group(part).top.length), pair);
    if (kind === "halt")
      group(part).halt = { ...incidentOf(value), isByPerson: documentOf(value).by !== "agent" };
    // Only a coordinator keeps the copy up to date, but some roles may read nothing else.
    if (kind === undefined) group(part).policy = documentOf(value);
    if (kind === "policy") group(part).policy ??= documentOf(value);
    // A host names its group only while it is alive.
    const former = kind === "good" && stopped.get(ownerOf(root));
    if (former && !group(part).hosts.includes(former)) group(part).hosts.push(former);
    if (kind === "slot") group(part).slots.push(incidentOf(value));
    if (kind === "failed") group(part).failures.push(incidentOf(value));
    if (kind === "coordinator") group(part).hasCoordinator = true;
  }
  for (const found of groups.values()) {
    // The record outlasts a resource that all members have dropped.
    const isInUse = (part: string) => found.records.has(`settings/${part}`) || !found.hasCoordinator;
    found.held = recordsOf(found, "held/")
      .filter(([part]) => isInUse(part))
      .flatMap(([part, { parts }]) => heldPartsOf(part, parts));
    found.rollouts = recordsOf(found, "state/").map(([part, record]) =>
      asObserved(rolloutOf(found, part, record), found.hasCoordinator),
    );
  }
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

/** A group has several records for each host, and each change leaves all but a few as they were. */
const documents = new WeakMap<Pair, Document>();

/** The record at a path such as "state/nginx"; empty if there is none. */
export function recordOf({ records }: Group, path: string): Document {
  const pair = records.get(path);
  if (pair && !documents.has(pair)) documents.set(pair, documentOf(pair.value));
  return (pair && documents.get(pair)) ?? {};
}

/** The records in a folder such as "member/", each with the rest of its path. */
export const recordsOf = (group: Group, folder: string): [string, Document][] =>
  [...group.records.keys()]
    .filter((path) => path.startsWith(folder))
    .map((path) => [path.slice(folder.length), recordOf(group, path)]);

/** A rollout with all its keys. If they are many, its record only names their list. */
const rolloutOf = (group: Group, part: string, record: Document) =>
  progressOf(part, { ...record, ...recordOf(group, `keys/${part}/${textOf(record.key_list)}`) });

/** The rollouts of a resource before its latest one, newest first. */
export function earlierRollouts(group: Group, { part, number }: Progress): Progress[] {
  return recordsOf(group, `history/${part}/`)
    .map(([, record]) => rolloutOf(group, part, record))
    .filter((rollout) => rollout.number < number)
    .sort((one, other) => other.number - one.number);
}

/** The hosts whose templates the coordinator has found to differ from those of most. A rollout may end that. */
export function otherTemplates(group: Group): { resource: string; hosts: string[] }[] {
  return recordsOf(group, "settings/").flatMap(([part, { other_templates }]) => {
    const hosts = listOf(other_templates).map(textOf);
    const isOpen = group.rollouts.some((each) => each.part === part && each.state !== "done");
    return hosts.length && !isOpen ? [{ resource: nameOf(part), hosts }] : [];
  });
}

/** Whether two agents have one id, so that one hides the other's reports. */
export function hasSharedName(group: Group): boolean {
  const names = recordsOf(group, "member/").map(([, { host }]) => textOf(host));
  const reporting = new Set(group.hosts.map(({ name }) => name));
  return names.sort().some((name, at) => name === names[at + 1] && reporting.has(name));
}

export const isUndoInForce = ({ isUndone, state }: Progress) => isUndone && state !== "done";

/** The held keys that go along if these keys are written. `protocol/holds.py` has the rule. */
export function returningKeys(group: Group, written: string[]): string[] {
  const returning = group.rollouts.flatMap((rollout) => {
    const { part, resource, targets, blamed } = rollout;
    const within = (roots: string[]) =>
      written.filter((key) => roots.some((root) => `${key}/`.startsWith(`${root}/`)));
    const changedRoots = targets.map(({ root }) => root);
    const goodRoots = recordsOf(group, `good/${part}/`).map(([id]) => rootOf(nameOf(id)));
    const ofSamePart = (parts: HeldPart[], { patterns }: Document) => {
      const touched = new Set(
        within([...changedRoots, ...goodRoots]).map((key) => partNameOf(key, patterns)),
      );
      return parts.filter(({ name, mayGoAlong }) => mayGoAlong && touched.has(name)).flatMap(keysOf);
    };
    const isWhole = isUndoInForce(rollout) && !blamed.length && within(changedRoots).length > 0;
    return [
      ...(isWhole ? rollout.keys : []),
      ...ofSamePart(rollout.state === "done" ? [] : blamed, recordOf(group, `state/${part}`)),
      ...ofSamePart(
        group.held.filter((each) => each.resource === resource),
        recordOf(group, `held/${part}`),
      ),
    ];
  });
  return [...new Set(returning)].filter((key) => !written.includes(key));
}

/** The state of a whole group: the first of STATES that applies. */
export function stateOf({ halt, rollouts }: Group): State {
  if (halt) return "halted";
  return STATES.find((state) => rollouts.some((rollout) => rollout.state === state)) ?? "done";
}

/** Whether a rollout does not go on without a person. */
export const isStopped = ({ state }: Progress) => state !== "done" && state !== "in progress";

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
