/**
 * Writes planned changes as etcd_client/changeset.py does: in one transaction, and none of them if a key is no
 * longer as the user has seen it. Every put and every undo of this page goes through `write`.
 */

import { type Bytes, escaped } from "../model/bytes";
import {
  chunks,
  guardRanges,
  type KeyChange,
  MAX_CHANGES,
  MAX_TXN_OPS,
  NESTED_OPS,
  RANGES,
} from "../model/changeSet";
import { rangeOf, type Span } from "../model/spans";
import { count, size } from "../model/units";
import { t } from "../strings";
import type { Sparse } from "./codec";
import { ApiError, call, Code, hasCode } from "./gateway";
import type { Compare, KeyValue, RequestOp, TxnResponse } from "./generated";

const ATTEMPTS = 10;
const NAMED_KEYS = 3;
const PORTION_KEYS = 100;
/** No key has this revision. */
const NEVER = -1n;

/** Nothing was written. */
export class KeysChanged extends Error {
  constructor(keys: Bytes[]) {
    const more =
      keys.length > NAMED_KEYS ? ` ${t("and {count} more", { count: keys.length - NAMED_KEYS })}` : "";
    const named = keys.slice(0, NAMED_KEYS).map(escaped).join(", ") + more;
    super(
      named
        ? t("Changed since the comparison: {keys}.", { keys: named })
        : t("A key has changed since the comparison."),
    );
  }
}

const keysOf = ({ responses }: TxnResponse) => responses.flatMap((each) => each.response_range?.kvs ?? []);

/** Those of the keys that exist. */
export async function stored(keys: Bytes[], keys_only = false): Promise<Map<Bytes, KeyValue>> {
  const found = new Map<Bytes, KeyValue>();
  for (let [start, most] = [0, MAX_TXN_OPS]; start < keys.length;) {
    const success = keys.slice(start, start + most).map((key) => ({ request_range: { key, keys_only } }));
    try {
      for (const kv of keysOf(await call("Txn", { success }))) found.set(kv.key, kv);
      start += most;
    } catch (error) {
      if (most === 1 || !hasCode(error, Code.INVALID_ARGUMENT)) throw error;
      most >>= 1; // The server's --max-txn-ops is lower.
    }
  }
  return found;
}

export async function changedKeys(changes: KeyChange[]): Promise<Bytes[]> {
  const present = await stored(
    changes.map(({ key }) => key),
    true,
  );
  return changes
    .filter(({ key, seen }) => (present.get(key)?.mod_revision ?? 0n) !== seen)
    .map(({ key }) => key);
}

const operationOf = ({ key, value, seen, lease }: KeyChange): Sparse<RequestOp> =>
  value === undefined
    ? { request_delete_range: { key } }
    : { request_put: { key, value, lease, ignore_lease: lease === undefined && seen > 0n } };

function send(changes: KeyChange[], compare: Sparse<Compare>[], failure: Sparse<RequestOp>[], note = "") {
  const operations = changes.map(operationOf);
  const success =
    operations.length > MAX_TXN_OPS
      ? chunks(operations, NESTED_OPS).map((success) => ({ request_txn: { success } }))
      : operations;
  return call("Txn", { compare, success, failure }, { note });
}

const hasRevision = (range: { key: Bytes }, mod_revision: bigint) => ({
  ...range,
  target: "MOD" as const,
  mod_revision,
});
const newerIn = (spans: Span[], revision: bigint) =>
  spans.map((span) => ({
    request_range: { ...rangeOf(span), min_mod_revision: revision + 1n, keys_only: true },
  }));

function sortedKeys(changes: KeyChange[]): Bytes[] {
  if (changes.length > MAX_CHANGES) {
    const numbers = { count: count(changes.length), most: count(MAX_CHANGES) };
    throw new ApiError(
      t("{count} keys would change: one transaction takes at most {most}.", numbers),
      Code.INVALID_ARGUMENT,
    );
  }
  return changes.map(({ key }) => key).sort();
}

/** Has the server check size and permissions, with comparisons that cannot hold. */
async function check(changes: KeyChange[]): Promise<void> {
  const keys = sortedKeys(changes);
  const spans = keys.length > MAX_TXN_OPS ? guardRanges(keys, []) : [];
  const compared = spans.length ? spans.map(rangeOf) : keys.map((key) => ({ key }));
  await send(
    changes,
    compared.map((range) => hasRevision(range, NEVER)),
    newerIn(spans, 1n << 62n),
  );
}

type Conditions = Sparse<Compare>[];

/** Makes all changes at one revision, and returns it. Throws KeysChanged, also if one of a few `conditions` fails. */
export async function write(changes: KeyChange[], note = "", conditions: Conditions = []): Promise<bigint> {
  if (changes.length + conditions.length > MAX_TXN_OPS) return writeByRanges(changes, note, conditions);
  const done = await send(
    changes,
    [...changes.map(({ key, seen }) => hasRevision({ key }, seen)), ...conditions],
    [],
    note,
  );
  if (!done.succeeded) throw new KeysChanged(await changedKeys(changes));
  return done.header.revision;
}

/** For more keys than a txn can compare: they are read once more, and nothing in their ranges was put since. */
async function writeByRanges(changes: KeyChange[], note: string, conditions: Conditions): Promise<bigint> {
  const keys = sortedKeys(changes);
  let seen = (await call("Range", { key: keys[0], count_only: true })).header.revision;
  const changed = await changedKeys(changes);
  if (changed.length) throw new KeysChanged(changed);
  let others: Bytes[] = [];
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const spans = guardRanges(keys, others, RANGES - conditions.length);
    const guards = spans.map((span) => ({
      ...hasRevision(rangeOf(span), seen + 1n),
      result: "LESS" as const,
    }));
    const done = await send(changes, [...guards, ...conditions], newerIn(spans, seen), note).catch(
      async (error: Error) => {
        // A range does not show deletions, but a put that keeps its lease needs its key.
        throw error.message.includes("key not found") ? new KeysChanged(await changedKeys(changes)) : error;
      },
    );
    if (done.succeeded) return done.header.revision;
    const newer = keysOf(done).map(({ key }) => key);
    const own = newer.filter((key) => keys.includes(key));
    if (own.length || !newer.length) throw new KeysChanged(own);
    [others, seen] = [[...others, ...newer], done.header.revision];
  }
  throw new Error(t("Other keys between those of the change keep changing."));
}

/** The changes in parts that the server accepts, as few as `apply` needs. Throws for a key that it refuses alone. */
export async function transactionsOf(changes: KeyChange[]): Promise<KeyChange[][]> {
  if (!changes.length) return [];
  try {
    await check(changes);
    return [changes];
  } catch (error) {
    if (
      !(error instanceof ApiError) ||
      hasCode(error, Code.UNAVAILABLE) ||
      hasCode(error, Code.UNAUTHENTICATED)
    )
      throw error;
    const [{ key, value = "" }] = changes as [KeyChange];
    if (changes.length === 1) throw new Error(`${escaped(key)} (${size(value.length)}): ${error.message}`);
  }
  const found: KeyChange[][] = [];
  const partSize = changes.length > PORTION_KEYS ? PORTION_KEYS : Math.ceil(changes.length / 2);
  for (const part of chunks(changes, partSize)) found.push(...(await transactionsOf(part)));
  return found;
}

/** Makes the `transactionsOf` some changes. The error tells how many were made before it. */
export async function writeAll(parts: KeyChange[][], note: string, onProgress?: (done: number) => void) {
  let [done, revision] = [0, 0n];
  const total = parts.flat().length;
  try {
    for (const part of parts) {
      revision = await write(part, note);
      done += part.length;
      if (done < total) onProgress?.(done);
    }
    return revision;
  } catch (error) {
    throw new Error(`${(error as Error).message} ${t("Keys written: {done} of {total}.", { done, total })}`);
  }
}
