/** Writing keys. Each change is a transaction that fails if a key is no longer as the user has seen it. */

import type { Bytes } from "../model/bytes";
import { type Pair, portions } from "../model/files";
import { rangeOf, type Span } from "../model/spans";
import { t } from "../strings";
import { call } from "./gateway";
import type { KeyValue } from "./generated";

/** `seen`: the key's mod_revision; 0 for a new key. `lease`: 0 is none; undefined keeps the key's lease. */
export interface Put extends Pair {
  seen: bigint;
  lease?: bigint;
}

const unchanged = ({ key, seen }: Put) => ({ key, target: "MOD" as const, mod_revision: seen });
const operation = ({ key, value, seen, lease }: Put) => ({
  request_put: { key, value, lease, ignore_lease: lease === undefined && seen > 0n },
});

/** If it has not succeeded, `present` is the key as it is now; undefined if it does not exist. */
export async function putUnchanged(
  put: Put,
  note = "",
): Promise<{ succeeded: boolean; revision: bigint; present?: KeyValue }> {
  const failure = [{ request_range: { key: put.key } }];
  const done = await call("Txn", { compare: [unchanged(put)], success: [operation(put)], failure }, { note });
  return {
    succeeded: done.succeeded,
    revision: done.header.revision,
    present: done.responses[0]?.response_range?.kvs[0],
  };
}

/** The number of keys, and the revision at which they were counted. */
export async function countKeys(spans: Span[]): Promise<{ count: bigint; revision: bigint }> {
  const success = spans.map((span) => ({ request_range: { ...rangeOf(span), count_only: true } }));
  const { responses, header } = await call("Txn", { success });
  const count = responses.reduce((sum, each) => sum + (each.response_range?.count ?? 0n), 0n);
  return { count, revision: header.revision };
}

/** Deletes all keys of the spans, or none if one was put after the revision `seen`. */
export async function deleteUnchanged(spans: Span[], seen: bigint, note = ""): Promise<void> {
  const { succeeded } = await call(
    "Txn",
    {
      compare: spans.map((span) => ({
        ...rangeOf(span),
        target: "MOD",
        result: "LESS",
        mod_revision: seen + 1n,
      })),
      success: spans.map((span) => ({ request_delete_range: rangeOf(span) })),
    },
    { note },
  );
  if (!succeeded) throw new Error(t("A key has changed meanwhile. Nothing was deleted."));
}

/** The puts that make the store agree with `pairs`. */
export async function differences(pairs: Pair[]): Promise<Put[]> {
  const puts: Put[] = [];
  for (const portion of portions(pairs)) {
    const { responses } = await call("Txn", {
      success: portion.map(({ key }) => ({ request_range: { key } })),
    });
    const present = new Map<Bytes, KeyValue>();
    for (const kv of responses.flatMap((each) => each.response_range?.kvs ?? [])) present.set(kv.key, kv);
    for (const pair of portion) {
      const kv = present.get(pair.key);
      if (kv?.value !== pair.value) puts.push({ ...pair, seen: kv?.mod_revision ?? 0n });
    }
  }
  return puts;
}

/** One transaction for each portion. The error tells how many keys were written before it. */
export async function putAll(puts: Put[], onProgress: (done: number) => void, note = ""): Promise<void> {
  let done = 0;
  try {
    for (const portion of portions(puts)) {
      const { succeeded } = await call(
        "Txn",
        {
          compare: portion.map(unchanged),
          success: portion.map(operation),
        },
        { note },
      );
      if (!succeeded) throw new Error(t("A key has changed since the comparison."));
      onProgress((done += portion.length));
    }
  } catch (error) {
    const written = t("Keys written: {done} of {total}.", { done, total: puts.length });
    throw new Error(`${(error as Error).message} ${written}`);
  }
}
