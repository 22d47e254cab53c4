import { expect, test } from "vitest";
import cases from "../../tests/data/layers.json";
import { fromText, toText } from "../src/model/bytes";
import { decoded, HOST, placeOf, resolved, rowsOf, sharedMask, spellings } from "../src/model/layers";
import { maskOf } from "../src/model/secrets";

const pairsOf = (keys: object) =>
  Object.entries(keys).map(([key, value]) => ({ key: fromText(key), value: fromText(value) }));

test.each(cases.values)("$title", ({ layers, host, labels, keys, sources }) => {
  const given = new Map([
    [HOST, fromText(host)],
    ["%{env}", fromText(labels.env)],
  ]);
  const found = resolved(
    layers.flatMap((layer) => spellings(fromText(layer), given)),
    pairsOf(keys),
  );
  expect(Object.fromEntries([...found].map(([name, { key }]) => [toText(name), toText(key)]))).toEqual(
    sources,
  );
});

test.each(cases.secrets.shown)(
  "a secret of one environment is masked in all: %s",
  (name = "", value = "", shown) => {
    const declared = Object.entries(cases.secrets.declared).map(([pattern, fields]) => [
      `/_secrets${pattern}`,
      JSON.stringify(fields),
    ]);
    const mask = maskOf(pairsOf(Object.fromEntries(declared)));
    expect(sharedMask(mask, cases.secrets.prefixes.map(fromText), fromText(name), fromText(value))).toBe(
      shown,
    );
  },
);

test("a row differs by its values, not by their layers; a missing key is not an empty one", () => {
  const columns = [["/d/", "/a/"].map(fromText), ["/d/", "/b/"].map(fromText)];
  const rows = rowsOf(
    columns,
    pairsOf({ "/d/same": "1", "/a/same": "1", "/d/other": "1", "/b/other": "2", "/b/empty": "" }),
  );
  expect(rows.map(({ name, differs }) => [name, differs])).toEqual([
    ["empty", true],
    ["other", true],
    ["same", false],
  ]);
});

test("environments are the folders at the place of the placeholder", () => {
  const layer = fromText("/%{site}/5%%/env-%{env}.d/app");
  expect(placeOf(layer, "%{env}", new Map())).toBeUndefined();
  expect(placeOf(layer, "%{env}", new Map([["%{site}", fromText("eu")]]))).toEqual({
    start: "/eu/5%/env-",
    end: ".d/",
  });
  expect(["eu%2Fwest", "%41", "5%"].map(fromText).map(decoded)).toEqual(["eu/west", "%41", "5%"]);
});
