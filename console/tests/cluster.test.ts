import { expect, test } from "vitest";
import { decode, encode } from "../src/api/codec";
import { type Bytes, fromText } from "../src/model/bytes";
import { follows, hostsOf, isWell } from "../src/model/fleet";
import { parseSample, quantile, rate } from "../src/model/metrics";
import { tolerance, votersOf } from "../src/model/quorum";
import { groupsOf, withoutErrors } from "../src/model/rollouts";
import { duration, hexId, size } from "../src/model/units";

test("messages keep 64 bits, and get their zero values", () => {
  const request = { compare: [{ key: "\xff", target: "MOD", mod_revision: 0n }] };
  expect(encode("TxnRequest", request)).toEqual({
    compare: [{ key: "/w==", target: "MOD", mod_revision: "0" }],
  });
  expect(decode("Event", { kv: { lease: "9223372036854775807" } })).toMatchObject({
    type: "PUT",
    kv: { key: "", lease: 2n ** 63n - 1n },
  });
  expect(Object.keys(decode("ResponseOp", { response_put: {} }) as object)).toEqual(["response_put"]);
});

test("rates and quantiles are those between two samples", () => {
  const sample = (timeS: number, puts: number, ...counts: number[]) => {
    const buckets = ["0.1", "0.2", "+Inf"].map(
      (bound, index) => `sync_bucket{a="b",le="${bound}"} ${counts[index]}`,
    );
    const page = [
      `puts{a="1"} ${puts}`,
      `puts{a="2"} 1e3`,
      "# HELP puts 7",
      'etcdpy_tls_certificate_days_left{file="a b"} 2.5',
      ...buckets,
    ];
    return parseSample(page.join("\n"), ["puts", "sync"], timeS);
  };
  const [before, now] = [sample(0, 10, 100, 100, 100), sample(2, 30, 100, 110, 110)];
  expect([rate(before, now, "puts"), rate(now, before, "puts"), now.certificateDays]).toEqual([
    10,
    null,
    2.5,
  ]);
  expect(quantile(before, now, "sync", 0.5)).toBeCloseTo(0.15);
  expect(quantile(now, now, "sync", 0.5)).toBeNull();
  expect(quantile(now, sample(3, 0, 100, 110, 200), "sync", 0.99)).toBe(0.2);
});

test("learners do not count for the quorum", () => {
  const member = (isLearner: boolean, isRunning: boolean) => ({ isLearner, isRunning });
  expect(votersOf([member(false, true), member(false, false), member(true, true)])).toEqual({
    total: 2,
    running: 1,
  });
  expect([1, 2, 3, 4, 5].map((total) => tolerance({ total, running: total }))).toEqual([0, 0, 1, 1, 2]);
  expect(tolerance({ total: 2, running: 1 })).toBe(-1);
});

test("reports become hosts and groups, whatever they contain", () => {
  const pairs = (documents: Record<string, unknown>) =>
    Object.entries(documents).map(([key, document]) => ({
      key: key as Bytes,
      value: fromText(JSON.stringify(document)),
    }));
  const hosts = hostsOf(
    "s/" as Bytes,
    pairs({
      "s/a%2Fb": { group: "w/(e):b" },
      "s/a%2Fb/app": { state: "APPLIED", keys: ["/app"] },
      "s/dead/app": { state: {}, drift: 1, since: 1e300 },
      "s/null": null,
    }),
  );
  expect(
    hosts.map((host) => [host.name, isWell(host), follows(host, "/app/x"), follows(host, "/apple")]),
  ).toEqual([
    ["a/b", true, true, false],
    ["dead", false, false, false],
    ["null", true, false, false],
  ]);
  const groups = groupsOf("r/" as Bytes, pairs({ "r/w%2F%28e%29:b/halt": "no document" }), hosts);
  expect(groups).toMatchObject([{ name: "w/(e):b", hosts: [{ name: "a/b" }], halt: { host: "" } }]);
});

test("numbers have units", () => {
  expect([
    size(1023),
    size(1536),
    size(2n ** 31n),
    duration(192),
    duration(7200),
    duration(-1),
    hexId(-1n),
  ]).toEqual(["1023 B", "1.5 KiB", "2.0 GiB", "3 min 12 s", "2 h", "0 s", "ffffffffffffffff"]);
});

test("a reason loses the error that it quotes, and nothing else", () => {
  const long = "x".repeat(500);
  expect(withoutErrors("h1 rolled back: a: 1; h2 cannot go back", ["", "a: 1"])).toBe(
    "h1 rolled back; h2 cannot go back",
  );
  expect(withoutErrors(`h1: ${long.slice(0, 300)}; done`, [long])).toBe("h1; done");
  expect([withoutErrors("back", ["back"]), withoutErrors("rolled back", ["back"])]).toEqual([
    "",
    "rolled back",
  ]);
});
