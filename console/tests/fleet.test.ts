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
  hasStateBefore,
  promoteRequest,
  resumeDeletions,
  undoRequest,
} from "../src/model/rolloutActions";
import { type Group, groupsOf, stateOf } from "../src/model/rollouts";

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

test("a completed rollout can be undone while the state before it is recorded", () => {
  const [before, ...older] = [8, 7, 6, 5, 4].map((rollout) => ({ name: "v", rollout }));
  const lastGood = [{ rollout: 9, before, older }, { rollout: 1 }];
  expect([9, 5, 4, 1].map((number) => hasStateBefore(lastGood, number))).toEqual([true, true, false, false]);
});
