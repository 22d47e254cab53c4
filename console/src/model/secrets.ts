/** Keys and fields that are masked, as in etcd_client/_tools/secrets.py. Both run tests/data/secrets.json. */

import type { Bytes } from "./bytes";
import type { Pair } from "./files";
import { LAST_GOOD, PROPOSALS, SECRETS } from "./internalKeys";
import { fieldsOf, parsed, type Place, placesIn, whole } from "./secretPlaces";

/** The value as it may be shown. `parts`: what that hides. `covers`: whether the key can have a secret. */
export interface Mask {
  (key: Bytes, value: Bytes): Bytes;
  parts(key: Bytes, value: Bytes): string[];
  covers(key: Bytes): boolean;
}

const PLAN_REQUEST = /\/plan\/(request|group\/[^/]+)\/[^/]*$/;

/** `*` is any text. A regular expression could take very long for a pattern with many of them. */
function matches(pattern: string, name: string): boolean {
  const [first = "", ...inner] = pattern.split("*");
  const last = inner.pop();
  if (last === undefined) return pattern === name;
  let at = name.startsWith(first) ? first.length : Infinity;
  for (const part of inner) at = name.includes(part, at) ? name.indexOf(part, at) + part.length : Infinity;
  return at + last.length <= name.length && name.endsWith(last);
}

/** The fewest first names of a key that the parts of a pattern match; undefined if it is not below it. */
function matchedDepth(parts: string[], names: string[]): number | undefined {
  let depths = [0];
  for (const part of parts) {
    const least = depths[0] ?? Infinity;
    depths =
      part === "**"
        ? [...names.keys(), names.length].filter((at) => at >= least)
        : depths.filter((at) => at < names.length && matches(part, names[at] ?? "")).map((at) => at + 1);
  }
  return depths[0];
}

/** The keys for which a plan is requested. */
function plannedKeys(request: Bytes): Bytes[] {
  try {
    const document = parsed(request) as { key: string; changes?: { key: string }[] };
    return (document.changes ?? [document]).map(({ key }) => atob(key) as Bytes);
  } catch {
    return [];
  }
}

/** `declarations`: the keys below /_secrets/. */
export function maskOf(declarations: Pair[]): Mask {
  const patterns = declarations.map(({ key, value }) => {
    const names = parsed(value);
    const isList = Array.isArray(names) && names.every((name) => typeof name === "string");
    const parts = key
      .slice(SECRETS.length)
      .replace(/^\/+|\/+$/g, "")
      .split("/");
    return { parts, fields: isList ? (names as string[]) : [] };
  });

  /** The fields of each declaration that applies; none if the key itself is named like a field. */
  function declared(key: Bytes): string[][] {
    const names = key.replace(/^\//, "").split("/");
    return patterns.flatMap(({ parts, fields }) => {
      const depth = matchedDepth(parts, names);
      if (depth === undefined) return [];
      const own = names.slice(Math.min(depth, names.length - 1)).join("/") as Bytes;
      return [fieldsOf(fields)(own) ? [] : fields];
    });
  }

  function places(key: Bytes, value: Bytes): Place[] {
    if (!patterns.length || !value) return [];
    const planned = PLAN_REQUEST.test(key) ? plannedKeys(value) : [];
    const hasCopies = key.startsWith(LAST_GOOD) || key.startsWith(PROPOSALS);
    if (hasCopies || planned.some((name) => declared(name).length)) return whole(value);
    const found = declared(key);
    if (!found.length) return [];
    return found.every((fields) => fields.length) ? placesIn(value, fieldsOf(found.flat())) : whole(value);
  }

  function mask(key: Bytes, value: Bytes): Bytes {
    let [shown, at] = ["", 0];
    for (const { start, end, mask } of places(key, value))
      [shown, at] = [shown + value.slice(at, start) + mask, end];
    return (shown + value.slice(at)) as Bytes;
  }

  const parts = (key: Bytes, value: Bytes) =>
    places(key, value).map(({ start, end }) => value.slice(start, end));
  return Object.assign(mask, { parts, covers: (key: Bytes) => declared(key).length > 0 });
}
