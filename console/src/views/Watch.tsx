/** A live list of changes. A pause ends the watches; they resume at the revisions where they stopped. */

import { useEffect, useState } from "preact/hooks";
import { call } from "../api/gateway";
import type { Event, KeyValue } from "../api/generated";
import { readable } from "../api/keys";
import { type Masked, masksOf } from "../api/masks";
import { watch } from "../api/watch";
import { type Bytes, slice, unescaped } from "../model/bytes";
import { below, type Span, without } from "../model/spans";
import { count, moment, size } from "../model/units";
import { t } from "../strings";
import { useCell, useLoad, useNowS } from "../ui/hooks";
import { Badge, Literal, Problem, Setting, Table, Wait } from "../ui/parts";
import { go, keyLink, place } from "../ui/place";
import { isRevealed, readDeclarations, Reveal } from "../ui/secrets";
import { AgentsChoice } from "./fleet/AgentsChoice";
import { agentsPrefixes } from "./fleet/hosts";

const MASK = "***" as Bytes;
const KEPT_CHANGES = 1000;
const SHOWN_BYTES = 100;
const RATE_WINDOW_S = 5;
const REDRAW_MS = 150;
const RETRY_MS = 1000;

/** `next`: the first revision that has not been delivered. */
type Position = { span: Span; next: bigint };
type Change = {
  type: Event["type"];
  key: Bytes;
  revision: bigint;
  start: Bytes;
  /** The same without secrets. */
  masked: Bytes;
  sizeBytes: number;
  timeMs: number;
};

/** A slice would keep the whole value in memory. */
const startOf = (value: Bytes) => atob(btoa(slice(value, 0, SHOWN_BYTES + 1))) as Bytes;

/** The latest changes, and how many there were. */
class Log {
  changes: Change[] = [];
  total = 0;
  #seconds = new Map<number, Record<Event["type"], number>>();

  #declared?: string;

  /** The masks of those keys that will be kept. */
  async masksOf(arrived: KeyValue[]): Promise<Map<KeyValue, Masked | undefined>> {
    const declared = await readDeclarations();
    // Only the beginnings of earlier values are kept, so a new declaration masks them as a whole.
    if (declared !== this.#declared) {
      const earlier = this.changes.filter(({ start }) => start);
      const verdicts = await masksOf(earlier.map(({ key }) => ({ key })));
      for (const [at, each] of earlier.entries()) if (verdicts[at]?.isCovered) each.masked = MASK;
      this.#declared = declared;
    }
    const kvs = arrived.slice(-KEPT_CHANGES);
    const masks = await masksOf(kvs);
    return new Map(kvs.map((kv, at) => [kv, masks[at]]));
  }

  add(events: Event[], timeMs: number, masks: Map<KeyValue, Masked | undefined>) {
    const second = Math.floor(timeMs / 1000);
    const counts = this.#seconds.get(second) ?? { PUT: 0, DELETE: 0 };
    this.#seconds.set(second, counts);
    for (const old of this.#seconds.keys()) if (old < second - RATE_WINDOW_S) this.#seconds.delete(old);
    for (const { type } of events) counts[type]++;
    this.total += events.length;
    for (const { type, kv } of events.filter(({ kv }) => masks.has(kv))) {
      this.changes.push({
        type,
        key: kv.key,
        revision: kv.mod_revision,
        start: startOf(kv.value),
        masked: startOf(masks.get(kv)?.shown ?? MASK),
        sizeBytes: kv.value.length,
        timeMs,
      });
    }
    this.changes.splice(0, this.changes.length - KEPT_CHANGES);
  }

  /** Per second, in the last whole seconds. */
  rate(type: Event["type"], nowS: number): string {
    let sum = 0;
    for (let back = 1; back <= RATE_WINDOW_S; back++)
      sum += this.#seconds.get(Math.floor(nowS) - back)?.[type] ?? 0;
    return (sum / RATE_WINDOW_S).toFixed(1);
  }
}

export function Watch() {
  const { query } = useCell(place);
  const [prefix, from] = [query.get("prefix") ?? "", query.get("from") ?? ""];
  const showsAgents = query.has("agents");
  const positions = useLoad(async () => {
    const hidden = agentsPrefixes().filter(
      (each) => !showsAgents && !unescaped(`${prefix}/`).startsWith(each),
    );
    const spans = hidden.map(below).reduce(without, readable(below(unescaped(prefix))));
    if (!spans[0]) throw new Error(t("You may not read any key with this prefix."));
    if (!/^([1-9]\d{0,17})?$/.test(from)) throw new Error(t("Expected a revision."));
    const { revision } = (await call("Range", { key: spans[0].key, count_only: true })).header;
    const next = from ? BigInt(from) : revision + 1n;
    if (next > revision + 1n) throw new Error(t("The store is only at revision {revision}.", { revision }));
    return { positions: spans.map((span) => ({ span, next })) };
  }, [prefix, from, showsAgents]);
  return (
    <section class="card" aria-label={t("Watch")}>
      <div class="bar">
        <Setting
          isSearch
          label={t("Prefix")}
          hint="/app/"
          value={prefix}
          onSet={(prefix) => go({ prefix })}
        />
        <Setting
          label={t("From revision")}
          size={10}
          hint={t("now")}
          value={from}
          onSet={(from) => go({ from })}
        />
        <AgentsChoice />
      </div>
      <Wait of={positions}>{(found) => <Changes key={`${showsAgents} ${from} ${prefix}`} {...found} />}</Wait>
    </section>
  );
}

function Changes({ positions }: { positions: Position[] }) {
  const isShown = useCell(isRevealed);
  const [log, setLog] = useState(() => new Log());
  const [isPaused, setPaused] = useState(false);
  const [error, setError] = useState<Error>();
  const [, redraw] = useState({});
  const nowS = useNowS();

  useEffect(() => {
    if (isPaused) return;
    let waiting: { position: Position; events: Event[]; timeMs: number }[] = [];
    let [isWanted, isShowing] = [true, false];
    const fail = (failure: Error) => isWanted && (setError(failure), setPaused(true));
    // The declarations are read after the changes, so that they include every earlier one.
    async function show() {
      for (isShowing = true; isWanted && waiting.length;) {
        const arrived = waiting.splice(0);
        const kvs = arrived.flatMap(({ events }) => events.map(({ kv }) => kv));
        const masks = await log.masksOf(kvs).catch(() => undefined);
        if (!isWanted) break;
        if (!masks) waiting = [...arrived, ...waiting];
        else {
          for (const { position, events, timeMs } of arrived) {
            position.next = (events.at(-1) as Event).kv.mod_revision + 1n;
            log.add(events, timeMs, masks);
          }
          redraw({});
        }
        await new Promise((resolve) => setTimeout(resolve, masks ? REDRAW_MS : RETRY_MS));
      }
      isShowing = false;
    }
    const ends = positions.map((position) =>
      watch({
        span: position.span,
        from: position.next,
        onEvents(events) {
          waiting.push({ position, events, timeMs: Date.now() });
          if (!isShowing) void show();
        },
        onError: fail,
      }),
    );
    return () => ((isWanted = false), ends.forEach((end) => end()));
  }, [isPaused, log]);

  const changes = log.changes.toSorted((one, other) => Number(one.revision - other.revision)).reverse();
  const rates = { count: count(log.total), puts: log.rate("PUT", nowS), deletions: log.rate("DELETE", nowS) };
  return (
    <>
      <div class="bar">
        <button class="primary" onClick={() => (setError(undefined), setPaused(!isPaused))}>
          {isPaused ? t("Resume") : t("Pause")}
        </button>
        <button onClick={() => setLog(new Log())}>{t("Clear")}</button>
        {!isShown && changes.some(({ start, masked }) => start !== masked) && <Reveal />}
        <span class="quiet">
          {t("Changes: {count}; {puts} puts/s, {deletions} deletions/s", rates)}
          {log.total > KEPT_CHANGES &&
            `; ${t("the latest {count} are kept", { count: count(KEPT_CHANGES) })}`}
        </span>
      </div>
      <Problem error={error} />
      <Table
        label={t("Changes")}
        heads={[t("Revision"), t("Received"), t("Change"), t("Key"), t("Value"), t("Size")]}
        items={changes}
        keyOf={({ revision, key }) => `${revision} ${key}`}
        empty={t("Waiting for changes.")}
      >
        {({ type, key, revision, start, masked, sizeBytes, timeMs }) => [
          String(revision),
          moment(timeMs).slice(11),
          <Badge tone={type === "PUT" ? "good" : "bad"}>{type}</Badge>,
          <a href={keyLink(key)}>
            <Literal of={key} />
          </a>,
          <Literal of={isShown ? start : masked} most={SHOWN_BYTES} />,
          type === "PUT" && size(sizeBytes),
        ]}
      </Table>
    </>
  );
}
