/** The log of changes, and undoing one of them. */

import type { Bytes } from "../model/bytes";
import { rangeOf, single, type Span } from "../model/spans";
import { t } from "../strings";
import { call } from "./gateway";
import type { Change, Event, KeyValue } from "./generated";

/** What one transaction can compare and write. */
export const MOST_UNDONE = 128;

/** The latest `most` changes, newest first. Of each, at most MOST_UNDONE + 1 events are read. */
export async function latestChanges(spans: Span[], most: number): Promise<Change[]> {
  const found: Change[] = [];
  let max_revision = 0n;
  while (spans.length && found.length < most) {
    const limit = BigInt(MOST_UNDONE + 1);
    const page = await call("Changes", { ranges: spans.map(rangeOf), max_revision, limit, keys_only: true });
    // The last change of a page may be incomplete; the next page begins with it.
    found.push(...(page.next && page.changes.length > 1 ? page.changes.slice(0, -1) : page.changes));
    if (!page.next) break;
    max_revision = (found.at(-1) as Change).revision - 1n;
  }
  return found.slice(0, most);
}

/** Who has changed a key from one revision to another, by revision. */
export async function authorsOf(key: Bytes, min_revision: bigint, max_revision: bigint) {
  const ranges = [rangeOf(single(key))];
  const { changes } = await call("Changes", { ranges, min_revision, max_revision, keys_only: true });
  return new Map(changes.map((change) => [change.revision, change]));
}

/** A key of a change: `before` it, and `now`. `obstacle`: why it is not put back. */
export interface Undoing {
  key: Bytes;
  before?: KeyValue;
  now?: KeyValue;
  obstacle?: "lease" | "changed";
}

/** The keys that differ from what they were before a change, as by `etcd-pyctl revert --change`. */
export async function planUndo(spans: Span[], revision: bigint): Promise<Undoing[]> {
  const events: Event[] = [];
  let position = 0n;
  do {
    const bounds = { min_revision: revision, max_revision: revision };
    const page = await call("Changes", { ranges: spans.map(rangeOf), ...bounds, position });
    if (revision <= page.compact_revision) throw new Error(t("This change has been compacted."));
    events.unshift(...page.changes.flatMap((change) => change.events).reverse());
    position = page.next;
  } while (position);
  const reads = events.map(({ kv }) => ({ request_range: { key: kv.key } }));
  const { responses } = await call("Txn", { success: reads });
  return events.flatMap(({ type, kv, prev_kv }, at): Undoing[] => {
    const [before, now] = [prev_kv.key ? prev_kv : undefined, responses[at]?.response_range?.kvs[0]];
    if (now?.value === before?.value) return [];
    const isChanged = now?.value !== (type === "PUT" ? kv.value : undefined);
    const obstacle = before?.lease || now?.lease ? "lease" : isChanged ? "changed" : undefined;
    return [{ key: kv.key, before, now, obstacle }];
  });
}

/** One transaction. Returns its revision. */
export async function undo(keys: Undoing[], note: string): Promise<bigint> {
  const compare = keys.map(({ key, now }) => ({
    key,
    target: "MOD" as const,
    mod_revision: now?.mod_revision ?? 0n,
  }));
  const success = keys.map(({ key, before }) =>
    before ? { request_put: { key, value: before.value } } : { request_delete_range: { key } },
  );
  const { succeeded, header } = await call("Txn", { compare, success }, { note });
  if (!succeeded) throw new Error(t("A key has changed since the comparison."));
  return header.revision;
}
