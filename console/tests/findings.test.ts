import { expect, test } from "vitest";
import shared from "../../tests/data/findings.json";
import { findingsOf } from "../src/model/findings";
import { seriesOf } from "../src/model/metrics";
import { type Cluster, type Seen, standingOf } from "../src/model/observed";

const { defaults, cases } = shared;

/** With the names of TypeScript, and without nulls. */
const converted = (fields: object) =>
  Object.fromEntries(
    Object.entries(fields).map(([name, value]) => [
      name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
      value ?? undefined,
    ]),
  );

function memberOf(given: object): Seen {
  const fields = { ...defaults.member, ...given };
  return converted({ ...fields, status: fields.status && { ...defaults.status, ...fields.status } }) as Seen;
}

test.each(cases)("$name", (given) => {
  const members = given.members.map(memberOf);
  const cluster = converted({ ...defaults.cluster, ...given, members }) as Cluster;
  const { survives, unasked } = standingOf(members);
  expect(findingsOf(cluster)).toEqual(given.findings);
  expect([Math.max(survives, 0), unasked.map(({ name }) => name)]).toEqual([
    given.survives,
    given.unasked ?? [],
  ]);
});

test("series have their labels sorted and not escaped", () => {
  const page = '# HELP a 1\nleft{file="C:\\\\a \\"b\\".crt"} 3\npeers{Remote="b",Local="a"} 1\nup 1e3\n';
  expect(seriesOf(page)).toEqual({
    'left{file="C:\\a "b".crt"}': 3,
    'peers{Local="a",Remote="b"}': 1,
    up: 1000,
  });
});
