/** Which layer gives each value, as in etcd_client/layers.py. Both run tests/data/layers.json. */

import { type Bytes, fromText, join, slice } from "./bytes";
import type { Pair } from "./files";
import type { Mask } from "./secrets";

const PLACEHOLDER = /%(?:\{([^{}]*)\}|(.?))/gs;
export const HOST = "%H";
const MASK = "***" as Bytes;

/** The text for each placeholder, such as `%{env}`. */
export type Labels = ReadonlyMap<string, Bytes>;

/** Without `%%`. */
export const placeholdersOf = (layer: Bytes): string[] =>
  [...layer.matchAll(PLACEHOLDER)].map(([all]) => all).filter((each) => each !== "%%");

export const isKnown = (placeholder: string) => placeholder === HOST || /^%\{.+\}$/s.test(placeholder);

const encoded = (label: Bytes) =>
  label.replace(
    /[^\w.~@:+=,-]/g,
    (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`,
  );

export function decoded(name: Bytes): Bytes {
  const label = name.replace(/%([0-9A-F]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  return encoded(label as Bytes) === name ? (label as Bytes) : name;
}

const expanded = (layer: Bytes, labels: Labels, spelled: (label: Bytes) => string = String) =>
  layer.replace(PLACEHOLDER, (all) => (all === "%%" ? "%" : spelled(labels.get(all) as Bytes))) as Bytes;

const hasLabels = (layer: Bytes, labels: Labels) => placeholdersOf(layer).every((each) => labels.get(each));

/** The prefixes of a layer, with their last slash; the later one wins. None if it lacks a label. */
export function spellings(layer: Bytes, labels: Labels): Bytes[] {
  if (!hasLabels(layer, labels)) return [];
  const both = [expanded(layer, labels, encoded), expanded(layer, labels)];
  return [...new Set(both.map((each) => `${each.replace(/\/+$/, "")}/` as Bytes))];
}

/** The folder whose children are named after `placeholder`, and what surrounds it in their names. */
export function placeOf(layer: Bytes, placeholder: string, labels: Labels) {
  const at = [...layer.matchAll(PLACEHOLDER)].find(([all]) => all === placeholder)?.index;
  if (at === undefined) return undefined;
  const before = slice(layer, 0, at);
  const after = slice(layer, at + placeholder.length).split("/")[0] as Bytes;
  if (!hasLabels(join(before, after), labels)) return undefined;
  return { start: expanded(before, labels), end: join(expanded(after, labels), fromText("/")) };
}

/** The key that gives a value, and the prefix of its layer. */
export type Source = Pair & { layer: Bytes };

/** By the name below the layers. `prefixes`: the `spellings` of all layers, in order. */
export function resolved(prefixes: Bytes[], kvs: Pair[]): Map<Bytes, Source> {
  const found = new Map<Bytes, Source>();
  for (const layer of prefixes)
    for (const { key, value } of kvs)
      if (key.startsWith(layer)) found.set(slice(key, layer.length), { key, value, layer });
  return found;
}

/** `sources`: one for each column. */
export interface Row {
  name: Bytes;
  sources: (Source | undefined)[];
  differs: boolean;
}

/** `columns`: the prefixes of each environment. */
export function rowsOf(columns: Bytes[][], kvs: Pair[]): Row[] {
  const values = columns.map((prefixes) => resolved(prefixes, kvs));
  const names = [...new Set(values.flatMap((each) => [...each.keys()]))].sort();
  return names.map((name) => {
    const sources = values.map((each) => each.get(name));
    return { name, sources, differs: sources.some((each) => each?.value !== sources[0]?.value) };
  });
}

/** What is a secret below one prefix is masked below all: equal values would reveal it otherwise. */
export function sharedMask(mask: Mask, prefixes: Bytes[], name: Bytes, value: Bytes): Bytes {
  const shown = new Set(prefixes.map((prefix) => mask(join(prefix, name), value)));
  shown.delete(value);
  return shown.size > 1 ? MASK : ([...shown][0] ?? value);
}
