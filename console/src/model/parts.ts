/** The part of a resource that a key belongs to, as in etcd_fleet/protocol/parts.py. Both run tests/data/parts.json. */

import { listOf, objectOf, textOf } from "./fleet";

/** Whether one segment of a key matches one of a pattern, as by Python's fnmatch. */
function matches(segment: string, pattern: string): boolean {
  const literal = (text: string) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const source = pattern.replace(/\[(!?)(.[^\]]*)\]|\*+|./gsu, (sign, not: string, set?: string) => {
    if (set) return `[${not && "^"}${literal(set)}]`;
    return sign[0] === "*" ? ".*" : sign === "?" ? "." : literal(sign);
  });
  try {
    return new RegExp(`^${source}$`, "su").test(segment);
  } catch {
    return false; // An empty range, such as [z-a].
  }
}

/** `patterns`: as a record has them. */
export function partNameOf(key: string, patterns: unknown): string {
  const segments = key.split("/");
  for (const { pattern, name } of listOf(patterns).map(objectOf)) {
    const wanted = textOf(pattern).split("/");
    if (wanted.length > segments.length || !wanted.every((each, at) => matches(segments[at] ?? "", each)))
      continue;
    const names = segments.filter((_, at) => wanted[at] === "*");
    return textOf(name).replaceAll("*", () => (names.length ? names.join("/") : "*"));
  }
  return "other keys";
}
