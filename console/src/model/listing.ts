/** The children of a folder, found by ranges with a limit. The keys inside a child folder are skipped. */

import { type Bytes, slice } from "./bytes";
import { after, END, higher, lower, prefixEnd, type Span, within } from "./spans";

/** A key, or a folder, whose `key` ends with the separator. */
export interface Child {
  key: Bytes;
  isFolder: boolean;
}

/** `next`: where the following page begins; undefined after the last one. */
export interface Page {
  children: Child[];
  next?: Bytes;
}

/** `count`: of all keys in the span. */
export type ReadKeys = (span: Span, limit: number) => Promise<{ keys: Bytes[]; count: number }>;

export const PAGE_CHILDREN = 200;
const PAGE_REQUESTS = 40;
const MANY_KEYS = 20_000;

/** Only keys in `readable` are requested. An empty separator makes no folders. */
export async function listChildren(
  read: ReadKeys,
  readable: Span[],
  folder: Bytes,
  separator: Bytes,
  from: Bytes = folder,
): Promise<Page> {
  const children: Child[] = [];
  const end = prefixEnd(folder);
  let position = from;
  let limit = PAGE_CHILDREN;
  let isLarge = false;
  for (let requests = 0; ; requests++) {
    const [span] = within(readable, { key: position, end });
    if (!span) return { children };
    if (children.length >= PAGE_CHILDREN || requests >= PAGE_REQUESTS) return { children, next: position };
    // The store counts all keys of a range, whatever the limit. In a large one, try the nearest names first.
    const near: Bytes = isLarge ? endOfSimilar(children) : END;
    const tried: Span = { key: span.key, end: near > span.key ? lower(near, span.end) : span.end };
    const { keys, count } = await read(tried, limit);
    const known = children.length;
    for (const key of keys) {
      if (key < position) continue;
      const cut = separator ? key.indexOf(separator, folder.length) : -1;
      const child = cut < 0 ? key : slice(key, 0, cut + separator.length);
      children.push({ key: child, isFolder: cut >= 0 });
      position = cut < 0 ? after(child) : prefixEnd(child);
    }
    if (count <= keys.length) position = higher(position, tried.end);
    if (tried.end === span.end) isLarge = count > MANY_KEYS;
    limit = Math.min(PAGE_CHILDREN, 20 * Math.max(1, children.length - known));
  }
}

/** The end of the keys that begin like the last two children. */
function endOfSimilar(children: Child[]): Bytes {
  const [one, other] = children.slice(-2).map((child) => child.key);
  if (one === undefined || other === undefined) return END;
  let length = 0;
  while (length < one.length && one[length] === other[length]) length++;
  return prefixEnd(slice(one, 0, length));
}
