/** Messages to the JSON of the gateway and back, by the generated tables. */

import { MESSAGES } from "./generated";

/** A request, in which any field may be left out. */
export type Sparse<T> = T extends string | bigint | boolean | number
  ? T
  : T extends (infer Item)[]
    ? Sparse<Item>[]
    : { [Name in keyof T]?: Sparse<T[Name]> };

type Fields = Record<string, unknown>;

export function encode(type: string, value: unknown): unknown {
  if (type === "Bytes") return btoa(value as string);
  if (type === "bigint") return String(value);
  const fields = MESSAGES[type];
  if (!fields) return value;
  const json: Fields = {};
  for (const [name, [label, inner]] of Object.entries(fields)) {
    const field = (value as Fields)[name];
    if (field === undefined) continue;
    json[name] =
      label === "repeated" ? (field as unknown[]).map((item) => encode(inner, item)) : encode(inner, field);
  }
  return json;
}

/** The gateway omits zero values. Here each field has its value, unless it belongs to a oneof. */
export function decode(type: string, json: unknown): unknown {
  if (type === "Bytes") return atob((json ?? "") as string);
  if (type === "bigint") return BigInt((json ?? 0) as string);
  if (type === "boolean") return json ?? false;
  if (type === "number") return json ?? 0;
  if (type === "string") return json ?? "";
  if (type.startsWith("=")) return json ?? type.slice(1);
  const message: Fields = {};
  for (const [name, [label, inner]] of Object.entries(MESSAGES[type] ?? {})) {
    const field = (json as Fields | undefined)?.[name];
    if (label === "repeated") message[name] = ((field ?? []) as unknown[]).map((item) => decode(inner, item));
    else if (label === "single" || field !== undefined) message[name] = decode(inner, field);
  }
  return message;
}
