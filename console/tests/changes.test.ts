import { expect, test } from "vitest";
import { type Bytes, fromText, toText } from "../src/model/bytes";
import { excerpt, patternOf } from "../src/model/search";
import { comparable } from "../src/model/values";

test.each([
  [
    ['{"a":1,"b":2}', '{"a":1,"b":3}'],
    ['{\n  "a": 1,\n  "b": 2\n}', '{\n  "a": 1,\n  "b": 3\n}'],
  ],
  [
    ['{"a":1}', '{"a": 1}'],
    ['{"a":1}', '{"a": 1}'],
  ],
  [
    ["a:  1\nb: 2", "a: 1\nb: 3"],
    ["a:  1\nb: 2", "a: 1\nb: 3"],
  ],
  [
    ["a", "\xff"],
    ["61", "ff"],
  ],
])("the diff of %j", (values, texts) =>
  expect(comparable("k" as Bytes, values as Bytes[]).texts).toEqual(texts),
);

test.each([
  ["DB1.example", "host db1.Example.com", "db1.Example"],
  ["école", "ÉCOLE", "ÉCOLE"],
  ["a.c", "abc", undefined],
  ["(预", "a(预发布", "(预"],
])("the search for %j in %j", (text, value, found) => {
  const match = patternOf(fromText(text), false).exec(fromText(value))?.[0];
  expect(match && toText(match as Bytes)).toBe(found);
});

test("a search can match the case, and any bytes", () => {
  expect(patternOf(fromText("DB"), true).test("db")).toBe(false);
  expect(patternOf("\xff[" as Bytes, false).test("a\xff[")).toBe(true);
});

test("an excerpt has the match, and whole characters", () => {
  const value = fromText(`${"预".repeat(50)}x${"发".repeat(50)}`);
  const { text, isCutBefore, isCutAfter } = excerpt(value, patternOf(fromText("X"), false), 7);
  expect([toText(text), isCutBefore, isCutAfter]).toEqual(["预预x发发发", true, true]);
  expect(excerpt(fromText("a\nb x\nc"), /x/, 7).text).toBe("b x");
});
