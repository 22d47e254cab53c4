/** Making, reading and closing proposals, as etcd_client/proposals.py does. */

import { type Bytes, escaped, fromText, join } from "../model/bytes";
import type { KeyChange } from "../model/changeSet";
import { PROPOSALS } from "../model/internalKeys";
import {
  closingNote,
  decode,
  encode,
  folderOf,
  MAX_KEYS,
  MAX_OPEN,
  MAX_SIZE_BYTES,
  type Problem,
  problemOf,
  type Proposal,
  storedPrefix,
  type Verb,
} from "../model/proposals";
import { below, contains, rangeOf, single, within } from "../model/spans";
import { count } from "../model/units";
import { t } from "../strings";
import { changedKeys, KeysChanged, stored, write } from "./changeSet";
import { call } from "./gateway";
import type { Change, KeyValue } from "./generated";
import { user } from "./identity";
import { readable, readKey } from "./keys";
import { authorsOf, latestChanges } from "./log";

const NAMED_KEYS = 5;

export const mayWrite = (keys: Bytes[]) =>
  keys.every((key) => user().writable.some((span) => contains(span, key)));

/** Whether the user may not write all of these keys, but may propose changes in the folder of one. */
export const mustPropose = (keys: Bytes[]) =>
  !mayWrite(keys) && keys.some((key) => key.startsWith("/") && mayProposeIn(folderOf([key])));

function mayProposeIn(folder: Bytes): boolean {
  const wanted = below(storedPrefix(folder));
  return within(user().writable, wanted).some(({ key, end }) => key === wanted.key && end === wanted.end);
}

export const describe = (problem: Problem): string =>
  ({
    FORMAT: t("It is not in the format of a proposal."),
    TOO_LARGE: t("A proposal has at most {keys} keys, and {bytes} bytes of keys and values.", {
      keys: count(MAX_KEYS),
      bytes: count(MAX_SIZE_BYTES),
    }),
    OUTSIDE: t("It has a key outside its folder."),
    INTERNAL: t("It has a key of etcd-py itself."),
    FUTURE: t("It depends on a revision after its own."),
    AMBIGUOUS: t("Several proposals have this number."),
  })[problem];

/** The keys of the proposals that the user may read, the oldest first. */
async function listed() {
  const spans = readable(below(PROPOSALS));
  const pages = await Promise.all(spans.map((span) => call("Range", { ...rangeOf(span), keys_only: true })));
  const kvs = pages
    .flatMap((page) => page.kvs)
    .sort((one, other) => Number(one.mod_revision - other.mod_revision));
  const noneAdded = spans.map((span, at) => ({
    ...rangeOf(span),
    target: "MOD" as const,
    result: "LESS" as const,
    mod_revision: (pages[at]?.header.revision ?? 0n) + 1n,
  }));
  return { kvs, noneAdded };
}

/** The number of the proposal among `listed` that has the same values for the same versions of the keys. */
async function sameAs(changes: KeyChange[], folder: Bytes, listed: KeyValue[]): Promise<bigint | undefined> {
  const wanted = encode(changes, "");
  for (const { key } of listed.filter(({ key }) => key.startsWith(storedPrefix(folder))).slice(0, MAX_OPEN)) {
    const kv = await readKey(key);
    if (kv && encode(decode(kv).changes, "") === wanted) return kv.mod_revision;
  }
  return undefined;
}

/**
 * Opens a proposal unless the same one is open, and returns its number.
 * Throws KeysChanged if the proposal would be outdated already.
 */
export async function propose(changes: KeyChange[], note: string): Promise<bigint> {
  const folder = folderOf(changes.map(({ key }) => key));
  const problem = problemOf(changes, folder);
  if (problem) throw new Error(describe(problem));
  if (!mayProposeIn(folder))
    throw new Error(t("You may not propose for all of {folder}.", { folder: escaped(folder) }));
  const changed = await changedKeys(changes);
  if (changed.length) throw new KeysChanged(changed);
  const id = [...crypto.getRandomValues(new Uint32Array(2))].map((part) =>
    part.toString(16).padStart(8, "0"),
  );
  const record = {
    key: join(storedPrefix(folder), fromText(id.join(""))),
    value: encode(changes, note),
    seen: 0n,
  };
  for (;;) {
    const { kvs, noneAdded } = await listed();
    const same = await sameAs(changes, folder, kvs);
    if (same) return same;
    if (kvs.length >= MAX_OPEN)
      throw new Error(t("{count} proposals are open, which is the limit.", { count: MAX_OPEN }));
    try {
      return await write([record], note, noneAdded);
    } catch (error) {
      if (!(error instanceof KeysChanged)) throw error; // Otherwise another proposal was made meanwhile.
    }
  }
}

/** `made`: the change that wrote it; undefined if that is compacted. */
export interface Open extends Proposal {
  made?: Change;
  isOutdated?: boolean;
}

const outdatedKeys = ({ changes }: Proposal, present: Map<Bytes, KeyValue>) =>
  changes.filter(({ key, seen }) => (present.get(key)?.mod_revision ?? 0n) !== seen).map(({ key }) => key);

const madeBy = async ({ key, number }: Proposal) => (await authorsOf(key, number, number)).get(number);

/** The oldest MAX_OPEN proposals. A number stands for its content, so the `known` ones are not read again. */
export async function openProposals(known: Open[]): Promise<{ open: Open[]; total: number }> {
  const { kvs } = await listed();
  const open: Open[] = [];
  for (const { key, mod_revision } of kvs.slice(0, MAX_OPEN)) {
    const isAmbiguous = kvs.some((other) => other.mod_revision === mod_revision && other.key !== key);
    const same = known.find((each) => each.key === key && each.number === mod_revision);
    if (same && isAmbiguous === (same.problem === "AMBIGUOUS")) open.push(same);
    else {
      const kv = await readKey(key);
      const proposal = kv?.mod_revision === mod_revision && decode(kv, isAmbiguous);
      if (proposal) open.push({ ...proposal, made: await madeBy(proposal) });
    }
  }
  const present = await stored(
    [...new Set(open.flatMap(({ changes }) => changes.map(({ key }) => key)))],
    true,
  );
  const marked = open.map((each) => ({ ...each, isOutdated: outdatedKeys(each, present).length > 0 }));
  return { open: marked, total: kvs.length };
}

/** `changes` have the present values as `old`. `outdated`: who has changed which keys since; "" if nobody has. */
export interface Review extends Open {
  outdated: string;
  leased: Bytes[];
}

export async function reviewOf(proposal: Proposal): Promise<Review> {
  const present = await stored(proposal.changes.map(({ key }) => key));
  return {
    ...proposal,
    made: await madeBy(proposal),
    changes: proposal.changes.map((change) => ({ ...change, old: present.get(change.key)?.value })),
    outdated: await lastChanges(outdatedKeys(proposal, present)),
    leased: proposal.changes.flatMap(({ key, value }) =>
      value !== undefined && present.get(key)?.lease ? [key] : [],
    ),
  };
}

async function lastChange(key: Bytes, name = escaped(key)): Promise<string> {
  const [change] = await latestChanges([single(key)], 1);
  if (!change) return t("{name} has changed.", { name });
  const who = (change.user || "?") + (change.note && ` (${change.note})`);
  const facts = { name, revision: change.revision, who };
  return change.events[0]?.type === "DELETE"
    ? t("{name} was deleted at revision {revision} by {who}.", facts)
    : t("{name} was changed at revision {revision} by {who}.", facts);
}

async function lastChanges(keys: Bytes[]): Promise<string> {
  const lines = await Promise.all(keys.slice(0, NAMED_KEYS).map((key) => lastChange(key)));
  if (keys.length > NAMED_KEYS) lines.push(t("and {count} more", { count: count(keys.length - NAMED_KEYS) }));
  return lines.join(" ");
}

/** Deletes the proposal, and for an approval makes its changes in the same transaction. Returns the revision. */
export async function close(verb: Verb, review: Review, comment: string): Promise<bigint> {
  const { key, number } = review;
  const note = closingNote(verb, review, review.made?.user ?? "", user().name, comment);
  const changes = verb === "approved" ? review.changes : [];
  // The guards of a large change set do not notice a deletion, so the proposal has one of its own.
  const isOpen = { key, target: "MOD" as const, mod_revision: number };
  try {
    return await write([...changes, { key, seen: number }], note, [isOpen]);
  } catch (error) {
    if (!(error instanceof KeysChanged)) throw error;
    const cause =
      (await readKey(key))?.mod_revision === number
        ? await lastChanges(await changedKeys(changes))
        : await lastChange(key, t("Proposal {number}", { number }));
    throw new Error(`${cause || error.message} ${t("Nothing was written.")}`);
  }
}
