/** Keys and JSON fields that are masked, as in etcd_client/secrets.py. */

import { type Bytes, fromText, toText } from "./bytes";
import type { Pair } from "./files";

export const MASK = "***" as Bytes;
const PREFIX = "/_secrets/";
const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:\s*)?|[{}[\]]|[^\s{}[\],"]+/gs;

/** The value as it may be shown. */
export type Mask = (key: Bytes, value: Bytes) => Bytes;

function parsed(value: Bytes): unknown {
  try {
    return JSON.parse(toText(value) ?? "");
  } catch {
    return undefined;
  }
}

/** `*` is any text. A regular expression could take very long for a pattern with many of them. */
function matches(pattern: string, name: string): boolean {
  const [first = "", ...inner] = pattern.split("*");
  const last = inner.pop();
  if (last === undefined) return pattern === name;
  let at = name.startsWith(first) ? first.length : Infinity;
  for (const part of inner) at = name.includes(part, at) ? name.indexOf(part, at) + part.length : Infinity;
  return at + last.length <= name.length && name.endsWith(last);
}

/** In valid JSON, the values of these fields at any depth. */
function withoutFields(document: Bytes, names: string[]): Bytes {
  let [shown, at, depth, isInside] = ["", 0, 0, false];
  for (const { 0: token, 1: name, 2: colon, index } of document.matchAll(TOKEN)) {
    if (isInside) {
      depth += Number(token === "{" || token === "[") - Number(token === "}" || token === "]");
      [at, isInside] = [index + token.length, depth > 0];
    } else if (colon && names.includes(parsed(name as Bytes) as string)) {
      [shown, isInside] = [`${shown}${document.slice(at, index + token.length)}"${MASK}"`, true];
    }
  }
  return (shown + document.slice(at)) as Bytes;
}

/** `declarations`: the keys below /_secrets/. */
export function maskOf(declarations: Pair[]): Mask {
  const patterns = declarations.map(({ key, value }) => {
    const names = parsed(value);
    const isList = Array.isArray(names) && names.every((name) => typeof name === "string");
    const parts = key
      .slice(PREFIX.length)
      .replace(/^\/+|\/+$/g, "")
      .split("/");
    return { parts, fields: isList ? (names as string[]) : [] };
  });
  return (key, value) => {
    const names = key.replace(/^\//, "").split("/");
    const found = patterns.filter(
      ({ parts }) =>
        parts.length <= names.length && parts.every((part, at) => matches(part, names[at] ?? "")),
    );
    if (!found.length || !value) return value;
    if (found.some(({ fields }) => !fields.length)) return MASK;
    const wanted = found.flatMap(({ fields }) => fields);
    if (parsed(value) !== undefined) return withoutFields(value, wanted);
    // A document with a slip still has its secret.
    return wanted.some((name) => value.includes(fromText(name))) ? MASK : value;
  };
}
