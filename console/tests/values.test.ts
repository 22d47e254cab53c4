import { expect, test } from "vitest";
import { type Bytes, EMPTY } from "../src/model/bytes";
import { fileOf } from "../src/model/files";
import { formatted, modeOf, MODES, textOf, valueOf } from "../src/model/values";
import { generator, HOSTILE } from "./random";

test("any value is shown in some mode, and saved as it was", () => {
  const random = generator(3);
  for (let round = 0; round < 3000; round++) {
    const value = random.bytes(HOSTILE, 20);
    expect(textOf(value, modeOf(EMPTY, value))).toBeDefined();
    for (const mode of MODES) {
      const text = textOf(value, mode);
      if (text === undefined) continue;
      expect(valueOf(text, mode)).toBe(value);
      expect(formatted(text, mode)).toBeTypeOf("string");
    }
  }
  expect(() => valueOf("0g", "hex")).toThrow("hexadecimal");
});

test.each([
  ['{"a":1}', "json"],
  ["a: 1\nb: 2\n", "yaml"],
  ["postgres://db", "text"],
  ["{broken", "text"],
  ["\0\x01", "hex"],
])("%j is shown as %s", (value, mode) => expect(modeOf(EMPTY, value as Bytes)).toBe(mode));

test("formatting keeps numbers, repeated names and comments", () => {
  expect(formatted('{"a":1.10,"a":[ ],"b":"\\" ,{","c":[12345678901234567890]}', "json")).toBe(
    '{\n  "a": 1.10,\n  "a": [],\n  "b": "\\" ,{",\n  "c": [\n    12345678901234567890\n  ]\n}',
  );
  expect(formatted("a:    0x10 # why\n---\nb:   1.10\n", "yaml")).toBe("a: 0x10 # why\n---\nb: 1.10\n");
});

test("a key that is not UTF-8 is not exported under another name", () => {
  expect(() => fileOf([{ key: "k\xff" as Bytes, value: EMPTY }])).toThrow("is not UTF-8");
});
