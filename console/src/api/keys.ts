/** Reading keys: in pages, continuously, and in the past. Only keys that the user may read are requested. */

import type { Bytes } from "../model/bytes";
import type { ReadKeys } from "../model/listing";
import { after, rangeOf, single, type Span, within } from "../model/spans";
import { call, Code, hasCode, post } from "./gateway";
import type { KeyValue } from "./generated";
import { user } from "./identity";
import { Compacted, Replaced, watch } from "./watch";

const PAGE_KEYS = 1000;

export const readable = (span: Span) => within(user().readable, span);

/** `revision` 0 is the present. */
export function keysAt(revision: bigint): ReadKeys {
  return async (span, limit) => {
    const found = await call("Range", { ...rangeOf(span), limit: BigInt(limit), keys_only: true, revision });
    return { keys: found.kvs.map((kv) => kv.key), count: Number(found.count) };
  };
}

export async function readKey(key: Bytes, revision = 0n): Promise<KeyValue | undefined> {
  return (await call("Range", { key, revision })).kvs[0];
}

/** All keys of the spans at one revision; 0: the present one. */
export async function* pagesOf(spans: Span[], revision = 0n) {
  for (const span of spans) {
    for (let key = span.key, hasMore = true; hasMore;) {
      const found = await call("Range", {
        ...rangeOf({ key, end: span.end }),
        limit: BigInt(PAGE_KEYS),
        revision,
      });
      revision ||= found.header.revision;
      yield { kvs: found.kvs, revision };
      hasMore = found.more;
      if (hasMore) key = after((found.kvs.at(-1) as KeyValue).key);
    }
  }
}

/** As `pagesOf`, joined. `onPage` may throw to end it. */
export async function readAll(spans: Span[], revision = 0n, onPage?: (total: number) => void) {
  const kvs: KeyValue[] = [];
  for await (const page of pagesOf(spans, revision)) {
    kvs.push(...page.kvs);
    onPage?.(kvs.length);
    revision = page.revision;
  }
  return { kvs, revision };
}

/** A text that changes whenever a readable key of the spans does: their number, and their latest revision. */
export async function stampOf(spans: Span[]): Promise<string> {
  const latest = { limit: 1n, keys_only: true, sort_target: "MOD", sort_order: "DESCEND" } as const;
  const pages = await Promise.all(
    spans.flatMap(readable).map((span) => call("Range", { ...rangeOf(span), ...latest })),
  );
  return pages.map(({ count, kvs }) => `${count} ${kvs[0]?.mod_revision}`).join();
}

/** Calls `onChange` with all keys of the span, at first and after each change. Returns the function that ends it. */
export function follow(
  span: Span,
  onChange: (kvs: Map<Bytes, KeyValue>) => void,
  onError: (error: Error) => void,
) {
  let ends: (() => void)[] = [];
  let isEnded = false;
  const endWatches = () => ends.splice(0).forEach((end) => end());

  async function list() {
    const spans = readable(span);
    const { kvs, revision } = await readAll(spans);
    if (isEnded) return;
    const present = new Map(kvs.map((kv) => [kv.key, kv]));
    onChange(present);
    ends = spans.map((span) =>
      watch({
        span,
        from: revision + 1n,
        onEvents(events) {
          for (const { type, kv } of events)
            type === "PUT" ? present.set(kv.key, kv) : present.delete(kv.key);
          onChange(present);
        },
        onError(error) {
          endWatches();
          if (error instanceof Compacted || error instanceof Replaced) start();
          else onError(error);
        },
      }),
    );
  }

  const start = () => void list().catch((error) => isEnded || onError(error));
  start();
  return () => {
    isEnded = true;
    endWatches();
  };
}

/** A change of a key. `readableAt`: a revision with its value, which may be later; undefined for a deletion. */
export interface Version {
  revision: bigint;
  readableAt?: bigint;
}

/** The changes of a key from the newest on. Returns whether a compaction has removed older ones. */
export async function* versionsOf(key: Bytes): AsyncGenerator<Version, boolean> {
  let deletions: { revisions: bigint[]; isCompacted: boolean } | undefined;
  let at = 0n;
  try {
    do {
      const { kvs, header } = await call("Range", { key, revision: at, keys_only: true });
      at ||= header.revision;
      let revision = kvs[0]?.mod_revision;
      if (revision) yield { revision, readableAt: at };
      else {
        deletions ??= await deletionsOf(key, 1n);
        revision = deletions.revisions.findLast((deletion) => deletion <= at);
        if (!revision) return deletions.isCompacted;
        yield { revision };
      }
      at = revision - 1n;
    } while (at > 0n);
    return false;
  } catch (error) {
    if (hasCode(error, Code.OUT_OF_RANGE)) return true;
    throw error;
  }
}

/** No read tells when a key was deleted; a watch of the past does. */
function deletionsOf(key: Bytes, from: bigint): Promise<{ revisions: bigint[]; isCompacted: boolean }> {
  return new Promise((resolve, reject) => {
    const revisions: bigint[] = [];
    const end = watch({
      span: single(key),
      from,
      onlyDeletions: true,
      onEvents: (events) => events.forEach(({ kv }) => revisions.push(kv.mod_revision)),
      onSynced() {
        end();
        resolve({ revisions, isCompacted: from > 1n });
      },
      onError: (error) =>
        error instanceof Compacted ? resolve(deletionsOf(key, error.oldest)) : reject(error),
    });
  });
}

/** Unix times in milliseconds; null where the member has not recorded one. */
export async function timesOf(revisions: bigint[]): Promise<(number | null)[]> {
  return (await (await post("/revisions", { of: revisions.map(Number) })).json()).times;
}

export async function revisionAt(timeMs: number): Promise<bigint> {
  return BigInt((await (await post("/revisions", { at: timeMs })).json()).revision);
}
