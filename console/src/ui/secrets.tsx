/** Secrets are masked until the user asks for them, and again on the next page. */

import { useMemo, useRef } from "preact/hooks";
import { call } from "../api/gateway";
import { type Masked, masksOf, type Valued } from "../api/masks";
import { EMPTY } from "../model/bytes";
import { Cell } from "../model/cell";
import type { KeyChange } from "../model/changeSet";
import { t } from "../strings";
import { type Loaded, useCell, useLoad } from "./hooks";
import { place } from "./place";

export const isRevealed = new Cell(false);
place.subscribe(() => (isRevealed.value = false));

const INTERVAL_S = 5;

/** A text that changes with the declarations of secrets. */
export const readDeclarations = async () =>
  (await call("Secrets", {})).kvs.map(({ mod_revision }) => mod_revision).join();

/** The masks of the `pairs`, in their order. They are asked for again when an input or a declaration changes. */
export function useMasks(pairs: () => Valued[], inputs: unknown[], changes?: KeyChange[]): Loaded<Masked[]> {
  const latest = useLoad(readDeclarations, [], INTERVAL_S);
  // What is on the screen stays there while the store is unreachable.
  const known = useRef(latest.value);
  known.current = latest.value ?? known.current;
  const isReady = known.current !== undefined;
  const masks = useLoad(
    async () => (isReady ? masksOf(pairs(), changes) : undefined),
    [known.current, ...inputs],
  );
  const isShown = useCell(isRevealed);
  const value = useMemo(() => {
    const all = isShown ? pairs() : undefined;
    return all
      ? masks.value?.map((each, at) => ({ ...each, shown: all[at]?.value ?? EMPTY, parts: [] }))
      : masks.value;
  }, [masks.value, isShown]);
  return isReady ? { ...masks, value } : { ...latest, value: undefined };
}

export const Reveal = () => (
  <button type="button" onClick={() => (isRevealed.value = true)}>
    {t("Show secrets")}
  </button>
);
