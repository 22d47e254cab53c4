/** Keys in a file, as `etcd-pyctl export --as json` writes them (etcd_client/_tools/keyfiles.py). */

import { t } from "../strings";
import { type Bytes, escaped, toText } from "./bytes";

export type Pair = { key: Bytes; value: Bytes };

/** One JSON object. Throws for a key that is not UTF-8. */
export function fileOf(pairs: Pair[]): string {
  const lines = pairs.map(({ key, value }) => {
    const name = toText(key);
    if (name === undefined)
      throw new Error(t("{key} is not UTF-8, so a file cannot name it.", { key: escaped(key) }));
    return `  ${JSON.stringify(name)}: ${JSON.stringify(toText(value) ?? { base64: btoa(value) })}`;
  });
  return `{\n${lines.join(",\n")}\n}\n`;
}
