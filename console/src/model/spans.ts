/** Ranges of keys, and the permissions that cover them (etcd: server/auth/range_perm_cache.go). */

import type { Permission } from "../api/generated";
import { type Bytes, EMPTY, escaped, join } from "./bytes";

/** The keys from `key` up to, but without, `end`. */
export interface Span {
  key: Bytes;
  end: Bytes;
}

/** Is above all keys, because it is no byte. */
export const END = "\u0100" as Bytes;
/** The lowest key. As a `range_end` it means that the range has no end. */
const NUL = "\0" as Bytes;

export const after = (key: Bytes) => join(key, NUL);
export const single = (key: Bytes): Span => ({ key, end: after(key) });
export const below = (prefix: Bytes): Span => ({ key: prefix || NUL, end: prefixEnd(prefix) });
export const contains = (span: Span, key: Bytes) => span.key <= key && key < span.end;
export const lower = (one: Bytes, other: Bytes) => (one < other ? one : other);
export const higher = (one: Bytes, other: Bytes) => (one > other ? one : other);

/** The first key above all keys with this prefix. */
export function prefixEnd(prefix: Bytes): Bytes {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last--;
  return last < 0
    ? END
    : ((prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1)) as Bytes);
}

/** The fields `key` and `range_end` of a request. */
export function rangeOf({ key, end }: Span): { key: Bytes; range_end: Bytes } {
  return { key, range_end: end === END ? NUL : end === after(key) ? EMPTY : end };
}

export function spanOf({ key, range_end }: { key: Bytes; range_end: Bytes }): Span {
  return range_end ? { key: key || NUL, end: range_end === NUL ? END : range_end } : single(key);
}

/** The same keys in ascending spans that do not touch. */
export function merged(spans: Span[]): Span[] {
  const found: Span[] = [];
  for (const span of spans.toSorted((one, other) => (one.key < other.key ? -1 : 1))) {
    const last = found.at(-1);
    if (last && span.key <= last.end) last.end = higher(last.end, span.end);
    else found.push({ ...span });
  }
  return found;
}

/** The parts of `spans` that are in `wanted`. */
export function within(spans: Span[], wanted: Span): Span[] {
  return spans
    .map((span) => ({ key: higher(span.key, wanted.key), end: lower(span.end, wanted.end) }))
    .filter((span) => span.key < span.end);
}

/** The parts of `spans` that are not in `gap`. */
export const without = (spans: Span[], gap: Span): Span[] => [
  ...within(spans, { key: NUL, end: gap.key }),
  ...within(spans, { key: gap.end, end: END }),
];

/** "/app/db", "/app/…" for a prefix, "[a, c)" for another range. */
export function describe(span: Span): string {
  if (span.key === NUL && span.end === END) return "…";
  if (span.end === after(span.key)) return escaped(span.key);
  if (span.end === prefixEnd(span.key)) return `${escaped(span.key)}…`;
  return `[${escaped(span.key)}, ${span.end === END ? "∞" : escaped(span.end)})`;
}

export type Verb = "READ" | "WRITE";
export type Roles = ReadonlyMap<string, Permission[]>;
export const ROOT = "root";

/** What each role permits. The role root permits everything, whatever permissions it has. */
export function grants(roles: Roles, verb: Verb): { role: string; span: Span }[] {
  return [...roles].flatMap(([role, permissions]) =>
    role === ROOT
      ? [{ role, span: below(EMPTY) }]
      : permissions
          .filter((each) => each.permType.includes(verb))
          .map((each) => ({ role, span: spanOf(each) })),
  );
}

export const permitted = (roles: Roles, verb: Verb) => merged(grants(roles, verb).map(({ span }) => span));
