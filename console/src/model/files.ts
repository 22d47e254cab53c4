/** Keys in a file, in the formats of `etcd-pyctl export` and `apply` (etcd_ctl/data/files.py). */

import { isMap, isScalar, parseDocument } from "yaml";
import { t } from "../strings";
import { type Bytes, escaped, fromText, toText } from "./bytes";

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

/** A mapping in JSON or YAML. Numbers stay as they are written. Throws one line. */
export function pairsOf(text: string): Pair[] {
  const document = parseDocument(text, { schema: "failsafe", uniqueKeys: false, resolveKnownTags: false });
  if (document.errors[0]) throw new Error(document.errors[0].message.split(":\n")[0]);
  if (!isMap(document.contents)) throw new Error(t("Expected a mapping from keys to values."));
  const found = new Map<Bytes, Bytes>();
  for (const item of document.contents.items) {
    const key = fromText(isScalar(item.key) ? String(item.key.value) : "");
    const value = bytesOf(item.value);
    if (!key) throw new Error(t("Expected a mapping from keys to values."));
    if (found.has(key)) throw new Error(t("{key} is there twice.", { key: escaped(key) }));
    if (value === undefined) throw new Error(t("{key}: expected text, or base64.", { key: escaped(key) }));
    found.set(key, value);
  }
  return [...found].map(([key, value]) => ({ key, value }));
}

function bytesOf(node: unknown): Bytes | undefined {
  if (isMap(node)) return node.items.length === 1 ? fromBase64(node.get("base64")) : undefined;
  if (!isScalar(node)) return undefined;
  return node.tag === "tag:yaml.org,2002:binary"
    ? fromBase64(node.value)
    : fromText(String(node.value ?? ""));
}

function fromBase64(text: unknown): Bytes | undefined {
  try {
    return typeof text === "string" ? (atob(text) as Bytes) : undefined;
  } catch {
    return undefined;
  }
}

const PORTION_KEYS = 100;
const PORTION_BYTES = 1_000_000;

/** Parts that fit into a transaction with the server's default limits. A key counts twice: it is compared. */
export function portions<T extends Pair>(pairs: T[]): T[][] {
  const found: T[][] = [];
  let sizeBytes = Infinity;
  for (const pair of pairs) {
    const ownBytes = 2 * pair.key.length + pair.value.length;
    sizeBytes += ownBytes;
    if (sizeBytes > PORTION_BYTES || found.at(-1)?.length === PORTION_KEYS) {
      found.push([]);
      sizeBytes = ownBytes;
    }
    found.at(-1)?.push(pair);
  }
  return found;
}
