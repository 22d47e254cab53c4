import { expect, test } from "vitest";
import shared from "../../tests/data/fleet.json";
import { type Bytes, fromText } from "../src/model/bytes";
import type { Pair } from "../src/model/files";
import { documentOf, hostsOf, isWell, planFolders } from "../src/model/fleet";
import { policyOptions } from "../src/model/policy";
import {
  canPromote,
  canUndo,
  haltRecord,
  promoteRequest,
  resumeDeletions,
  undoRequest,
} from "../src/model/rolloutActions";
import { type Group, groupsOf, stateOf } from "../src/model/rollouts";
import { readersOf } from "../src/model/running";
import { stagesOf } from "../src/model/stages";

const TOP = "/fleet/web/" as Bytes;
const { by, reason, now } = shared.operator;

const pairsOf = (keys: object): Pair[] =>
  Object.entries(keys).map(([key, value]) => ({
    key: fromText(TOP + key),
    value: fromText(JSON.stringify(value)),
  }));

const groupOf = (keys: object) => groupsOf("/fleet/" as Bytes, pairsOf(keys), [])[0]!;

/** What is put if each button of this action is pressed. */
function putsOf(action: string, group: Group): Pair[] {
  const { rollouts } = group;
  if (action === "halt") return [haltRecord(group, by, reason, now)];
  if (action === "promote")
    return rollouts.filter(canPromote).map((rollout) => promoteRequest(group, rollout, by));
  // The command leaves a completed rollout alone while another one is open.
  const open = rollouts.filter(({ state }) => state !== "done");
  if (action === "undo") return open.filter(canUndo).map((rollout) => undoRequest(group, rollout, by));
  return [];
}

test.each(shared.states)("state: $name", (given) => {
  const group = groupOf(given.keys);
  expect(stateOf(group)).toBe(given.state);
  expect(Object.fromEntries(group.rollouts.map(({ resource, state }) => [resource, state]))).toEqual(
    given.rollouts,
  );
});

test("a rollout has the keys of the list that its record names", () => {
  const state = { number: 2, keys: ["/a"], key_list: "1f" };
  const whole = { keys: ["/a", "/b"], has_all_keys: true };
  expect(groupOf({ "state/app": state }).rollouts).toMatchObject([{ keys: ["/a"], hasAllKeys: false }]);
  expect(groupOf({ "state/app": state, "keys/app/1f": whole }).rollouts).toMatchObject([
    { keys: ["/a", "/b"], hasAllKeys: true },
  ]);
});

test.each(shared.actions)("action: $name", (given) => {
  const group = groupOf(given.keys);
  const puts = Object.fromEntries(
    putsOf(given.action, group).map(({ key, value }) => [key.slice(TOP.length), documentOf(value)]),
  );
  expect(Object.keys(puts)).toEqual(Object.keys(given.puts));
  expect(puts).toMatchObject(given.puts);

  const ranges = given.action === "resume" ? resumeDeletions(group) : [];
  const isDeleted = (path: string) =>
    ranges.some(({ key, range_end = `${key}\0` }) => key <= TOP + path && TOP + path < range_end);
  expect(Object.keys(given.keys).filter(isDeleted).sort()).toEqual(given.deletes);
});

test.each(shared.reports)("reports: $name", (given) => {
  const hosts = hostsOf(TOP, pairsOf(given.keys)).map((host) => ({
    name: host.name,
    is_alive: host.isAlive,
    group: host.group,
    resources: host.resources.map(({ name }) => name),
    is_well: isWell(host),
  }));
  expect(hosts).toEqual(given.hosts);
});

test("a policy is shown as the options that set it", () => {
  const waves = [{ pause: true }, { hosts: 50, is_percent: true, bake_s: 300 }];
  const { policy } = groupOf({ policy: { canaries: 0, waves, concurrent_percent: 25, by: "ann" } });
  expect(policyOptions(policy!)).toBe("--canary 0 --waves 1:pause,50%:300s --max-concurrent 25%");
});

test("a request for plans goes only to the groups that have read the key", () => {
  const reports = Object.entries({ web: "APPLIED", denied: "UNKNOWN" }).flatMap(([group, state]) =>
    pairsOf({ [group]: { group, group_plans: true }, [`${group}/app`]: { state, keys: ["/app"] } }),
  );
  expect(planFolders(hostsOf(TOP, reports), ["/app/a"])).toEqual(["group/web"]);
});

test("a stage has its own bake time, or else those of the policy", () => {
  const waves = [
    { hosts: 50, is_percent: true, bake_s: 300, pause: true },
    { hosts: 100, is_percent: true },
  ];
  const settings = { canary: ["a", "b"], waves, bake_s: 30, reload_bake_s: 3 };
  expect(stagesOf(groupOf({ "settings/app": { settings } }), "app")).toEqual([
    { kind: "canaries", size: "a, b", bakeS: 30, reloadBakeS: 3, pauses: false },
    { kind: "wave", size: "50%", bakeS: 300, reloadBakeS: 300, pauses: true },
    { kind: "all", size: "100%", bakeS: 30, reloadBakeS: 3, pauses: false },
  ]);
  expect(stagesOf(groupOf({ "settings/app": {} }), "app")).toMatchObject([{ kind: "all" }]);
});

test("a stored policy is shown before a coordinator has copied it", () => {
  const stored = { key: fromText("/fleet/web"), value: fromText('{"canaries": 2}') };
  for (const copy of [[], pairsOf({ policy: { canaries: 1 } })])
    expect(groupsOf("/fleet/" as Bytes, [...copy, stored], [])[0]?.policy).toEqual({ canaries: 2 });
});

test("a member's version tells what it runs, and a report only without a rollback", () => {
  const reported = (state: string, revision: number) => ({ state, revision, keys: ["/app"] });
  const reports = pairsOf({
    "a/app": reported("ROLLED_BACK", 9),
    "b/app": reported("ROLLED_BACK", 9),
    "c/app": reported("WAITING_PROBE", 6),
    "d/app": reported("UNKNOWN", 0),
    "e/other": { ...reported("APPLIED", 9), keys: ["/apple"] },
  });
  const group = groupOf({
    "member/a~1": { host: "a" },
    "position/app/a~1": { parts: { "/app": { name: "new", revision: 9 } }, applied: { "/app": "old" } },
    "good/app/%2Fapp": { version: { name: "old", revision: 4 } },
  });
  const readers = readersOf("/app/key", hostsOf(TOP, reports), [group]);
  expect(readers.map(({ readAt }) => readAt)).toEqual([4, "unknown", 6, "unknown"]);
});
