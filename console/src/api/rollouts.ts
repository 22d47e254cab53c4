/** What the store knows about rollouts besides their records: values, authors, and which are undone. */

import { type Bytes, fromText, join, toText } from "../model/bytes";
import { changeOf, type KeyChange } from "../model/changeSet";
import { type Document, documentOf, numberOf, objectOf, partOf } from "../model/fleet";
import {
  type Change,
  type Group,
  groupsOf,
  type Progress,
  progressOf,
  recordOf,
  type Target,
} from "../model/rollouts";
import { below, rangeOf, single } from "../model/spans";
import { t } from "../strings";
import { stored } from "./changeSet";
import { call, Code, hasCode, post } from "./gateway";
import { user } from "./identity";
import { readable, readAll, readKey } from "./keys";
import { authorsOf } from "./log";
import { mayWrite } from "./proposals";

/** Whether the user may write a key of the group, such as "halt". */
export const mayRequest = ({ top }: Group, path: string) => mayWrite([`${top}${path}` as Bytes]);

/** Throws unless these are the numbers of the resources' latest rollouts, which the operator has reviewed. */
export async function checkIsLatest({ top }: Group, numbers: Record<string, number>): Promise<void> {
  for (const [part, number] of Object.entries(numbers)) {
    const latest = await readKey(`${top}state/${part}` as Bytes);
    if (!latest || documentOf(latest.value).number !== number)
      throw new Error(t("A newer change has replaced this rollout. Review it first."));
  }
}

/** Which rollouts of a resource can be undone, and all that goes back with one. The member works that out. */
export async function undoScope({ top }: Group, part: string, rollout: number) {
  const question = { group: toText(top.slice(0, -1) as Bytes), resource: part, rollout };
  const answer: { undoable: number[]; rollouts: [string, Document][]; latest: Record<string, number> } =
    await (await post("/console/undo", question)).json();
  return { ...answer, rollouts: answer.rollouts.map(([part, record]) => progressOf(part, record)) };
}

/** The changes with their authors. The coordinator lacks those of layers that it may not read. */
export async function withAuthors(changes: Change[]): Promise<Change[]> {
  if (!user().name) return changes; // Without users it may read all.
  return Promise.all(
    changes.map(async (change) => {
      const [key, revision] = [fromText(change.keys[0] ?? ""), BigInt(change.revision)];
      if (change.author || change.note || !key || !revision || !readable(single(key)).length) return change;
      const write = (await authorsOf(key, revision, revision)).get(revision);
      return write ? { ...change, author: write.user, note: write.note } : change;
    }),
  );
}

async function subtreeAt({ root }: Target, revision: number) {
  const spans = [single(fromText(root)), below(fromText(`${root}/`))].flatMap(readable);
  if (!spans.length) throw new Error(t("You lack the permission to read {prefix}", { prefix: `${root}/` }));
  const { kvs } = await readAll(spans, BigInt(revision));
  return new Map(kvs.map((kv) => [kv.key, kv]));
}

/** A subtree at the last good revision. If that is compacted: just before the rollout's first change. */
async function subtreeBefore({ changes }: Progress, target: Target, revision: number) {
  return subtreeAt(target, revision || 1).catch((error: unknown) => {
    if (!hasCode(error, Code.OUT_OF_RANGE) || !changes[0]) throw error;
    return subtreeAt(target, changes[0].revision - 1);
  });
}

/** From the last good values to those that the rollout carries, whatever the store holds by now. */
export async function diffOf(group: Group, rollout: Progress): Promise<KeyChange[]> {
  const diff: KeyChange[] = [];
  const listed = rollout.keys.map(fromText);
  for (const target of rollout.targets) {
    const good = objectOf(recordOf(group, `good/${rollout.part}/${partOf(target.id)}`).version);
    // While a part was held, the store's history does not have its last good values.
    const restored = good.in_store ? await planRestore(group, rollout.part, rollout.number) : [];
    const [before, after] = await Promise.all([
      subtreeBefore(rollout, target, numberOf(good.revision)),
      subtreeAt(target, target.revision),
    ]);
    for (const key of [...new Set([...before.keys(), ...after.keys()])].sort()) {
      const change = changeOf(key, after.get(key)?.value, before.get(key));
      const old = (restored.find((each) => each.key === key) ?? before.get(key))?.value;
      if (old !== change.value && (!rollout.hasAllKeys || listed.includes(key)))
        diff.push({ ...change, old });
    }
  }
  return diff;
}

/** The writes that put back the keys of a stopped rollout, or of its held parts. The member works them out. */
export async function planRestore({ top }: Group, part: string, rollout: number): Promise<KeyChange[]> {
  const question = { group: toText(top.slice(0, -1) as Bytes), resource: part, rollout };
  let answer: { reads?: unknown[]; refusal?: string; writes?: [string, string | null, number][] } = {
    reads: [],
  };
  while (answer.reads) answer = await (await post("/console/restore", { ...question, ...answer })).json();
  if (!answer.writes) throw new Error(answer.refusal);
  const writes = answer.writes.map(([key, value, seen]) => ({
    key: atob(key) as Bytes,
    value: value === null ? undefined : (atob(value) as Bytes),
    seen: BigInt(seen),
  }));
  const present = await stored(writes.map(({ key }) => key));
  return writes.map((write) => ({ ...write, old: present.get(write.key)?.value }));
}

/** All groups that the user may read, without the records of their hosts. */
export async function readGroups(prefix: Bytes): Promise<Group[]> {
  const groups: Group[] = [];
  for (const span of readable(below(prefix))) {
    for (let key: Bytes = span.key; key < span.end;) {
      const [first] = (await call("Range", { ...rangeOf({ ...span, key }), limit: 1n, keys_only: true })).kvs;
      if (!first) break;
      const top = first.key.slice(0, first.key.indexOf("/", prefix.length) + 1) as Bytes;
      if (top) {
        const folders = ["good/", "held/", "keys/", "state/"].map((kind) => below(join(top, fromText(kind))));
        const { kvs } = await readAll(folders.flatMap((folder) => readable(folder)));
        groups.push(...groupsOf(prefix, kvs, []));
      }
      key = top ? below(top).end : single(first.key).end;
    }
  }
  return groups;
}
