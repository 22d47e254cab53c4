import { expect, test } from "vitest";
import cases from "../../tests/data/proposals.json";
import { fromText, toText } from "../src/model/bytes";
import * as proposals from "../src/model/proposals";

const { caveatOf, closingNote, decode, folderOf, problemOf } = proposals;
const number = BigInt(cases.number);

test.each(cases.stored)("$name", ({ key, value, problem, folder, note, changes = [] }) => {
  const found = decode({ key: fromText(key), value: fromText(value), mod_revision: number });
  const rows = found.changes.map(({ key, seen, value }) => [
    toText(key),
    Number(seen),
    value === undefined ? null : toText(value),
  ]);
  expect([found.problem ?? null, rows]).toEqual([problem, changes]);
  if (!problem) expect([found.folder, found.note]).toEqual([folder, note]);
});

test("folders and limits", () => {
  expect({ ...proposals }).toMatchObject(cases.limits);
  for (const [keys, folder] of cases.folders) expect(folderOf((keys as string[]).map(fromText))).toBe(folder);
  for (const [length, size, problem] of cases.sizes as [number, number, string | null][]) {
    const value = fromText("x".repeat(size));
    const keys = Array.from({ length }, (_, at) => fromText(`/shop/${String(at).padStart(3, "0")}`));
    const changes = keys.map((key) => ({ key, value, seen: 0n }));
    expect(problemOf(changes, fromText("/shop/")) ?? null).toBe(problem);
  }
});

test("what the approver accepts and the log says", () => {
  for (const [proposer, user, caveat] of cases.caveats)
    expect(caveatOf(proposer ?? "", user ?? "") ?? null).toBe(caveat);
  for (const [verb, proposer = "", user = "", comment = "", note = "", text] of cases.notes)
    expect(closingNote(verb as proposals.Verb, { number, note }, proposer, user, comment)).toBe(text);
  const { letter, given, kept } = cases.long_note;
  expect(closingNote("approved", { number, note: letter.repeat(given) }, "dev", "ops", "")).toBe(
    `approved proposal ${number} of dev: ${letter.repeat(kept)}`,
  );
});
