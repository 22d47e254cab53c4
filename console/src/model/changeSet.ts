/** The rules of etcd_client/changeset.py that need no store. Both run tests/data/change_sets.json. */

import type { KeyValue } from "../api/generated";
import type { Bytes } from "./bytes";
import { after, type Span } from "./spans";

export const MAX_CHANGES = 1500;
export const MAX_TXN_OPS = 128;
export const RANGES = 80;
export const NESTED_OPS = 40;

/**
 * What is to become of one key; without `value` it is deleted. `seen`, `old`: its mod_revision and value at the
 * time of the plan; 0 for a new key. `lease`: 0 is none; undefined keeps the key's lease.
 */
export interface KeyChange {
  key: Bytes;
  value?: Bytes;
  seen: bigint;
  old?: Bytes;
  lease?: bigint;
}

export const changeOf = (key: Bytes, value: Bytes | undefined, before?: KeyValue): KeyChange => ({
  key,
  value,
  seen: before?.mod_revision ?? 0n,
  old: before?.value,
});

export function chunks<T>(items: T[], size: number): T[][] {
  return Array.from({ length: Math.ceil(items.length / size) }, (_, at) =>
    items.slice(at * size, (at + 1) * size),
  );
}

function commonLength(one: string, other: string): number {
  let at = 0;
  while (at < one.length && one[at] === other[at]) at++;
  return at;
}

/** Ranges that cover the sorted keys. They end at `others`, and where neighbours have least in common. */
export function guardRanges(keys: Bytes[], others: Bytes[], most = RANGES): Span[] {
  const busy = new Set(others.map((other) => keys.findIndex((key) => key > other)));
  const gaps = keys
    .map((key, at) => ({ at, rank: busy.has(at) ? 0 : 1, common: commonLength(keys[at - 1] ?? "", key) }))
    .slice(1)
    .sort((one, other) => one.rank - other.rank || one.common - other.common);
  const starts = [0, ...gaps.slice(0, most - 1).map(({ at }) => at)].sort((one, other) => one - other);
  return starts.map((start, at) => ({
    key: keys[start] as Bytes,
    end: after(keys[(starts[at + 1] ?? keys.length) - 1] as Bytes),
  }));
}
