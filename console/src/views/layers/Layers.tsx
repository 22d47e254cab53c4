/** One table for a set of layers: a row for each key, a column for each environment. */

import { useRef } from "preact/hooks";
import { type Bytes, escaped, unescaped } from "../../model/bytes";
import { count } from "../../model/units";
import { t } from "../../strings";
import { useAnswer } from "../../ui/answers";
import { useCell } from "../../ui/hooks";
import { Badge, Literal, Setting, Table, Wait } from "../../ui/parts";
import { go, keyLink, place } from "../../ui/place";
import { isRevealed, Reveal } from "../../ui/secrets";
import "./layers.css";

const INTERVAL_S = 5;
const VALUE_BYTES = 200;
const EXAMPLE = "/shop/default, /shop/env/%{env}, /shop/host/%H";

/** Also a list that was copied from a resource's file, with its brackets and quotes. */
const listOf = (text: string) => [
  ...new Set(
    text
      .replace(/^\s*(layers\s*=\s*)?\[(.*)\]\s*$/s, "$2")
      .split(/[,，]/)
      .map((each) => unescaped(each.trim().replace(/^(["'])(.*)\1$/s, "$2")))
      .filter(Boolean),
  ),
];

/** `masked` is null for a value without secrets. `isInherited`: all columns have its layer. */
type Source = { layer: Bytes; value: Bytes; masked: Bytes | null; isInherited: boolean };

/** `unset`: the layers with a placeholder that has no value. `empty`: those without keys. */
type LayerTable = Record<"placeholders" | "unset" | "columns" | "empty", Bytes[]> & {
  rows: { name: Bytes; sources: (Source | null)[]; differs: boolean }[];
  denied: { name: Bytes; layers: Bytes[] }[];
  revision: number;
  hasMore: boolean;
};

const joined = (layers: Bytes[]) => layers.map(escaped).join(", ");

export function Layers() {
  const { query } = useCell(place);
  const [text, names] = [query.get("layers") ?? "", query.get("names") ?? ""];
  const layers = listOf(text);
  const labels = Object.fromEntries(
    [...query].filter(([name]) => name.startsWith("%")).map(([name, label]) => [name, unescaped(label)]),
  );
  const choice = { layers, names: listOf(names), labels };
  const loaded = useAnswer<LayerTable>("layers", () => choice, [JSON.stringify(choice)], {
    intervalS: INTERVAL_S,
  });
  // The fields stay while the next table is read.
  const placeholders = useRef<Bytes[]>([]);
  const [placeholder, ...others] = (placeholders.current =
    loaded.value?.placeholders ?? placeholders.current);
  const onlyDifferences = query.has("different");
  return (
    <section class="card layers" aria-label={t("Layers")}>
      <div class="bar">
        <div class="wide">
          <Setting
            isSearch
            label={t("Layers")}
            hint={EXAMPLE}
            value={text}
            onSet={(layers) => go({ layers })}
          />
        </div>
        {placeholder && (
          <Setting
            label={t("Environments")}
            hint={t("All that have keys")}
            value={names}
            onSet={(names) => go({ names })}
          />
        )}
        {others.map((each) => (
          <Setting
            key={each}
            label={each === "%H" ? t("Host (optional)") : escaped(each as Bytes)}
            value={query.get(each) ?? ""}
            onSet={(label) => go({ [each]: label })}
          />
        ))}
        <label class="bar">
          <input
            type="checkbox"
            checked={onlyDifferences}
            onChange={() => go({ different: onlyDifferences ? "" : "1" })}
          />
          {t("Only differences")}
        </label>
      </div>
      {!layers.length ? (
        <p class="quiet">
          {t(
            "Give the layers of a resource, separated by commas. A later layer wins. Each value of the first placeholder gets a column.",
          )}
        </p>
      ) : (
        <Wait of={loaded}>
          {(table) => (
            <>
              {table.unset.length > 0 && (
                <p class="quiet">
                  {t("Left out, because a placeholder has no value: {layers}", {
                    layers: joined(table.unset),
                  })}
                </p>
              )}
              {notesOf(table).map((note) => (
                <p class="note warn">{note}</p>
              ))}
              {table.columns.length > 0 && <Values table={table} onlyDifferences={onlyDifferences} />}
            </>
          )}
        </Wait>
      )}
    </section>
  );
}

/** Why the table may not be what was expected. */
function notesOf({ columns, denied, empty, hasMore }: LayerTable): string[] {
  const notes = denied.map(({ name, layers }) =>
    t("You may not read all of {layers}, so {name} is left out.", {
      layers: joined(layers),
      name: headOf(name),
    }),
  );
  if (!columns.length && !denied.length)
    notes.push(t("No environment has keys that you may read. Check the layers, or name the environments."));
  if (hasMore)
    notes.push(
      t("Only the first {count} environments are shown. Name those that you want to compare.", {
        count: columns.length + denied.length,
      }),
    );
  if (empty.length) notes.push(t("These layers have no keys: {layers}", { layers: joined(empty) }));
  return notes;
}

const headOf = (name: Bytes) => escaped(name) || t("Value");

function Values({ table, onlyDifferences }: { table: LayerTable; onlyDifferences: boolean }) {
  const { rows, columns, revision } = table;
  const isShown = useCell(isRevealed);
  const different = rows.filter((row) => row.differs);
  const counts = { count: count(rows.length), different: count(different.length), revision };
  return (
    <>
      <div class="bar">
        <span class="quiet grow">
          {t("Keys: {count}; with differences: {different}; revision {revision}.", counts)}
        </span>
        {!isShown && rows.some(({ sources }) => sources.some((each) => each?.masked)) && <Reveal />}
      </div>
      <Table
        label={t("Keys")}
        heads={[t("Key"), ...columns.map(headOf)]}
        items={onlyDifferences ? different : rows}
        keyOf={({ name }) => name}
      >
        {({ name, sources, differs }) => [
          <>
            <Literal of={name} /> {differs && <Badge tone="warn">{t("differs")}</Badge>}
          </>,
          ...sources.map((source) =>
            source ? (
              <Value name={name} source={source} shown={(!isShown && source.masked) || source.value} />
            ) : (
              <i class="quiet">{t("not set")}</i>
            ),
          ),
        ]}
      </Table>
    </>
  );
}

const Value = ({ name, source, shown }: { name: Bytes; source: Source; shown: Bytes }) => (
  <>
    {shown ? <Literal of={shown} most={VALUE_BYTES} /> : <i class="quiet">{t("empty value")}</i>}
    <a
      class={source.isInherited ? "source inherited" : "source"}
      href={keyLink((source.layer + name) as Bytes)}
    >
      <bdi dir="ltr">{escaped(source.layer)}</bdi>
    </a>
  </>
);
