/** Deleting ranges of keys, however many they are. It fails if one was put after the user has seen them. */

import { rangeOf, type Span } from "../model/spans";
import { t } from "../strings";
import { call } from "./gateway";
import type { KeyValue } from "./generated";

/** The number of keys, the first `most` of them, and the revision at which they were read. */
export async function previewKeys(spans: Span[], most: number) {
  const success = spans.map((span) => ({ request_range: { ...rangeOf(span), limit: BigInt(most) } }));
  const { responses, header } = await call("Txn", { success });
  const count = responses.reduce((sum, each) => sum + (each.response_range?.count ?? 0n), 0n);
  const first: KeyValue[] = responses.flatMap((each) => each.response_range?.kvs ?? []).slice(0, most);
  return { count, first, revision: header.revision };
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
