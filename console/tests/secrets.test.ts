import { expect, test } from "vitest";
import cases from "../../tests/data/secrets.json";
import { fromText } from "../src/model/bytes";
import { maskOf } from "../src/model/secrets";

const declarations = Object.entries(cases.declared).map(([pattern, fields]) => ({
  key: fromText(`/_secrets${pattern}`),
  value: fromText(JSON.stringify(fields)),
}));
const mask = maskOf(declarations);

test.each(cases.values)("%s: %s", (key = "", value = "", shown = "") => {
  expect(mask(fromText(key), fromText(value))).toBe(fromText(shown));
});

test.each(cases.certain)("certain in %s: %s", (key = "", value = "", shown = "") => {
  expect(maskOf(declarations, true)(fromText(key), fromText(value))).toBe(fromText(shown));
});
