/** Random inputs from a seed, so that a failure can be repeated. */

import type { Bytes } from "../src/model/bytes";

export function generator(seed: number) {
  const below = (limit: number) => Math.floor(((seed = (seed * 48271) % 2147483647) / 2147483647) * limit);
  const bytes = (parts: string[], most: number) =>
    Array.from({ length: below(most + 1) }, () => parts[below(parts.length)]).join("") as Bytes;
  return { below, bytes };
}

/** Syntax, UTF-8 of one to four bytes, a byte order mark, a surrogate, a change of direction, and stray bytes. */
export const HOSTILE = [
  ..."\\x41 \"'{}[]:,#&*!-\0\t\r\n\x7f\x80\xc3\xff",
  "\xc3\xa9",
  "\xef\xbb\xbf",
  "\xed\xa0\x80",
  "\xe2\x80\xae",
  "\xf0\x9f\x98\x80",
];
