/** What is to become of a key. */

import type { KeyValue } from "../api/generated";
import type { Bytes } from "./bytes";

/** Without `value` the key is deleted. `seen`, `old`: its mod_revision and value at the time of the plan; 0 if new. */
export interface KeyChange {
  key: Bytes;
  value?: Bytes;
  seen: bigint;
  old?: Bytes;
}

export const changeOf = (key: Bytes, value: Bytes | undefined, before?: KeyValue): KeyChange => ({
  key,
  value,
  seen: before?.mod_revision ?? 0n,
  old: before?.value,
});
