import { expect, test } from "vitest";
import shared from "../../tests/data/parts.json";
import { type Bytes, fromText } from "../src/model/bytes";
import { hostsOf } from "../src/model/fleet";
import { partNameOf } from "../src/model/parts";
import { groupsOf, returningKeys } from "../src/model/rollouts";
import { situationsOf } from "../src/model/situations";

const TOP = "/fleet/web/" as Bytes;
const { patterns } = shared;
const pairsOf = (keys: object) =>
  Object.entries(keys).map(([key, value]) => ({
    key: fromText(TOP + key),
    value: fromText(JSON.stringify(value)),
  }));
const groupOf = (keys: object) => groupsOf("/fleet/" as Bytes, pairsOf(keys), [])[0]!;
const server = (name: string, number = 1) => `/nginx/upstreams/${name}/servers/${number}`;
const held = (name: string) => ({
  name: `upstream ${name}`,
  changes: [{ revision: 5, keys: [server(name)] }],
  rollout: 2,
  along: "with the next write",
});
const undone = {
  number: 3,
  state: "halted",
  is_undone: true,
  keys: [server("blog")],
  targets: { "/nginx": {} },
};

test.each(Object.entries(shared.parts))("the part of %s", (key, name) => {
  expect(partNameOf(key, patterns)).toBe(name);
});

test("a stopped value goes out again only with a write to its part", () => {
  const group = groupOf({
    "state/nginx": { ...undone, blamed: [held("blog")], patterns },
    "held/nginx": { parts: [held("wiki")], patterns },
  });
  expect(returningKeys(group, [server("shop"), server("wiki")])).toEqual([]);
  for (const name of ["blog", "wiki"])
    expect(returningKeys(group, [server(name, 2)])).toEqual([server(name)]);
});

test.each([
  [{ state: "WAITING_PROBE", along: "" }, [server("wiki")]],
  [{ along: "after the next failure" }, []],
  [{ along: "" }, []],
])("a write takes along what is held as %j: %j", (fields, keys) => {
  const group = groupOf({
    "state/nginx": { ...undone, state: "done" },
    "held/nginx": { parts: [{ ...held("wiki"), ...fields }], patterns },
  });
  expect(returningKeys(group, [server("wiki", 2)])).toEqual(keys);
});

test("a resource that cannot leave a write out sends it out with any write", () => {
  const group = groupOf({ "state/nginx": undone });
  expect(returningKeys(group, [server("shop")])).toEqual([server("blog")]);
  expect(returningKeys(group, ["/nginx2/key"])).toEqual([]);
});

test("the parts of one transaction are one situation", () => {
  const changes = [{ revision: 5, keys: [server("wiki"), server("blog")] }];
  const group = groupOf({
    "held/nginx": { parts: ["wiki", "blog"].map((name) => ({ ...held(name), changes })) },
  });
  expect(situationsOf([group], [])).toMatchObject([
    { parts: ["upstream wiki", "upstream blog"], remedy: { kind: "restore", number: 2 } },
  ]);
});

test("separate writes of one rollout are restored separately", () => {
  const group = groupOf({ "held/nginx": { parts: [held("wiki"), held("blog")] } });
  expect(situationsOf([group], [])).toMatchObject(
    ["wiki", "blog"].map((name) => ({ remedy: { only: [server(name)] }, next: "" })),
  );
});

test("a resource that all members have dropped has no held parts", () => {
  const records = { "held/nginx": { parts: [held("wiki")] }, coordinator: {} };
  expect(groupOf(records).held).toEqual([]);
  expect(groupOf({ ...records, "settings/nginx": {} }).held).toHaveLength(1);
});

test("a host's failure is shown unless its rollout tells it", () => {
  const report = (host: string, state: string, error: string) => ({
    [host]: { group: "web" },
    [`${host}/nginx`]: { state, error },
  });
  const reports = {
    ...report("a", "ROLLED_BACK", "answers 500"),
    ...report("b", "FAILED", "disk full"),
    ...report("c", "FAILED", "disk full"),
  };
  const group = groupOf({ "state/nginx": { ...undone, cause: "answers 500" } });
  expect(situationsOf([group], hostsOf(TOP, pairsOf(reports)))).toMatchObject([
    { hosts: ["b", "c"], cause: "disk full" },
    { kind: "rollout" },
  ]);
});
