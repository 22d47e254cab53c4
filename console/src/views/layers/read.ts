/** Finds the environments of some layers, and reads all of their keys at one revision. */

import { user } from "../../api/identity";
import { keysAt, readable, readAll } from "../../api/keys";
import { type Bytes, EMPTY, fromText, slice } from "../../model/bytes";
import { withoutInternal } from "../../model/internalKeys";
import { decoded, type Labels, placeOf, rowsOf, spellings } from "../../model/layers";
import { listChildren } from "../../model/listing";
import { below, merged, without } from "../../model/spans";
import { count } from "../../model/units";
import { t } from "../../strings";

export const MOST_COLUMNS = 20;
const MOST_KEYS = 20_000;

/** `placeholder`: what differs between the columns. `names`: its values; none: those that have keys. */
export interface Choice {
  layers: Bytes[];
  placeholder?: string;
  names: Bytes[];
  labels: Labels;
}

async function environmentsOf({ layers, labels }: Choice, placeholder: string): Promise<Bytes[]> {
  const names = new Set<Bytes>();
  for (const place of layers.flatMap((layer) => placeOf(layer, placeholder, labels) ?? [])) {
    const spans = withoutInternal(below(place.start)).flatMap(readable);
    for (let from: Bytes | undefined = place.start; from !== undefined && names.size <= MOST_COLUMNS;) {
      const page = await listChildren(keysAt(0n), spans, place.start, fromText("/"), from);
      for (const { key } of page.children)
        if (key.endsWith(place.end)) names.add(decoded(slice(key, place.start.length, -place.end.length)));
      from = page.next;
    }
  }
  names.delete(EMPTY);
  return [...names].sort();
}

const mayRead = (prefix: Bytes) => !user().readable.reduce(without, [below(prefix)]).length;

/** As for an agent, one readable spelling of a layer is enough. */
function columnOf({ layers, labels, placeholder = "" }: Choice, name: Bytes) {
  const spelled = layers.map((layer) => spellings(layer, new Map([...labels, [placeholder, name]])));
  const denied = spelled.flatMap((each) => (each.some(mayRead) ? [] : each.slice(-1)));
  return { name, spelled, denied, prefixes: spelled.flat().filter(mayRead) };
}

export async function readTable(choice: Choice) {
  const { placeholder } = choice;
  const names = !placeholder
    ? [EMPTY]
    : choice.names.length
      ? choice.names
      : await environmentsOf(choice, placeholder);
  const all = names.slice(0, MOST_COLUMNS).map((name) => columnOf(choice, name));
  // Without one of its layers, a column would show values that no host has.
  const columns = all.filter(({ denied }) => !denied.length);
  const spans = merged(columns.flatMap(({ prefixes }) => prefixes.map(below)));
  const { kvs, revision } = await readAll(spans, 0n, (total) => {
    if (total > MOST_KEYS)
      throw new Error(
        t("The layers have more than {count} keys. Give longer prefixes.", { count: count(MOST_KEYS) }),
      );
  });
  const isEmpty = (layer: Bytes[]) => !kvs.some(({ key }) => layer.some((prefix) => key.startsWith(prefix)));
  const empty = columns.flatMap(({ spelled }) => spelled.filter(isEmpty).flatMap((layer) => layer.slice(-1)));
  return {
    columns,
    revision,
    rows: rowsOf(
      columns.map(({ prefixes }) => prefixes),
      kvs,
    ),
    prefixes: [...new Set(all.flatMap(({ spelled }) => spelled.flat()))],
    denied: all.filter(({ denied }) => denied.length),
    empty: [...new Set(empty)],
    hasMore: names.length > MOST_COLUMNS,
  };
}

export type LayerTable = Awaited<ReturnType<typeof readTable>>;
