/** Secrets are masked until the user asks for them, and again on the next page. */

import { useMemo, useRef } from "preact/hooks";
import { call } from "../api/gateway";
import type { KeyValue } from "../api/generated";
import { Cell } from "../model/cell";
import type { KeyChange } from "../model/changeSet";
import { SECRETS } from "../model/internalKeys";
import { type Mask, maskOf } from "../model/secrets";
import { t } from "../strings";
import { type Loaded, useCell, useLoad } from "./hooks";
import { place } from "./place";

export const isRevealed = new Cell(false);
place.subscribe(() => (isRevealed.value = false));

const INTERVAL_S = 5;

let declarations: KeyValue[] = [];
const versionOf = (kvs: KeyValue[]) => kvs.map(({ key, value }) => `${key}\0${value}`).join("\0");

/** The same list for as long as they are the same. */
export async function readDeclarations(): Promise<KeyValue[]> {
  const { kvs } = await call("Secrets", {});
  if (versionOf(kvs) !== versionOf(declarations)) declarations = kvs;
  return declarations;
}

/** `isHiding`: whether anything is declared and masked. */
export type Masking = { mask: Mask; isHiding: boolean };

const NONE: KeyChange[] = [];

/** The declarations that `changes` would write count too. */
export function useMasking(changes = NONE): Loaded<Masking> {
  const latest = useLoad(readDeclarations, [], INTERVAL_S);
  // What is on the screen stays there while the store is unreachable.
  const known = useRef(latest.value);
  const declared = { ...latest, value: (known.current = latest.value ?? known.current) };
  const isShown = useCell(isRevealed);
  const value = useMemo(() => {
    const planned = changes.flatMap(({ key, value }) =>
      key.startsWith(SECRETS) && value !== undefined ? [{ key, value }] : [],
    );
    const hidden = isShown ? [] : declared.value && [...declared.value, ...planned];
    return hidden && { mask: maskOf(hidden, !isShown), isHiding: hidden.length > 0 };
  }, [declared.value, isShown, changes]);
  return { ...declared, value };
}

export const Reveal = () => (
  <button type="button" onClick={() => (isRevealed.value = true)}>
    {t("Show secrets")}
  </button>
);
