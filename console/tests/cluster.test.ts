import { expect, test } from "vitest";
import { decode, encode } from "../src/api/codec";
import { parseSample, quantile, rate } from "../src/model/metrics";
import { tolerance, votersOf } from "../src/model/quorum";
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
