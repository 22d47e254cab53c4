import { expect, test } from "vitest";
import { CHINESE, t } from "../src/strings";

const sources = import.meta.glob<string>(["../src/**/*.{ts,tsx}", "!../src/strings.ts"], {
  query: "?raw",
  import: "default",
  eager: true,
});
const code = Object.values(sources).join("");

test("both languages have the same placeholders", () => {
  const names = (text: string) => (text.match(/\{\w+\}/g) ?? []).sort();
  for (const [english, chinese] of Object.entries(CHINESE))
    expect(names(chinese), english).toEqual(names(english));
});

test("each text is used", () => {
  expect(Object.keys(CHINESE).filter((text) => !code.includes(JSON.stringify(text)))).toEqual([]);
});

test("a value is not searched for placeholders", () => {
  expect(t("Revoke {what} from {name}?", { what: "{name} $&", name: "b" })).toBe("Revoke {name} $& from b?");
});
