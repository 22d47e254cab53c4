import { expect, test } from "vitest";
import { type Bytes, EMPTY, escaped, fromText, unescaped } from "../src/model/bytes";
import { type Child, listChildren, type ReadKeys } from "../src/model/listing";
import { below, contains, describe, merged, permitted, rangeOf, type Span, spanOf } from "../src/model/spans";
import { generator, HOSTILE } from "./random";

const bytes = (text: string) => text as Bytes;

test("any bytes are escaped to one visible line, and back", () => {
  const random = generator(1);
  for (let round = 0; round < 5000; round++) {
    const key = random.bytes(HOSTILE, 8);
    expect(unescaped(escaped(key))).toBe(key);
    expect(escaped(key)).not.toMatch(/[\p{Cc}\p{Cf}]/u);
  }
  expect(escaped(fromText("/配置/é"))).toBe("/配置/é");
});

test("spans are written as etcd's ranges", () => {
  expect(rangeOf(below(EMPTY))).toEqual({ key: "\0", range_end: "\0" });
  expect(rangeOf(below(bytes("a\xff")))).toEqual({ key: "a\xff", range_end: "b" });
  expect(rangeOf(below(bytes("\xff")))).toEqual({ key: "\xff", range_end: "\0" });
  expect(describe(spanOf({ key: bytes("a"), range_end: bytes("\0") }))).toBe("[a, ∞)");
});

test("the permissions of all roles are joined", () => {
  const permission = (permType: "READ" | "WRITE" | "READWRITE", key: string, end: string) => ({
    permType,
    key: bytes(key),
    range_end: bytes(end),
  });
  const roles = new Map([
    ["one", [permission("READ", "a", "c"), permission("WRITE", "x", "")]],
    ["two", [permission("READWRITE", "c", "d")]],
  ]);
  expect(permitted(roles, "READ").map(describe)).toEqual(["[a, d)"]);
  expect(permitted(roles, "WRITE").map(describe)).toEqual(["c…", "x"]);
  expect(permitted(new Map([["root", []]]), "WRITE")).toEqual([below(EMPTY)]);
});

/** A store that refuses what is not readable. Each key stands for `weight` keys when they are counted. */
function storeOf(keys: Bytes[], readable: Span[], weight = 1) {
  const store = { counted: 0 };
  const read: ReadKeys = async (asked, limit) => {
    const span = spanOf(rangeOf(asked));
    expect(readable.some(({ key, end }) => key <= span.key && span.end <= end)).toBe(true);
    const found = keys.filter((key) => contains(span, key));
    store.counted += found.length;
    return { keys: found.slice(0, limit), count: found.length * (found.length > limit ? weight : 1) };
  };
  return { store, read };
}

async function allChildren(read: ReadKeys, readable: Span[], folder: Bytes, separator: Bytes) {
  const children: Child[] = [];
  for (let from: Bytes | undefined = folder; from !== undefined;) {
    const page = await listChildren(read, readable, folder, separator, from);
    children.push(...page.children);
    from = page.next;
  }
  return children;
}

test("the pages of a folder are its readable children, each once", async () => {
  const random = generator(2);
  const key = (most: number) => random.bytes(["a", "b", "/", "0", "\0", "\xff"], most);
  for (let round = 0; round < 300; round++) {
    const keys = [...new Set(Array.from({ length: random.below(900) }, () => key(6)))].filter(Boolean).sort();
    const readable = merged([below(key(2)), below(key(2)), below(key(1))]);
    const [folder, separator] = [key(1), bytes(["/", "", "ab", "\xff"][random.below(4)] as string)];
    const wanted = new Set<string>();
    for (const each of keys.filter(
      (each) => each.startsWith(folder) && readable.some((span) => contains(span, each)),
    )) {
      const cut = separator ? each.indexOf(separator, folder.length) : -1;
      wanted.add(cut < 0 ? `false ${each}` : `true ${each.slice(0, cut + separator.length)}`);
    }
    const found = await allChildren(storeOf(keys, readable, 1000).read, readable, folder, separator);
    expect(found.map(({ key, isFolder }) => `${isFolder} ${key}`)).toEqual([...wanted]);
  }
});

test("the store does not count all keys again for each large folder", async () => {
  const keys = Array.from({ length: 30_000 }, (_, number) =>
    bytes(`${String(number % 100).padStart(2, "0")}/${number}`),
  );
  const { store, read } = storeOf(keys.sort(), [below(EMPTY)], 100);
  expect(await allChildren(read, [below(EMPTY)], EMPTY, bytes("/"))).toHaveLength(100);
  expect(store.counted).toBeLessThan(20 * keys.length); // 50 times without the narrower ranges
});
