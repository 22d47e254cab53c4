/** The log of changes. */

import type { Bytes } from "../model/bytes";
import { rangeOf, single, type Span } from "../model/spans";
import { call } from "./gateway";
import type { Change } from "./generated";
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
