/** Finding a text in keys and values, which need not be text themselves. */

import { type Bytes, fromText, toText } from "./bytes";

const literal = (bytes: string) =>
  bytes.replace(/[^a-z0-9]/gi, (byte) => `\\u${byte.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Matches bytes, so each letter stands for the UTF-8 of all its cases. Its one group is the match. */
export function patternOf(text: Bytes, matchesCase: boolean): RegExp {
  const letters = matchesCase ? undefined : toText(text);
  if (letters === undefined) return new RegExp(`(${literal(text)})`);
  const cases = (letter: string) => [...new Set([letter, letter.toLowerCase(), letter.toUpperCase()])];
  const parts = [...letters].map((letter) => `(?:${cases(letter).map(fromText).map(literal).join("|")})`);
  return new RegExp(`(${parts.join("")})`);
}

/** About `context` bytes on each side of the first match, within its line, and without cutting a character. */
export function excerpt(value: Bytes, pattern: RegExp, context: number) {
  const found = pattern.exec(value);
  const [index, match] = [found?.index ?? 0, found?.[0] ?? ""];
  const boundary = (at: number) => {
    for (let steps = 0; steps < 3 && (value.charCodeAt(at) & 0xc0) === 0x80; steps++) at++;
    return at;
  };
  const lineEnd = value.indexOf("\n", index + match.length);
  const start = Math.max(
    index > context ? boundary(index - context) : 0,
    index && value.lastIndexOf("\n", index - 1) + 1,
  );
  const end = Math.min(
    boundary(Math.max(index, context) + match.length + context),
    lineEnd < 0 ? Infinity : lineEnd,
  );
  return { text: value.slice(start, end) as Bytes, isCutBefore: start > 0, isCutAfter: end < value.length };
}
