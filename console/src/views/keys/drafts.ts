/** Values that are being edited. They outlive views and connections, but exist only in the page's memory. */

import type { KeyValue } from "../../api/generated";
import { type Bytes, EMPTY } from "../../model/bytes";
import { Cell } from "../../model/cell";
import { type Mode, textOf } from "../../model/values";

export interface Draft {
  text: string;
  mode: Mode;
  /** The mod_revision from which it was made; 0 for a new key. */
  seen: bigint;
  /** The value of that revision. */
  old?: Bytes;
  lease: "keep" | "none" | "new" | "existing";
  /** Seconds for a new lease, the ID of an existing one. */
  leaseText: string;
  note?: string;
}

export const drafts = new Cell<ReadonlyMap<Bytes, Draft>>(new Map());

/** Counts this page's changes of keys, after which the tree is read again. */
export const keysChanged = new Cell(0);

export function setDraft(key: Bytes, draft: Draft | undefined): void {
  const all = new Map(drafts.value);
  if (draft) all.set(key, draft);
  else all.delete(key);
  drafts.value = all;
}

/** The value as text in this mode, or in Latin-1 if it is not UTF-8. */
export function editable(value: Bytes, mode: Mode): Pick<Draft, "text" | "mode"> {
  const text = textOf(value, mode);
  return text === undefined ? editable(value, "latin1") : { text, mode };
}

export function beginDraft(
  key: Bytes,
  stored: KeyValue | undefined,
  mode: Mode,
  value = stored?.value ?? EMPTY,
) {
  const lease = stored?.lease ? "keep" : "none";
  setDraft(key, {
    ...editable(value, mode),
    seen: stored?.mod_revision ?? 0n,
    old: stored?.value,
    lease,
    leaseText: "",
  });
}

addEventListener("beforeunload", (event) => drafts.value.size && event.preventDefault());
