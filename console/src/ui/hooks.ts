/** Hooks that connect components to cells, requests and watches. */

import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { mustSignIn } from "../api/gateway";
import type { KeyValue } from "../api/generated";
import { follow } from "../api/keys";
import { linkState } from "../api/link";
import type { Cell } from "../model/cell";
import type { Span } from "../model/spans";

export function useCell<T>(cell: Cell<T>): T {
  const [, redraw] = useState({});
  useLayoutEffect(() => cell.subscribe(() => redraw({})), [cell]);
  return cell.value;
}

/** Without `value` and `error`, the first result has not arrived yet. */
export interface Loaded<T> {
  value?: T;
  error?: Error;
  reload(): void;
}

type Result<T> = Omit<Loaded<T>, "reload">;

/**
 * The latest result of `start`, which returns the function that ends it. It starts again when an input
 * changes, and after an error when the connection or the user is back.
 */
export function useSource<T>(
  start: (set: (result: Result<T>) => void) => () => void,
  inputs: unknown[],
): Loaded<T> {
  const [latest, setLatest] = useState<Result<T> & { inputs?: unknown[] }>({});
  const [attempt, setAttempt] = useState(0);
  const reload = () => setAttempt((number) => number + 1);
  const link = useCell(linkState);
  const isUsable = !useCell(mustSignIn) && link === "connected";
  const result = latest.inputs?.every((input, index) => input === inputs[index]) ? latest : {};
  useEffect(() => start((found) => setLatest({ ...found, inputs })), [...inputs, attempt]);
  useEffect(() => void (isUsable && result.error && reload()), [isUsable]);
  return { value: result.value, error: result.error, reload };
}

/** With `intervalS`, it is loaded again this long after each result. */
export function useLoad<T>(load: () => Promise<T>, inputs: unknown[], intervalS?: number): Loaded<T> {
  return useSource<T>((set) => {
    let isWanted = true;
    const run = () =>
      isWanted &&
      load()
        .then(
          (value) => isWanted && set({ value }),
          (error) => isWanted && set({ error }),
        )
        .then(() => void (intervalS && setTimeout(run, intervalS * 1000)));
    void run();
    return () => (isWanted = false);
  }, inputs);
}

const REDRAW_MS = 200;

/** The keys of a span, kept up to date. Frequent changes are combined. */
export function useFollow(span: Span): Loaded<KeyValue[]> {
  return useSource<KeyValue[]>(
    (set) => {
      let timer: ReturnType<typeof setTimeout> | undefined;
      let drawnMs = 0;
      const changed = (kvs: Map<unknown, KeyValue>) => {
        const draw = () => {
          [timer, drawnMs] = [undefined, Date.now()];
          set({ value: [...kvs.values()] });
        };
        clearTimeout(timer);
        if (Date.now() >= drawnMs + REDRAW_MS) draw();
        else timer = setTimeout(draw, drawnMs + REDRAW_MS - Date.now());
      };
      const end = follow(span, changed, (error) => (clearTimeout(timer), set({ error })));
      return () => (end(), clearTimeout(timer));
    },
    [span.key, span.end],
  );
}

/** The Unix time in seconds; the component is drawn again every second. */
export function useNowS(): number {
  const [, redraw] = useState({});
  useEffect(() => {
    const timer = setInterval(() => redraw({}), 1000);
    return () => clearInterval(timer);
  }, []);
  return Date.now() / 1000;
}
