/** Keys and fields that are masked, as in etcd_client/_tools/secrets.py. Both run tests/data/secrets.json. */

import type { Bytes } from "./bytes";
import type { Pair } from "./files";
import { LAST_GOOD, PROPOSALS, SECRETS } from "./internalKeys";
import { certainPlaces, fieldsOf, merged, parsed, type Place, placesIn, whole } from "./secretPlaces";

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

/** The keys and values for which a plan is requested. */
function plannedPairs(request: Bytes): Pair[] {
  type Change = { key: string; value?: string | null };
  try {
    const document = parsed(request) as Change & { changes?: Change[] };
    return (document.changes ?? [document]).map(({ key, value }) => ({
      key: atob(key) as Bytes,
      value: atob(value ?? "") as Bytes,
    }));
  } catch {
    return [];
  }
}

/** `declarations`: the keys below /_secrets/. `masksCertain`: also private keys and the passwords of URLs. */
export function maskOf(declarations: Pair[], masksCertain = false): Mask {
  const certain = (value: Bytes) => (masksCertain ? certainPlaces(value) : []);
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
    if (!(patterns.length || masksCertain) || !value) return [];
    const planned = PLAN_REQUEST.test(key) ? plannedPairs(value) : [];
    const isPart = PLAN_REQUEST.test(key) && /\.part[0-9]$/.test(key);
    const hasCopies = isPart || key.startsWith(LAST_GOOD) || key.startsWith(PROPOSALS);
    if (hasCopies || planned.some((each) => declared(each.key).length || certain(each.value).length))
      return whole(value);
    const found = declared(key);
    if (!found.every((fields) => fields.length)) return whole(value);
    return merged([...(found.length ? placesIn(value, fieldsOf(found.flat())) : []), ...certain(value)]);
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

/** Whether a value is or contains a sealed line, as in etcd_client/_tools/sealed_text.py. */
export const isSealed = (value?: Bytes) => /etcd-py-sealed-\d{1,9}:/.test(value ?? "");

/** Whether a change puts plain text in the place of a sealed value. */
export const unseals = ({ old, value }: { old?: Bytes; value?: Bytes }) =>
  isSealed(old) && !!value && !isSealed(value);
