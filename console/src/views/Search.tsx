/** Finds a text in the names and values of the keys that the user may read. It keeps only what it finds. */

import { useEffect, useMemo, useState } from "preact/hooks";
import { pagesOf, readable } from "../api/keys";
import { type Bytes, escaped, unescaped } from "../model/bytes";
import type { Pair } from "../model/files";
import { withoutInternal } from "../model/internalKeys";
import { excerpt, patternOf } from "../model/search";
import { below } from "../model/spans";
import { count } from "../model/units";
import { t } from "../strings";
import { useCell } from "../ui/hooks";
import { Problem, Setting, Table, Wait } from "../ui/parts";
import { go, keyLink, place } from "../ui/place";
import { Reveal, useMasks } from "../ui/secrets";

const MOST_FOUND = 200;
const CONTEXT_BYTES = 60;
const KEY_CONTEXT_BYTES = 250;

export function Search() {
  const { query } = useCell(place);
  const [text, prefix] = [query.get("text") ?? "", query.get("prefix") ?? ""];
  const matchesCase = query.has("case");
  const pattern = useMemo(() => patternOf(unescaped(text), matchesCase), [text, matchesCase]);
  return (
    <section class="card" aria-label={t("Search")}>
      <div class="bar">
        <Setting isSearch label={t("Text")} hint="10.0.0.12" value={text} onSet={(text) => go({ text })} />
        <Setting label={t("Prefix")} hint="/app/" value={prefix} onSet={(prefix) => go({ prefix })} />
        <label class="bar">
          <input
            type="checkbox"
            checked={matchesCase}
            onChange={() => go({ case: matchesCase ? "" : "1" })}
          />
          {t("Match case")}
        </label>
      </div>
      {text && (
        <Results
          key={JSON.stringify([text, prefix, matchesCase])}
          pattern={pattern}
          prefix={unescaped(prefix)}
        />
      )}
    </section>
  );
}

function useSearch(pattern: RegExp, prefix: Bytes) {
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
      const spans = withoutInternal(below(prefix)).flatMap(readable);
      for await (const { kvs } of pagesOf(spans)) {
        const more = kvs.filter(({ key, value }) => pattern.test(key) || pattern.test(value));
        if (more.length) found = [...found, ...more].slice(0, MOST_FOUND);
        setState({ ...state, found, read: (read += kvs.length) });
        if (!isWanted || found.length >= MOST_FOUND) break;
      }
    }
    const end = (error?: Error) => setState((last) => ({ ...last, isOver: true, error }));
    run().then(() => end(), end);
    return () => (isWanted = false);
  }, []);
  return state;
}

function Highlighted({ of, pattern, context }: { of: Bytes; pattern: RegExp; context: number }) {
  const { text, isCutBefore, isCutAfter } = excerpt(of, pattern, context);
  const parts = text.split(pattern).map((part) => escaped(part as Bytes));
  return (
    <bdi class="literal" dir="ltr">
      {isCutBefore && "…"}
      {parts.map((part, at) => (at % 2 ? <mark>{part}</mark> : part))}
      {isCutAfter && "…"}
    </bdi>
  );
}

function Results({ pattern, prefix }: { pattern: RegExp; prefix: Bytes }) {
  const { found, read, isOver, error } = useSearch(pattern, prefix);
  return (
    <Wait of={useMasks(() => found, [found])}>
      {(masks) => (
        <>
          <div class="bar">
            <span class="quiet grow">
              {t("Keys found: {found}; searched: {read}.", { found: count(found.length), read: count(read) })}{" "}
              {found.length >= MOST_FOUND && t("There may be more: give a longer text, or a prefix.")}
            </span>
            {!isOver && <progress aria-label={t("Working…")} />}
            {masks.some(({ parts }) => parts.length) && <Reveal />}
          </div>
          <Problem error={error} />
          <Table
            label={t("Keys")}
            heads={[t("Key"), t("Value")]}
            items={masks.map(({ shown }, at) => ({ key: found[at]?.key as Bytes, shown }))}
            keyOf={({ key }) => key}
          >
            {({ key, shown }) => [
              <a href={keyLink(key)}>
                <Highlighted of={key} pattern={pattern} context={KEY_CONTEXT_BYTES} />
              </a>,
              <Highlighted of={shown} pattern={pattern} context={CONTEXT_BYTES} />,
            ]}
          </Table>
        </>
      )}
    </Wait>
  );
}
