/** Every put of this page. The member asks the guard of writes, and writes nothing if a key has changed. */

import type { KeyChange } from "../model/changeSet";
import { t } from "../strings";
import { inquire, sent } from "./questions";

/** `lease`: for a single key; 0 is none, and without it the key keeps its own. `isRestore`: a change is taken back. */
export interface WriteOptions {
  note?: string;
  lease?: bigint;
  isRestore?: boolean;
}

/** Throws if the guard refuses the changes. */
export const check = (changes: KeyChange[]) => inquire("check", { changes: sent(changes) });

/** Makes all changes at one revision, and returns it. Throws KeysChanged. */
export async function write(
  changes: KeyChange[],
  { note = "", lease, isRestore }: WriteOptions,
): Promise<bigint> {
  return BigInt(
    await inquire<string>("write", { changes: sent(changes), note, lease: lease?.toString(), isRestore }),
  );
}

/** Makes several transactions. The error tells how many changes were made before it. */
export async function writeAll(
  parts: KeyChange[][],
  options: WriteOptions,
  onProgress?: (done: number) => void,
) {
  let [done, revision] = [0, 0n];
  const total = parts.flat().length;
  try {
    for (const part of parts) {
      revision = await write(part, options);
      done += part.length;
      if (done < total) onProgress?.(done);
    }
    return revision;
  } catch (error) {
    throw new Error(`${(error as Error).message} ${t("Keys written: {done} of {total}.", { done, total })}`);
  }
}
