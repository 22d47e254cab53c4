/** One table for a set of layers: a row for each key, a column for each environment. */

import { type Bytes, escaped, unescaped } from "../../model/bytes";
import { HOST, isKnown, placeholdersOf, type Row, sharedMask, type Source } from "../../model/layers";
import { count } from "../../model/units";
import type { Mask } from "../../model/secrets";
import { t } from "../../strings";
import { useCell, useLoad } from "../../ui/hooks";
import { Badge, Literal, Problem, Setting, Table, Wait } from "../../ui/parts";
import { go, keyLink, place } from "../../ui/place";
import { Reveal, useMasking } from "../../ui/secrets";
import "./layers.css";
import { type Choice, type LayerTable, MOST_COLUMNS, readTable } from "./read";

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

const joined = (layers: Bytes[]) => layers.map(escaped).join(", ");

export function Layers() {
  const { query } = useCell(place);
  const [text, names] = [query.get("layers") ?? "", query.get("names") ?? ""];
  const layers = listOf(text);
  const placeholders = [...new Set(layers.flatMap(placeholdersOf))];
  const wrong = placeholders.find((each) => !isKnown(each));
  const [placeholder, ...others] = wrong ? [] : placeholders;
  const labels = new Map(others.map((each) => [each, unescaped(query.get(each) ?? "")]));
  const unset = layers.filter((layer) => placeholdersOf(layer).some((each) => labels.get(each) === ""));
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
            label={each === HOST ? t("Host (optional)") : escaped(each as Bytes)}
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
      ) : wrong ? (
        <Problem
          error={t("In a layer, expected %H, a label in braces or %%, not {found}.", {
            found: escaped(wrong as Bytes),
          })}
        />
      ) : (
        <>
          {unset.length > 0 && (
            <p class="quiet">
              {t("Left out, because a placeholder has no value: {layers}", { layers: joined(unset) })}
            </p>
          )}
          <Comparison
            choice={{ layers, placeholder, names: listOf(names), labels }}
            onlyDifferences={onlyDifferences}
          />
        </>
      )}
    </section>
  );
}

function Comparison({ choice, onlyDifferences }: { choice: Choice; onlyDifferences: boolean }) {
  const chosen = JSON.stringify([choice.layers, choice.names, [...choice.labels]]);
  const loaded = useLoad(() => readTable(choice), [chosen], INTERVAL_S);
  return (
    <Wait of={loaded}>
      {(table) => (
        <>
          {notesOf(table).map((note) => (
            <p class="note warn">{note}</p>
          ))}
          {table.columns.length > 0 && <Values table={table} onlyDifferences={onlyDifferences} />}
        </>
      )}
    </Wait>
  );
}

/** Why the table may not be what was expected. */
function notesOf({ columns, denied, empty, hasMore }: LayerTable): string[] {
  const notes = denied.map(({ name, denied }) =>
    t("You may not read all of {layers}, so {name} is left out.", {
      layers: joined(denied),
      name: headOf(name),
    }),
  );
  if (!columns.length && !denied.length)
    notes.push(t("No environment has keys that you may read. Check the layers, or name the environments."));
  if (hasMore)
    notes.push(
      t("Only the first {count} environments are shown. Name those that you want to compare.", {
        count: MOST_COLUMNS,
      }),
    );
  if (empty.length) notes.push(t("These layers have no keys: {layers}", { layers: joined(empty) }));
  return notes;
}

const headOf = (name: Bytes) => escaped(name) || t("Value");

const hasSecret = ({ name, sources }: Row, mask: Mask) =>
  sources.some((source) => source && mask.parts(name, source.value).length);

function Values({ table, onlyDifferences }: { table: LayerTable; onlyDifferences: boolean }) {
  const { rows, columns, prefixes, revision } = table;
  const different = rows.filter((row) => row.differs);
  const counts = { count: count(rows.length), different: count(different.length), revision };
  const isCommon = (layer: Bytes) => columns.every((each) => each.prefixes.includes(layer));
  return (
    <Wait of={useMasking()}>
      {({ mask, isHiding }) => (
        <>
          <div class="bar">
            <span class="quiet grow">
              {t("Keys: {count}; with differences: {different}; revision {revision}.", counts)}
            </span>
            {(isHiding || rows.some((row) => hasSecret(row, mask))) && <Reveal />}
          </div>
          <Table
            label={t("Keys")}
            heads={[t("Key"), ...columns.map(({ name }) => headOf(name))]}
            items={onlyDifferences ? different : rows}
            keyOf={({ name }) => name}
          >
            {({ name, sources, differs }) => [
              <>
                <Literal of={name} /> {differs && <Badge tone="warn">{t("differs")}</Badge>}
              </>,
              ...sources.map((source) =>
                source ? (
                  <Value
                    source={source}
                    shown={sharedMask(mask, prefixes, name, source.value)}
                    isInherited={isCommon(source.layer)}
                  />
                ) : (
                  <i class="quiet">{t("not set")}</i>
                ),
              ),
            ]}
          </Table>
        </>
      )}
    </Wait>
  );
}

const Value = ({ source, shown, isInherited }: { source: Source; shown: Bytes; isInherited: boolean }) => (
  <>
    {shown ? <Literal of={shown} most={VALUE_BYTES} /> : <i class="quiet">{t("empty value")}</i>}
    <a class={isInherited ? "source inherited" : "source"} href={keyLink(source.key)}>
      <bdi dir="ltr">{escaped(source.layer)}</bdi>
    </a>
  </>
);
