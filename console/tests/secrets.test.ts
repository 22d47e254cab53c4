import { expect, test } from "vitest";
import cases from "../../tests/data/secrets.json";
import { fromText } from "../src/model/bytes";
import { maskOf } from "../src/model/secrets";

const mask = maskOf(
  Object.entries(cases.declared).map(([pattern, fields]) => ({
    key: fromText(`/_secrets${pattern}`),
    value: fromText(JSON.stringify(fields)),
  })),
);

test.each(cases.values)("%s: %s", (key = "", value = "", shown = "") => {
  expect(mask(fromText(key), fromText(value))).toBe(fromText(shown));
});
