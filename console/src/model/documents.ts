/** JSON that others have written, in which any field may be missing or of another type. */

import { type Bytes, escaped, toText } from "./bytes";

export type Document = Record<string, unknown>;

export const textOf = (value: unknown) =>
  typeof value === "string" ? value : value == null ? "" : JSON.stringify(value);
export const listOf = (value: unknown): unknown[] => (Array.isArray(value) ? value : []);
export const objectOf = (value: unknown) => (value && typeof value === "object" ? (value as Document) : {});

/** Empty if the value is no JSON object. */
export function documentOf(value: Bytes): Document {
  try {
    return objectOf(JSON.parse(toText(value) ?? ""));
  } catch {
    return {};
  }
}

/** The name of a host from its percent-encoded part of a key. */
export const nameOf = (part: string) =>
  escaped(part.replace(/%([0-9A-F]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16))) as Bytes);
