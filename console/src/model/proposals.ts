/** The rules of etcd_client/_tools/proposal_format.py, which describes the format. Both run tests/data/proposals.json. */

import type { KeyValue } from "../api/generated";
import { type Bytes, fromText, slice, toText } from "./bytes";
import type { KeyChange } from "./changeSet";
import { INTERNAL, PROPOSALS } from "./internalKeys";

export const MAX_OPEN = 100;
export const MAX_KEYS = 1000;
export const MAX_SIZE_BYTES = 500_000;
export const MAX_NOTE_BYTES = 1000;

export type Problem = "FORMAT" | "TOO_LARGE" | "OUTSIDE" | "INTERNAL" | "FUTURE" | "AMBIGUOUS";

/** `key`: where it is stored. `changes` have no `old`; there are none if it has a `problem`. */
export interface Proposal {
  number: bigint;
  key: Bytes;
  folder: Bytes;
  note: string;
  changes: KeyChange[];
  problem?: Problem;
}

/** The deepest folder that has all of the keys, with its slash; empty if there is none. */
export function folderOf(keys: Bytes[]): Bytes {
  let common: string = keys[0] ?? "";
  for (const key of keys) while (!key.startsWith(common)) common = common.slice(0, -1);
  return common.slice(0, common.lastIndexOf("/") + 1) as Bytes;
}

/** Where the proposals for the keys below a prefix are. */
export const storedPrefix = (prefix: Bytes) => (PROPOSALS.slice(0, -1) + prefix) as Bytes;

export function encode(changes: KeyChange[], note: string): Bytes {
  const rows = changes
    .toSorted((one, other) => (one.key < other.key ? -1 : Number(one.key > other.key)))
    .map(({ key, seen, value }) => [btoa(key), String(seen), value === undefined ? null : btoa(value)]);
  return JSON.stringify({ format: 1, note: btoa(fromText(note)), changes: rows }) as Bytes;
}

/** Only the bytes that `encode` writes are accepted, so no two parsers can read different changes. */
function parsed(stored: Bytes): { note: string; changes: KeyChange[] } {
  const nothing = { note: "", changes: [] };
  try {
    const document = JSON.parse(stored);
    const note = atob(document.note) as Bytes;
    const changes = document.changes.map(([key, seen, value]: [string, string, string | null]) => ({
      key: atob(key),
      value: value === null ? undefined : atob(value),
      seen: BigInt(seen),
    }));
    const text = toText(note) ?? "";
    return note.length <= MAX_NOTE_BYTES && encode(changes, text) === stored
      ? { note: text, changes }
      : nothing;
  } catch {
    return nothing;
  }
}

export function problemOf(changes: KeyChange[], folder: Bytes): Problem | undefined {
  const keys = changes.map(({ key }) => key);
  // Only a key that exists can be deleted.
  const hasBadRevision = changes.some(({ seen, value }) => seen < (value === undefined ? 1n : 0n));
  if (!keys.length || new Set(keys).size < keys.length || hasBadRevision) return "FORMAT";
  const size = changes.reduce((sum, { key, value = "" }) => sum + key.length + value.length, 0);
  if (keys.length > MAX_KEYS || size > MAX_SIZE_BYTES) return "TOO_LARGE";
  if (!keys.every((key) => key.startsWith(folder || "/"))) return "OUTSIDE";
  return keys.some((key) => INTERNAL.some((prefix) => key.startsWith(prefix))) ? "INTERNAL" : undefined;
}

/** `isAmbiguous`: another proposal was written by the same transaction. */
export function decode(kv: Pick<KeyValue, "key" | "value" | "mod_revision">, isAmbiguous = false): Proposal {
  const { key, mod_revision: number } = kv;
  const folder = folderOf([slice(key, PROPOSALS.length - 1)]);
  const { note, changes } = parsed(kv.value);
  const future = changes.some(({ seen }) => seen >= number) ? "FUTURE" : undefined;
  const problem = isAmbiguous ? "AMBIGUOUS" : (problemOf(changes, folder) ?? future);
  return { number, key, folder, note, changes: problem ? [] : changes, problem };
}

/** What an approver must accept explicitly. `proposer` is "" if it is unknown, `user` without authentication. */
export function caveatOf(proposer: string, user: string): "OWN" | "UNVERIFIED" | undefined {
  if (!user) return undefined;
  return proposer === user ? "OWN" : proposer ? undefined : "UNVERIFIED";
}

export type Verb = "approved" | "rejected" | "withdrew";

/** The note of the change by which `user` closes a proposal. The log is not translated. */
export function closingNote(
  verb: Verb,
  { number, note }: Pick<Proposal, "number" | "note">,
  proposer: string,
  user: string,
  comment: string,
): string {
  const isOwn = proposer && proposer === user;
  const what = isOwn
    ? `own proposal ${number}`
    : `proposal ${number} of ${proposer || "an unverified proposer"}`;
  const whole = fromText(`${verb} ${what}${comment && ` (${comment})`}${note && `: ${note}`}`);
  for (let end = MAX_NOTE_BYTES; ; end--) {
    const text = toText(slice(whole, 0, end));
    if (text !== undefined) return text;
  }
}
