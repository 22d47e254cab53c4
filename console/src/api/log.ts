/** The log of changes, and the plan to undo one of them. */

import type { Bytes } from "../model/bytes";
import { changeOf, type KeyChange } from "../model/changeSet";
import { rangeOf, single, type Span } from "../model/spans";
import { t } from "../strings";
import { stored } from "./changeSet";
import { call } from "./gateway";
import type { Change, Event } from "./generated";
import { timesOf } from "./keys";

/** The list of changes tells of no more keys. */
export const MOST_LISTED = 128;

/** The latest `most` changes, newest first. Of each, at most MOST_LISTED + 1 events are read. */
export async function latestChanges(spans: Span[], most: number): Promise<Change[]> {
  const found: Change[] = [];
  let max_revision = 0n;
  while (spans.length && found.length < most) {
    const limit = BigInt(MOST_LISTED + 1);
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

/** The oldest revision that can be read, and its time if that is known; 0 if nothing has been compacted. */
export async function reachOf(span: Span): Promise<{ revision: bigint; timeMs?: number | null }> {
  const request = { ranges: [rangeOf(single(span.key))], max_revision: 1n, keys_only: true };
  const revision = (await call("Changes", request)).compact_revision;
  return revision > 1n ? { revision, timeMs: (await timesOf([revision]))[0] } : { revision: 0n };
}

/** `obstacle`: why the key is not put back. */
export interface Undoing extends KeyChange {
  obstacle?: "lease" | "changed";
}

async function eventsAt(spans: Span[], revision: bigint): Promise<Event[]> {
  const events: Event[] = [];
  let position = 0n;
  do {
    const bounds = { min_revision: revision, max_revision: revision };
    const page = await call("Changes", { ranges: spans.map(rangeOf), ...bounds, position });
    if (revision <= page.compact_revision) throw new Error(t("This change has been compacted."));
    events.unshift(...page.changes.flatMap((change) => change.events).reverse());
    position = page.next;
  } while (position);
  return events;
}

/** The keys that differ from what they were before these changes, as by `etcd-pyctl revert --change`. */
export async function planUndo(spans: Span[], revisions: bigint[]): Promise<Undoing[]> {
  const byKey = new Map<Bytes, Event>();
  for (const revision of revisions.toSorted((one, other) => Number(one - other))) {
    for (const event of await eventsAt(spans, revision)) {
      // Another write between two of these changes stays.
      const earlier = byKey.get(event.kv.key);
      const isAdjacent = earlier && event.prev_kv.mod_revision <= earlier.kv.mod_revision;
      byKey.set(event.kv.key, isAdjacent ? { ...event, prev_kv: earlier.prev_kv } : event);
    }
  }
  const events = [...byKey.values()];
  const present = await stored(events.map(({ kv }) => kv.key));
  return events.flatMap(({ type, kv, prev_kv }): Undoing[] => {
    const [before, now] = [prev_kv.key ? prev_kv : undefined, present.get(kv.key)];
    if (now?.value === before?.value) return [];
    const isChanged = now?.value !== (type === "PUT" ? kv.value : undefined);
    const obstacle = before?.lease || now?.lease ? "lease" : isChanged ? "changed" : undefined;
    return [{ ...changeOf(kv.key, before?.value, now), obstacle }];
  });
}
