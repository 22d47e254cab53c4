/** Finds a text in the names and values of the keys that the user may read. It keeps only what it finds. */

import { useEffect, useState } from "preact/hooks";
import { pagesOf, readable } from "../api/keys";
import { type Bytes, slice, unescaped } from "../model/bytes";
import type { Pair } from "../model/files";
import { below } from "../model/spans";
import { count } from "../model/units";
import { t } from "../strings";
import { useCell } from "../ui/hooks";
import { Literal, Problem, Setting, Table, Wait } from "../ui/parts";
import { go, keyLink, place } from "../ui/place";
import { Reveal, useMasking } from "../ui/secrets";

const MOST_FOUND = 200;
const CONTEXT_BYTES = 60;

export function Search() {
  const { query } = useCell(place);
  const [text, prefix] = [query.get("text") ?? "", query.get("prefix") ?? ""];
  return (
    <section class="card" aria-label={t("Search")}>
      <div class="bar">
        <Setting isSearch label={t("Text")} hint="10.0.0.12" value={text} onSet={(text) => go({ text })} />
        <Setting label={t("Prefix")} hint="/app/" value={prefix} onSet={(prefix) => go({ prefix })} />
      </div>
      {text && (
        <Results key={JSON.stringify([text, prefix])} text={unescaped(text)} prefix={unescaped(prefix)} />
      )}
    </section>
  );
}

function useSearch(text: Bytes, prefix: Bytes) {
  const [state, setState] = useState({
    found: [] as Pair[],
    read: 0,
    isOver: false,
    error: undefined as Error | undefined,
  });
  useEffect(() => {
    let isWanted = true;
    async function run() {
      let { found, read } = state;
      for await (const { kvs } of pagesOf(readable(below(prefix)))) {
        found = [...found, ...kvs.filter(({ key, value }) => key.includes(text) || value.includes(text))];
        setState({ ...state, found: found.slice(0, MOST_FOUND), read: (read += kvs.length) });
        if (!isWanted || found.length >= MOST_FOUND) break;
      }
    }
    const end = (error?: Error) => setState((last) => ({ ...last, isOver: true, error }));
    run().then(() => end(), end);
    return () => (isWanted = false);
  }, []);
  return state;
}

function Results({ text, prefix }: { text: Bytes; prefix: Bytes }) {
  const { found, read, isOver, error } = useSearch(text, prefix);
  const excerpt = (value: Bytes) => slice(value, Math.max(0, value.indexOf(text) - CONTEXT_BYTES));
  return (
    <Wait of={useMasking()}>
      {({ mask, isHiding }) => (
        <>
          <div class="bar">
            <span class="quiet grow">
              {t("Keys found: {found}; searched: {read}.", { found: count(found.length), read: count(read) })}{" "}
              {found.length >= MOST_FOUND && t("There may be more: give a longer text, or a prefix.")}
            </span>
            {!isOver && <progress aria-label={t("Working…")} />}
            {isHiding && <Reveal />}
          </div>
          <Problem error={error} />
          <Table label={t("Keys")} heads={[t("Key"), t("Value")]} items={found} keyOf={({ key }) => key}>
            {({ key, value }) => [
              <a href={keyLink(key)}>
                <Literal of={key} />
              </a>,
              <Literal of={excerpt(mask(key, value))} most={2 * CONTEXT_BYTES + text.length} />,
            ]}
          </Table>
        </>
      )}
    </Wait>
  );
}
