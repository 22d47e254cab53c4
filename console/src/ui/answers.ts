/** Answers of the member that stay up to date, at a pace that the member can afford. */

import { useEffect, useRef } from "preact/hooks";
import { stampOf } from "../api/keys";
import { inquireWithCost } from "../api/questions";
import { Cell } from "../model/cell";
import type { Span } from "../model/spans";
import { type Loaded, useSource } from "./hooks";

/** After an answer, the page waits this many times the processor time that it has taken beyond CHEAP_S. */
const PAUSE_FACTOR = 240;
const CHEAP_S = 0.01;
const LOOK_S = 0.5;
const LONGEST_LOOK_S = 5;
const LONGEST_PAUSE_S = 60;

/** Counts this page's actions on rollouts, whose effect is shown without a pause. */
export const steered = new Cell(0);

/** With `spans` the question is asked again only when their keys have changed, otherwise after `intervalS`. */
export function useAnswer<T>(
  name: string,
  fields: () => object | Promise<object>,
  inputs: unknown[],
  { spans, intervalS = LOOK_S }: { spans?: Span[]; intervalS?: number },
): Loaded<T> {
  const latest = useRef(fields);
  latest.current = fields;
  const loaded = useSource<T>((set) => {
    let [isWanted, stamp, pauseS] = [true, "", intervalS];
    let value: T | undefined;
    async function refresh() {
      const now = spans ? await stampOf(spans) : "";
      if (spans && now === stamp && value !== undefined) return Math.min(pauseS, LONGEST_LOOK_S);
      const { answer, costS } = await inquireWithCost<T>(name, await latest.current());
      [value, stamp] = [answer, now];
      if (isWanted) set({ value });
      return (pauseS = Math.max(intervalS, Math.min((costS - CHEAP_S) * PAUSE_FACTOR, LONGEST_PAUSE_S)));
    }
    async function run() {
      if (!isWanted) return;
      // The buttons stay on the screen while the member is busy or gone.
      const fail = (error: Error) => ((stamp = "?"), isWanted && set({ value, error }), LONGEST_LOOK_S);
      const waitS = document.hidden && value !== undefined ? LOOK_S : await refresh().catch(fail);
      setTimeout(run, waitS * 1000);
    }
    void run();
    return () => (isWanted = false);
  }, inputs);
  useEffect(() => spans && steered.subscribe(loaded.reload), []);
  return loaded;
}
